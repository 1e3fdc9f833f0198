#!/usr/bin/env bash
# Seeds that no earlier night has run, and every planted bug. Results are kept: a file for each night, and a line in nights.txt.
#
#   scripts/nightly.sh [FOLDER]      FOLDER: target/nightly. SEEDS (100000) and JOBS (all processors) can be set.
#
# Exit status 1 if a seed broke a rule or a planted bug was missed; the night's file has the commands that replay them.
set -euo pipefail
cd "$(dirname "$0")/.."
out=${1:-target/nightly} seeds=${SEEDS:-100000} jobs=${JOBS:-$(nproc)}
sim=${DUNLIN_BIN_DIR:-target/release}/dunlin-sim
[ -n "${DUNLIN_BIN_DIR:-}" ] || cargo build --release --locked --quiet --bin dunlin-sim
mkdir -p "$out"
start=$(($(date +%s) * 1000000)) commit=$(git describe --always --dirty) night=$(date -u +%FT%H%M%S)
verdict=passed
"$sim" sweep --start $start --seeds "$seeds" --jobs "$jobs" > "$out/$night.txt" || verdict=FAILED
"$sim" planted --start $start --seeds "${PLANTED_SEEDS:-2000}" --jobs "$jobs" >> "$out/$night.txt" || verdict=FAILED
echo "$night $commit $seeds seeds from $start: $verdict" | tee -a "$out/nights.txt"
[ $verdict = passed ]
