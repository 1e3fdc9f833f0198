#!/usr/bin/env bash
# What the failure of one of five nodes costs, under 200 statements a second at QUORUM through the others (CONFLICTS: siblings, or
# last_write_wins): ROUNDS (5) times kill -9 and a new start, as often SIGSTOP for 6 s, and a rolling restart of all nodes but the one asked.
# With QUIET_S nothing is done to them for so long, while BURNERS (4) busy loops contend for the processors: nobody may be taken for down.
# Prints Markdown tables. DUNLIN_BIN_DIR names a folder with built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
nodes=5 rounds=${ROUNDS:-5}
: "${DUNLIN_BENCH_PORT:=24241}"
. scripts/lib-cluster.sh
. scripts/lib-nodes.sh
load() { start_load --host "$1" --rate 200 --keys 1000 --conflicts "${CONFLICTS:-siblings}"; }
all_see() { for n in 1 2 3 4; do await sees $n "$1"; done; }
logged() { # text, since: after how many ms each of the other nodes logged it last
  for n in 1 2 3 4; do echo $(($(date +%s%3N -d "$(grep "$1" "$work/n$n.log" | tail -1 | cut -d ' ' -f 1)") - $2)); done
}
spread() { sort -n "$work/$1" | awk '{ v[NR] = $1 } END { printf "%d | %d | %d | %d", NR, v[1], v[int((NR + 1) / 2)], v[NR] }'; }

# Makes certificates and configurations; from then on each node has a log of its own.
start "$work/cluster"
stop
for n in 1 2 3 4 5; do run_node $n; done
for n in 1 2 3 4 5; do await tool $n ready; done
all_see 5
machine
echo
if [ -n "${QUIET_S:-}" ]; then
  for _ in $(seq "${BURNERS:-4}"); do timeout "$QUIET_S" sh -c "while [ -d /proc/$$ ]; do :; done" & done
  sleep "$QUIET_S"
  downs=$(cat "$work"/n?.log | grep -c 'counts as down' || true)
  echo "Taken for down in $QUIET_S s: $downs times. Load average of the last 15 minutes: $(cut -d ' ' -f 3 /proc/loadavg)."
  exit $((downs > 0))
fi

echo "| | failed requests | p99 of the median second, ms | of the worst second | longest request |"
echo "|---|---|---|---|---|"
load "${hosts%,*}"
began=$(now)
for _ in $(seq "$rounds"); do
  sleep 2
  at=$(now)
  signal KILL 5
  sleep 3
  all_see 4
  logged 'counts as down' "$at" >> "$work/down"
  at=$(now)
  run_node 5
  await tool 5 ready
  echo $(($(now) - at)) >> "$work/serving"
  all_see 5
  logged 'is back' "$at" >> "$work/up"
done
echo "| kill -9 and start, $rounds times | $(load_since "$began") |"
began=$(now)
for _ in $(seq "$rounds"); do
  signal STOP 5
  sleep 6
  signal CONT 5
  all_see 5
  sleep 2
done
echo "| SIGSTOP and SIGCONT, $rounds times | $(load_since "$began") |"
stop_load
load "127.0.0.1:$base"
for node in 2 3 4 5; do
  signal TERM $node
  await is_gone $node
  run_node $node
  await tool $node ready
  all_see 5
done
echo "| rolling restart | $(load_since 0) |"
echo
echo "| ms | measured | least | median | most |"
echo "|---|---|---|---|---|"
echo "| from kill -9 to DOWN, at each node | $(spread down) |"
echo "| from the start to UP, at each node | $(spread up) |"
echo "| from the start to serving, to 0.1 s | $(spread serving) |"
