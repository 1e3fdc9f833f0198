//! Tests that a seed produces the same run when repeated in one process and in another process.

use dunlin_sim::cli::run_isolated;
use dunlin_sim::fault::plan;
use dunlin_sim::fault_kinds::KINDS;
use dunlin_sim::options::SimOptions;
use dunlin_sim::random::RandomPurpose;
use dunlin_sim::run::SimPlan;
use dunlin_testkit::executor::RandomStream;
use dunlin_types::random::SeededRng;
use dunlin_types::time::SECOND;
use std::process::Command;

fn hash(seed: u64) -> String {
    format!("{:016x}", run_isolated(SimPlan::from_seed(seed)).hash)
}

fn assert_deterministic(seeds: u64) {
    let first: Vec<String> = (1..=seeds).map(hash).collect();
    for (seed, hash_before) in (1..=seeds).zip(&first) {
        assert_eq!(hash(seed), *hash_before, "seed {seed} produced a different trace in the same process");
    }
    let output = Command::new(env!("CARGO_BIN_EXE_dunlin-sim"))
        .args(["det", "--print", "--start", "1", "--seeds", &seeds.to_string()])
        .output()
        .expect("failed to start the simulator binary");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("the simulator's output must be UTF-8");
    let elsewhere: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(elsewhere, first, "another process produced different traces");
}

#[test]
fn one_seed_produces_the_same_trace_in_every_process() {
    assert_deterministic(1);
}

/// `cargo xtask nightly` checks more seeds.
#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn seeds_produce_the_same_trace_in_every_process() {
    assert_deterministic(5);
}

#[test]
fn different_seeds_produce_different_traces() {
    let hash = |seed| {
        let options = SimOptions { seed, duration: SECOND, ..SimOptions::draw(1, None) };
        run_isolated(SimPlan { options, faults: Vec::new() }).hash
    };
    assert_ne!(hash(1), hash(2));
}

#[test]
fn fault_plan_is_determined_by_the_options() {
    let mut kinds = [0; KINDS.len()];
    for seed in 0..200 {
        let options = SimOptions::draw(seed, None).with_gray_failures();
        assert_eq!(plan(&options), plan(&SimOptions::draw(seed, None).with_gray_failures()));
        assert!(plan(&options).is_sorted_by_key(|planned| planned.at));
        for kind in &options.fault_kinds {
            kinds[*kind] += 1;
        }
    }
    assert!(kinds.iter().all(|times| *times > 50), "{kinds:?}");
}

#[test]
fn streams_are_reproducible_and_independent() {
    let draw = |seed, purpose: u64| SeededRng::new(seed, purpose).random();
    assert_eq!(draw(1, RandomStream::Network.into()), draw(1, RandomStream::Network.into()));
    assert_ne!(draw(1, RandomStream::Network.into()), draw(2, RandomStream::Network.into()));
    assert_ne!(draw(1, RandomStream::Node(0).into()), draw(1, RandomStream::Node(1).into()));
    assert_ne!(draw(1, RandomStream::Node(0).into()), draw(1, RandomPurpose::Disk(0).into()));
}
