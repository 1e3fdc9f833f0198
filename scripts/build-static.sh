#!/usr/bin/env bash
# Release binaries that need nothing at run time: target/x86_64-unknown-linux-gnu/release/{dunlin,nodetool}, optimised as whole
# programs for images and packages. glibc is linked in, so host names are resolved by DNS and /etc/hosts only.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(rustc -vV | sed -n 's/^host: //p')
# A node aborts at a panic in any case.
options=(--config 'profile.release.lto="fat"' --config profile.release.codegen-units=1 --config 'profile.release.panic="abort"')
# Built for size, which keeps the image below 20 MB. The last pass over the whole program, a node's code too, goes by dunlin-cli's level.
for cold in dunlin-cli dunlin-nodetool object_store; do options+=(--config "profile.release.package.$cold.opt-level='s'"); done
link=(-C link-arg=-Wl,-z,pack-relative-relocs)
# Where Rust links with lld.
[ "$target" != x86_64-unknown-linux-gnu ] || link+=(-C link-arg=-Wl,--icf=all)
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" \
  cargo rustc --release --locked --quiet --target "$target" -p dunlin-cli --bin dunlin "${options[@]}" -- "${link[@]}"
# Called so, it is nodetool.
ln -f "target/$target/release/dunlin" "target/$target/release/nodetool"
ls -l "target/$target/release/dunlin"
