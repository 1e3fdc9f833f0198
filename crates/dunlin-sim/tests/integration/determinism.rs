//! Tests that a seed produces the same run when repeated in one process and in another process.

use dunlin_sim::cli::run_isolated;
use dunlin_sim::run::SimPlan;
use std::process::Command;

/// `cargo xtask nightly` checks more seeds.
const SEEDS: u64 = 5;

fn hash(seed: u64) -> String {
    format!("{:016x}", run_isolated(SimPlan::from_seed(seed)).hash)
}

#[test]
fn seeds_produce_the_same_trace_in_every_process() {
    let first: Vec<String> = (1..=SEEDS).map(hash).collect();
    for (seed, hash_before) in (1..=SEEDS).zip(&first) {
        assert_eq!(hash(seed), *hash_before, "seed {seed} produced a different trace in the same process");
    }
    let output = Command::new(env!("CARGO_BIN_EXE_dunlin-sim"))
        .args(["det", "--print", "--start", "1", "--seeds", &SEEDS.to_string()])
        .output()
        .expect("failed to start the simulator binary");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("the simulator's output must be UTF-8");
    let elsewhere: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(elsewhere, first, "another process produced different traces");
}

#[test]
fn different_seeds_produce_different_traces() {
    assert_ne!(hash(1), hash(2));
}
