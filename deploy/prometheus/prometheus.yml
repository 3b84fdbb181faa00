# A scrape example for a cluster of machines.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # `magnetar cluster targets` prints this file, which sets the jobs magnetar-brokers and magnetar-bookies.
  - job_name: magnetar-servers
    # With access control, brokers and bookies require a token of their --metrics-role:
    # authorization: { credentials_file: /etc/prometheus/magnetar.token }
    # With TLS:
    # scheme: https
    # tls_config: { ca_file: /etc/prometheus/magnetar-ca.pem }
    file_sd_configs:
      - files: [magnetar-servers.json]
  # One target for each `magnetar worker --http-port`. Remove this job if you run no workers.
  - job_name: magnetar-workers
    static_configs:
      - targets: ["10.0.1.1:8300", "10.0.1.2:8300"]
