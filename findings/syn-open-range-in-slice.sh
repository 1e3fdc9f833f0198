#!/usr/bin/env bash
# syn 3.0.9 (Rust crate)
#
# Expected: syn parses a function that stable Rust compiles.
# What happens: it rejects a range without a start in a slice pattern, such as `[..2, ..]` or `[..=1, ..]`, with "range
#   pattern is not allowed unparenthesized inside slice pattern". The compiler has that rule only for a range without an
#   end.
# Why it matters: such a pattern is a natural test of the tag byte of a key, and a tool that is built on syn cannot read
#   the file that has it. `[0..2, ..]` is accepted by both.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cat >"$dir/Cargo.toml" <<'TOML'
[package]
name = "probe"
version = "0.0.0"
edition = "2024"

[dependencies]
syn = { version = "=3.0.9", default-features = false, features = ["full", "parsing"] }
TOML
cat >"$dir/src/main.rs" <<'RS'
/// Compiles and uses a pattern, and returns whether syn parses it.
macro_rules! parses {
    ($($pattern:tt)*) => {{
        assert!(matches!(&[1_u8, 9][..], $($pattern)*));
        let text = format!("fn f(key: &[u8]) {{ if let {} = key {{}} }}", stringify!($($pattern)*));
        let result = syn::parse_file(&text).map(drop);
        println!("{text}: {result:?}");
        result.is_ok()
    }};
}

fn main() {
    let found = [parses!([0..2, ..]), parses!([..2, ..]), parses!([..=1, ..])];
    let expected = [true, false, false];
    if found != expected {
        println!("CHANGED: expected {expected:?}, found {found:?}");
        std::process::exit(1);
    }
}
RS
export CARGO_TARGET_DIR="$dir/target" CARGO_PROFILE_DEV_DEBUG=0
cargo build --quiet --manifest-path "$dir/Cargo.toml" || { echo "could not build the probe"; exit 2; }
"$dir/target/debug/probe"
echo "as stated"
