//! Tests that replace dead nodes while other nodes join, crash and restart.

use dunlin_sim::cli::run_all;
use dunlin_sim::fault_kinds::KINDS;
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;

const FAULTS: [&str; 7] = ["replace", "join", "kill", "power", "clean-restart", "isolate", "pause"];

/// Returns a plan in which at most one machine loses its disk. The machine for the replacement node is chosen
/// at random.
fn plan(seed: u64) -> SimPlan {
    let drawn = SimOptions::draw(seed, None);
    SimPlan::from_options(SimOptions {
        gentle: false,
        hints_only: false,
        joiners: 2,
        replicas: [3, 0],
        repair_interval_s: 5,
        fault_kinds: (0..KINDS.len()).filter(|kind| FAULTS.contains(&KINDS[*kind])).collect(),
        faults: 14,
        ..drawn
    })
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn replacement_during_other_faults_loses_no_data() {
    let (mut found, mut replaced) = (Vec::new(), 0);
    run_all(1..=8, 2, plan, |seed, report| {
        found.extend(report.violations.iter().map(|violation| format!("seed {seed}: {violation}")));
        replaced += report.coverage.get("fault replace").copied().unwrap_or(0);
        true
    });
    assert_eq!(found, [""; 0]);
    assert!(replaced >= 4, "only {replaced} replacements were injected");
}
