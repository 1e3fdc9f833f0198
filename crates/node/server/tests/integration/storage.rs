//! Integration tests of nodes with missing files, a compaction backlog, or keys with a large sibling set.

use crate::hub::{Hub, run, run_in_real_time};
use crate::support::{config, is_converged, ok, params, post, start, stop, try_start, until};
use dunlin_admin::params::Params;
use dunlin_node::Node;
use dunlin_node::config::Size;
use dunlin_peers::store::ReplicaStore;
use dunlin_server::AdminApi;
use dunlin_storage::fs::{Fs, create_dirs, replace_file};
use dunlin_storage::{EngineOptions, scrub_directory};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::SiblingSet;
use dunlin_types::record::row::encode_cells;
use dunlin_types::{
    Actor, Context, Dot, Durability, ErrorCode, Generation, HostId, Key, KeyRef, Micros, Record, RecordBytes,
    TokenRange,
};
use std::sync::Arc;

async fn cluster(count: u16) -> (Arc<Hub>, Vec<MemFs>, Vec<Arc<Node>>) {
    let (hub, disks) = (Arc::new(Hub::default()), (0..count).map(|_| MemFs::new()).collect::<Vec<_>>());
    let nodes: Vec<_> = (1..).zip(&disks).map(|(i, disk)| start(&hub, disk, config(i, count), i)).collect();
    until("one layout", || is_converged(&nodes, nodes.len())).await;
    (hub, disks, nodes)
}

fn status(node: &Arc<Node>) -> String {
    AdminApi::new(node.clone(), None, None).show("status", &Params::new()).expect("status")["attention"]
        .to_string()
}

fn remove_files(fs: &MemFs, unwanted: impl Fn(&str) -> bool) {
    for (path, _) in fs.files().iter().filter(|(path, _)| unwanted(path)) {
        fs.remove(path).expect("remove");
    }
}

#[test]
fn unreadable_snapshot_is_listed_and_cleared_with_the_others() {
    run(async {
        let (_hub, disks, nodes) = cluster(1).await;
        let api = AdminApi::new(nodes[0].clone(), None, None);
        nodes[0].store.engine().snapshot("good", Micros(1), None, &Vec::new).expect("a snapshot");
        create_dirs(&disks[0], "snapshots/bad").expect("a directory");
        replace_file(&disks[0], "snapshots/bad/index", b"not a snapshot index").expect("a file");
        let listed = api.show("listsnapshots", &Params::new()).expect("a list");
        assert!(listed["snapshots"][0]["name"] == "good" && listed["unreadable"][0] == "bad", "{listed}");
        let cleared =
            post(&api, "clearsnapshot", &params(&[("all", "true")])).await.expect("both are removed");
        assert_eq!(cleared["snapshots_cleared"], 2);
        assert!(!disks[0].files().iter().any(|(path, _)| path.starts_with("snapshots/")));
        nodes[0].stop().await;
    });
}

#[test]
fn a_single_node_keeps_all_other_data_when_files_are_missing() {
    run(async {
        let (hub, disks, mut nodes) = cluster(1).await;
        for table in ["hurt", "flushed", "logged"] {
            nodes[0].flush().await.expect("flush");
            ok(&nodes[0], &format!("CREATE TABLE dunlin.{table} (k text PRIMARY KEY, v text)")).await;
            ok(&nodes[0], &format!("INSERT INTO dunlin.{table} (k, v) VALUES ('k', 'v')")).await;
        }
        stop(nodes.remove(0)).await;
        remove_files(&disks[0], |path| {
            path == "catalog"
                || (path.contains("/hurt/") && path.ends_with(".sst"))
                || (path.contains("/flushed/") && path.ends_with(".manifest"))
        });
        let error = try_start(&hub, &disks[0], config(1, 1), 1)
            .err()
            .expect("the node should fail to start")
            .to_string();
        assert!(error.contains("nodetool scrub --data-dir"), "{error}");
        scrub_directory(&disks[0], &EngineOptions::default()).expect("scrub");
        nodes.push(start(&hub, &disks[0], config(1, 1), 1));
        until("the node is ready", || is_converged(&nodes, 1) && nodes[0].ranges.untrusted().is_empty())
            .await;
        for (table, rows) in [("hurt", 0), ("flushed", 1), ("logged", 1)] {
            let reply = ok(&nodes[0], &format!("SELECT COUNT(*) FROM dunlin.{table}")).await;
            assert!(reply.contains(&format!("ROW\t{rows}\n")), "{table}: {reply}");
        }
        stop(nodes.remove(0)).await;
    });
}

