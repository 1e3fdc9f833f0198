#!/usr/bin/env bash
# Builds the commit in tests/golden/previous-commit, for tests/chaos/upgrade.py, and prints the folder of its binaries.
# A debug build that starts from the dependencies in target/debug. It has a target folder of its own: cargo would take the
# crates of one commit for those of the other.
set -euo pipefail
cd "$(dirname "$0")/.."
commit=$(cat tests/golden/previous-commit)
out=$PWD/target/previous/$commit
if [ ! -x "$out/nodetool" ]; then
  git cat-file -e "$commit" || { echo "this clone lacks commit $commit: git fetch --unshallow" >&2; exit 1; }
  work=$out/work
  rm -rf "$out"
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work/target/debug"
  git archive "$commit" | tar -xm -C "$work"
  if [ -d target/debug/deps ]; then
    (cd target/debug && find .fingerprint/* build/* deps/lib* -prune ! -name '*dunlin*' -exec cp -a --parents -t "$work/target/debug" {} +)
  fi
  # With an example, dependencies have the features that they have in tests.
  (cd "$work" && CARGO_INCREMENTAL=0 cargo build --locked --target-dir target --workspace --bin dunlin --bin nodetool --example balance)
  mv "$work"/target/debug/{dunlin,nodetool} "$out"
fi
echo "$out"
