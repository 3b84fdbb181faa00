# Offers Kafka's, Pulsar's, RabbitMQ's, MQTT's and RocketMQ's protocols to the host. See README.md.
#
#     echo 'COMPOSE_FILE=${COMPOSE_FILE:-docker-compose.yml}:protocols.yml' >>.env
#     docker compose up --detach --wait
services:
  broker:
    environment:
      MAGNETAR_BROKER_KAFKA_PORT: ${MAGNETAR_BROKER_KAFKA_PORT:-9092}
      MAGNETAR_BROKER_PULSAR_PORT: ${MAGNETAR_BROKER_PULSAR_PORT:-6655}
      MAGNETAR_BROKER_AMQP_PORT: ${MAGNETAR_BROKER_AMQP_PORT:-5672}
      MAGNETAR_BROKER_MQTT_PORT: ${MAGNETAR_BROKER_MQTT_PORT:-1883}
      MAGNETAR_BROKER_ROCKETMQ_PORT: ${MAGNETAR_BROKER_ROCKETMQ_PORT:-8081}
      # Replica N advertises the Nth port of each range.
      KAFKA_LISTENER: external=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_KAFKA_BROKER_PORTS:-19101-19109}@19092
      PULSAR_LISTENER: external=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_PULSAR_BROKER_PORTS:-16601-16609}@16655

  # HAProxy. The first five ports lead to any broker that is ready, and the ranges to one broker each.
  protocols:
    image: magnetar:${MAGNETAR_TAG:-latest}
    pull_policy: never
    entrypoint:
      - forward-ports
      - 9092=broker:19092
      - 6655=broker:16655
      - 5672=broker:${MAGNETAR_BROKER_AMQP_PORT:-5672}
      - 1883=broker:${MAGNETAR_BROKER_MQTT_PORT:-1883}
      - 8081=broker:${MAGNETAR_BROKER_ROCKETMQ_PORT:-8081}
      - ${MAGNETAR_KAFKA_BROKER_PORTS:-19101-19109}=${COMPOSE_PROJECT_NAME}-broker-N:19092
      - ${MAGNETAR_PULSAR_BROKER_PORTS:-16601-16609}=${COMPOSE_PROJECT_NAME}-broker-N:16655
    ports:
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_KAFKA_PORT:-9092}:9092
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_PULSAR_PORT:-6655}:6655
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_AMQP_PORT:-5672}:5672
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_MQTT_PORT:-1883}:1883
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_ROCKETMQ_PORT:-8081}:8081
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_KAFKA_BROKER_PORTS:-19101-19109}:${MAGNETAR_KAFKA_BROKER_PORTS:-19101-19109}
      - ${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_PULSAR_BROKER_PORTS:-16601-16609}:${MAGNETAR_PULSAR_BROKER_PORTS:-16601-16609}
    environment:
      MAGNETAR_PROXY_CONNECTIONS:
      PUBLISHED: >-
        kafka=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_KAFKA_PORT:-9092}
        pulsar=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_PULSAR_PORT:-6655}
        amqp=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_AMQP_PORT:-5672}
        mqtt=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_MQTT_PORT:-1883}
        rocketmq=${MAGNETAR_PROTOCOLS_HOST:-127.0.0.1}:${MAGNETAR_ROCKETMQ_PORT:-8081}
    volumes: ["published:/published"]
    depends_on:
      broker: { condition: service_healthy }
    healthcheck: { test: [CMD, probe, --watch, proxy], interval: 3s, timeout: 2m, retries: 5, start_period: 5m }
    restart: unless-stopped
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    pids_limit: 1024
    logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }
