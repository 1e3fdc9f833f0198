//! Tests that the statements on partitions succeed. A workload whose statements were all rejected would
//! violate no rule.

use dunlin_check::oracle::TableMode;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::{SimClustering, SimTableOptions};
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;

#[test]
fn statements_on_partitions_succeed_in_both_conflict_modes_and_protocols() {
    let clustering = Some(SimClustering { partitions: 2, range_deletes: 0.2, ..SimClustering::draw(1) });
    for mode in [TableMode::Siblings, TableMode::LastWriteWins] {
        let options = SimOptions {
            mode,
            table: SimTableOptions { clustering, atomic_batches: true, alters: true, reinserts: true },
            clients_use: Protocols::Both,
            nodes: 3,
            replicas: [3, 0],
            clients: 3,
            scans: 0.1,
            batches: 0.1,
            write_levels: vec![(Consistency::Quorum, 1)],
            duration: 10 * SECOND,
            fault_kinds: Vec::new(),
            extreme_changes: false,
            checks_availability: false,
            moves_data: false,
            ..SimOptions::draw(1, None)
        };
        let report = run(&SimPlan { options, faults: Vec::new() });
        assert_eq!(report.violations, []);
        for (event, is_expected) in [
            ("slice completed", true),
            ("scan of partitions completed", true),
            ("native: next page fetched", true),
            ("batch acknowledged", true),
            ("atomic batch read", true),
            ("column added or dropped", true),
            ("altered table read", true),
            ("SYNTAX", false),
            ("INVALID", false),
            ("BAD_CONTEXT", false),
        ] {
            assert_eq!(report.coverage.contains_key(event), is_expected, "{event} in {mode:?}: {report:?}");
        }
    }
}
