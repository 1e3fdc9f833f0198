#!/usr/bin/env bash
# Demo with real data: loads WordNet (about 150,000 entries) into three nodes with COPY at QUORUM, kills and restarts
# one node during the load, then reads every key back through another node and compares the values.
#
#   scripts/demo.sh             WordNet from Debian's wordnet-base
#   scripts/demo.sh FILE.csv    a CSV of your own: two columns, key and value, no header, keys unique
#
# Exits with 0 only if every value matches. DUNLIN_BIN_DIR names a directory with built binaries.
set -euo pipefail
csv=${1:-}
case $csv in "" | /*) ;; *) csv=$PWD/$csv ;; esac
cd "$(dirname "$0")/.."
work=$(mktemp -d "${TMPDIR:-/tmp}/dunlin-demo.XXXXXX")
launcher=
restarted=
finish() {
  status=$?
  for pid in $restarted $launcher; do kill -TERM "$pid" 2>/dev/null || true; done
  for pid in $restarted $launcher; do wait "$pid" 2>/dev/null || true; done
  if [ "$status" = 0 ]; then rm -rf "$work"; else echo "logs and data are kept in $work"; fi
  exit "$status"
}
trap finish EXIT
say() { printf '%s\n' "$*"; }
# Prints the time in nanoseconds; older versions of macOS know only seconds.
now() { date +%s%N | sed 's/N$/000000000/'; }

# --- the data set ---------------------------------------------------------------------------------
if [ -z "$csv" ]; then
  wordnet=/usr/share/wordnet
  if [ ! -f $wordnet/data.noun ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    say "installing wordnet-base"
    { apt-get -qq update && apt-get -qq install -y --no-install-recommends wordnet-base; } >/dev/null 2>&1 || true
  fi
  if [ ! -f $wordnet/data.noun ]; then
    say "WordNet is not installed and its installation failed (Debian package wordnet-base)."
    say "Pass your own CSV file instead: scripts/demo.sh FILE.csv"
    exit 2
  fi
  csv=$work/wordnet.csv
  # data.POS: offset file pos count (hex) {lemma lex_id}*count ... | gloss. One row per lemma, glosses joined by " | ".
  cat $wordnet/data.noun $wordnet/data.verb $wordnet/data.adj $wordnet/data.adv | awk '
    function hex(text,   value, i) {
      for (i = 1; i <= length(text); i++) value = value * 16 + index("0123456789abcdef", substr(text, i, 1)) - 1
      return value }
    /^  / { next }
    { bar = index($0, " | "); gloss = substr($0, bar + 3); sub(/[ \t]+$/, "", gloss)
      n = split(substr($0, 1, bar - 1), field, " "); count = hex(field[4])
      for (i = 0; i < count; i++) {
        lemma = field[5 + 2 * i]; sub(/\((a|p|ip)\)$/, "", lemma); gsub("_", " ", lemma)
        if (!(lemma in glosses)) { order[++lemmas] = lemma; glosses[lemma] = gloss }
        else if (index(glosses[lemma], gloss) == 0) glosses[lemma] = glosses[lemma] " | " gloss
      } }
    END { for (i = 1; i <= lemmas; i++) { w = order[i]; g = glosses[w]
            gsub(/"/, "\"\"", w); gsub(/"/, "\"\"", g); printf "\"%s\",\"%s\"\n", w, g } }' > "$csv"
fi
[ -s "$csv" ] || { say "no rows in $csv"; exit 2; }
total=$(($(wc -l < "$csv")))
say "rows: $total, $(du -h "$csv" | cut -f1) of CSV"

# --- the cluster ----------------------------------------------------------------------------------
bin=${DUNLIN_BIN_DIR:-}
if [ -z "$bin" ]; then
  cargo build --release --quiet --bins -p dunlin-cli -p dunlin-nodetool
  bin=target/release
fi
dunlin=$bin/dunlin nodetool=$bin/nodetool
base=${DUNLIN_DEMO_PORT:-21041}
start=$(now)
"$dunlin" local --nodes 3 --dir "$work/cluster" --base-port "$base" > "$work/local.out" 2> "$work/local.err" &
launcher=$!
until grep -qx ready "$work/local.out"; do
  kill -0 $launcher 2>/dev/null || { say "the cluster did not start:"; cat "$work/local.out" "$work/local.err"; exit 1; }
  sleep 0.05
done
say "cluster ready after $(( ($(now) - start) / 1000000 )) ms"
client() { echo "127.0.0.1:$((base + 10 * ($1 - 1)))"; }
tool() { node=$1; shift; "$nodetool" --host 127.0.0.1 --port $((base + 10 * (node - 1) + 2)) "$@"; }

# Prints the number of writes that the three nodes have coordinated.
written() {
  for node in 1 2 3; do tool $node --format json info 2>/dev/null || true; done |
    grep -Eo '"client_writes": *[0-9]+' | grep -Eo '[0-9]+' | awk '{ s += $1 } END { print s + 0 }'
}

"$dunlin" shell "$(client 1)" -e "CREATE TABLE wordnet (lemma text PRIMARY KEY, gloss text)" >/dev/null

# --- load, and kill node 3 meanwhile ----------------------------------------------------------------
start=$(now)
"$dunlin" shell "$(client 1)" -e "CONSISTENCY QUORUM; COPY wordnet (lemma, gloss) FROM '$csv'" > "$work/copy.out" 2> "$work/copy.err" &
copy=$!
while kill -0 $copy 2>/dev/null; do
  loaded=$(written)
  [ "$loaded" -ge $((total / 3)) ] && break
  sleep 0.05
done
kill -0 $copy 2>/dev/null || { say "the load finished before the node was killed; use a larger file"; cat "$work/copy.out" "$work/copy.err"; exit 1; }
victim=$(pgrep -f "server --config $work/cluster/n3/dunlin.toml" | head -1)
kill -9 "$victim"
say "killed node 3 (kill -9) after $loaded of $total rows"
sleep 2
"$dunlin" server --config "$work/cluster/n3/dunlin.toml" 2> "$work/n3-restarted.log" &
restarted=$!
say "restarted node 3"
wait $copy || { say "COPY failed:"; cat "$work/copy.out" "$work/copy.err"; exit 1; }
took=$(( ($(now) - start) / 1000000 ))
say "loaded: $total rows in $took ms, $(( total * 1000 / (took > 0 ? took : 1) )) rows/s at QUORUM"

# --- hints ----------------------------------------------------------------------------------------
pending=
for _ in $(seq 1 600); do
  pending=0
  for node in 1 2; do
    n=$(tool $node --format json hints list | grep -Eo '"count": *[0-9]+' | grep -Eo '[0-9]+' | awk '{ s += $1 } END { print s + 0 }')
    pending=$((pending + n))
  done
  up=$(tool 1 --format json status | grep -c '"up": *true' || true)
  [ "$pending" = 0 ] && [ "$up" = 3 ] && break
  sleep 0.1
done
[ "$up" = 3 ] || { say "only $up of 3 nodes are up after the restart"; exit 1; }
delivered=0
for node in 1 2; do
  n=$(tool $node --format json hints list | grep -Eo '"delivered": *[0-9]+' | grep -Eo '[0-9]+' | awk '{ s += $1 } END { print s + 0 }')
  delivered=$((delivered + n))
done
say "hints delivered: $delivered, pending: $pending"

# --- read every key back through node 2 and compare -----------------------------------------------
start=$(now)
"$dunlin" verify --host "$(client 2)" --table dunlin.wordnet --consistency QUORUM "$csv" | tee "$work/verify.out"
took=$(( ($(now) - start) / 1000000 ))
say "read back in $took ms, $(( total * 1000 / (took > 0 ? took : 1) )) rows/s at QUORUM"
[ "$pending" = 0 ] || { say "hints are still pending"; exit 1; }
