//! Tests of index queries on replicas that agree, differ, or lack the index.

use super::{DIVERGENCES, FilterCluster};
use crate::hub::{run, run_in_real_time};
use crate::support::{ok, until};
use dunlin_peers::message::scan::{ScanFilter, ScanSource};
use dunlin_replication::coordinator::IndexScanRequest;
use dunlin_types::filter::{ColumnFilter, Comparison, IndexPredicate, ValueTest};
use dunlin_types::schema::IndexId;
use dunlin_types::{Consistency, Micros, TableDef, TokenRange};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl FilterCluster {
    async fn with_indexes(conflicts: &str) -> FilterCluster {
        let cluster = FilterCluster::start(conflicts).await;
        for column in ["a", "b", "c", "s", "tags"] {
            ok(&cluster.nodes[0], &format!("CREATE INDEX ON t ({column}) USING 'sai'")).await;
        }
        until("all nodes know the indexes", || (0..3).all(|node| cluster.table(node).indexes.len() == 5))
            .await;
        cluster
    }

    fn table(&self, node: usize) -> Arc<TableDef> {
        let view = self.nodes[node].coordinator().core().views.load();
        Arc::clone(view.schema.shared_tables().find(|table| table.name == "t").unwrap())
    }

    /// Checks the result of a query. Returns its numbers of index steps, examined records and mismatches.
    async fn check(&self, query: &str, expected: impl IntoIterator<Item = usize>) -> [u64; 3] {
        let stats = &self.nodes[0].coordinator().core().stats;
        let counters = [&stats.index_steps, &stats.scan_records_examined, &stats.index_mismatches];
        let before = counters.map(|counter| counter.load(Ordering::Relaxed));
        assert_eq!(self.select(query).await, Vec::from_iter(expected), "{query}");
        [0, 1, 2].map(|i| counters[i].load(Ordering::Relaxed) - before[i])
    }
}

/// Like [`DIVERGENCES`]. In the first two only the static row differs, and in the last a replica lacks a row.
const STATIC_DIVERGENCES: [(&str, &str, &str, usize); 3] = [
    ("UPDATE t SET s = 1 WHERE k = 0", "UPDATE t SET b = 2 WHERE ROW", "a = 1 AND s > 0", 1),
    ("UPDATE t SET s = 1 WHERE k = 0", "UPDATE t SET s = 2 WHERE k = 0", "s = 1", 0),
    ("UPDATE t SET s = 1 WHERE k = 0", "UPDATE t SET b = 2 WHERE k = 0 AND c = 9", "s = 1", 4),
];

#[test]
fn index_finds_the_rows_that_match_after_merging() {
    for conflicts in ["last_write_wins", "siblings"] {
        run(async {
            let cluster = FilterCluster::with_indexes(conflicts).await;
            for (first, second, condition, expected) in DIVERGENCES.into_iter().chain(STATIC_DIVERGENCES) {
                cluster.write_to_all("DELETE FROM t WHERE k = 0").await;
                cluster.fill(0, 3).await;
                for (absent, write) in [(1, first), (2, second)] {
                    cluster.write_without(absent, &write.replace("ROW", "k = 0 AND c = 0")).await;
                }
                let count = format!("count(*) FROM t WHERE {condition}");
                assert!(cluster.check(&count, [expected]).await[0] > 0, "{condition}");
                let [.., mismatches] =
                    cluster.check(&format!("k FROM t WHERE {condition}"), vec![0; expected]).await;
                assert_eq!(mismatches, 0, "{condition}: the first read has repaired the replicas");
            }
        });
    }
}

