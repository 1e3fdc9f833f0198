#!/usr/bin/env bash
# Builds the image and tests it: docker/test.sh [local] [compose]. The default is both. It pulls nothing, and removes
# its containers and volumes. It needs curl, Compose, and Docker or Podman (see with-engine.sh).
# DUNLIN_BIN_DIR names a directory with built binaries; without it, static ones are built.
set -euo pipefail
cd "$(dirname "$0")/.."
DUNLIN_BIN_DIR=${DUNLIN_BIN_DIR:-$(cargo xtask package static)}
export DUNLIN_BIN_DIR
docker info > /dev/null 2>&1 || exec docker/with-engine.sh docker/test.sh "$@"

name=dunlin-test-$$
work=$(mktemp -d)
compose=(docker compose)
docker compose version > /dev/null 2>&1 || compose=(docker-compose)
compose+=(-p "$name" -f "$work/docker/compose.yaml" -f "$work/docker/compose.prometheus.yaml")
# Port 0 selects any free port.
export DUNLIN_HTTP_PORT=0 DUNLIN_PORT=0 DUNLIN_CQL_PORT=0
unset DUNLIN_CERTS DUNLIN_IMAGE DUNLIN_MEMORY DUNLIN_USER

finish() {
  local status=$?
  set +e
  if [ -d "$work/docker" ]; then
    [ "$status" = 0 ] || "${compose[@]}" logs --tail 20
    "${compose[@]}" down --volumes > /dev/null 2>&1
  fi
  [ "$status" = 0 ] || docker logs --tail 20 "$name"
  docker rm --force "$name" > /dev/null 2>&1
  docker volume rm "$name" > /dev/null 2>&1
  rm -rf "$work"
  exit "$status"
}
trap finish EXIT

fail() { echo "FAILED: $1" >&2; exit 1; }
# prints TEXT COMMAND...: the command succeeds with exactly this output.
prints() {
  local output
  output=$("${@:2}") && [ "$output" = "$1" ] && return
  echo "${*:2}: expected '$1', got '$output'" >&2
  return 1
}
# fails_with TEXT COMMAND...: the command fails, and its output contains this text.
fails_with() {
  local output
  if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then fail "${*:2}: expected the error '$1', got '$output'"; fi
}
# await DESCRIPTION COMMAND...
await() {
  local until=$((SECONDS + 120))
  until "${@:2}" > /dev/null 2>&1; do
    ((SECONDS < until)) || fail "timed out waiting until $1"
    sleep 0.5
  done
}
http() { curl -fsS --noproxy '*' --max-time 30 "$@"; }
is_healthy() {
  # Without systemd, Podman runs a health check only on request. Docker has no such command.
  docker healthcheck run "$1" || true
  prints healthy docker inspect --format '{{.State.Health.Status}}' "$1"
}

is_ready() { docker logs "$name" 2>&1 | grep -x ready; }
start_local() {
  docker run --detach --name "$name" --volume "$name:/var/lib/dunlin" -p 127.0.0.1::9040 -p 127.0.0.1::9060 \
    -p 127.0.0.1::7199 "$@" dunlin:local local > /dev/null
  await "the local cluster is ready" is_ready
}
url() { echo "http://$(docker port "$name" "$1")/v1/dunlin/kv/$2"; }

test_local() {
  local command="docker run -p 127.0.0.1:9040:9040 IMAGE local"
  fails_with "$command" docker run --rm dunlin:local
  fails_with "$command" docker run --rm dunlin:local server

  start_local --hostname first
  await "the health check passes" is_healthy "$name"
  http -X PUT -d "3 apples" "$(url 9040 alice)"
  prints "3 apples" http "$(url 9060 alice)"
  prints "3 apples" docker exec "$name" dunlin get alice
  # Not even a published admin port responds.
  fails_with "000" http --write-out '%{http_code}' "http://$(docker port "$name" 7199)/health/live"

  docker exec "$name" dunlin local isolate n3
  fails_with 503 http "$(url 9060 alice)"
  http -X PUT -d "1 pear" "$(url 9060 'bob?consistency=ONE')"
  docker exec "$name" dunlin local reconnect

  docker stop -t 60 "$name" > /dev/null
  prints 0 docker inspect --format '{{.State.ExitCode}}' "$name"
  docker rm "$name" > /dev/null
  start_local --hostname second
  prints "3 apples" http "$(url 9040 alice)"
  prints "1 pear" http "$(url 9040 'bob?consistency=ALL')"
  docker rm --force "$name" > /dev/null
  echo "local: written, partitioned, stopped, and read in a new container"
}

declare -A container
inside() { docker exec "${container[$1]}" "${@:2}"; }
three_nodes_are_up() { [ "$(inside n1 nodetool status | grep -c '^UN')" = 3 ]; }

# Runs certs.sh in a copy of this directory, as a user who is not root.
prepare_compose() {
  local as_user=()
  mkdir "$work/docker"
  cp docker/{certs.sh,*.yaml,*.toml} "$work/docker"
  cp "$DUNLIN_BIN_DIR/dunlin" "$work"
  if [ "$(id -u)" = 0 ]; then
    chown -R 1000:1000 "$work"
    as_user=(setpriv --reuid 1000 --regid 1000 --clear-groups)
  fi
  DUNLIN_BIN_DIR=$work "${as_user[@]}" "$work/docker/certs.sh" > /dev/null
}

test_compose() {
  prepare_compose
  "${compose[@]}" up -d n1 n2 n3
  for n in n1 n2 n3; do container[$n]=$("${compose[@]}" ps -q $n); done
  await "three containers form a cluster" three_nodes_are_up
  for n in n1 n2 n3; do
    await "the health check of $n passes" is_healthy "${container[$n]}"
    mounts=$(docker inspect --format '{{range .Mounts}}{{println .Source}}{{end}}' "${container[$n]}")
    prints "$(printf '%s\n' ca.crt $n.crt $n.key)" sort < <(sed -n 's|.*/docker/certs/\?||p' <<< "$mounts")
    prints 300 docker inspect --format '{{.Config.StopTimeout}}' "${container[$n]}"
    prints $((2 << 30)) docker inspect --format '{{.HostConfig.Memory}}' "${container[$n]}"
    docker logs "${container[$n]}" 2>&1 | grep 'memory limits memory=2 GiB' > /dev/null || fail "$n ignores its memory limit"
  done

  inside n1 dunlin put alice "3 apples"
  prints "3 apples" inside n2 dunlin get alice
  prints "3 apples" http "http://$("${compose[@]}" port n1 9040)/v1/dunlin/kv/alice"
  # The metrics port is reachable from other containers, as Prometheus needs. It has no admin API.
  fails_with "has no endpoint version" inside n1 nodetool --host n2:9180 version

  docker kill "${container[n3]}" > /dev/null
  inside n1 dunlin put bob "1 pear"
  prints "1 pear" inside n2 dunlin get bob
  docker start "${container[n3]}" > /dev/null
  await "the restarted container responds" prints "1 pear" inside n3 dunlin get bob
  echo "compose: joined, written, one killed, read at QUORUM, restarted"
}

(($#)) || set -- local compose
docker/build.sh > /dev/null
for test; do
  case $test in
    local) test_local ;;
    compose) test_compose ;;
    *) fail "there is no test $test: name local or compose" ;;
  esac
done
echo "the image has $(docker image inspect --format '{{.Size}}' dunlin:local) bytes"
