#!/usr/bin/env bash
# Builds magnetar-debian:bookworm, which replaces debian:bookworm-slim on machines that reach a
# Debian mirror but no image registry. It trusts the certificate authorities that were added to this
# machine, since a package cache may need them.
set -euo pipefail

if ! command -v mmdebstrap >/dev/null; then
    echo "mmdebstrap is missing; install it with: apt-get install mmdebstrap" >&2
    exit 1
fi
root=$(mktemp)
trap 'rm -f "$root"' EXIT

authorities=/usr/local/share/ca-certificates
hooks=()
[ ! -d $authorities ] || hooks=("--customize-hook=copy-in $authorities /usr/local/share")
mmdebstrap --quiet --variant=minbase --format=tar "${hooks[@]}" \
    --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --dpkgopt='path-exclude=/usr/share/man/*' \
    bookworm "$root" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}"
docker import "$root" magnetar-debian:bookworm
