#!/usr/bin/env bash
# Cassandra's native protocol beside the text protocol, on the same three nodes and the same table: requests per second at
# QUORUM (100-byte values) and the processor time of all nodes for each. The driver is Rust's scylla, with prepared statements;
# the text protocol's load is `dunlin bench`. They take turns; medians.
#
#   scripts/bench-native.sh         prints Markdown tables
#
# RUNS (3), SECONDS_EACH (4) and FIRST_IP (127.90.0.1) can be set; DUNLIN_BIN_DIR names a folder with built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${DUNLIN_BENCH_PORT:=9041}"
. scripts/lib-cluster.sh
trap 'stop; rm -rf "$work"' EXIT
first=${FIRST_IP:-127.90.0.1} seconds=${SECONDS_EACH:-4}
hosts=$(for n in 0 1 2; do echo "${first%.*}.$((${first##*.} + n)):9041"; done | paste -sd,)
cargo build --release --quiet --locked --manifest-path bench/native-load/Cargo.toml
native=$PWD/bench/native-load/target/release/native-load

# Drivers expect one port on every node, so each has an address of its own.
"$bin/dunlin" local --nodes 3 --dir "$work/cluster" --first-ip "$first" > "$work/out" 2>&1 &
launcher=$!
until grep -qsx ready "$work/out"; do kill -0 "$launcher" 2> /dev/null || { cat "$work/out"; exit 1; }; sleep 0.01; done
mapfile -t pids < <(pgrep -P "$launcher")
"$bin/dunlin" shell "${hosts%%,*}" -e "CREATE TABLE dunlin.load (key text PRIMARY KEY, value text) WITH conflicts = 'last_write_wins'" > /dev/null

median() { sort -n "$1" | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] }'; }
measure() { # protocol, figure, load generator with its options
  local before used rate
  before=$(ticks "${pids[@]}")
  "${@:3}" > "$work/json"
  used=$(($(ticks "${pids[@]}") - before)) rate=$(field operations_per_second "$work/json" 1)
  echo "$rate" >> "$work/$1.$2.rate"
  awk -v used="$used" -v rate="$rate" -v seconds="$(field seconds "$work/json" 1)" 'BEGIN { print used * 10000 / (rate * seconds) }' >> "$work/$1.$2.cpu"
}
# Statement, clients of the text protocol and statements in flight on each; the driver has as many in flight on as many connections.
figures=("put 64 1" "get 64 1" "put 8 16" "get 8 16")
for _ in $(seq "${RUNS:-3}"); do
  for at in "${!figures[@]}"; do
    read -r mix clients pipeline <<< "${figures[at]}"
    measure text "$at" "$bin/dunlin" bench --host "$hosts" --table dunlin.load --keep --seconds "$seconds" --keys 20000 --mix "$mix" \
      --clients "$clients" --pipeline "$pipeline" --format json
    measure native "$at" "$native" --host "$first" --table dunlin.load --seconds "$seconds" --keys 20000 --mix "$mix" \
      --clients $((clients * pipeline)) --connections $(((clients + 2) / 3))
  done
done
machine
echo
echo "| statement, connections, in flight on each | text protocol, a second | native protocol | ratio | processor time of all nodes, us: text | native |"
echo "|---|---|---|---|---|---|"
for at in "${!figures[@]}"; do
  read -r mix clients pipeline <<< "${figures[at]}"
  awk -v what="$mix, $clients, $pipeline" -v text="$(median "$work/text.$at.rate")" -v native="$(median "$work/native.$at.rate")" \
    -v text_cpu="$(median "$work/text.$at.cpu")" -v native_cpu="$(median "$work/native.$at.cpu")" \
    'BEGIN { printf "| %s | %d | %d | %.2f | %.0f | %.0f |\n", what, text, native, native / text, text_cpu, native_cpu }'
done
