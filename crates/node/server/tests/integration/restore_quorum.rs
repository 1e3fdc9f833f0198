//! Restores and bulk loads while a replica is down or has corrupt data.

use crate::hub::{Hub, run};
use crate::restore::{
    ROWS, assert_rows, fill, load, remove, restore, sstables, stored, stored_records, table_id, writer,
};
use crate::support::{
    config, fast_purge_config, is_converged, ok, sleep, start, start_cluster, stop, stop_all, three_disks,
    until,
};
use dunlin_node::Node;
use dunlin_ranges::RangeEvent;
use dunlin_storage::fs::{Fs, read_file, replace_file};
use dunlin_types::record::SiblingSet;
use dunlin_types::{Actor, Consistency, Context, Dot, Generation, HostId, Record, TokenRange};
use std::sync::Arc;
use std::time::Duration;

async fn stop_last(nodes: &mut Vec<Arc<Node>>) {
    stop(nodes.pop().expect("a node")).await;
    until("it is down", || nodes.iter().all(|node| node.view().alive.len() == nodes.len())).await;
}

#[test]
fn replica_that_was_down_gets_the_loaded_rows_and_the_later_deletions_by_repair() {
    for (mode, archives) in [("siblings", false), ("last_write_wins", false), ("last_write_wins", true)] {
        run(async {
            let (hub, disks) = (Arc::new(Hub::default()), three_disks());
            let configure = |i| {
                let mut config = fast_purge_config(i);
                config.storage.archive = archives;
                config
            };
            let mut nodes = start_cluster(&hub, &disks, configure).await;
            fill(&nodes[0], &format!("WITH conflicts = '{mode}' AND gc_grace_seconds = 0")).await;
            let records = stored_records(&nodes[0]).await;
            remove(&nodes, "TRUNCATE").await;
            stop_last(&mut nodes).await;

            let started = Some(nodes[0].runtime.wall());
            let rejected = load(&writer(&nodes[0], Consistency::All, started), &records).await;
            let rejected = rejected.expect_err("a replica is down").to_string();
            assert!(rejected.contains("at ALL: n3 is down. Start"), "{rejected}");
            let writer = writer(&nodes[0], Consistency::Quorum, started);
            let fallback = load(&writer, &records).await.expect("a quorum is up");
            assert_eq!((fallback.is_some(), sstables(&nodes[1])), (archives, u64::from(!archives)), "{mode}");
            assert!(writer.missed().is_some_and(|reason| reason.contains("n3")), "{:?}", writer.missed());
            assert_rows(&nodes[1], ROWS).await;

            ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY QUORUM WHERE p = 2").await;
            sleep(Duration::from_secs(20)).await;
            nodes.push(start(&hub, &disks[2], configure(3), 3));
            until("it is back", || is_converged(&nodes, 3)).await;
            sleep(Duration::from_secs(30)).await;
            let now = nodes[2].runtime.wall();
            let records = stored_records(&nodes[2]).await;
            let live = records.iter().filter(|(_, record)| !record.visible(now).is_empty());
            assert_eq!(live.count(), ROWS - 2, "{mode}");
            assert_rows(&nodes[2], ROWS - 2).await;
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn load_without_a_quorum_names_the_nodes_and_writes_nothing() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let records = stored_records(&nodes[0]).await;
        remove(&nodes, "TRUNCATE").await;
        stop_last(&mut nodes).await;
        stop_last(&mut nodes).await;

        for started in [None, Some(nodes[0].runtime.wall())] {
            let rejected = load(&writer(&nodes[0], Consistency::Quorum, started), &records).await;
            let rejected = rejected.expect_err("one of three").to_string();
            assert!(rejected.contains("n2 is down") && rejected.contains("n3 is down"), "{rejected}");
            assert_eq!(stored(&nodes[0]).await, []);
        }
        load(&writer(&nodes[0], Consistency::One, None), &records).await.expect("one is up");
        assert_eq!(stored_records(&nodes[0]).await, records);
        stop_all(&nodes).await;
    });
}

#[test]
fn load_needs_all_replicas_of_a_row_that_a_later_load_has_written() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'siblings'").await;
        let (key, Record::Siblings(set)) = stored_records(&nodes[0]).await.remove(0) else {
            panic!("the table keeps siblings")
        };
        let host = HostId::from_words(u64::from_be_bytes(*b"load...."), table_id(&nodes[0]).0);
        let row_of_load = |time| {
            let dot = Dot { actor: Actor { host, generation: Generation(time) }, counter: 1 };
            let set = SiblingSet::detached(&Context::new(), dot, set.values()[0].1.clone());
            [(key.clone(), Record::Siblings(set))]
        };
        stop_last(&mut nodes).await;

        let writer = writer(&nodes[0], Consistency::Quorum, None);
        load(&writer, &row_of_load(2)).await.expect("a quorum is up");
        let rejected =
            load(&writer, &row_of_load(1)).await.expect_err("n3 may have another value").to_string();
        assert!(rejected.contains("a later load"), "{rejected}");
        for time in [2, 3] {
            load(&writer, &row_of_load(time)).await.expect("no later load has written the row");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn quorum_ingests_a_batch_beside_an_owner_that_has_lost_its_range() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let records = stored_records(&nodes[0]).await;
        remove(&nodes, "TRUNCATE").await;
        nodes[2].ranges.apply(table_id(&nodes[2]), RangeEvent::Corrupted(&[TokenRange::ALL]));
        let writer = writer(&nodes[2], Consistency::Quorum, None);
        assert_eq!(load(&writer, &records).await.expect("two are healthy"), None);
        assert!(writer.missed().is_some_and(|reason| reason.contains("n3 did not ingest")));
        assert_rows(&nodes[0], ROWS).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn later_deletion_that_was_purged_stops_a_load_although_a_replica_is_down() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins' AND gc_grace_seconds = 0").await;
        let (records, started) = (stored_records(&nodes[0]).await, Some(nodes[0].runtime.wall()));
        ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 2").await;
        sleep(Duration::from_secs(20)).await;
        stop_last(&mut nodes).await;
        let rejected = load(&writer(&nodes[0], Consistency::Quorum, started), &records).await;
        assert!(rejected.expect_err("the tombstone may be purged").to_string().contains("--merge"));
        assert_rows(&nodes[0], ROWS - 2).await;
        stop_all(&nodes).await;
    });
}

