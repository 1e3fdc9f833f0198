#!/usr/bin/env bash
# libc 0.2.191 (Rust crate), on x86-64 Linux with glibc
#
# Expected: a program that calls `cfgetispeed` links statically (`+crt-static`), as the same program in C does.
# What happens: the link fails with an undefined symbol. The crate names the versioned symbol
#   `cfgetispeed@GLIBC_2.2.5`, and the static glibc has no symbol versions. The dynamic build works.
# Why it matters: `nix` wraps this function, and `rustyline` uses `nix`. A static shell links only because the linker
#   drops the unused wrapper. In a build with `-Cprofile-generate` and thin LTO the wrapper stayed, and the link failed.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "probe"
version = "0.0.0"
edition = "2024"

[dependencies]
libc = "=0.2.191"
TOML
cat >src/main.rs <<'RS'
fn main() {
    let speed = unsafe { libc::cfgetispeed(&std::mem::zeroed()) };
    println!("speed {speed}");
}
RS
cat >probe.c <<'C'
#include <termios.h>
int main(void) { struct termios settings = {0}; return cfgetispeed(&settings); }
C
export CARGO_TARGET_DIR="$dir/target"
cargo run --quiet || { echo "could not build the probe"; exit 2; }
{ cc -static -o c-probe probe.c && ./c-probe; } || { echo "could not link the C program statically"; exit 2; }
if RUSTFLAGS="-C target-feature=+crt-static" cargo build --quiet --target x86_64-unknown-linux-gnu 2>log; then
  echo "CHANGED: expected the static link to fail"
  exit 1
fi
grep -o -m1 'undefined symbol: cfgetispeed@GLIBC_2.2.5' log || { echo "CHANGED: expected an undefined symbol"; exit 1; }
echo "as stated"
