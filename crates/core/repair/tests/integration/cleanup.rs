//! Cleanup of the ranges that a node does not own.

use super::cluster::{RepairTestCluster, TABLE, host, member, text_table};
use dunlin_local_replica::{Disk, StoreHandle, table_options};
use dunlin_ranges::{RangeEvent, RangeStates};
use dunlin_repair::cleanup::{CleanupOutcome, CleanupPlan};
use dunlin_repair::maintenance::Maintenance;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::LwwRecord;
use dunlin_types::{Durability, KeyRef, Micros, Record, RecordValue, Token, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;

const RECORDS: u64 = 2000;

/// Returns tokens that are spread over the ring.
fn tokens() -> impl Iterator<Item = Token> {
    (0..RECORDS).map(|number| Token(u64::MAX / RECORDS * number))
}

/// Gives the first node a store with a record at each of the tokens, whose cleanup takes many steps.
fn maintenance_with_records(cluster: &RepairTestCluster) -> Maintenance {
    let fs = Arc::new(MemFs::new());
    let options = EngineOptions { step_bytes: 1 << 10, ..EngineOptions::small() };
    let engine = Engine::open(fs.clone(), options).unwrap();
    engine.create_table(TABLE, table_options(&text_table())).unwrap();
    let value = RecordValue { written: Micros(1), expires: None, data: Some(vec![0; 100].into()) };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    for token in tokens() {
        engine.merge(KeyRef::new(TABLE, token, "k"), &record, Durability::Buffered).unwrap();
    }
    engine.flush(None).unwrap();

    let node = &cluster.nodes[0];
    let disk = Disk::open(fs, Arc::default(), 0);
    let store = StoreHandle::start_inline(engine, Arc::default(), disk, &node.core.runtime);
    Maintenance { repairer: Arc::clone(&node.repairer), store }
}

#[test]
fn cleanup_stops_when_the_node_regains_a_range() {
    for regains in [false, true] {
        let mut cluster = RepairTestCluster::new(4, 4);
        // Each of three members owns every range. No node knows of this layout yet.
        let next = cluster.layouts[0].next(3, (0..3).map(member).collect(), vec![host(3)]);
        cluster.layouts.push(Arc::new(next));
        let maintenance = maintenance_with_records(&cluster);
        let (node, engine) = (&cluster.nodes[0], maintenance.store.engine());
        let view = node.views.load();
        let plan = cluster.sim.run(CleanupPlan::prepare(&maintenance, &view, TABLE)).unwrap();
        assert_eq!(plan.unconfirmed, 0);

        let mut steps = 0;
        let outcome = plan.run(engine, &mut |_| {
            steps += 1;
            if regains {
                cluster.refresh_view(0);
            }
            ControlFlow::Continue(())
        });
        let expected = if regains { CleanupOutcome::Outdated } else { CleanupOutcome::Deleted };
        assert_eq!(outcome, Ok(expected));
        assert_eq!(steps == 1, regains, "{steps} steps");

        let contents = engine.contents(TABLE).unwrap();
        for token in tokens() {
            let is_kept = regains || cluster.owners(0, token).contains(&host(0));
            assert_eq!(contents.has_records(TokenRange::single(token)), is_kept, "{token:?}");
        }

        // Invariant R3: the cleanup has ended, so it holds up no resynchronisation.
        node.core.node.ranges.apply(TABLE, RangeEvent::Corrupted(&[TokenRange::ALL]));
        cluster.sim.run(node.core.node.ranges.saved());
        assert_eq!(*node.core.node.ranges.read(RangeStates::marks)[&TABLE].ranges, [TokenRange::ALL]);
    }
}
