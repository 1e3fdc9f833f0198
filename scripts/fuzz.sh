#!/usr/bin/env bash
# Runs fuzz targets under libFuzzer, each for RUNS (10000000) inputs or SECONDS_EACH (600), whichever ends first; prints a Markdown table.
#
#   scripts/fuzz.sh [TARGET...]      KEEP=1: what reaches new code is added to fuzz/corpus, as little as does
#
# The flags are those of cargo-fuzz without a sanitizer, so a stable toolchain will do. An input that fails is left in fuzz/artifacts.
set -euo pipefail
cd "$(dirname "$0")/../fuzz"
host=$(rustc -vV | sed -n 's/^host: //p')
RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
-Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares -Cdebug-assertions" \
  cargo build --release --quiet --target "$host"
[ $# -gt 0 ] || set -- $(basename -s .rs fuzz_targets/*.rs)
status=0
echo "| target | inputs | edges reached | seconds | failed |"
echo "|---|---|---|---|---|"
for target; do
  fuzzer=target/$host/release/$target found=target/found/$target log=target/$target.log failed=no
  mkdir -p "$found" "corpus/$target" artifacts
  "$fuzzer" -runs="${RUNS:-10000000}" -max_total_time="${SECONDS_EACH:-600}" -timeout=60 -artifact_prefix="artifacts/$target-" \
    "$found" "corpus/$target" > "$log" 2>&1 || { failed="YES: fuzz/$log"; status=1; }
  awk -v target="$target" -v failed="$failed" '/^#[0-9]+.*cov:/ { runs = substr($1, 2); sub(/.*cov: /, ""); edges = $1 } /^Done/ { seconds = $5 }
    END { printf "| %s | %d | %d | %d | %s |\n", target, runs, edges, seconds, failed }' "$log"
  [ -z "${KEEP:-}" ] || "$fuzzer" -set_cover_merge=1 -use_counters=0 "corpus/$target" "$found" > /dev/null 2>&1
done
exit $status
