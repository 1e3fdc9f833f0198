#!/usr/bin/env bash
# Cassandra's clients: memory of IDLE (10000) connections that do nothing; cqlsh's COPY FROM of ROWS (100000) rows beside our
# own, both at QUORUM; and how many of a driver's requests go straight to a replica, under either partitioner.
#
#   scripts/bench-drivers.sh        installs cqlsh and its driver into a temporary folder
#
# RUNS (3) and FIRST_IP (127.91.0.1) can be set; DUNLIN_BIN_DIR names a folder with built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${DUNLIN_BENCH_PORT:=9041}"
. scripts/lib-cluster.sh
trap 'stop; rm -rf "$work"' EXIT
first=${FIRST_IP:-127.91.0.1} rows=${ROWS:-100000}
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check cqlsh==6.2.2 cassandra-driver==3.30.1

cluster() { # nodes; in the place of the one before
  stop
  rm -rf "$work/cluster" "$work/out"
  "$bin/dunlin" local --nodes "$1" --dir "$work/cluster" --first-ip "$first" > "$work/out" 2>&1 &
  launcher=$!
  until grep -qsx ready "$work/out"; do kill -0 "$launcher" 2> /dev/null || { cat "$work/out"; exit 1; }; sleep 0.05; done
}
machine

# Connections that have said STARTUP and nothing more, to a node that has no freed memory to use again.
cluster 3
resident() { awk '/^VmRSS/ { print $2 }' "/proc/$(pgrep -P "$launcher" -f n1/dunlin.toml)/status"; }
idle=${IDLE:-10000} before=$(resident)
python3 - "$first" "$idle" > "$work/idle" << 'END' &
import resource, socket, sys, time
host, count = sys.argv[1], int(sys.argv[2])
most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
startup = bytes.fromhex("0400000001000000160001000b43514c5f56455253494f4e0005332e302e30")
connections = []
for _ in range(count):
    connection = socket.create_connection((host, 9042))
    connection.sendall(startup)
    assert connection.recv(9)[4] == 2, "READY"
    connections.append(connection)
print("ready", flush=True)
time.sleep(600)
END
python=$!
until grep -qs ready "$work/idle"; do kill -0 $python || exit 1; sleep 0.1; done
echo "$idle idle connections to one node: its memory grew by $((($(resident) - before) * 1024 / idle)) bytes for each"
kill $python

cluster 3
awk -v n="$rows" 'BEGIN { for (i = 0; i < n; i++) printf "key%08d,value %d of these\n", i, i }' > "$work/rows.csv"
dunlin() { "$bin/dunlin" shell "$first:9041" -e "$1"; }
cqlsh() { "$work/venv/bin/cqlsh" "$first" -e "$1"; }
for run in $(seq "${RUNS:-3}"); do
  for shell in cqlsh dunlin; do
    table=dunlin.$shell$run TIMEFORMAT="COPY FROM of $rows rows by $shell: %1R s"
    dunlin "CREATE TABLE $table (k text PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'" > /dev/null
    time $shell "CONSISTENCY QUORUM; COPY $table (k, v) FROM '$work/rows.csv'" > "$work/copied" 2>&1 || { cat "$work/copied"; exit 1; }
    dunlin "SELECT COUNT(*) FROM $table" | grep -w "$rows" > /dev/null || { echo "rows are missing"; exit 1; }
  done
done

for partitioner in siphash murmur3; do
  DUNLIN_CLUSTER__PARTITIONER=$partitioner cluster 6
  echo "6 nodes, 3 replicas, $partitioner:"
  DUNLIN_NODES=$first DUNLIN_PARTITIONER=$partitioner "$work/venv/bin/python" -B tests/clients/routing.py cassandra-driver 3
done
