# For docker-compose.yml. The name of a service resolves to all its running replicas.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: magnetar-brokers
    authorization: { credentials_file: /secrets/prometheus.token }
    dns_sd_configs: [{ names: [broker], type: A, port: 8000, refresh_interval: 10s }]
  - job_name: magnetar-bookies
    authorization: { credentials_file: /secrets/prometheus.token }
    dns_sd_configs: [{ names: [bookie], type: A, port: 8000, refresh_interval: 10s }]
