//! Integration tests of filtering and counting on replicas, both when they agree and when they differ.
#![allow(clippy::unwrap_used)]

mod indexes;

use crate::hub::{Hub, run, run_in_real_time};
use crate::support::{address, config, is_converged, ok, start, until};
use dunlin_cql::Body;
use dunlin_node::Node;
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Three replicas of the table `t`, which only reads repair.
struct FilterCluster {
    hub: Arc<Hub>,
    nodes: Vec<Arc<Node>>,
}

impl FilterCluster {
    async fn start(conflicts: &str) -> FilterCluster {
        let hub = Arc::new(Hub::default());
        let start_node = |i| {
            let mut config = config(i, 3);
            config.repair.interval_s = 0;
            let node = start(&hub, &MemFs::new(), config, i);
            node.hints.set_paused(None, true);
            node
        };
        let nodes: Vec<_> = (1..=3).map(start_node).collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        let columns = "k int, c int, s int STATIC, a int, b int, tags set<int>, PRIMARY KEY (k, c)";
        ok(&nodes[0], &format!("CREATE TABLE t ({columns}) WITH conflicts = '{conflicts}'")).await;
        FilterCluster { hub, nodes }
    }

    async fn write_to_all(&self, statement: &str) {
        let mut session = self.nodes[0].session();
        session.execute("CONSISTENCY ALL").await;
        let reply = session.execute(statement).await;
        assert!(reply.code().is_none(), "{reply:?}");
    }

    /// Writes at QUORUM while node 1 or 2 is unreachable.
    async fn write_without(&self, absent: u16, statement: &str) {
        self.hub.cut(address(absent), true);
        ok(&self.nodes[2], statement).await;
        self.hub.cut(address(absent), false);
    }

    /// Inserts rows with `a = c % 100`.
    async fn fill(&self, k: usize, rows: usize) {
        let insert = |c| format!("INSERT INTO t (k, c, a) VALUES ({k}, {c}, {});", c % 100);
        for batch in Vec::from_iter((0..rows).map(insert)).chunks(100) {
            self.write_to_all(&format!("BEGIN BATCH {} APPLY BATCH", batch.concat())).await;
        }
    }

    /// Returns the first column of all pages, read from nodes 1 and 2.
    async fn select(&self, query: &str) -> Vec<usize> {
        let (mut session, mut values, mut using) = (self.nodes[0].session(), Vec::new(), String::new());
        session.execute("PAGING 7").await;
        self.hub.cut(address(3), true);
        loop {
            let reply = session.execute(&format!("SELECT {query} ALLOW FILTERING {using}")).await;
            let Body::Rows { rows, .. } = &reply.body else { panic!("{query}: {reply:?}") };
            values.extend(
                rows.iter().map(|row| row[0].to_text().unwrap().to_string().parse::<usize>().unwrap()),
            );
            let Some(page) = reply.field("page") else { break };
            using = format!("USING PAGE '{page}'");
        }
        self.hub.cut(address(3), false);
        values
    }

    /// Returns the numbers of records examined, records returned and digest mismatches on node 1.
    fn counters(&self) -> [u64; 3] {
        let stats = &self.nodes[0].coordinator().core().stats;
        [&stats.scan_records_examined, &stats.scan_records_returned, &stats.scan_digest_mismatches]
            .map(|counter| counter.load(Ordering::Relaxed))
    }
}

/// The writes that nodes 1 and 2 miss, a condition, and the number of rows that meet it.
const DIVERGENCES: [(&str, &str, &str, usize); 7] = [
    ("UPDATE t SET a = 1 WHERE ROW", "UPDATE t SET b = 1 WHERE ROW", "a = 0", 0),
    ("UPDATE t SET a = 1 WHERE ROW", "UPDATE t SET b = 2 WHERE ROW", "a = 1 AND b = 2", 1),
    (
        "UPDATE t SET tags = tags + {1} WHERE ROW",
        "UPDATE t SET tags = tags + {2} WHERE ROW",
        "tags CONTAINS 1 AND tags CONTAINS 2",
        1,
    ),
    ("UPDATE t SET s = 1 WHERE k = 0", "UPDATE t SET b = 2 WHERE ROW", "s = 1 AND b = 2", 1),
    ("DELETE FROM t WHERE k = 0 AND c < 2", "UPDATE t SET b = 2 WHERE ROW", "a >= 0", 1),
    ("DELETE FROM t WHERE ROW", "DELETE FROM t WHERE k = 0 AND c = 1", "c >= 0", 1),
    ("DELETE FROM t WHERE k = 0 AND c >= 0", "UPDATE t SET s = 1 WHERE k = 0", "s = 1", 1),
];

async fn check_diverged_replicas(conflicts: &str) {
    let cluster = FilterCluster::start(conflicts).await;
    for (first, second, condition, expected) in DIVERGENCES {
        cluster.write_to_all("DELETE FROM t WHERE k = 0").await;
        cluster.fill(0, 3).await;
        for (absent, write) in [(1, first), (2, second)] {
            cluster.write_without(absent, &write.replace("ROW", "k = 0 AND c = 0")).await;
        }
        let (count, before) = (format!("count(*) FROM t WHERE {condition}"), cluster.counters()[2]);
        assert_eq!(cluster.select(&count).await, [expected], "{condition}");
        assert_eq!(cluster.select(&count).await, [expected], "{condition}, after read repair");
        assert_eq!(
            cluster.select(&format!("k FROM t WHERE {condition}")).await.len(),
            expected,
            "{condition}"
        );
        assert_eq!(cluster.counters()[2] - before, 1, "{condition}: only the first read finds a difference");
    }
}

