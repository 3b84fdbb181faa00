# Builds two images from the repository's root: `zookeeper`, and `magnetar` (brokers, bookies and the
# command line). /data is not declared as a VOLUME, because a container without its own volume
# would leave an anonymous one behind.
ARG BASE=python:3.14-slim-trixie

FROM ${BASE} AS python
ARG BASE
RUN /usr/local/bin/python3 --version | grep '^Python 3\.14\.' || { \
    echo "the base image $BASE has no Python 3.14 in /usr/local/bin; use python:3.14-slim-trixie" >&2; exit 1; }
# A new volume takes its owner from the folder that it is mounted on.
RUN groupadd --gid 1000 magnetar \
    && useradd --uid 1000 --gid 1000 --home-dir /data --no-create-home magnetar \
    && install --directory --owner=1000 --group=1000 \
        /data /secrets /objects /published /disks /disks/more $(seq --format=/disks/%g 64)
LABEL org.opencontainers.image.vendor="Magnetar" org.opencontainers.image.licenses="Apache-2.0"

# Sets the file modes, which a checkout may have lost.
FROM python AS scripts
COPY deploy/image /image
RUN chmod 755 /image/* && chmod 644 /image/*.*

FROM python AS jars
COPY server/local/download.py server/local/jars.txt /source/
ARG MAVEN_REPOSITORY
RUN python3 /source/download.py /opt/zookeeper

FROM python AS zookeeper
RUN mkdir -p /usr/share/man/man1 \
    && apt-get update \
    && apt-get install --yes --no-install-recommends openjdk-25-jre-headless \
    && rm -rf /var/lib/apt/lists/*
COPY --from=jars /opt/zookeeper /opt/zookeeper
COPY --from=scripts /image/zoo.cfg /etc/magnetar-zookeeper/zoo.cfg
COPY --from=scripts /image/probe /image/start-zookeeper /usr/local/bin/
LABEL org.opencontainers.image.title="magnetar-zookeeper" \
    org.opencontainers.image.description="Apache ZooKeeper, for the metadata of a Magnetar cluster"
EXPOSE 2181
USER 1000:1000
ENTRYPOINT ["start-zookeeper"]

FROM python AS packages
ENV PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /source
# The libraries come first, so that a change of the source does not install them again.
COPY pyproject.toml constraints.txt ./
RUN python3 -c 'import tomllib; p = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
x = p["optional-dependencies"]; print(*p["dependencies"], *x["server"], *x["s3"], sep="\n")' >/requirements.txt \
    && python3 -m pip install --target /opt/magnetar --requirement /requirements.txt --constraint constraints.txt
COPY . .
RUN python3 -m pip install --target /opt/magnetar --no-deps --upgrade . && chmod -R a+rX /opt/magnetar

FROM python AS magnetar
RUN apt-get update \
    && apt-get install --yes --no-install-recommends haproxy \
    && rm -rf /var/lib/apt/lists/*
# The base has no bytecode, so every process would compile the standard library again.
RUN python3 -m compileall -q -x '/(test|idlelib|site-packages)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
ENV PYTHONPATH=/opt/magnetar PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    PATH=/usr/local/bin:/usr/bin:/bin:/opt/magnetar/bin
COPY --from=packages /opt/magnetar /opt/magnetar
COPY --from=scripts /image/probe /image/start-replica /image/forward-ports \
    /image/create-secrets /image/create-certificate /usr/local/bin/
COPY --from=scripts /image/haproxy.cfg /image/haproxy.lua /etc/magnetar-proxy/
LABEL org.opencontainers.image.title="magnetar" \
    org.opencontainers.image.description="Magnetar's standalone server, broker, bookie and command line"
# The SDK, REST and the console, Pulsar, Kafka, AMQP, MQTT and RocketMQ.
EXPOSE 6650 8080 6655 9092 5672 1883 8081
USER 1000:1000
ENTRYPOINT ["/usr/local/bin/python3", "-m", "magnetar"]
# The server starts only if MAGNETAR_STANDALONE_ACCESS_CONTROL is set. An option here would override that variable.
CMD ["standalone", "--data=/data", "--host=0.0.0.0", "--advertised=127.0.0.1", "--all-protocols"]
