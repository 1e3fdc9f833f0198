#!/usr/bin/env bash
# A cluster that changes while it serves. Three local nodes hold MIB (1000) MiB in values of 1 KiB, one copy of each. Then: three
# copies; three more nodes at once; a dead node replaced; three nodes leave at once. Meanwhile half reads, half writes at QUORUM go on
# in the same table at RATE (2000) statements a second. After each change every value is read and compared.
# With LEAVE_ONLY=1 there are six nodes and three copies from the start, and only the last change is made.
# Prints a Markdown table; exit status 1 if a request failed or a value is not as it was. DUNLIN_BIN_DIR names a folder with built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
mib=${MIB:-1000} rate=${RATE:-2000} keys=5000 status=0
: "${DUNLIN_BENCH_PORT:=24041}"
. scripts/lib-cluster.sh
. scripts/lib-nodes.sh
leaving="4 5 7"
[ -z "${LEAVE_ONLY:-}" ] || nodes=6 leaving="4 5 6"

replicate() { cql "ALTER KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': $1}"; }
grow() { for n in 4 5 6; do add_node $n; done; await sees 1 6; }
replace() { add_node 7 --replace n6; await sees 1 6; }
shrink() { for n in $leaving; do tool $n decommission --no-wait > /dev/null; done; await sees 1 3; }
moved() { # records, by the nodes that are there before and after a change, or come with it
  for n in $counted; do curl -s "http://127.0.0.1:$(port "$n" 2)/metrics" || true; done |
    awk '/^dunlin_repair_records/ { sum += $2 } END { print sum + 0 }'
}
measure() { # name, copies of all data that have to move, command
  start_load --host "$hosts" --table dunlin.kv --rate "$rate" --keys $keys --value-size 1024
  records=$((records + keys))
  sleep 6
  local before began took during so_far
  before=$(load_since 0 | cut -d '|' -f 2) so_far=$(moved) began=$(now)
  "${@:3}"
  tool 1 wait > /dev/null 2>&1
  took=$(($(now) - began)) during=$(load_since "$began")
  echo "| $1 | $(seconds $took) | $(awk "BEGIN { printf \"%.2f\", ($(moved) - $so_far) / $records / $2 }") |$before| $during |"
  nothing_failed || { tail -n +2 "$work/timeline" | grep '^#' >&2; status=1; }
  stop_load
  "$bin/dunlin" verify --host "$hosts" "$work/rows.csv" > "$work/said" 2>&1 || { tail -3 "$work/said"; exit 1; }
}

start "$work/cluster"
[ "$nodes" = 6 ] || replicate 1
tool 1 wait > /dev/null 2>&1
rows "$mib" > "$work/rows.csv"
cql "COPY dunlin.kv FROM '$work/rows.csv'"
records=$((mib * 1024)) counted="1 2 3 4 5 6"
machine
echo
echo "| $mib MiB, $rate statements/s | seconds | records moved ÷ least | p99 before, ms | failed | p99 during | of the worst second | longest request |"
echo "|---|---|---|---|---|---|---|---|"
if [ "$nodes" = 3 ]; then
  measure "one copy to three" 2 replicate 3
  measure "3 to 6 nodes" 1.5 grow
  signal KILL 6
  await sees 1 5
  counted="1 2 3 4 5 7"
  measure "one of 6 replaced" 0.5 replace
fi
measure "6 to 3 nodes" 1.5 shrink
echo
echo "After each change every value was as before."
exit $status
