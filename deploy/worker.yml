# Adds the worker of examples/order_service to the cluster. See README.md.
services:
  worker:
    image: magnetar:${MAGNETAR_TAG:-latest}
    pull_policy: never
    scale: ${MAGNETAR_WORKERS:-2}
    working_dir: /app
    volumes: ["../examples/order_service:/app:ro", "published:/published:ro"]
    command: [worker, "worker:app", --host, 0.0.0.0, --http-port, "8000"]
    environment:
      MAGNETAR_SERVICE_URL: ${WORKER_SERVICE_URL:-magnetar://broker:6650}
      MAGNETAR_TLS_TRUST_CERTS: /published/ca.pem # read only for a URL with TLS
      MAGNETAR_TOKEN: ${WORKER_TOKEN} # see README.md; Compose warns if it is not set
    depends_on:
      broker: { condition: service_healthy }
    restart: unless-stopped
    stop_grace_period: 45s  # more than the handlers' stop_timeout_s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    pids_limit: 1024
