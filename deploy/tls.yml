# Requires TLS on all ports of brokers and bookies. See README.md.
#
#     echo 'COMPOSE_FILE=${COMPOSE_FILE:-docker-compose.yml}:tls.yml' >>.env
#     docker compose up --detach --wait
services:
  # Creates an authority and a certificate, unless /secrets/tls has your own.
  certificate:
    image: magnetar:${MAGNETAR_TAG:-latest}
    pull_policy: never
    entrypoint:
      - sh
      - -ec
      - |
        create-certificate /secrets/tls ${COMPOSE_PROJECT_NAME} "$$HOSTS"
        install --mode=644 /secrets/tls/ca.pem /published/ca.new
        mv /published/ca.new /published/ca.pem
    environment:
      HOSTS: ${MAGNETAR_TLS_HOSTS:-} ${MAGNETAR_PUBLISHED_HOST:-} ${MAGNETAR_PROTOCOLS_HOST:-}
    volumes: ["secrets:/secrets", "published:/published"]
    depends_on:
      secrets: { condition: service_completed_successfully }
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  bookie:
    environment:
      MAGNETAR_BOOKIE_TLS_CERTIFICATE: /secrets/tls/node.pem
      MAGNETAR_BOOKIE_TLS_KEY: /secrets/tls/node.key
      MAGNETAR_BOOKIE_TLS_TRUST_CERTS: /secrets/tls/ca.pem
    depends_on:
      certificate: { condition: service_completed_successfully }

  broker:
    environment:
      MAGNETAR_BROKER_TLS_CERTIFICATE: /secrets/tls/node.pem
      MAGNETAR_BROKER_TLS_KEY: /secrets/tls/node.key
      MAGNETAR_BROKER_TLS_TRUST_CERTS: /secrets/tls/ca.pem
      # For `docker compose exec broker magnetar`.
      MAGNETAR_SERVICE_URL: magnetar+tls://127.0.0.1:6650
      MAGNETAR_TLS_TRUST_CERTS: /secrets/tls/ca.pem
      MAGNETAR_FSCK_TLS_CERTIFICATE: /secrets/tls/node.pem
      MAGNETAR_FSCK_TLS_KEY: /secrets/tls/node.key
      MAGNETAR_FSCK_TLS_TRUST_CERTS: /secrets/tls/ca.pem
      MAGNETAR_CLUSTER_HEALTH_TLS_CERTIFICATE: /secrets/tls/node.pem
      MAGNETAR_CLUSTER_HEALTH_TLS_KEY: /secrets/tls/node.key
      MAGNETAR_CLUSTER_HEALTH_TLS_TRUST_CERTS: /secrets/tls/ca.pem
      MAGNETAR_CLUSTER_DECOMMISSION_TLS_CERTIFICATE: /secrets/tls/node.pem
      MAGNETAR_CLUSTER_DECOMMISSION_TLS_KEY: /secrets/tls/node.key
      MAGNETAR_CLUSTER_DECOMMISSION_TLS_TRUST_CERTS: /secrets/tls/ca.pem
    depends_on:
      certificate: { condition: service_completed_successfully }

  prometheus:
    command:
      - --config.file=/etc/prometheus/compose-tls.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=2GB
    volumes: ["published:/published:ro"]
    depends_on:
      certificate: { condition: service_completed_successfully }
