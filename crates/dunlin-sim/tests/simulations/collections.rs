//! Tests that the statements on collections succeed, and that folding happens. A workload whose statements
//! were all rejected would violate no rule.

use dunlin_check::oracle::TableMode;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::{SimCollections, SimTableOptions};
use dunlin_types::time::SECOND;

#[test]
fn statements_on_collections_succeed_in_both_conflict_modes_and_protocols() {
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
            duration: 100 * SECOND,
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
            ("row_folded", true),
            ("SYNTAX", false),
            ("below_floor", mode == TableMode::LastWriteWins),
            ("INVALID", mode == TableMode::LastWriteWins),
        ] {
            assert_eq!(report.coverage.contains_key(event), is_expected, "{event} in {mode:?}: {report:?}");
        }
    }
}
