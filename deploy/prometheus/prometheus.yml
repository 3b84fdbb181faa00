# A scrape example for three machines that run a broker and a bookie each.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: magnetar-brokers
    # With access control, brokers and bookies require a token of their --metrics-role:
    # authorization: { credentials_file: /etc/prometheus/magnetar.token }
    static_configs:
      - targets: ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"]
  - job_name: magnetar-bookies
    static_configs:
      - targets: ["10.0.0.1:8000", "10.0.0.2:8000", "10.0.0.3:8000"]
  # One target for each `magnetar worker --http-port`. Remove this job if you run no workers.
  - job_name: magnetar-workers
    static_configs:
      - targets: ["10.0.1.1:8300", "10.0.1.2:8300"]
