#!/usr/bin/env bash
# Builds magnetar-prometheus:latest from Debian's package, for machines without an image registry.
# It has the user and the data folder of prom/prometheus, so either can use the same volume.
set -euo pipefail

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

mmdebstrap --quiet --variant=extract --include=prometheus --aptopt='Acquire::Languages "none"' \
    trixie "$root" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}"
install --directory --owner=65534 --group=65534 "$root/prometheus"
tar --directory "$root" --create --one-file-system . | docker import \
    --change 'USER 65534:65534' --change 'ENTRYPOINT ["/usr/bin/prometheus"]' \
    - magnetar-prometheus:latest
