# Two images from one base: `magnetar` (brokers, bookies, CLI) and `magnetar-zookeeper`.
# Built by deploy/build-images.sh, which makes the base and collects the wheels; nothing here
# needs a network. /data is no VOLUME: each container without one of its own would leave a nameless
# volume behind.
ARG BASE=magnetar-base:bookworm

FROM ${BASE} AS installed
COPY wheels /wheels
# pip runs from its own wheel, so that the image needs none.
RUN PYTHONPATH=$(echo /wheels/pip-*.whl) python3 -m pip install --quiet --no-index \
        --no-cache-dir --disable-pip-version-check --root-user-action=ignore \
        --find-links /wheels --target /opt/magnetar 'magnetar[server]' \
    && mkdir /empty && chown 1000:1000 /empty

FROM ${BASE} AS magnetar
ENV PYTHONPATH=/opt/magnetar PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
COPY --from=installed /opt/magnetar /opt/magnetar
COPY --from=installed --chown=1000:1000 /empty /data
COPY --from=installed --chown=1000:1000 /empty /secrets
USER 1000:1000
ENTRYPOINT ["/usr/bin/python3", "-m", "magnetar"]

FROM ${BASE} AS zookeeper
COPY zoo.cfg /etc/magnetar-zookeeper/zoo.cfg
COPY --from=installed --chown=1000:1000 /empty /data
COPY --from=installed --chown=1000:1000 /empty /secrets
USER 1000:1000
ENTRYPOINT ["/usr/bin/java", "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar", "org.apache.zookeeper.server.quorum.QuorumPeerMain", "/etc/magnetar-zookeeper/zoo.cfg"]
