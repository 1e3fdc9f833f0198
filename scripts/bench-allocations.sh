#!/usr/bin/env bash
# How often a put and a get ask the allocator for memory, over all three nodes: 64 clients, QUORUM, 100-byte values. Counted by probes
# on the allocator's entries, so any build will do (DUNLIN_BIN_DIR). Needs `perf` (Debian's linux-perf) and the right to set probes.
#
#   scripts/bench-allocations.sh    prints a Markdown table
#
# The probes slow the nodes down severalfold. SECONDS_EACH (4) can be set, and LOAD_BIN_DIR names another build to make the load.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v perf > /dev/null || { echo "this needs perf (Debian package linux-perf)"; exit 1; }
: "${DUNLIN_BENCH_PORT:=23041}"
. scripts/lib-cluster.sh
group=dunlin$$
trap 'stop; perf probe -q -d "$group:*"; rm -rf "$work"' EXIT
for entry in malloc zalloc realloc; do perf probe -q -x "$bin/dunlin" -a "$group:$entry=mi_${entry}_aligned"; done
start "$work/data"
machine
echo
echo "| over all three nodes, for each | allocations |"
echo "|---|---|"
for mix in get put; do
  rm -f "$work/timeline"
  "${LOAD_BIN_DIR:-$bin}/dunlin" bench --host "$hosts" --keys 2000 --mix $mix --clients 64 --seconds "${SECONDS_EACH:-4}" --timeline "$work/timeline" --format json > "$work/json" &
  load=$!
  # Of the measured seconds alone; every statement's answer is one write to a client's socket.
  until [ -s "$work/timeline" ]; do kill -0 $load; sleep 0.01; done
  perf stat -x ';' -e "$group:*,syscalls:sys_enter_sendto" -p "$(pgrep -d, -P "$launcher")" -o "$work/counts" -- sleep $((${SECONDS_EACH:-4} / 2))
  wait $load
  awk -F ';' -v mix=$mix '$3 ~ /sendto/ { answers = $1 } $3 ~ /alloc/ { all += $1 } END { printf "| %s | %.0f |\n", mix, all / answers }' "$work/counts"
done
