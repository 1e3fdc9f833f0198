#!/usr/bin/env bash
# Builds the image dunlin:local on an empty base, with Docker, or with Podman where no Docker engine runs.
# DUNLIN_BIN_DIR names a directory with built binaries; without it, static ones are built.
set -euo pipefail
umask 022
cd "$(dirname "$0")/.."
bin=${DUNLIN_BIN_DIR:-$(cargo xtask package static)}
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context"/rootfs/{usr/bin,etc/dunlin}
# The group may write, because compose.yaml runs the nodes as the owner of their keys.
install -d -m 775 "$context"/rootfs/{var/lib/dunlin,tmp,var/tmp}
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
# A dynamically linked build, such as the tests', needs its libraries. Without this machine's cache, the loader finds them
# only in a default directory.
for library in $(ldd "$bin/dunlin" 2> /dev/null | grep -o '/[^ ]*'); do
  if [[ $library = */ld-* ]]; then directory=${library%/*}; else directory=/usr/lib; fi
  install -D -t "$context/rootfs$directory" "$library"
done
engine=podman
if docker info > /dev/null 2>&1; then engine=docker; fi
command -v "$engine" > /dev/null || { echo "building the image needs a running Docker engine, or Podman" >&2; exit 1; }
# Podman's default format has no HEALTHCHECK.
DOCKER_BUILDKIT=0 BUILDAH_FORMAT=docker "$engine" build --quiet -t dunlin:local -f docker/Dockerfile.scratch "$context"
