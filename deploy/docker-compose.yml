# A cluster on one machine: three ZooKeepers, three bookies, two brokers. See README.md.
# Clients use magnetar://127.0.0.1:6650,127.0.0.1:6651 and http://127.0.0.1:8080, with the
# superuser's token:
#
#     export MAGNETAR_TOKEN=$(docker compose exec -T broker cat /secrets/admin.token)

# Each image is built by one service, since neither is in a registry.
x-build: &build
  context: ..
  dockerfile: deploy/Dockerfile
  args: { BASE: "${MAGNETAR_BASE_IMAGE:-debian:bookworm-slim}" }

x-confined: &confined
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  pids_limit: 1024
  logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }

x-server: &server
  <<: *confined
  restart: unless-stopped
  stop_grace_period: 30s

x-zookeeper: &zookeeper
  <<: *server
  image: magnetar-zookeeper:${MAGNETAR_TAG:-latest}
  pull_policy: never
  depends_on:
    secrets: { condition: service_completed_successfully }
  healthcheck: { test: [CMD, probe, zookeeper], interval: 5s, timeout: 10s, start_period: 5m }

x-ensemble: &ensemble
  ZOOKEEPER_SERVERS: zookeeper zookeeper-2 zookeeper-3
  ZOOKEEPER_LOGIN: /secrets/metadata.login

# Also makes Compose stop ZooKeeper last, because servers are slow to stop without it.
x-after-zookeeper: &after-zookeeper
  zookeeper: { condition: service_healthy }
  zookeeper-2: { condition: service_healthy }
  zookeeper-3: { condition: service_healthy }

x-metadata: &metadata
  MAGNETAR_METADATA: zk://zookeeper:2181,zookeeper-2:2181,zookeeper-3:2181/magnetar

x-node: &node
  <<: *server
  image: &image magnetar:${MAGNETAR_TAG:-latest}
  pull_policy: never
  mem_limit: ${MAGNETAR_MEMORY:-2g}
  healthcheck: { test: [CMD, probe, magnetar], interval: 5s, timeout: 10s, start_period: 5m }
  depends_on:
    <<: *after-zookeeper
    initialize: { condition: service_completed_successfully }

services:
  secrets:
    <<: *confined
    image: *image
    pull_policy: never
    build: { <<: *build, target: magnetar }
    entrypoint: [create-secrets, /secrets, /data]
    volumes: ["secrets:/secrets", "monitoring-secrets:/data"]

  # Keeps the name and the volume that the single ZooKeeper of release 0.1 had.
  zookeeper:
    <<: *zookeeper
    build: { <<: *build, target: zookeeper }
    environment: { <<: *ensemble, ZOOKEEPER_HOST: zookeeper }
    volumes: ["zookeeper:/data", "secrets:/secrets:ro"]

  zookeeper-2:
    <<: *zookeeper
    environment: { <<: *ensemble, ZOOKEEPER_HOST: zookeeper-2 }
    volumes: ["zookeeper-2:/data", "secrets:/secrets:ro"]

  zookeeper-3:
    <<: *zookeeper
    environment: { <<: *ensemble, ZOOKEEPER_HOST: zookeeper-3 }
    volumes: ["zookeeper-3:/data", "secrets:/secrets:ro"]

  initialize:
    <<: *confined
    image: *image
    pull_policy: never
    entrypoint:
      - sh
      - -ec
      - |
        magnetar cluster init --metadata-credentials=/secrets/metadata.login
        magnetar cluster protect --metadata-credentials=/secrets/metadata.login
    environment: *metadata
    volumes: ["secrets:/secrets:ro"]
    depends_on: *after-zookeeper

  # Replica N stores its data in /disks/N, or in /disks/more/N if there is no such volume.
  bookie:
    <<: *node
    scale: ${MAGNETAR_BOOKIES:-3}
    entrypoint: [start-replica, bookie]
    environment:
      <<: *metadata
      MAGNETAR_BOOKIE_HOST: 0.0.0.0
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

  broker:
    <<: *node
    scale: ${MAGNETAR_BROKERS:-2}
    entrypoint: [start-replica, broker]
    environment:
      <<: *metadata
      MAGNETAR_BROKER_HOST: 0.0.0.0
      MAGNETAR_BROKER_HTTP_PORT: "8000"
      # protocols.yml sets these five, and offers them to the host.
      # Set it, to 6655 for example, to serve Pulsar's clients in this network at pulsar://broker:6655.
      MAGNETAR_BROKER_PULSAR_PORT:
      # The same for Kafka's clients, with 9092 and broker:9092 for example.
      MAGNETAR_BROKER_KAFKA_PORT:
      # The same for RabbitMQ's clients, with 5672 and amqp://broker:5672 for example.
      MAGNETAR_BROKER_AMQP_PORT:
      # The same for MQTT clients, with 1883, and for RocketMQ's, with 8081 for example.
      MAGNETAR_BROKER_MQTT_PORT:
      MAGNETAR_BROKER_ROCKETMQ_PORT:
      MAGNETAR_BROKER_ACCESS_CONTROL: enforce
      MAGNETAR_BROKER_SUPERUSER: admin
      MAGNETAR_BROKER_METRICS_ROLE: prometheus
      MAGNETAR_BROKER_PROTECT_LIMITS: "true"
      MAGNETAR_BROKER_TOKEN_KEY: /secrets/token.key
      MAGNETAR_BROKER_SECRETS_KEY: /secrets/secrets.key
      MAGNETAR_BROKER_METADATA_CREDENTIALS: /secrets/metadata.login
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
    volumes: ["secrets:/secrets:ro", "objects:/objects"]
    depends_on:
      <<: *after-zookeeper
      bookie: { condition: service_started }
    ports: ["127.0.0.1:${MAGNETAR_PORTS:-6650-6651}:6650"]

  # Forwards one port to the HTTP port of any running broker, however many there are.
  http:
    <<: *node
    mem_limit: 256m
    entrypoint: [socat, "TCP-LISTEN:8000,fork,reuseaddr,nodelay,backlog=128", "TCP:broker:8000,nodelay"]
    depends_on:
      broker: { condition: service_healthy }
    ports: ["127.0.0.1:${MAGNETAR_HTTP_PORT:-8080}:8000"]

  prometheus:
    <<: *server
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
    <<: *server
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
  prometheus:
  grafana:
