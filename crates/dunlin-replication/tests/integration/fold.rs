//! Tests of the search for collections to fold.

use dunlin_ranges::RangeEvent;
use dunlin_testcluster::RequestTestCluster;
use dunlin_testcluster::wide_table::suffix;
use dunlin_types::mutation::{Cells, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::{ConflictMode, Micros, TableDef, TokenRange};
use std::sync::atomic::Ordering::Relaxed;

#[test]
fn row_that_cannot_be_folded_neither_ends_the_search_nor_repeats_it_at_once() {
    let cluster = RequestTestCluster::wide(ConflictMode::LastWriteWins);
    let (node, table) = (&cluster.nodes[0], TableDef { gc_grace_s: 80, ..TableDef::clone(&cluster.rows) });
    let retention_ms = 80_000 + node.core.config.repair.purge_margin.as_secs() * 1000;
    let search = |after| {
        node.core.ranges.apply(table.id, RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall()));
        node.coordinator.fold_vnode(&table, TokenRange::ALL, after, 0)
    };
    let element = |n: u8| ElementChange {
        column: 1,
        operation: ElementOperation::Set { path: vec![n].into(), data: (n == 0).then(|| "live".into()) },
    };
    let write =
        ChangeKind::Write { row: suffix(1), cells: Cells::new(), elements: (0..100).map(element).collect() };
    cluster.sim.run(async {
        cluster.put(0, cluster.mutate("p", [write.into()])).await.unwrap();
        cluster.pause(retention_ms + 1000).await;
        cluster.nodes[1].store.corrupt.store(true, Relaxed);
        let after = search(Micros(0)).await.expect("a complete search");
        cluster.nodes[1].store.corrupt.store(false, Relaxed);
        for (pause_ms, folded) in [(1000, 0), (retention_ms / 8, 1)] {
            cluster.pause(pause_ms).await;
            search(after).await.unwrap();
            assert_eq!(node.core.stats.rows_folded.load(Relaxed), folded);
        }
    });
}
