# Sourced after lib-cluster.sh by the scripts that add, stop and start single nodes of a cluster in $work/cluster while a load
# goes on. Nodes are numbered from 1.
# shellcheck shell=bash
loader=
now() { date +%s%3N; }
seconds() { awk -v ms="$1" 'BEGIN { printf "%.1f", ms / 1000 }'; }
port() { echo $((base + 10 * ($1 - 1) + $2)); } # node; 0 clients, 1 nodes, 2 operators
tool() { "$bin/nodetool" --port "$(port "$1" 2)" "${@:2}"; }
cql() { "$bin/dunlin" shell "127.0.0.1:$base" -e "$1" > "$work/said" 2>&1 || { tail -3 "$work/said"; exit 1; }; }
signal() { pkill "-$1" -f "server --config $work/cluster/n$2/dunlin.toml"; }
is_gone() { ! signal 0 "$1"; }
await() {
  local until=$((SECONDS + 1800))
  until "$@" > /dev/null 2>&1; do
    ((SECONDS < until)) || { echo "not within half an hour: $*" >&2; exit 1; }
    sleep 0.1
  done
}
sees() { # node, how many members are up and normal
  [ "$(tool "$1" status | grep -c '^ *UN')" = "$2" ]
}

run_node() { ("$bin/dunlin" server --config "$work/cluster/n$1/dunlin.toml" "${@:2}" >> "$work/n$1.log" 2>&1 &); }
add_node() {
  "$bin/dunlin" certs issue "n$1" --san 127.0.0.1 --dir "$work/cluster/certs" > /dev/null
  mkdir -p "$work/cluster/n$1/data"
  sed -e "s/\bn1\b/n$1/g" -e "s/^cql_port = .*/cql_port = $(port "$1" 3)/" \
    -e "/^address/{s/:$base\"/:$(port "$1" 0)\"/;s/:$((base + 1))\"/:$(port "$1" 1)\"/;s/:$((base + 2))\"/:$(port "$1" 2)\"/}" \
    "$work/cluster/n1/dunlin.toml" > "$work/cluster/n$1/dunlin.toml"
  run_node "$@"
}
stop_all() { stop_load; signal KILL '[0-9]*' || true; stop; }

rows() { # MiB of values of 1 KiB, as CSV
  awk -v rows=$(($1 * 1024)) 'BEGIN {
    # In pieces: each addition copies the whole text.
    for (i = 1; i <= 1048576; i++) {
      piece = piece sprintf("%c", 97 + int(26 * rand()))
      if (i % 1024 == 0) { text = text piece; piece = "" }
    }
    for (i = 0; i < rows; i++) printf "key%08d,%08d%s\n", i, i, substr(text, 1 + int(1040000 * rand()), 1016)
  }'
}

start_load() { # options of dunlin bench: half reads, half writes at QUORUM in an open loop; returns when it is measured
  rm -f "$work/timeline"
  "$bin/dunlin" bench --mix a --clients 32 --pipeline 64 --seconds 86400 --keep --timeline "$work/timeline" "$@" > "$work/load" 2>&1 &
  loader=$!
  until [ -s "$work/timeline" ]; do
    kill -0 $loader 2> /dev/null || { cat "$work/load"; exit 1; }
    sleep 0.1
  done
}
stop_load() { [ -z "$loader" ] || { kill -TERM $loader 2> /dev/null || true; wait $loader || true; loader=; }; }
load_since() { # time: "failed requests | p99 of the median second | of the worst second | longest request", ms
  sleep 1.1
  awk -v from="$1" '$1 + 0 > from' "$work/timeline" | sort -nk 5 | awk '
    { failed += $3; p99[NR] = $5; if ($6 > most) most = $6 }
    END { if (!NR) exit 1; printf "%d | %.1f | %.1f | %.0f", failed, p99[int((NR + 1) / 2)] / 1000, p99[NR] / 1000, most / 1000 }'
}
nothing_failed() { kill -0 "$loader" && awk '$3 + 0 > 0 { exit 1 }' "$work/timeline"; }

finish() {
  local status=$?
  stop_all
  if [ "$status" = 0 ]; then rm -rf "$work"; else echo "kept for a look: $work"; fi
  exit "$status"
}
trap finish EXIT
