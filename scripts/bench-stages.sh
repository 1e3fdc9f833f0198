#!/usr/bin/env bash
# Where the processor time of a put and of a get goes, stage by stage, in one build beside another: three local nodes, QUORUM,
# 64 clients, 100-byte values. Needs `perf` (Debian's linux-perf) and the right to use it.
#
#   scripts/bench-stages.sh BASE_DIR NEW_DIR     folders with built binaries; prints a Markdown table
#
# A sample counts for the stage that its innermost frame with a known name belongs to. SECONDS_EACH (6) can be set.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# = 2 ] || { sed -n '2,7s/^# \{0,1\}//p' "$0"; exit 2; }
command -v perf > /dev/null || { echo "this needs perf (Debian package linux-perf)"; exit 1; }
base_dir=$(realpath "$1") new_dir=$(realpath "$2")
: "${DUNLIN_BENCH_PORT:=23041}"
export DUNLIN_BIN_DIR=$new_dir
. scripts/lib-cluster.sh
trap 'stop; rm -rf "$work"' EXIT

cat > "$work/stages" <<'EOF'
kernel: TCP|tcp_|__sys_sendto|__sys_recvfrom
kernel: UDP|udp_|___sys_sendmsg|recvmmsg
kernel: log file|vfs_write|pwrite|iomap|ext4_
kernel: threads woken, events waited for|futex|epoll|eventfd|schedule
framing and parsing|dunlin_cql::(splitter|parser|lexer|literal|name)|client::input
planning and encoding the answer|dunlin_cql::
engine|dunlin_storage::|server::store::
digests|Record::digest|blake3
messages between nodes, encoding and decoding|transport::codec|bincode|replication::message
QUIC|quinn|rustls|aws_lc
calls between nodes|dunlin_transport::|NodeHandler
coordinator and replica|dunlin_replication::
client session, admission, metrics|dunlin_server::|prometheus
EOF
profile() { # build, operation: adds lines "stage|microseconds"
  perf record -q -F 499 --call-graph dwarf,8192 -o "$work/perf" -p "$(IFS=,; echo "${pids[*]}")" -- sleep "${SECONDS_EACH:-6}" 2> /dev/null &
  local recorder=$! before used rate
  before=$(ticks "${pids[@]}")
  "$new_dir/dunlin" bench --host "$hosts" --seconds "${SECONDS_EACH:-6}" --keys 20000 --mix "$2" --clients 64 --format json > "$work/json"
  used=$(($(ticks "${pids[@]}") - before)) rate=$(field operations_per_second "$work/json" 1)
  wait $recorder || true
  perf script -i "$work/perf" --no-inline -F ip,sym 2> /dev/null | awk -v us="$(awk -v used="$used" -v rate="$rate" -v s="$(field seconds "$work/json" 1)" 'BEGIN { print used * 10000 / (rate * s) }')" '
    FNR == NR { at = index($0, "|"); name[++n] = substr($0, 1, at - 1); pattern[n] = substr($0, at + 1); next }
    /^[ \t]*$/ { if (open) { count[stage ? stage : n + 1]++; all++ } open = stage = 0; next }
    { open = 1; for (i = 1; !stage && i <= n; i++) if ($0 ~ pattern[i]) stage = i }
    END { name[n + 1] = "task scheduling, timers, the rest"; for (i = 1; i <= n + 1; i++) printf "%s|%.1f\n", name[i], us * count[i] / all; printf "all|%.1f\n", us }' "$work/stages" - > "$work/$1.$2"
}

for build in base new; do
  dir=${build}_dir bin=${!dir}
  start "$work/$build"
  mapfile -t pids < <(pgrep -P "$launcher")
  for mix in put get; do
    # Every key is there, and code and memory are warm.
    "$new_dir/dunlin" bench --host "$hosts" --seconds 1 --keys 20000 --mix "$mix" --clients 64 > /dev/null
    profile "$build" "$mix"
  done
  stop
  rm -rf "${work:?}/$build"
done
machine
echo
echo "| microseconds of all three nodes' processor time | put before | put now | get before | get now |"
echo "|---|---|---|---|---|"
paste -d '|' "$work/base.put" "$work/new.put" "$work/base.get" "$work/new.get" | awk -F '|' '{ printf "| %s | %s | %s | %s | %s |\n", $1, $2, $4, $6, $8 }'
