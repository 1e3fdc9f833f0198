#!/usr/bin/env bash
# What a put and a get cost in instructions and in allocations, over all three nodes: counted by callgrind, so that a machine
# that is busy with something else changes next to nothing. Needs valgrind (Debian's package of that name), and a binary that runs
# under it: one with the feature `valgrind`, which it builds, unless DUNLIN_BIN_DIR names a folder with one.
#
#   scripts/bench-instructions.sh [FUNCTIONS]    prints a Markdown table, then the FUNCTIONS (20) that run longest in each
#
# Counted is the node's own code, not the kernel's, and only what one more operation costs: a short run is taken from a longer
# one, so that tables being made and filled drop out, and an idle cluster's work from both. Nodes run some 30 times slower
# meanwhile, so fewer requests share a packet than under real load. SECONDS_EACH (6) is by how much the longer run is longer.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v valgrind > /dev/null || { echo "this needs valgrind (Debian package valgrind)"; exit 1; }
: "${DUNLIN_BENCH_PORT:=23041}"
if [ -z "${DUNLIN_BIN_DIR:-}" ]; then
  cargo build --release --quiet --locked -p dunlin-cli --features valgrind
  export DUNLIN_BIN_DIR=$PWD/target/release
fi
. scripts/lib-cluster.sh
pids=()
trap 'stop; [ ${#nodes[@]} = 0 ] || kill -KILL "${pids[@]}" 2> /dev/null; rm -rf "$work"' EXIT
# Makes certificates and configurations.
start "$work/data"
stop

count() { # name, command that takes seconds, seconds: "seconds|operations|", then lines "function|instructions|allocations" in a file of that name
  pids=()
  for n in 1 2 3; do
    valgrind --tool=callgrind --instr-atstart=no --callgrind-out-file="$work/out.$1.%p" "$bin/dunlin" server --config "$work/data/n$n/dunlin.toml" > "$work/log.$n" 2>&1 &
    pids+=($!)
  done
  until "$bin/dunlin" put --host "$hosts" warm up > /dev/null 2>&1; do
    kill -0 "${pids[@]}" 2> /dev/null || { cat "$work"/log.*; exit 1; }
    sleep 0.5
  done
  $2 1 > /dev/null
  local since=$EPOCHREALTIME
  for node in "${pids[@]}"; do callgrind_control -i on "$node" > /dev/null 2>&1; done
  $2 "$3" > "$work/json"
  for node in "${pids[@]}"; do callgrind_control -i off "$node" > /dev/null 2>&1; done
  awk -v from="$since" -v to="$EPOCHREALTIME" -v r="$(field operations_per_second "$work/json" 1)" -v s="$(field seconds "$work/json" 1)" '
    BEGIN { printf "%f|%.0f|\n", to - from, r * s }' > "$work/$1"
  kill -TERM "${pids[@]}"
  wait "${pids[@]}" || true
  pids=()
  # The format names each function once, then gives its number: "fn=(7) name", "fn=(7)". A line behind "calls=" is the cost of a call.
  awk '
    FNR == 1 { delete name }
    function named(text,  at, id) { at = index(text, ")"); id = substr(text, 1, at); if (length(text) > at) name[id] = substr(text, at + 2); return name[id] }
    /^fn=/ { current = named(substr($0, 4)); next }
    /^cfn=/ { called = named(substr($0, 5)); next }
    /^calls=/ { split(substr($0, 7), part, " "); if (called ~ /__rust_alloc/) allocations += part[1]; skip = 1; next }
    /^[0-9+*-]/ { if (skip) skip = 0; else { self[current] += $2; all += $2 } }
    END { printf "all|%.0f|%.0f\n", all, allocations; for (f in self) printf "%s|%.0f|\n", f, self[f] }' "$work"/out."$1".* >> "$work/$1"
}
longer=${SECONDS_EACH:-6}
count idle sleep "$longer"
for mix in get put; do
  load="$bin/dunlin bench --host $hosts --keys 300 --clients 16 --mix $mix --format json --seconds"
  count short "$load" 1
  count long "$load" $((longer + 1))
  awk -F '|' 'FNR == 1 { file++; seconds[file] = $1; ops[file] = $2; next }
    { instructions[file, $1] = $2; allocations[file, $1] = $3; names[$1] }
    function each(of, name) { return (of[3, name] - of[2, name] - of[1, name] * (seconds[3] - seconds[2]) / seconds[1]) / (ops[3] - ops[2]) }
    END { for (name in names) printf "%s|%.0f|%.0f\n", name, each(instructions, name), each(allocations, name) }
  ' "$work/idle" "$work/short" "$work/long" | sort -t '|' -k 2,2nr > "$work/$mix"
done
machine
echo
echo "| over all three nodes, for each | instructions | allocations |"
echo "|---|---|---|"
for mix in get put; do awk -F '|' -v mix="$mix" 'NR == 1 { printf "| %s | %d | %d |\n", mix, $2, $3 }' "$work/$mix"; done
for mix in get put; do
  echo
  echo "$mix, instructions of each function alone:"
  awk -F "|" -v most="${1:-20}" 'NR > 1 && NR <= most + 1 { printf "%8d  %s\n", $2, substr($1, 1, 140) }' "$work/$mix"
done
