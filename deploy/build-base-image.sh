#!/usr/bin/env bash
# Builds magnetar-python:3.14-trixie, which replaces python:3.14-slim-trixie on machines that reach
# a Debian mirror and conda-forge, but no image registry. It trusts the certificate authorities that
# were added to this machine, since a package cache may need them.
set -euo pipefail

if ! command -v mmdebstrap >/dev/null; then
    echo "mmdebstrap is missing; install it with: apt-get install mmdebstrap" >&2
    exit 1
fi
if ! command -v micromamba >/dev/null; then
    echo "micromamba is missing; install it from conda-forge, and put it on the PATH" >&2
    exit 1
fi
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

# Debian 13 has only Python 3.13. In /usr/local, conda-forge's libraries would hide Debian's.
micromamba create --quiet --yes --always-copy --prefix "$folder/python" --relocate-prefix /opt/python \
    --override-channels --channel conda-forge python=3.14 pip
ln -sf /etc/ssl/certs/ca-certificates.crt "$folder/python/ssl/cert.pem"
chmod -R a+rX "$folder"

authorities=/usr/local/share/ca-certificates
hooks=(
    "--customize-hook=copy-in $folder/python /opt"
    '--customize-hook=ln -s /opt/python/bin/python3 "$1/usr/local/bin/"'
)
[ ! -d $authorities ] || hooks+=("--customize-hook=copy-in $authorities /usr/local/share")
mmdebstrap --quiet --variant=minbase --format=tar --include=ca-certificates,netbase "${hooks[@]}" \
    --customize-hook='chroot "$1" update-ca-certificates >/dev/null' \
    --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --dpkgopt='path-exclude=/usr/share/man/*' \
    trixie "$folder/root.tar" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}"
docker import "$folder/root.tar" magnetar-python:3.14-trixie