#[test]
fn conditions_apply_to_the_merge_of_last_write_wins_replicas() {
    run(check_diverged_replicas("last_write_wins"));
}

#[test]
fn conditions_apply_to_the_merge_of_replicas_with_siblings() {
    run(check_diverged_replicas("siblings"));
}

/// Searches 2,000 rows in a number of partitions, while replicas agree and when they differ.
/// Returns the numbers of records that the first search has examined and returned.
async fn check_vector_search(conflicts: &str, is_exact: bool, partitions: usize) -> (u64, u64) {
    let cluster = FilterCluster::start(conflicts).await;
    ok(&cluster.nodes[0], "ALTER TABLE t ADD v vector<float, 1>").await;
    let options = format!("WITH OPTIONS = {{'similarity_function': 'euclidean', 'exact': {is_exact}}}");
    ok(&cluster.nodes[0], &format!("CREATE INDEX ON t (v) USING 'sai' {options}")).await;
    ok(&cluster.nodes[0], "CREATE INDEX ON t (b) USING 'sai'").await;
    let row_of = |a: usize| format!("WHERE k = {} AND c = {}", a % partitions, a * 773 % 2000);
    // The vectors are so close that their similarities are equal in single precision.
    let update = |a| format!("UPDATE t SET a = {a}, b = {}, v = [{a}e-9] {};", a % 2, row_of(a));
    for partition in 0..partitions {
        for batch in Vec::from_iter((partition..2000).step_by(partitions).map(update)).chunks(100) {
            cluster.write_to_all(&format!("BEGIN BATCH {} APPLY BATCH", batch.concat())).await;
        }
    }
    let search = async |filter: &str, limit: usize| {
        cluster.select(&format!("a FROM t {filter} ORDER BY v ANN OF [0] LIMIT {limit}")).await
    };
    assert_eq!(search("", 9).await, Vec::from_iter(0..9));
    let [examined, returned, _] = cluster.counters();
    assert_eq!(search("WHERE k = 0", 1000).await, Vec::from_iter((0..2000).step_by(partitions).take(1000)));
    // Each of the replicas that are read misses a change of the best rows.
    cluster.write_without(1, &format!("UPDATE t SET v = [9999] {}", row_of(1))).await;
    cluster.write_without(2, &format!("UPDATE t SET v = [4.5e-9] {}", row_of(1999))).await;
    cluster.write_without(1, &format!("DELETE FROM t {}", row_of(2))).await;
    assert_eq!(search("WHERE b = 1", 3).await, [3, 1999, 5]);
    assert_eq!(search("", 4).await, [0, 3, 4, 1999]);
    // Each lacks the deletions of all its best rows.
    for a in (0..40).step_by(2).chain((1..40).step_by(2)).chain([1999]) {
        cluster.write_without(1 + u16::from(a % 2 == 0), &format!("DELETE FROM t {}", row_of(a))).await;
    }
    assert_eq!(search("", 2).await, [40, 41]);
    (examined, returned)
}

#[test]
fn exact_vector_search_ranks_merged_rows_and_transfers_few() {
    run(async {
        let (examined, returned) = check_vector_search("siblings", true, 1).await;
        assert!(examined >= 2000 && returned < 600, "{returned} of {examined}");
    });
}

#[test]
fn vector_index_lists_only_the_best_rows_and_fills_the_limit() {
    for (conflicts, partitions) in [("siblings", 1), ("last_write_wins", 20)] {
        run(async move {
            let (examined, _) = check_vector_search(conflicts, false, partitions).await;
            assert!(examined < 100, "{conflicts}: {examined}");
        });
    }
}

#[test]
fn replicas_filter_and_count_wide_partitions() {
    run_in_real_time(async {
        let cluster = FilterCluster::start("last_write_wins").await;
        for (k, rows) in [(0, 2000), (1, 5), (2, 0)] {
            cluster.fill(k, rows).await;
            cluster.write_to_all(&format!("UPDATE t SET s = {k} WHERE k = {k}")).await;
        }
        let matching = (7..2000).step_by(100);
        for (query, expected) in [
            ("count(*) FROM t", vec![2006]),
            ("count(*) FROM t WHERE s > 0", vec![6]),
            ("count(*) FROM t WHERE k > 0", vec![6]),
            ("count(*) FROM t WHERE c > 2 AND c <= 1500", vec![1500]),
            ("count(*) FROM t WHERE k = 0 AND a > 1 AND a < 4", vec![40]),
            ("c FROM t WHERE a = 7", matching.clone().collect()),
            ("s FROM t WHERE a = 7 PER PARTITION LIMIT 9", vec![0; 9]),
            ("c FROM t WHERE k = 0 AND a = 7 ORDER BY c DESC", matching.rev().collect()),
        ] {
            let before = cluster.counters();
            assert_eq!(cluster.select(query).await, expected, "{query}");
            let [examined, returned, mismatches] = [0, 1, 2].map(|i| cluster.counters()[i] - before[i]);
            assert!(returned * 10 < examined && mismatches == 0, "{query}: {returned} of {examined}");
        }
        cluster.write_without(1, "DELETE FROM t WHERE k = 0 AND c >= 1000 AND c < 1200").await;
        cluster.write_without(1, "UPDATE t SET a = 7 WHERE k = 0 AND c = 1900").await;
        assert_eq!(cluster.select("count(*) FROM t WHERE k = 0 AND a = 7").await, [19]);
    });
}
