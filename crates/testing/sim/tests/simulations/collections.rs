//! Tests that the statements on collections succeed, and that folding happens. A workload whose statements
//! were all rejected would violate no rule.

use dunlin_check::oracle::TableMode;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::{SimCollections, SimTableOptions};
use dunlin_types::time::{Nanos, SECOND};

/// Duration of a run in which a backdated element is rejected, which is rare. A shorter run may have none.
const UNTIL_REJECTION: Nanos = 100 * SECOND;

fn assert_statements_succeed(duration: Nanos) {
    for (mode, partition_rows) in [(TableMode::Siblings, 1), (TableMode::LastWriteWins, 3)] {
        let options = SimOptions {
            mode,
            collections: Some(SimCollections { partition_rows, folds: true }),
            clients_use: Protocols::Both,
            nodes: 3,
            replicas: [3, 0],
            clients: 0,
            // With this client, the next two use different protocols.
            table: SimTableOptions { reinserts: true, ..SimTableOptions::default() },
            wants_rows: false,
            gentle: true,
            think_time: SECOND / 10,
            sloppy: false,
            purge_margin_s: 1,
            repair_interval_s: 2,
            duration,
            fault_kinds: Vec::new(),
            extreme_changes: false,
            checks_availability: false,
            moves_data: false,
            ..SimOptions::draw(1, None)
        };
        let report = run(&SimPlan { options, faults: Vec::new() });
        assert_eq!(report.violations, []);
        for (event, is_expected) in [
            ("element write acknowledged", true),
            ("list append retried", true),
            ("elements read", true),
            ("filter matched rows", true),
            ("rows counted", true),
            ("row_folded", mode == TableMode::LastWriteWins),
            ("SYNTAX", false),
        ] {
            assert_eq!(report.coverage.contains_key(event), is_expected, "{event} in {mode:?}: {report:?}");
        }
        let may_reject = mode == TableMode::LastWriteWins;
        let has_rejected =
            may_reject && (duration >= UNTIL_REJECTION || report.coverage.contains_key("below_floor"));
        for event in ["below_floor", "INVALID"] {
            assert_eq!(report.coverage.contains_key(event), has_rejected, "{event} in {mode:?}: {report:?}");
        }
    }
}

#[test]
fn statements_on_collections_succeed_in_both_conflict_modes_and_protocols() {
    assert_statements_succeed(40 * SECOND);
}

/// `cargo xtask check` skips this module.
mod nightly {
    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn only_backdated_elements_are_rejected_in_a_long_run() {
        super::assert_statements_succeed(super::UNTIL_REJECTION);
    }
}