#[test]
fn a_missing_sstable_is_resynchronised_from_the_other_replicas() {
    run(async {
        let (hub, disks, mut nodes) = cluster(2).await;
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v') USING CONSISTENCY ALL").await;
        nodes[1].flush().await.expect("flush");
        let actor = nodes[1].identity.actor();
        stop(nodes.remove(1)).await;
        remove_files(&disks[1], |path| path.ends_with(".sst"));
        scrub_directory(&disks[1], &EngineOptions::default()).expect("scrub");
        let mut without_repair = config(2, 2);
        without_repair.repair.interval_s = 0;
        nodes.push(start(&hub, &disks[1], without_repair, 2));
        assert!(nodes[1].identity.actor() != actor && !nodes[1].ranges.untrusted().is_empty());
        until("the resync completes", || is_converged(&nodes, 2) && nodes[1].ranges.untrusted().is_empty())
            .await;
        let table = nodes[1].view().schema.table("dunlin", "kv").expect("the table").id;
        assert_eq!(nodes[1].store.engine().digest(table, TokenRange::ALL).expect("read").entries, 1);
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_backlog_that_does_not_end_rejects_writes_and_shows_in_the_status_of_every_node() {
    run_in_real_time(async {
        let hub = Arc::new(Hub::default());
        let small = |i| {
            let mut config = config(i, 2);
            (config.storage.memtable_size, config.storage.memtables_size_max) = (Size::mib(1), Size::mib(2));
            config
        };
        let nodes = [1, 2].map(|i| start(&hub, &MemFs::new(), small(i), i));
        until("one layout", || is_converged(&nodes, 2)).await;
        ok(&nodes[0], "CREATE TABLE dunlin.t (k int PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'")
            .await;
        assert!(!status(&nodes[0]).contains("backlog"));
        // Occupies the flush threads until the senders are dropped.
        let stalls = nodes.each_ref().map(|node| {
            let (stall, stalled) = std::sync::mpsc::channel::<()>();
            drop(node.store.run(Box::new(move |_| stalled.recv().or(Ok(())))));
            stall
        });
        let insert = |k| {
            format!(
                "INSERT INTO dunlin.t (k, v) VALUES ({k}, '{}') USING CONSISTENCY ALL AND TIMEOUT 1s",
                "v".repeat(3 << 20)
            )
        };
        ok(&nodes[0], &insert(1)).await;
        let reply = nodes[0].session().execute(&insert(2)).await;
        assert_eq!(
            (reply.code(), reply.field("applied")),
            (Some(ErrorCode::Overloaded), Some("no")),
            "{reply:?}"
        );
        assert!(status(&nodes[0]).contains("compaction backlog in dunlin.t"), "{}", status(&nodes[0]));
        drop(stalls);
        until("status reports the other node's backlog", || {
            status(&nodes[0]).contains("compaction backlog on n2")
        })
        .await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn large_sibling_set_created_by_merges_is_reported() {
    run_in_real_time(async {
        let (_hub, _, nodes) = cluster(1).await;
        let (node, key) = (&nodes[0], Key::new("large").expect("a key"));
        let def = node.view().schema.table("dunlin", "kv").expect("the table").clone();
        let token = node.view().newest_layout().expect("a layout").token(&def, &key);
        for host in 1..=3 {
            let dot =
                Dot { actor: Actor { host: HostId([host; 16]), generation: Generation(1) }, counter: 1 };
            let value = encode_cells(Micros(1), None, &[(1, Some(vec![host; 2 << 20].into()))]);
            let record = RecordBytes::from_record(&Record::Siblings(SiblingSet::detached(
                &Context::new(),
                dot,
                value,
            )));
            node.store
                .merge(KeyRef::new(def.id, token, &key), &record.checked().unwrap(), Durability::Synced)
                .await
                .expect("merge");
        }
        until("status reports the key", || status(node).contains("dunlin.kv 'large' has 3 siblings")).await;
        node.stop().await;
    });
}
