#!/usr/bin/env bash
# Runs a test with a container engine behind `docker` and `docker-compose`: docker/with-engine.sh COMMAND...
# That is the running Docker engine, if there is one. Otherwise it is a temporary Podman, which needs root. Its images,
# networks and published ports are visible only to the command, and are deleted afterwards.
set -euo pipefail
if docker info > /dev/null 2>&1; then exec "$@"; fi
if [ "$(id -u)" != 0 ] || ! command -v podman > /dev/null; then
  echo "this needs a running Docker engine, or root and Podman (.ci/install names its packages)" >&2
  exit 1
fi
if [ -z "${DUNLIN_OWN_NETWORK-}" ]; then DUNLIN_OWN_NETWORK=1 exec unshare --net --mount "$0" "$@"; fi

state=$(mktemp -d)
service=
finish() {
  podman rm --all --force --time 0 > /dev/null || true
  if [ -n "$service" ]; then kill "$service" && wait "$service" || true; fi
  rm -rf "$state"
}
export CONTAINERS_CONF=$state/containers.conf CONTAINERS_STORAGE_CONF=$state/storage.conf
export DOCKER_HOST=unix://$state/socket PATH=$state/bin:$PATH:/usr/sbin BUILDAH_FORMAT=docker
mkdir "$state/bin" "$state/networks"
ln -s "$(command -v podman)" "$state/bin/docker"

# These settings also work inside a container: without systemd, overlay mounts or the right to raise limits.
cat > "$CONTAINERS_STORAGE_CONF" << END
storage = { driver = "vfs", graphroot = "$state/images", runroot = "$state/run" }
END
cat > "$CONTAINERS_CONF" << END
containers = { log_driver = "k8s-file", default_ulimits = ["nofile=$(ulimit -Sn):$(ulimit -Hn)", "nproc=4096:4096"] }
engine = { runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file", lock_type = "file", tmp_dir = "$state/tmp" }
network = { network_backend = "netavark", network_config_dir = "$state/networks" }
END
trap finish EXIT
ip link set lo up
docker info > /dev/null

# Compose uses Docker's API.
podman system service --time 0 "$DOCKER_HOST" 2> "$state/service.log" &
service=$!
until [ -S "$state/socket" ]; do
  if ! kill -0 "$service" || ((SECONDS > 60)); then
    cat "$state/service.log" >&2
    exit 1
  fi
  sleep 0.1
done
"$@"
