#!/usr/bin/env bash
# tokio 1.53.3 (Rust crate), on Linux
#
# Expected: a blocking thread that is not needed exits after `thread_keep_alive`, 10 s by default, so the pool shrinks
#   to one thread once its jobs no longer overlap.
# What happens: each job wakes the thread that has been idle longest, which restarts that thread's timeout. After a burst
#   of 32 jobs, five empty jobs a second keep all 32 threads for 25 s. Without those jobs, all threads exit.
# Why it matters: a store has periodic blocking work, such as writing hints. Its pool then keeps the size of its worst
#   stall, with each thread's stack and allocator caches, and the memory looks like a slow leak. Shorten the timeout.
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
tokio = { version = "=1.53.3", default-features = false, features = ["rt"] }
TOML
cat >"$dir/src/main.rs" <<'RS'
use std::sync::{Arc, Barrier};
use std::thread::sleep;
use std::time::Duration;

const BURST: usize = 32;

fn blocking_threads() -> usize {
    std::fs::read_dir("/proc/self/task").unwrap().count() - 1
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let barrier = Arc::new(Barrier::new(BURST));
    let meet = move || drop(barrier.wait());
    let burst = Vec::from_iter((0..BURST).map(|_| runtime.spawn_blocking(meet.clone())));
    burst.into_iter().for_each(|job| runtime.block_on(job).unwrap());

    for _ in 0..125 {
        sleep(Duration::from_millis(200));
        runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
    }
    let with_jobs = blocking_threads();
    sleep(Duration::from_secs(12));
    let without_jobs = blocking_threads();

    println!("{with_jobs} threads after 25 s of five jobs a second, and {without_jobs} after 12 s without any");
    if (with_jobs, without_jobs) != (BURST, 0) {
        println!("CHANGED: expected {BURST} and 0");
        std::process::exit(1);
    }
}
RS
export CARGO_TARGET_DIR="$dir/target" CARGO_PROFILE_DEV_DEBUG=0
cargo build --quiet --manifest-path "$dir/Cargo.toml" || { echo "could not build the probe"; exit 2; }
"$dir/target/debug/probe"
echo "as stated"