#[test]
fn work_is_proportional_to_the_result_and_limits_count_merged_rows() {
    run(async {
        let cluster = FilterCluster::with_indexes("last_write_wins").await;
        cluster.fill(0, 1500).await;
        cluster.fill(1, 5).await;
        cluster.write_to_all("UPDATE t SET b = 1 WHERE k = 0 AND c = 1400").await;
        assert_eq!(cluster.check("c FROM t WHERE b = 1", [1400]).await, [1, 1, 0]);
        for k in 0..3 {
            cluster.write_to_all(&format!("UPDATE t SET s = {k} WHERE k = {k}")).await;
        }
        let sevens = |from| Vec::from_iter((from..1500).step_by(100));
        for (query, expected) in [
            ("c FROM t WHERE a = 7", sevens(7)),
            ("c FROM t WHERE a > 6 AND a < 8 AND token(k) = token(0)", sevens(7)),
            ("c FROM t WHERE a = 7 AND token(k) > token(0)", vec![]),
            ("c FROM t WHERE k = 0 AND c >= 107 AND a = 7", sevens(107)),
            ("c FROM t WHERE a >= 0 AND b > 0", vec![1400]),
            ("s FROM t WHERE a = 7 PER PARTITION LIMIT 9", vec![0; 9]),
            ("count(*) FROM t WHERE a = 7 GROUP BY k", vec![15]),
            ("count(*) FROM t WHERE s > 0", vec![6]),
            ("sum(k) FROM t WHERE c = 3", vec![1]),
        ] {
            let [_, examined, mismatches] = cluster.check(query, expected).await;
            assert!(examined < 50 && mismatches == 0, "{query}: {examined}, {mismatches}");
        }
        cluster.check("count(*) FROM t WHERE s = 0", [1500]).await;
        // The coordinator's first candidates are stale, and it lacks a later one.
        cluster.write_without(1, "DELETE FROM t WHERE k = 0 AND c < 300").await;
        cluster.write_without(1, "UPDATE t SET a = 7 WHERE k = 0 AND c = 350").await;
        cluster.check("c FROM t WHERE a = 7 LIMIT 2", [307, 350]).await;
        // The differing candidates of a step exceed a slice.
        cluster.write_without(2, "UPDATE t SET a = -1 WHERE k = 0 AND c = 1499").await;
        cluster.check("count(*) FROM t WHERE a >= 0", [1204]).await;
    });
}

#[test]
fn replica_scans_for_an_unknown_index_and_expires_rows_by_the_coordinators_clock() {
    run_in_real_time(async {
        let cluster = FilterCluster::with_indexes("last_write_wins").await;
        cluster.fill(0, 200).await;
        cluster.write_to_all("UPDATE t USING TTL 1000 SET a = 7 WHERE k = 1 AND c = 0").await;
        let (table, coordinator) = (cluster.table(0), cluster.nodes[0].coordinator());
        let index = table.indexes.iter().find(|index| index.name == "t_a_idx").unwrap();
        let (column, test) = (index.column, ValueTest::Compare(Comparison::Equal, vec![0, 0, 0, 7].into()));
        let (same, other, unknown) = (ScanFilter::columns_digest(&table), [0; 32], IndexId(!index.id.0));
        for (id, columns_digest, later_s, rows) in [
            (index.id, same, 0, 3),
            (index.id, same, 2000, 2),
            (unknown, same, 0, 3),
            (unknown, other, 0, 201),
        ] {
            let now = Micros(coordinator.core().runtime.wall().0 + later_s * 1_000_000);
            let conditions = vec![ColumnFilter { column, test: test.clone() }];
            let request = IndexScanRequest {
                table: Arc::clone(&table),
                source: ScanSource::Tokens { range: TokenRange::ALL, after: None },
                predicate: IndexPredicate { index: id, column, tests: vec![test.clone()] },
                filter: Arc::new(ScanFilter { columns_digest, now, rows: None, conditions, counts: false }),
                limit: 500,
                consistency: Consistency::All,
                timeout: Duration::from_secs(10),
            };
            let (batch, coverage) = coordinator.scan_index(&request).await.unwrap();
            assert_eq!((batch.entries.len(), batch.more, coverage.is_built), (rows, false, id == index.id));
        }
        // At a lower level, the other replicas answer if the one without the index is slow.
        let warns = async || {
            let reply =
                cluster.nodes[0].session().execute("SELECT c FROM t WHERE a = 7 USING CONSISTENCY ALL").await;
            format!("{reply:?}").contains("index t_a_idx is still being built")
        };
        assert!(!warns().await);
        cluster.nodes[0].store.engine().set_indexes(table.id, Vec::new()).unwrap();
        assert!(warns().await);
        assert_eq!(cluster.check("count(*) FROM t WHERE a = 7", [3]).await[2], 0);
    });
}
