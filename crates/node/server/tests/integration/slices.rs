//! Integration tests that compare paged reads of partitions with a model, while every replica lacks a third
//! of the writes and deletions.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, ok, start, until};
use dunlin_cql::Body;
use dunlin_node::Node;
use dunlin_testkit::fs::MemFs;
use std::collections::BTreeMap;
use std::sync::Arc;

const PARTITIONS: usize = 4;

#[derive(Default)]
struct ModelPartition {
    statics: Option<usize>,
    rows: BTreeMap<usize, usize>,
}

/// Columns `k`, `c`, `s` and `v`.
type ModelRow = Vec<Option<usize>>;

impl ModelPartition {
    /// Applies write number `n`, and returns its statement.
    fn write(&mut self, k: usize, n: usize) -> String {
        let c = n * 7 % 13;
        match n % 11 {
            // Partition 0 ends with only a static cell, and partition 1 with nothing.
            _ if n >= 116 && k == 0 => {
                self.rows.clear();
                "DELETE FROM t WHERE k = 0 AND c >= 0".to_owned()
            }
            _ if n >= 116 && k == 1 || n == 42 => {
                *self = ModelPartition::default();
                format!("DELETE FROM t WHERE k = {k}")
            }
            0 => {
                self.rows.retain(|row, _| !(c..c + 3).contains(row));
                format!("DELETE FROM t WHERE k = {k} AND c >= {c} AND c < {}", c + 3)
            }
            1 | 2 => {
                self.rows.remove(&c);
                format!("DELETE FROM t WHERE k = {k} AND c = {c}")
            }
            3 => {
                self.statics = Some(n);
                format!("UPDATE t SET s = {n} WHERE k = {k}")
            }
            _ => {
                self.rows.insert(c, n);
                format!("INSERT INTO t (k, c, v) VALUES ({k}, {c}, {n})")
            }
        }
    }

    fn read(&self, k: usize) -> Vec<ModelRow> {
        if self.rows.is_empty() && self.statics.is_some() {
            return vec![vec![Some(k), None, self.statics, None]];
        }
        self.rows.iter().map(|(c, v)| vec![Some(k), Some(*c), self.statics, Some(*v)]).collect()
    }
}

/// Reads all pages of a statement, each through another node.
async fn read_pages(nodes: &[Arc<Node>], statement: &str, page_rows: usize) -> Vec<ModelRow> {
    let (mut all, mut using) = (Vec::new(), String::new());
    for node in nodes.iter().cycle().take(200) {
        let mut session = node.session();
        session.execute(&format!("PAGING {page_rows}")).await;
        let reply = session.execute(&format!("{statement} {using}")).await;
        let Body::Rows { rows, .. } = &reply.body else { panic!("{statement}: {reply:?}") };
        assert!(rows.len() <= page_rows, "{statement}");
        for row in rows {
            all.push(
                row.iter().map(|cell| cell.to_text().map(|text| text.to_string().parse().unwrap())).collect(),
            );
        }
        let Some(page) = reply.field("page") else { return all };
        using = format!("USING PAGE '{page}'");
    }
    panic!("{statement}: paging does not end");
}

async fn check_scans(nodes: &[Arc<Node>], model: &[Vec<ModelRow>], page_rows: usize) {
    let first = |count| model.iter().flat_map(move |rows| rows.iter().take(count).cloned());
    for (statement, expected) in [
        ("SELECT * FROM t", model.concat()),
        ("SELECT * FROM t PER PARTITION LIMIT 3", first(3).collect()),
        ("SELECT DISTINCT k, s FROM t", first(1).map(|row| vec![row[0], row[2]]).collect()),
        ("SELECT COUNT(*) FROM t LIMIT 2", vec![vec![Some(model.concat().len())]]),
    ] {
        let mut rows = read_pages(nodes, statement, page_rows).await;
        rows.sort_by_key(|row| row[0]);
        assert_eq!(rows, expected, "{statement}, pages of {page_rows}");
    }
}

async fn check_slices(nodes: &[Arc<Node>], model: &[Vec<ModelRow>], page_rows: usize) {
    let in_range = |row: &ModelRow| (Some(2)..Some(11)).contains(&row[1]);
    for (condition, expected) in [
        ("k = 2 ORDER BY c DESC LIMIT 5", model[2].iter().rev().take(5).cloned().collect()),
        (
            "k IN (3, 0, 1) AND c >= 2 AND c < 11",
            model[3].iter().filter(|row| in_range(row)).cloned().collect(),
        ),
        ("k IN (3, 2, 1, 0)", model.concat()),
        ("k IN (2, 3) PER PARTITION LIMIT 3 LIMIT 5", [&model[2][..3], &model[3][..2]].concat()),
    ] {
        let rows = read_pages(nodes, &format!("SELECT * FROM t WHERE {condition}"), page_rows).await;
        assert_eq!(rows, expected, "{condition}, pages of {page_rows}");
    }
}

async fn check_diverged_replicas(conflicts: &str, scans_first: bool) {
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
    let columns = "k int, c int, s int STATIC, v int, PRIMARY KEY (k, c)";
    ok(&nodes[0], &format!("CREATE TABLE t ({columns}) WITH conflicts = '{conflicts}'")).await;
    let mut model: [ModelPartition; PARTITIONS] = Default::default();
    for n in 0..120 {
        let absent = address(n as u16 % 3 + 1);
        hub.cut(absent, true);
        ok(&nodes[(n + 1) % 3], &model[n % PARTITIONS].write(n % PARTITIONS, n)).await;
        hub.cut(absent, false);
    }
    let model: Vec<_> = model.iter().enumerate().map(|(k, partition)| partition.read(k)).collect();
    // Reads repair what they see, so only the first ones meet replicas that differ.
    if scans_first {
        check_scans(&nodes, &model, 3).await;
    }
    for page_rows in [2, 1, 1000] {
        check_slices(&nodes, &model, page_rows).await;
        check_scans(&nodes, &model, page_rows).await;
    }
    let statement = "SELECT * FROM t WHERE k IN (0, 1, 2, 3) USING CONSISTENCY";
    ok(&nodes[0], &format!("{statement} ALL")).await;
    for node in nodes.chunks(1) {
        assert_eq!(
            read_pages(node, &format!("{statement} ONE"), 1000).await,
            model.concat(),
            "after read repair"
        );
    }
}

#[test]
fn reads_merge_diverged_last_write_wins_partitions() {
    for scans_first in [false, true] {
        run(check_diverged_replicas("last_write_wins", scans_first));
    }
}

#[test]
fn reads_merge_diverged_partitions_with_siblings() {
    for scans_first in [false, true] {
        run(check_diverged_replicas("siblings", scans_first));
    }
}
