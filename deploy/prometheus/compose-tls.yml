# compose.yml for a cluster with tls.yml.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: magnetar-brokers
    scheme: https
    tls_config: { ca_file: /published/ca.pem, server_name: broker }
    authorization: { credentials_file: /secrets/prometheus.token }
    dns_sd_configs: [{ names: [broker], type: A, port: 8000, refresh_interval: 10s }]
  - job_name: magnetar-bookies
    scheme: https
    tls_config: { ca_file: /published/ca.pem, server_name: bookie }
    authorization: { credentials_file: /secrets/prometheus.token }
    dns_sd_configs: [{ names: [bookie], type: A, port: 8000, refresh_interval: 10s }]
