//! Tests that the statements on partitions succeed. A workload whose statements were all rejected would
//! violate no rule.

use dunlin_check::oracle::TableMode;
use dunlin_ring::Partitioner;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::{SimClustering, SimTableOptions};
use dunlin_sim::workload::SimRow;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, ConflictMode};
use dunlin_types::time::SECOND;
use dunlin_types::{Consistency, Key, PartitionerKey, TableDef, TableId};
use std::collections::BTreeSet;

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

#[test]
fn four_partitions_share_a_token_in_a_run_with_colliding_keys() {
    let columns = Columns::new([("k", ColumnType::Text, ColumnKind::PartitionKey)]).unwrap();
    let table = TableDef::new(TableId(1), "ks", "t", columns, ConflictMode::LastWriteWins);
    let mut options = SimOptions { partitioner: Partitioner::Murmur3, ..SimOptions::draw(2, None) };
    for (clustering, width) in [(None, 1), (Some(SimClustering { width: 5, ..SimClustering::draw(2) }), 5)] {
        options.table.clustering = clustering;
        let key = |id| {
            let (SimRow::Unclustered(k) | SimRow::Static(k) | SimRow::Clustered(k, ..)) =
                SimRow::of(id, &options);
            Key::new(k.into_bytes()).unwrap()
        };
        let keys: BTreeSet<_> = (0..12 * width).map(key).collect();
        let token = |key: &Key| options.partitioner.token(&PartitionerKey([0; 16]), &table, key);
        let tokens: BTreeSet<_> = keys.iter().map(token).collect();
        assert_eq!((keys.len(), tokens.len()), (12, 3));
    }
}
