#!/usr/bin/env bash
# Builds the images magnetar and magnetar-zookeeper. Run it before installing the Helm chart;
# Compose builds the images itself. Arguments are passed to `docker build`.
#
#     MAGNETAR_TAG=T          their tag; the default is latest
#     MAGNETAR_BASE_IMAGE=I   their base; the default is python:3.14-slim-trixie
#     REGISTRY=none           pull nothing: use the base of build-base-image.sh, built if missing
#     BASE=new                pull or build the base again
set -euo pipefail
cd "$(dirname "$0")/.."

base=${MAGNETAR_BASE_IMAGE:-python:3.14-slim-trixie}
if [ "${REGISTRY:-}" = none ]; then
    base=magnetar-python:3.14-trixie
    if [ "${BASE:-}" = new ] || ! docker image inspect "$base" >/dev/null 2>&1; then
        deploy/build-base-image.sh
    fi
elif [ "${BASE:-}" = new ]; then
    docker pull "$base"
fi

options=("$@")
build() {
    docker build --file deploy/Dockerfile --build-arg BASE="$base" --target "$1" \
        --tag "$2:${MAGNETAR_TAG:-latest}" ${options[@]+"${options[@]}"} .
}
build magnetar magnetar
build zookeeper magnetar-zookeeper
