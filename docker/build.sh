#!/usr/bin/env bash
# Builds the image dunlin:local on an empty base, with Docker, or with buildah where no Docker engine runs.
# DUNLIN_BIN_DIR names a directory with built binaries; without it, static ones are built.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${DUNLIN_BIN_DIR:-$(cargo xtask package static)}
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/rootfs/usr/bin" "$context/rootfs/var/lib/dunlin" "$context/rootfs/etc/dunlin" "$context/rootfs/tmp" \
  "$context/rootfs/var/tmp"
strip -o "$context/rootfs/usr/bin/dunlin" "$bin/dunlin"
ln -s dunlin "$context/rootfs/usr/bin/nodetool"
# CA certificates, for backups to object storage.
install -D -m 644 -t "$context/rootfs/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
documents=$context/rootfs/usr/share/doc/dunlin
install -D -m 644 -t "$documents" LICENSE
# `cargo xtask package static` and `cargo xtask dist` write this file.
if [ -f "$bin/THIRD-PARTY-LICENSES.txt" ]; then
  gzip -9n < "$bin/THIRD-PARTY-LICENSES.txt" > "$documents/THIRD-PARTY-LICENSES.txt.gz"
else
  echo "$bin has no THIRD-PARTY-LICENSES.txt, so this image must not be distributed" >&2
fi
# A dynamically linked build, such as the tests', needs its libraries.
for library in $(ldd "$bin/dunlin" 2> /dev/null | grep -o '/[^ ]*'); do install -D "$library" "$context/rootfs$library"; done
if docker info > /dev/null 2>&1; then
  DOCKER_BUILDKIT=0 docker build --quiet -t dunlin:local -f docker/Dockerfile.scratch "$context"
elif command -v buildah > /dev/null; then
  # The OCI format has no HEALTHCHECK.
  buildah build --quiet --format docker -t dunlin:local -f docker/Dockerfile.scratch "$context"
else
  echo "building the image needs a running Docker engine, or buildah" >&2
  exit 1
fi
