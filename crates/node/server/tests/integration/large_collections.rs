//! Integration tests of the folding of collections, and of the limit on the size of a row.

use crate::hub::{Hub, run, run_in_real_time};
use crate::support::{config, is_converged, now, ok, post, sleep, start, stop, until};
use dunlin_admin::params::Params;
use dunlin_node::Node;
use dunlin_server::AdminApi;
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{ErrorCode, TableId, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const MODES: [&str; 2] = ["last_write_wins", "siblings"];

async fn cluster(repair_interval_s: u64) -> Vec<Arc<Node>> {
    let hub = Arc::new(Hub::default());
    let start = |i| {
        let mut config = config(i, 3);
        config.cluster.vnodes = 16;
        config.repair.interval_s = repair_interval_s;
        // Nothing is purged without repair, and a low margin would shorten the timeouts.
        if repair_interval_s > 0 {
            config.repair.purge_margin_s = 1;
        }
        start(&hub, &MemFs::new(), config, i)
    };
    let nodes: Vec<_> = (1..=3).map(start).collect();
    until("all nodes in one layout", || is_converged(&nodes, 3)).await;
    nodes
}

/// Creates a table that is named after its conflict mode.
async fn create(nodes: &[Arc<Node>], mode: &str, columns: &str) -> TableId {
    let options = format!("gc_grace_seconds = 0 AND conflicts = '{mode}'");
    ok(&nodes[0], &format!("CREATE TABLE dunlin.{mode} ({columns}) WITH {options}")).await;
    until("the table everywhere", || nodes.iter().all(|n| n.view().schema.table("dunlin", mode).is_some()))
        .await;
    nodes[0].view().schema.table("dunlin", mode).expect("the table").id
}

fn stored_bytes(node: &Node, table: TableId) -> usize {
    let mut bytes = 0;
    let visited = node.store.engine().visit(table, TokenRange::ALL, |_, _, record| {
        bytes += record.len();
        ControlFlow::Continue(())
    });
    visited.expect("a readable table");
    bytes
}

fn set_of(elements: impl Iterator<Item = u32>) -> String {
    format!("{{{}}}", elements.map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}

#[test]
fn removed_and_expired_elements_free_their_space_on_every_replica() {
    run(async {
        let nodes = cluster(1).await;
        for mode in MODES {
            let table =
                create(&nodes, mode, "k int, c int, s set<int>, t set<int> STATIC, PRIMARY KEY (k, c)").await;
            let many = set_of((0..500).filter(|element| *element != 250));
            for change in [
                "SET s = {250}, t = {250}".to_owned(),
                format!("USING TTL 1 SET t = t + {many}"),
                format!("SET s = s + {many}"),
                format!("SET s = s - {many}"),
            ] {
                let row = if change.contains("SET s") { "AND c = 1" } else { "" };
                ok(&nodes[0], &format!("UPDATE dunlin.{mode} {change} WHERE k = 1 {row}")).await;
            }
            let select = format!("SELECT s, WRITETIME(s), t[250] FROM dunlin.{mode} WHERE k = 1");
            let before = ok(&nodes[1], &select).await;
            assert!(before.contains("{250}") && stored_bytes(&nodes[0], table) > 2000, "{before}");
            let started = now();
            while nodes.iter().any(|node| stored_bytes(node, table) >= 400) {
                assert!(now().since(started) < Duration::from_secs(60), "{mode}: not removed within 60 s");
                // In a table with siblings, it is a later write that drops expired elements.
                ok(&nodes[0], &format!("UPDATE dunlin.{mode} SET t = t - {{-1}} WHERE k = 1")).await;
                sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(ok(&nodes[1], &select).await, before);
        }
        futures::future::join_all(nodes.into_iter().map(stop)).await;
    });
}

#[test]
fn folded_collection_rejects_old_elements() {
    run(async {
        let nodes = cluster(1).await;
        let table = create(&nodes, MODES[0], "k int PRIMARY KEY, s set<int>").await;
        let update = |using: &str, change: &str, key: u32| {
            format!("UPDATE dunlin.last_write_wins {using} SET s = s {change} WHERE k = {key}")
        };
        ok(&nodes[0], &update("", &format!("+ {}", set_of(0..500)), 1)).await;
        ok(&nodes[0], &update("", &format!("- {}", set_of(1..500)), 1)).await;
        until("folded rows", || nodes.iter().all(|node| (1..400).contains(&stored_bytes(node, table)))).await;
        let old = |key| update("USING TIMESTAMP 7", "+ {50, 1000}", key);
        let at_any = update("USING TIMESTAMP 7 AND CONSISTENCY ANY", "+ {50}", 1);
        for statement in [old(1), at_any, format!("BEGIN BATCH {}; {}; APPLY BATCH", old(2), old(1))] {
            let reply = nodes[0].session().execute(&statement).await;
            let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
            assert!(reply.code() == Some(ErrorCode::Invalid) && text.contains("applied=no"), "{text}");
            // The later statements find the floor in an SSTable.
            for node in &nodes {
                node.flush().await.expect("SSTables");
            }
        }
        let rows = ok(&nodes[1], "SELECT s FROM dunlin.last_write_wins").await;
        assert!(rows.contains("{0}") && !rows.contains("1000}"), "{rows}");
        ok(&nodes[0], &old(2)).await;
        ok(&nodes[0], &update("", "+ {50}", 1)).await;
        futures::future::join_all(nodes.into_iter().map(stop)).await;
    });
}

#[test]
fn compact_removes_the_elements_of_a_dropped_column() {
    run(async {
        let nodes = cluster(1).await;
        let (node, api) = (&nodes[0], AdminApi::new(nodes[0].clone(), None, None));
        for mode in MODES {
            let table = create(&nodes, mode, "k int PRIMARY KEY, v int, s set<int>").await;
            ok(node, &format!("UPDATE dunlin.{mode} SET v = 1, s = {} WHERE k = 1", set_of(0..500))).await;
            ok(node, &format!("ALTER TABLE dunlin.{mode} DROP s")).await;
            let started = now();
            while stored_bytes(node, table) > 200 {
                assert!(now().since(started) < Duration::from_secs(30), "not removed within 30 s");
                post(&api, "compact", &Params::new()).await.expect("the task starts");
                sleep(Duration::from_millis(300)).await;
            }
        }
        drop(api);
        futures::future::join_all(nodes.into_iter().map(stop)).await;
    });
}

#[test]
fn full_row_rejects_only_additions() {
    run_in_real_time(async {
        let (nodes, value) = (cluster(0).await, "x".repeat(4 << 20));
        for mode in MODES {
            create(&nodes, mode, "k int PRIMARY KEY, v int, m map<int, text>").await;
            let update = |change: &str, key| {
                format!(
                    "UPDATE dunlin.{mode} USING CONSISTENCY ALL AND TIMEOUT 60s SET {change} WHERE k = {key}"
                )
            };
            for element in 0..4 {
                ok(&nodes[0], &update(&format!("m[{element}] = '{value}'"), 1)).await;
                nodes[1].flush().await.expect("SSTables");
            }
            for node in &nodes {
                let reply = node.session().execute(&update("m[9] = 'y'", 1)).await;
                let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
                assert!(reply.code() == Some(ErrorCode::TooLarge) && text.contains("applied=no"), "{text}");
            }
            for (change, key) in
                [("m[9] = 'y'", 2), ("v = 1", 1), ("m = m - {8}", 1), ("m = {1: 'y'}", 1), ("m[9] = 'y'", 1)]
            {
                ok(&nodes[0], &update(change, key)).await;
            }
        }
        futures::future::join_all(nodes.into_iter().map(stop)).await;
    });
}

#[test]
fn removals_cannot_grow_a_row_without_bound() {
    run_in_real_time(async {
        let (nodes, element) = (cluster(0).await, "x".repeat(11 << 20));
        for mode in MODES {
            create(&nodes, mode, "k int PRIMARY KEY, s set<text>").await;
            let update = |value: &str| {
                format!(
                    "UPDATE dunlin.{mode} USING CONSISTENCY ALL AND TIMEOUT 60s SET s = {value} WHERE k = 1"
                )
            };
            for n in 0..3 {
                ok(&nodes[0], &update(&format!("s - {{'{n}{element}'}}"))).await;
            }
            let reply = nodes[0].session().execute(&update("s - {'a'}")).await;
            // In a table with siblings, they leave nothing.
            assert_eq!(reply.code(), (mode != "siblings").then_some(ErrorCode::TooLarge), "{mode}");
            ok(&nodes[0], &update("null")).await;
            ok(&nodes[0], &update("s + {'a'}")).await;
        }
        futures::future::join_all(nodes.into_iter().map(stop)).await;
    });
}
