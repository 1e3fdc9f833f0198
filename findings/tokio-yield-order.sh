#!/usr/bin/env bash
# tokio 1.53.3 (Rust crate)
#
# Expected: `yield_now` puts its caller at the back of a queue, so those that yield first go on first.
# What happens: on the current-thread runtime they go on in reverse order, both as tasks and as futures of one
#   `FuturesUnordered`. The documentation promises no order.
# Why it matters: a loop that gives each turn a budget of time, and lets the futures beyond it yield, has a stack for a
#   backlog. While work keeps arriving, the futures at its bottom never run. Let only the oldest yield, and queue the others.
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
futures-util = { version = "=0.3.31", default-features = false, features = ["alloc"] }
tokio = { version = "=1.53.3", default-features = false, features = ["rt"] }
TOML
cat >"$dir/src/main.rs" <<'RS'
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::mpsc::{Sender, channel};

async fn yield_and_report(number: u32, report: Sender<u32>) {
    tokio::task::yield_now().await;
    report.send(number).unwrap();
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (report, reports) = channel();

    let tasks = Vec::from_iter((1..=5).map(|number| runtime.spawn(yield_and_report(number, report.clone()))));
    tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap());
    let of_tasks = Vec::from_iter(reports.try_iter());

    let futures = FuturesUnordered::from_iter((1..=5).map(|number| yield_and_report(number, report.clone())));
    runtime.block_on(runtime.spawn(futures.count())).unwrap();
    let of_futures = Vec::from_iter(reports.try_iter());

    println!("tasks go on as {of_tasks:?}, and the futures of one task as {of_futures:?}");
    let expected = [5, 4, 3, 2, 1];
    if of_tasks != expected || of_futures != expected {
        println!("CHANGED: expected {expected:?} for both");
        std::process::exit(1);
    }
}
RS
export CARGO_TARGET_DIR="$dir/target" CARGO_PROFILE_DEV_DEBUG=0
cargo build --quiet --manifest-path "$dir/Cargo.toml" || { echo "could not build the probe"; exit 2; }
"$dir/target/debug/probe"
echo "as stated"