/// Fills `dunlin.t` with enough data for three slices, and truncates it. Returns the snapshot and the number of rows.
async fn truncate_large_table(nodes: &[Arc<Node>]) -> (String, usize) {
    fill(&nodes[0], "WITH conflicts = 'last_write_wins' AND compression = 'none'").await;
    let value = "v".repeat(40_000);
    for p in 100..130 {
        let insert =
            format!("INSERT INTO dunlin.t (p, c, v) VALUES ({p}, 0, '{value}') USING CONSISTENCY ALL");
        ok(&nodes[0], &insert).await;
    }
    (remove(nodes, "TRUNCATE").await, ROWS + 30)
}

#[test]
fn every_member_merges_a_slice_of_the_snapshots() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let (name, rows) = truncate_large_table(&nodes).await;
        let task = restore(&nodes[0], &name, &[]).await.expect("all parts");
        assert!(task.contains(&format!("\"rows\":{rows},")) && !task.contains("warning"), "{task}");
        for node in &nodes {
            assert_eq!((stored(node).await.len(), sstables(node)), (rows, 3));
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn undo_goes_on_without_a_corrupt_snapshot_unless_it_is_needed() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let (name, rows) = truncate_large_table(&nodes).await;
        let corrupt = |index: usize| {
            let snapshots = nodes[index].store.engine().snapshots().expect("a list");
            for (file, _) in snapshots[0].tables[0].files(&format!("snapshots/{name}")) {
                let disk: &dyn Fs = &disks[index];
                let mut bytes = read_file(disk, &file.path).expect("a file");
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                replace_file(disk, &file.path, &bytes).expect("a file");
            }
        };

        corrupt(2);
        let task = restore(&nodes[0], &name, &[]).await.expect("two of three suffice");
        assert!(task.contains("cannot read snapshot") && task.contains("n3"), "{task}");
        assert_rows(&nodes[0], rows).await;
        corrupt(1);
        let rejected = restore(&nodes[0], &name, &[]).await.expect_err("one of three");
        assert!(rejected.contains("clearsnapshot"), "{rejected}");
        stop_all(&nodes).await;
    });
}
