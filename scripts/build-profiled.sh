#!/usr/bin/env bash
# A build that is optimised by a profile of its own work: target/profiled/{dunlin,nodetool}. It builds twice, as a whole program,
# and between the two runs three local nodes under all kinds of load for a minute.
#
#   scripts/build-profiled.sh
#
# Needs llvm-profdata of the compiler's LLVM (`rustc -vV` says which): `rustup component add llvm-tools`, or name it in LLVM_PROFDATA.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(rustc -vV | sed -n 's/^host: //p')
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$target/bin/llvm-profdata}
[ -x "$profdata" ] || { sed -n '7s/^# //p' "$0"; exit 1; }
out=$PWD/target/profiled
: "${DUNLIN_BENCH_PORT:=23041}"
export DUNLIN_BIN_DIR=$out
. scripts/lib-cluster.sh
trap 'stop; rm -rf "$work"' EXIT

build() { # flags. All else is the same both times, or the profile does not fit; with a target, build scripts go without them.
  RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --release --locked --target "$target" --bin dunlin \
    --config 'profile.release.lto="thin"' --config profile.release.codegen-units=1 --config profile.release.debug=false
  mkdir -p "$out"
  cp --remove-destination "target/$target/release/dunlin" "$out/dunlin"
  ln -f "$out/dunlin" "$out/nodetool"
}

build "-Cprofile-generate=$work/counts"
start "$work/data"
for load in "a --clients 64" "a --clients 1" "b --clients 16 --pipeline 16" "put --clients 16 --pipeline 16 --value-size 4096" \
  "a --clients 64 --conflicts last_write_wins" "put --clients 64 --durability buffered" "e --clients 8"; do
  echo "training: --mix $load"
  # shellcheck disable=SC2086
  "$bin/dunlin" bench --host "$hosts" --seconds 4 --keys 10000 --keep --mix $load > "$work/load" 2>&1 &
  # What a profile has never seen is built for size: SSTables are written, read and merged meanwhile.
  for verb in flush repair compact; do sleep 1; "$bin/nodetool" --host "127.0.0.1:$((base + 2))" "$verb" > /dev/null; done
  wait $! || { cat "$work/load"; exit 1; }
done
stop
"$profdata" merge -o "$work/profile" "$work/counts"
build "-Cprofile-use=$work/profile"
ls -l "$out"
