# A cluster on one machine: three ZooKeepers, three bookies and two brokers behind HAProxy. See README.md.
# Clients use magnetar://127.0.0.1:6650 and http://127.0.0.1:8080, with the superuser's token:
#
#     export MAGNETAR_TOKEN=$(docker compose exec -T broker cat /secrets/admin.token)

x-confined: &confined
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  pids_limit: 1024
  logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }

x-server: &server
  restart: unless-stopped
  stop_grace_period: 30s

# Neither image is in a registry. The services `secrets` and `zookeeper` build them.
x-magnetar: &magnetar
  image: magnetar:${MAGNETAR_TAG:-latest}
  pull_policy: never

x-zookeeper: &zookeeper
  image: magnetar-zookeeper:${MAGNETAR_TAG:-latest}
  pull_policy: never
  depends_on:
    secrets: { condition: service_completed_successfully }
  healthcheck: { test: [CMD, probe, --watch, zookeeper], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }

services:
  secrets:
    <<: [*magnetar, *confined]
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      target: magnetar
      args: { BASE: "${MAGNETAR_BASE_IMAGE:-python:3.14-slim-trixie}" }
    entrypoint: [create-secrets, /secrets, /data]
    volumes: ["secrets:/secrets", "monitoring-secrets:/data"]

  # Keeps the name and the volume that the single ZooKeeper of release 0.1 had.
  zookeeper:
    <<: [*zookeeper, *server, *confined]
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      target: zookeeper
      args: { BASE: "${MAGNETAR_BASE_IMAGE:-python:3.14-slim-trixie}" }
    environment:
      ZOOKEEPER_HOST: zookeeper
      ZOOKEEPER_SERVERS: zookeeper zookeeper-2 zookeeper-3
      ZOOKEEPER_LOGIN: /secrets/metadata.login
    volumes: ["zookeeper:/data", "secrets:/secrets:ro"]

  zookeeper-2:
    <<: [*zookeeper, *server, *confined]
    environment:
      ZOOKEEPER_HOST: zookeeper-2
      ZOOKEEPER_SERVERS: zookeeper zookeeper-2 zookeeper-3
      ZOOKEEPER_LOGIN: /secrets/metadata.login
    volumes: ["zookeeper-2:/data", "secrets:/secrets:ro"]

  zookeeper-3:
    <<: [*zookeeper, *server, *confined]
    environment:
      ZOOKEEPER_HOST: zookeeper-3
      ZOOKEEPER_SERVERS: zookeeper zookeeper-2 zookeeper-3
      ZOOKEEPER_LOGIN: /secrets/metadata.login
    volumes: ["zookeeper-3:/data", "secrets:/secrets:ro"]

  initialize:
    <<: [*magnetar, *confined]
    entrypoint:
      - sh
      - -ec
      - |
        magnetar cluster init --metadata-credentials=/secrets/metadata.login
        magnetar cluster protect --metadata-credentials=/secrets/metadata.login
    environment:
      MAGNETAR_METADATA: zk://zookeeper:2181,zookeeper-2:2181,zookeeper-3:2181/magnetar
    volumes: ["secrets:/secrets:ro"]
    # Also makes Compose stop ZooKeeper last, because servers are slow to stop without it.
    depends_on: &after-zookeeper
      zookeeper: { condition: service_healthy }
      zookeeper-2: { condition: service_healthy }
      zookeeper-3: { condition: service_healthy }

  # Replica N stores its data in /disks/N, or in /disks/more/N if there is no such volume.
  bookie:
    <<: [*magnetar, *server, *confined]
    mem_limit: ${MAGNETAR_MEMORY:-2g}
    scale: ${MAGNETAR_BOOKIES:-3}
    entrypoint: [start-replica, bookie]
    environment:
      MAGNETAR_METADATA: zk://zookeeper:2181,zookeeper-2:2181,zookeeper-3:2181/magnetar
      MAGNETAR_BOOKIE_HOST: 0.0.0.0
      MAGNETAR_BOOKIE_ADVERTISED: # by default the container's name
      MAGNETAR_BOOKIE_ACCESS_CONTROL: enforce
      MAGNETAR_BOOKIE_SUPERUSER: admin
      MAGNETAR_BOOKIE_METRICS_ROLE: prometheus
      MAGNETAR_BOOKIE_TOKEN_KEY: /secrets/token.key
      MAGNETAR_BOOKIE_METADATA_CREDENTIALS: /secrets/metadata.login
    volumes:
      - bookie-1:/disks/1
      - bookie-2:/disks/2
      - bookie-3:/disks/3
      - more-bookies:/disks/more
      - secrets:/secrets:ro
    depends_on:
      <<: *after-zookeeper
      initialize: { condition: service_completed_successfully }
    healthcheck: { test: [CMD, probe, --watch, magnetar], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }

  # Nothing here depends on the number of replicas, so scaling restarts none of them.
  broker:
    <<: [*magnetar, *server, *confined]
    mem_limit: ${MAGNETAR_MEMORY:-2g}
    scale: ${MAGNETAR_BROKERS:-2}
    entrypoint: [start-replica, broker]
    environment:
      MAGNETAR_METADATA: zk://zookeeper:2181,zookeeper-2:2181,zookeeper-3:2181/magnetar
      MAGNETAR_BROKER_HOST: 0.0.0.0
      MAGNETAR_BROKER_ADVERTISED: # by default the container's name
      MAGNETAR_BROKER_HTTP_PORT: "8000"
      MAGNETAR_BROKER_RELAYS: "100000" # any stream from the host may need one
      MAGNETAR_BROKER_PUBLISHED_ADDRESSES: /published
      # Set one in .env to serve that protocol to other containers. protocols.yml sets all five.
      MAGNETAR_BROKER_PULSAR_PORT:
      MAGNETAR_BROKER_KAFKA_PORT:
      MAGNETAR_BROKER_AMQP_PORT:
      MAGNETAR_BROKER_MQTT_PORT:
      MAGNETAR_BROKER_ROCKETMQ_PORT:
      MAGNETAR_BROKER_ACCESS_CONTROL: enforce
      MAGNETAR_BROKER_SUPERUSER: admin
      MAGNETAR_BROKER_METRICS_ROLE: prometheus
      MAGNETAR_BROKER_TOKEN_KEY: /secrets/token.key
      MAGNETAR_BROKER_SECRETS_KEY: /secrets/secrets.key
      MAGNETAR_BROKER_METADATA_CREDENTIALS: /secrets/metadata.login
      # For `docker compose exec broker magnetar`.
      MAGNETAR_FSCK_METADATA_CREDENTIALS: /secrets/metadata.login
      MAGNETAR_CLUSTER_HEALTH_METADATA_CREDENTIALS: /secrets/metadata.login
      MAGNETAR_CLUSTER_DECOMMISSION_METADATA_CREDENTIALS: /secrets/metadata.login
      # Set in .env: /objects or s3://BUCKET/PREFIX, and files in /secrets. See README.md.
      MAGNETAR_OBJECT_STORE:
      MAGNETAR_OBJECT_STORE_ENDPOINT:
      MAGNETAR_OBJECT_STORE_REGION:
      MAGNETAR_OBJECT_STORE_CREDENTIALS:
      MAGNETAR_OBJECT_STORE_TRUST_CERTS:
      MAGNETAR_BACKUP_STORE:
      MAGNETAR_BACKUP_STORE_ENDPOINT:
      MAGNETAR_BACKUP_STORE_REGION:
      MAGNETAR_BACKUP_STORE_CREDENTIALS:
      MAGNETAR_BACKUP_STORE_TRUST_CERTS:
    volumes: ["secrets:/secrets:ro", "published:/published:ro", "objects:/objects"]
    depends_on:
      <<: *after-zookeeper
      bookie: { condition: service_started }
    healthcheck: { test: [CMD, probe, --watch, magnetar], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }

  # HAProxy for the SDK. Each of its ports leads to any broker that is ready. It waits for no other
  # service, so that it is back at once after a change of MAGNETAR_PORTS.
  grpc:
    <<: [*magnetar, *server, *confined]
    entrypoint: [forward-ports, "${MAGNETAR_PORTS:-6650-6651}=broker:6650"]
    ports: ["${MAGNETAR_PUBLISHED_HOST:-127.0.0.1}:${MAGNETAR_PORTS:-6650-6651}:${MAGNETAR_PORTS:-6650-6651}"]
    environment:
      MAGNETAR_PROXY_CONNECTIONS:
      PUBLISHED: grpc=${MAGNETAR_PUBLISHED_HOST:-127.0.0.1}:${MAGNETAR_PORTS:-6650}
    volumes: ["published:/published"]
    healthcheck: { test: [CMD, probe, --watch, proxy], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }

  # HAProxy for REST and the console.
  http:
    <<: [*magnetar, *server, *confined]
    entrypoint: [forward-ports, "8000=broker:8000"]
    ports: ["${MAGNETAR_PUBLISHED_HOST:-127.0.0.1}:${MAGNETAR_HTTP_PORT:-8080}:8000"]
    environment:
      MAGNETAR_PROXY_CONNECTIONS:
    depends_on:
      broker: { condition: service_healthy }
    healthcheck: { test: [CMD, probe, --watch, proxy], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }

  prometheus:
    <<: [*server, *confined]
    profiles: [monitoring]
    image: ${MAGNETAR_PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/compose.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=2GB
    volumes: ["./prometheus:/etc/prometheus:ro", "prometheus:/prometheus", "monitoring-secrets:/secrets:ro"]
    depends_on:
      secrets: { condition: service_completed_successfully }
    healthcheck: { test: [CMD, promtool, query, instant, "http://127.0.0.1:9090", "1"] }
    ports: ["127.0.0.1:${MAGNETAR_PROMETHEUS_PORT:-9090}:9090"]

  grafana:
    <<: [*server, *confined]
    profiles: [monitoring]
    image: grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /secrets/grafana.password
      GF_PATHS_PROVISIONING: /dashboards/provisioning
    volumes: ["./grafana:/dashboards:ro", "grafana:/var/lib/grafana", "monitoring-secrets:/secrets:ro"]
    depends_on:
      prometheus: { condition: service_started }
    healthcheck: { test: [CMD, wget, -qO-, "http://127.0.0.1:3000/api/health"] }
    ports: ["127.0.0.1:${MAGNETAR_GRAFANA_PORT:-3000}:3000"]

volumes:
  secrets:
  monitoring-secrets:
  zookeeper:
  zookeeper-2:
  zookeeper-3:
  bookie-1:
  bookie-2:
  bookie-3:
  more-bookies:
  objects:
  published:
  prometheus:
  grafana:
