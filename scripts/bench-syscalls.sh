#!/usr/bin/env bash
# How many system calls a put and a get take over all three nodes: 64 clients, QUORUM, 100-byte values. Needs `perf` (Debian's
# linux-perf) and the right to use tracepoints.
#
#   scripts/bench-syscalls.sh [CLIENTS]    prints a Markdown table
#
# What a node does by the clock (timers, its look at the processor time of long steps) is in it, and weighs more the slower the
# machine is: compare builds in turn. SECONDS_EACH (4) can be set.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v perf > /dev/null || { echo "this needs perf (Debian package linux-perf)"; exit 1; }
: "${DUNLIN_BENCH_PORT:=23041}"
. scripts/lib-cluster.sh
trap 'stop; rm -rf "$work"' EXIT
start "$work/data"
mapfile -t pids < <(pgrep -P "$launcher")
for mix in put get; do
  load=("$bin/dunlin" bench --host "$hosts" --keys 2000 --mix "$mix" --clients "${1:-64}" --format json --seconds)
  "${load[@]}" 1 > /dev/null
  perf stat -x ';' -e 'raw_syscalls:sys_enter,sched:sched_switch,syscalls:sys_enter_*' -p "$(IFS=,; echo "${pids[*]}")" -o "$work/calls" -- "${load[@]}" "${SECONDS_EACH:-4}" > "$work/json"
  awk -F ';' -v r="$(field operations_per_second "$work/json" 1)" -v s="$(field seconds "$work/json" 1)" '
    BEGIN { name["raw_syscalls:sys_enter"] = "all"; name["sched:sched_switch"] = "(switches from one thread to another)" }
    $1 ~ /^[0-9]+$/ { if ($3 in name) $3 = name[$3]; sub("syscalls:sys_enter_", "", $3); printf "%s|%.2f\n", $3, $1 / (r * s) }' "$work/calls" > "$work/$mix"
  awk -v r="$(field operations_per_second "$work/json" 1)" -v mix="$mix" 'BEGIN { printf "%s: %d a second\n", mix, r }'
done
machine
echo
echo "| for each | put | get |"
echo "|---|---|---|"
paste -d '|' "$work/put" "$work/get" | awk -F '|' '$2 >= 0.02 || $4 >= 0.02 { printf "| %s | %s | %s |\n", $1, $2, $4 }' | sort -t '|' -k 3,3nr
