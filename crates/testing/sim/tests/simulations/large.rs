//! Tests of clusters with many nodes.

use dunlin_sim::cli::run_isolated;
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;
use dunlin_types::time::SECOND;

fn assert_converges(seed: u64, nodes: u32) {
    let report = run_isolated(SimPlan::from_options(SimOptions::large(seed, nodes)));
    assert!(report.violations.is_empty(), "{:?} after {:?}", report.violations, report.steps);
    let all = nodes as usize;
    let running: Vec<usize> = report.steps.iter().map(|step| step.nodes).collect();
    let early = all - all / 10;
    assert_eq!(running[..4], [early - 5, early, all - 2, all]);
    assert_eq!(running[4..], [all, all - all.div_ceil(10), all, all, all, all]);
    // However large the cluster, a node sends less than 8 MB a second, even while all others join.
    for step in &report.steps {
        assert!(step.bytes / step.nodes as u64 <= 8_000_000 * step.took.div_ceil(SECOND), "{step:?}");
    }
    assert!(report.coverage.contains_key("streamed data checked on new owner"));
    assert!(report.writes[0] > 200 && report.reads[0] > 200, "{:?} {:?}", report.writes, report.reads);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn ten_nodes_converge_after_joins_and_failures() {
    assert_converges(2, 10);
}

/// `cargo xtask check` skips this module.
mod nightly {
    use super::*;

    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn two_hundred_nodes_converge_after_joins_and_failures() {
        assert_converges(1, 200);
    }
}
