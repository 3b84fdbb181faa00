# Two images from one base: `magnetar` (brokers, bookies, CLI) and `magnetar-zookeeper`.
# Built by deploy/build-images.sh, which makes the base and collects the wheels; nothing here
# needs a network. /data is no VOLUME: each container without one of its own would leave a nameless
# volume behind.
ARG BASE=magnetar-base:bookworm

# Unpacked Debian packages have no bytecode, and a read-only container could not cache any.
FROM ${BASE} AS compiled
RUN python3 -m compileall -q /usr/lib/python3.11

FROM compiled AS installed
COPY wheels /wheels
# pip runs from its own wheel, so that the image needs none.
RUN PYTHONPATH=$(echo /wheels/pip-*.whl) python3 -m pip install --quiet --no-index \
        --no-cache-dir --disable-pip-version-check --root-user-action=ignore \
        --find-links /wheels --target /opt/magnetar 'magnetar[server]' \
    && mkdir -p /folders/data /folders/secrets /folders/disks/1 /folders/disks/2 /folders/disks/3 \
        /folders/disks/more

FROM compiled AS magnetar
ENV PYTHONPATH=/opt/magnetar PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    PATH=/usr/local/bin:/usr/bin:/bin:/opt/magnetar/bin
COPY --from=installed /opt/magnetar /opt/magnetar
# A new volume takes its owner from the folder that it is mounted on.
COPY --from=installed --chown=1000:1000 /folders /
COPY probe start-replica create-secrets /usr/local/bin/
USER 1000:1000
ENTRYPOINT ["/usr/bin/python3", "-m", "magnetar"]

FROM compiled AS zookeeper
COPY zoo.cfg /etc/magnetar-zookeeper/zoo.cfg
COPY --from=installed --chown=1000:1000 /folders /
COPY probe start-zookeeper /usr/local/bin/
USER 1000:1000
ENTRYPOINT ["start-zookeeper"]
