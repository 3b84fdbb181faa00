# A cluster on one machine: ZooKeeper, three bookies, two brokers. `deploy/build-images.sh` makes
# the images. Clients use magnetar://127.0.0.1:6650,127.0.0.1:6651, with the superuser's token:
#
#     export MAGNETAR_TOKEN=$(docker-compose exec -T broker cat /secrets/admin.token)
#
# Names, addresses and volumes belong to the project, so that several clusters fit on a machine:
# each needs a name of its own (--project-name, or the folder's) and MAGNETAR_PORTS.
#
# Everything names ZooKeeper in `depends_on`, also what waits for something that comes later: what
# depends on another is stopped first, and without its metadata a process is slow to stop.

x-node: &node
  image: magnetar:latest
  restart: on-failure
  stop_grace_period: 20s
  healthcheck:
    test:
      - CMD
      - python3
      - -c
      - |
        import http.client  # takes no proxy from the environment, as urllib would
        link = http.client.HTTPConnection("127.0.0.1", 8000, timeout=2)
        link.request("GET", "/readyz")
        assert link.getresponse().status == 200
    interval: 2s
    timeout: 5s
    retries: 30

x-bookie: &bookie
  <<: *node
  environment:
    MAGNETAR_BOOKIE_ACCESS_CONTROL: enforce
    MAGNETAR_BOOKIE_SUPERUSER: admin
    MAGNETAR_BOOKIE_TOKEN_KEY: /secrets/token.key
    MAGNETAR_BOOKIE_METADATA_CREDENTIALS: /secrets/metadata.login
  depends_on:
    zookeeper: { condition: service_healthy }
    initialize: { condition: service_completed_successfully }

services:
  # Creates the key, the token and ZooKeeper's password at the first start.
  secrets:
    image: magnetar:latest
    volumes: ["secrets:/secrets"]
    entrypoint: ["dash", "-ec"]
    command:
      - |
        cd /secrets
        test -s admin.token && exit
        umask 077
        password=$$(python3 -c 'import os; print(os.urandom(24).hex())')
        echo "magnetar:$$password" > metadata.login
        echo "Server { org.apache.zookeeper.server.auth.DigestLoginModule required
          user_magnetar=\"$$password\"; };" > jaas.conf
        test -e token.key || python3 -m magnetar token create-key token.key
        python3 -m magnetar token create admin --key token.key > admin.token

  zookeeper:
    image: magnetar-zookeeper:latest
    restart: on-failure
    depends_on:
      secrets: { condition: service_completed_successfully }
    environment:
      JAVA_TOOL_OPTIONS: >-
        -Djava.security.auth.login.config=/secrets/jaas.conf
        -Dzookeeper.authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider
    volumes: ["zookeeper:/data", "secrets:/secrets:ro"]
    healthcheck:
      test:
        - CMD
        - python3
        - -c
        - |
          import socket
          link = socket.create_connection(("127.0.0.1", 2181), 2)
          link.send(b"ruok")
          assert link.recv(4) == b"imok"
      interval: 1s
      timeout: 5s
      retries: 60

  initialize:
    image: magnetar:latest
    volumes: ["secrets:/secrets:ro"]
    entrypoint: ["dash", "-ec"]
    command:
      - |
        for step in init protect; do
          python3 -m magnetar cluster $$step --metadata=zk://zookeeper:2181/magnetar \
            --metadata-credentials=/secrets/metadata.login
        done
    depends_on:
      zookeeper: { condition: service_healthy }

  # A bookie is its disk: each is a service with a volume. For another one copy a block.
  bookie-1:
    <<: *bookie
    command:
      - bookie
      - --metadata=zk://zookeeper:2181/magnetar
      - --data=/data
      - --host=0.0.0.0
      - --port=3181
      - --http-port=8000
      - --id=bookie-1
      - --advertised=bookie-1:3181
    volumes: ["bookie-1:/data", "secrets:/secrets:ro"]

  bookie-2:
    <<: *bookie
    command:
      - bookie
      - --metadata=zk://zookeeper:2181/magnetar
      - --data=/data
      - --host=0.0.0.0
      - --port=3181
      - --http-port=8000
      - --id=bookie-2
      - --advertised=bookie-2:3181
    volumes: ["bookie-2:/data", "secrets:/secrets:ro"]

  bookie-3:
    <<: *bookie
    command:
      - bookie
      - --metadata=zk://zookeeper:2181/magnetar
      - --data=/data
      - --host=0.0.0.0
      - --port=3181
      - --http-port=8000
      - --id=bookie-3
      - --advertised=bookie-3:3181
    volumes: ["bookie-3:/data", "secrets:/secrets:ro"]

  # Any number of them: --scale broker=4, with as many ports. A broker tells all the address of its
  # container, which a Linux host reaches as well. Where the host cannot (engines inside a
  # virtual machine), the broker a client came to through its published port relays for the others.
  broker:
    <<: *node
    scale: 2
    environment:
      MAGNETAR_BROKER_ACCESS_CONTROL: enforce
      MAGNETAR_BROKER_SUPERUSER: admin
      MAGNETAR_BROKER_TOKEN_KEY: /secrets/token.key
      MAGNETAR_BROKER_METADATA_CREDENTIALS: /secrets/metadata.login
    volumes: ["secrets:/secrets:ro"]
    depends_on:
      zookeeper: { condition: service_healthy }
      bookie-1: { condition: service_healthy }
      bookie-2: { condition: service_healthy }
      bookie-3: { condition: service_healthy }
    command:
      - broker
      - --metadata=zk://zookeeper:2181/magnetar
      - --host=0.0.0.0
      - --port=6650
      - --http-port=8000
    ports: ["127.0.0.1:${MAGNETAR_PORTS:-6650-6651}:6650"]

volumes:
  secrets:
  zookeeper:
  bookie-1:
  bookie-2:
  bookie-3:
