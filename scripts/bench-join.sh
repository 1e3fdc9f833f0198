#!/usr/bin/env bash
# How fast a fourth node gets its share of MIB (400) MiB in values of 1 KiB from three idle ones, by each of some builds in turn, and how
# fast `cp` and `sync` copy as many bytes. From the node's start until it is a member.
#
#   scripts/bench-join.sh BIN_DIR...        prints a Markdown table
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0"; exit 2; }
mib=${MIB:-400} DUNLIN_BIN_DIR=$1
share=$((mib * 3 / 4))
: "${DUNLIN_BENCH_PORT:=24141}"
. scripts/lib-cluster.sh
. scripts/lib-nodes.sh
line() { local took=$(($(now) - began)); echo "| $1 | $(seconds $took) | $((share * 1000 / took)) |"; }

rows "$mib" > "$work/rows.csv"
machine
echo
echo "| $share MiB | seconds | MiB/s |"
echo "|---|---|---|"
for bin; do
  start "$work/cluster"
  cql "COPY dunlin.kv FROM '$work/rows.csv'"
  for n in 1 2 3; do tool $n flush > /dev/null 2>&1; tool $n compact > /dev/null 2>&1; done
  began=$(now)
  add_node 4
  await sees 1 4
  line "$bin"
  stop_all
  rm -rf "$work/cluster"
done
truncate -s "${share}M" "$work/rows.csv"
sync "$work/rows.csv"
began=$(now)
cp --reflink=never "$work/rows.csv" "$work/copy"
sync "$work/copy"
line cp
