#!/usr/bin/env bash
# Builds the image dunlin:local from scratch and static binaries. DUNLIN_BIN_DIR: a folder that has them already.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${DUNLIN_BIN_DIR:-}
if [ -z "$bin" ]; then
  scripts/build-static.sh >/dev/null
  bin=target/$(rustc -vV | sed -n 's/^host: //p')/release
fi
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/rootfs/usr/bin" "$context/rootfs/var/lib/dunlin" "$context/rootfs/etc/dunlin" "$context/rootfs/tmp"
# Without what a debugger reads.
strip -o "$context/rootfs/usr/bin/dunlin" "$bin/dunlin"
ln -s dunlin "$context/rootfs/usr/bin/nodetool"
# For backups to object storage.
install -D -m 644 -t "$context/rootfs/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
# A build that is not static, as for a quick trial, brings its libraries.
for library in $(ldd "$bin/dunlin" 2> /dev/null | grep -o '/[^ ]*'); do install -D "$library" "$context/rootfs$library"; done
DOCKER_BUILDKIT=0 docker build --quiet -t dunlin:local -f docker/Dockerfile.scratch "$context"
