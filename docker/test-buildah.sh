#!/usr/bin/env bash
# Tests the image where no Docker engine runs: builds it with buildah, starts one node from it, and writes and reads a key.
# Needs root and curl. DUNLIN_BIN_DIR names a directory with built binaries; without it, static ones are built.
set -euo pipefail
cd "$(dirname "$0")/.."
image=$(docker/build.sh)
container=$(buildah from --pull-never "$image")
inside() { buildah run --isolation chroot "$container" "$@"; }
# The container shares the host's network, so the node gets a loopback address of its own.
ip=127.$((RANDOM % 254 + 1)).$((RANDOM % 256)).1
buildah run --isolation chroot "$container" /usr/bin/dunlin local --nodes 1 --first-ip "$ip" --dir /tmp/cluster &
node=$!
finish() {
  kill $node || true
  wait $node || true
  buildah rm "$container" > /dev/null
  buildah rmi "$image" > /dev/null
}
trap finish EXIT
SECONDS=0
until inside /usr/bin/nodetool --host "$ip" ready > /dev/null 2>&1; do
  kill -0 $node
  ((SECONDS < 240)) || { echo "timed out waiting until the node is ready"; exit 1; }
  sleep 0.2
done
inside /usr/bin/dunlin put --host "$ip" alice "3 apples"
test "$(inside /usr/bin/dunlin get --host "$ip" alice)" = "3 apples"
test "$(curl -sS --noproxy '*' "http://$ip:9040/v1/dunlin/kv/alice")" = "3 apples"
echo "the image runs a node that serves writes and reads"
