#!/usr/bin/env bash
# Release binaries that need nothing at run time: target/x86_64-unknown-linux-gnu/release/{dunlin,nodetool}, optimised as whole
# programs for images and packages. glibc is linked in, so host names are resolved by DNS and /etc/hosts only.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(rustc -vV | sed -n 's/^host: //p')
# A node aborts at a panic in any case.
options=(--config 'profile.release.lto="fat"' --config profile.release.codegen-units=1 --config 'profile.release.panic="abort"')
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" \
  cargo build --release --locked --quiet --target "$target" --bins -p dunlin-cli -p dunlin-nodetool "${options[@]}"
ls -l "target/$target/release/dunlin" "target/$target/release/nodetool"
