#!/usr/bin/env bash
# Builds the image, starts the three nodes of compose.yaml with the settings of compose.prometheus.yaml, writes and reads
# through different nodes, kills and restarts one, then removes everything. Needs a Docker engine, Compose and curl; pulls nothing.
# DUNLIN_BIN_DIR names a directory with built binaries; without it, static ones are built.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${DUNLIN_BIN_DIR:-$(cargo xtask package static)}
DUNLIN_CERTS=$(mktemp -d)
# Port 0 selects any free port.
export DUNLIN_BIN_DIR=$bin DUNLIN_CERTS DUNLIN_HTTP_PORT=0 DUNLIN_PORT=0 DUNLIN_CQL_PORT=0
compose=(docker compose)
docker compose version >/dev/null 2>&1 || compose=(docker-compose)
compose+=(-p "dunlin-test-$$" -f docker/compose.yaml -f docker/compose.prometheus.yaml)
finish() {
  status=$?
  [ "$status" = 0 ] || "${compose[@]}" logs --tail 20 || true
  "${compose[@]}" down --volumes >/dev/null 2>&1 || true
  rm -rf "$DUNLIN_CERTS"
  exit "$status"
}
trap finish EXIT
inside() { docker exec "${container[$1]}" "${@:2}"; }
await() { # description, command
  local until=$((SECONDS + 60))
  until "${@:2}" >/dev/null 2>&1; do
    ((SECONDS < until)) || { echo "timed out waiting until $1"; exit 1; }
    sleep 0.2
  done
}
three_nodes_are_up() { [ "$(inside n1 nodetool status | grep -c '^UN')" = 3 ]; }
reads() { [ "$(inside "$1" dunlin get "$2")" = "$3" ]; }
is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "${container[$1]}")" = healthy ]; }

docker/build.sh >/dev/null
docker/certs.sh "$DUNLIN_CERTS" >/dev/null
chmod 755 "$DUNLIN_CERTS"
"${compose[@]}" up -d n1 n2 n3
declare -A container
for n in n1 n2 n3; do container[$n]=$("${compose[@]}" ps -q $n); done
await "three containers form a cluster" three_nodes_are_up
for n in n1 n2 n3; do await "the health check of $n passes" is_healthy $n; done
inside n1 dunlin put alice "3 apples"
reads n2 alice "3 apples" || { echo "n2 does not read what n1 wrote"; exit 1; }
http=$("${compose[@]}" port n1 9040)
[ "$(curl -sS --noproxy '*' "http://$http/v1/dunlin/kv/alice")" = "3 apples" ] || { echo "the published HTTP port does not serve the key"; exit 1; }
# The metrics port is reachable from other containers, as Prometheus needs. It has no admin API.
reply=$(inside n1 nodetool --host n2:9180 version 2>&1) && { echo "the metrics port serves the admin API"; exit 1; }
grep -q "has no endpoint version" <<<"$reply" || { echo "the metrics port does not respond: $reply"; exit 1; }
docker kill "${container[n3]}" >/dev/null
inside n1 dunlin put bob "1 pear"
reads n2 bob "1 pear" || { echo "QUORUM fails with one node down"; exit 1; }
docker start "${container[n3]}" >/dev/null
await "the restarted container responds" reads n3 bob "1 pear"
echo "three containers: joined, written, one killed, read at QUORUM, restarted; image $(docker image inspect --format '{{.Size}}' dunlin:local) bytes"
