//! Integration tests of `restore --table`: one command merges the snapshots of all nodes.

use crate::hub::{Hub, run};
use crate::support::{
    address, config, fast_purge_config, is_converged, ok, params, post, sleep, start, start_cluster, stop,
    stop_all, three_disks, until, warns,
};
use dunlin_node::Node;
use dunlin_node::maintenance::restore::{
    BatchWriter, LoadSource, PurgeCheck, RestoreCalls, RestoreParams, RestoreWriteError, TableRestore,
    load_records,
};
use dunlin_ranges::RangeEvent;
use dunlin_replication::write::load::record_batch::RecordBatch;
use dunlin_server::AdminApi;
use dunlin_storage::fs::{Fs, create_dirs, read_file, replace_file};
use dunlin_testkit::fs::MemFs;
use dunlin_types::limits::SIBLINGS_MAX;
use dunlin_types::record::row::encode_cells;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::{
    Actor, Consistency, Context, Dot, Generation, HostId, Key, Micros, Record, ScannedRecord, TableId,
    TokenRange,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub const ROWS: usize = 20;

pub fn table_id(node: &Node) -> TableId {
    node.view().schema.table("dunlin", "t").expect("the table").id
}

/// Creates `dunlin.t`, with the rows 0 and 1 in each of `ROWS / 2` partitions.
pub async fn fill(node: &Node, options: &str) {
    ok(node, &format!("CREATE TABLE dunlin.t (p int, c int, v text, PRIMARY KEY (p, c)) {options}")).await;
    for row in 0..ROWS {
        let (p, c) = (row / 2, row % 2);
        ok(node, &format!("INSERT INTO dunlin.t (p, c, v) VALUES ({p}, {c}, 'v') USING CONSISTENCY ALL"))
            .await;
    }
}

/// Runs `TRUNCATE` or `DROP TABLE`, waits until `nodes` have their automatic snapshots, and returns the name.
pub async fn remove(nodes: &[Arc<Node>], verb: &str) -> String {
    let table = table_id(&nodes[0]);
    ok(&nodes[0], &format!("{verb} dunlin.t")).await;
    until("the snapshots", || nodes.iter().all(|n| !n.store.engine().tables().contains(&table))).await;
    format!("dropped-dunlin.t-{table}")
}

pub async fn snapshot(node: &Arc<Node>) {
    let api = AdminApi::new(node.clone(), None, None);
    post(&api, "snapshot", &params(&[("name", "by-hand")])).await.expect("a snapshot");
}

/// Restores `dunlin.t` through `node`, and returns the finished task as text, or the rejection.
pub async fn restore(node: &Arc<Node>, name: &str, flags: &[&str]) -> Result<String, String> {
    let api = AdminApi::new(node.clone(), None, None);
    let mut pairs = vec![("name", name), ("table", "dunlin.t")];
    pairs.extend(flags.iter().map(|flag| (*flag, "true")));
    let mut task = post(&api, "restore", &params(&pairs)).await.map_err(|error| error.to_string())?;
    while task["running"] == true {
        sleep(Duration::from_millis(10)).await;
        task = api.show("task", &params(&[("id", &task["id"].to_string())])).expect("the task");
    }
    if task["error"].is_null() { Ok(task.to_string()) } else { Err(task["error"].to_string()) }
}

pub async fn assert_rows(node: &Node, rows: usize) {
    let reply = ok(node, "SELECT COUNT(*) FROM dunlin.t USING CONSISTENCY QUORUM").await;
    assert!(reply.contains(&format!("ROW\t{rows}\n")), "{reply}");
}

/// Returns the records of `dunlin.t` on one replica.
pub async fn stored(node: &Node) -> Vec<ScannedRecord> {
    let (store, mut all, mut after) = (&node.coordinator().core().local.store, Vec::new(), None);
    loop {
        let page = store.scan(table_id(node), TokenRange::ALL, after, 1000, 1 << 20).await.expect("a page");
        after = page.last_position();
        all.extend(page.entries);
        if !page.more {
            return all;
        }
    }
}

pub async fn stored_records(node: &Node) -> Vec<(Key, Record)> {
    let decode = |entry: ScannedRecord| (entry.key, entry.record.decode().expect("a record"));
    stored(node).await.into_iter().map(decode).collect()
}

pub fn calls_of(node: &Node) -> RestoreCalls {
    RestoreCalls { coordinator: node.coordinator().clone(), store: node.store.clone() }
}

/// Returns a writer to `dunlin.t`, which checks that no tombstone from after `started` is purged.
pub fn writer(node: &Node, level: Consistency, started: Option<Micros>) -> BatchWriter {
    let table = node.view().schema.shared_table("dunlin", "t").cloned().expect("the table");
    BatchWriter::new(calls_of(node), table, None, level, started.map(PurgeCheck::of_load))
}

/// Loads a batch as `dunlin load --merge` does, and returns the reason if it was not ingested.
pub async fn load(
    writer: &BatchWriter,
    records: &[(Key, Record)],
) -> Result<Option<String>, RestoreWriteError> {
    let source = LoadSource::File { was_empty: false };
    load_records(writer, source, RecordBatch::encode(records)).await.map(|_| writer.fallback())
}

async fn load_batch(node: &Node, records: Vec<(Key, Record)>) -> Result<Option<String>, RestoreWriteError> {
    load(&writer(node, Consistency::All, None), &records).await
}

pub fn sstables(node: &Node) -> u64 {
    let (id, tables) = (table_id(node), node.store.engine().stats().tables);
    tables.iter().find(|stats| stats.table == id).expect("the table").sstables
}

#[test]
fn every_owner_ingests_the_restored_rows_unless_one_archives_its_log() {
    for (mode, archives) in [("siblings", false), ("last_write_wins", false), ("last_write_wins", true)] {
        run(async {
            let (hub, disks) = (Arc::new(Hub::default()), three_disks());
            let configure = |i| {
                let mut config = config(i, 3);
                config.storage.archive = archives && i == 3;
                config
            };
            let nodes = start_cluster(&hub, &disks, configure).await;
            fill(&nodes[0], &format!("WITH conflicts = '{mode}'")).await;
            let name = remove(&nodes, "TRUNCATE").await;
            restore(&nodes[0], &name, &[]).await.expect("all parts");
            let expected = stored(&nodes[0]).await;
            assert_eq!(expected.len(), ROWS);
            for node in &nodes[1..] {
                assert_eq!(stored(node).await, expected);
            }
            assert_eq!((sstables(&nodes[1]), sstables(&nodes[2])), (1, u64::from(!archives)), "{mode}");
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn batch_of_several_requests_becomes_one_sstable() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        ok(
            &nodes[0],
            "CREATE TABLE dunlin.t (k text PRIMARY KEY, v blob) WITH conflicts = 'last_write_wins'",
        )
        .await;
        let table = nodes[0].view().schema.table("dunlin", "t").cloned().expect("the table");
        until("the table", || nodes.iter().all(|node| node.view().table(table.id).is_some())).await;
        // Incompressible, and each of the five keys twice.
        let mut state = 1_u64;
        let record = |number: u64| {
            let next = |_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                state.to_be_bytes()[0]
            };
            let data: Vec<u8> = (0..1 << 20).map(next).collect();
            let value = encode_cells(Micros(number + 1), None, &[(1, Some(data.into()))]);
            let key = Key::new(format!("k{}", number % 5)).expect("a key");
            (key, Record::Latest(LwwRecord::new(nodes[0].host(), value)))
        };
        let fallback = load_batch(&nodes[0], (0..10).map(record).collect()).await;
        assert_eq!(fallback.expect("all owners are up"), None);
        for node in &nodes {
            let written = |entry: &ScannedRecord| entry.record.decode().expect("a record").written_max().0;
            let mut times: Vec<u64> = stored(node).await.iter().map(written).collect();
            times.sort_unstable();
            assert_eq!((sstables(node), times), (1, vec![6, 7, 8, 9, 10]));
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn load_adds_no_sibling_beyond_the_limit() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'siblings'").await;
        let (key, Record::Siblings(set)) = stored_records(&nodes[0]).await.remove(0) else {
            panic!("the table keeps siblings")
        };
        let sibling = |number: usize| {
            let actor = Actor { host: HostId::from_words(9, number as u64), generation: Generation(1) };
            let (dot, value) = (Dot { actor, counter: 1 }, set.values()[0].1.clone());
            (key.clone(), Record::Siblings(SiblingSet::detached(&Context::new(), dot, value)))
        };
        load_batch(&nodes[0], (1..SIBLINGS_MAX).map(sibling).collect()).await.expect("they fit");
        load_batch(&nodes[0], vec![sibling(1)]).await.expect("a repeated batch adds nothing");
        let rejected = load_batch(&nodes[0], vec![sibling(SIBLINGS_MAX)]).await.expect_err("the row is full");
        assert!(format!("{rejected:?}").contains("has 100 siblings"), "{rejected:?}");
        stop_all(&nodes).await;
    });
}

#[test]
fn batch_is_written_one_by_one_if_an_owner_has_lost_its_range() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let records = stored_records(&nodes[0]).await;
        remove(&nodes, "TRUNCATE").await;
        nodes[2].ranges.apply(table_id(&nodes[2]), RangeEvent::Corrupted(&[TokenRange::ALL]));
        let fallback = load_batch(&nodes[2], records).await.expect("all owners are up");
        assert!(fallback.as_ref().is_some_and(|reason| reason.contains("n3 did not ingest")), "{fallback:?}");
        assert_rows(&nodes[0], ROWS).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn index_and_watcher_see_ingested_rows() {
    for mode in ["siblings", "last_write_wins"] {
        run(async {
            let (hub, disks) = (Arc::new(Hub::default()), three_disks());
            let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
            fill(&nodes[0], &format!("WITH conflicts = '{mode}'")).await;
            let records = stored_records(&nodes[0]).await;
            remove(&nodes, "TRUNCATE").await;
            ok(&nodes[0], "CREATE INDEX ON dunlin.t (v) USING 'sai'").await;
            // Until every node has the index, and has built it.
            sleep(Duration::from_secs(5)).await;
            let mut page = ok(&nodes[1], "WATCH * FROM dunlin.t USING SINCE NOW").await;
            assert_eq!(load_batch(&nodes[0], records).await.expect("all owners are up"), None);

            let found = ok(&nodes[1], "SELECT COUNT(*) FROM dunlin.t WHERE v = 'v'").await;
            assert!(found.contains(&format!("ROW\t{ROWS}\n")), "{mode}: {found}");
            let mut seen = BTreeSet::new();
            for _ in 0..ROWS {
                let last = page.lines().rfind(|line| line.starts_with("ROW")).expect("a row with a token");
                let (_, token) = last.rsplit_once('\t').expect("a token");
                let poll = format!("WATCH * FROM dunlin.t USING WAIT 1s AND SINCE '{token}'");
                page = ok(&nodes[1], &poll).await;
                let rows = page.lines().filter(|line| line.starts_with("ROW"));
                seen.extend(rows.filter_map(|line| Some(line.split_once("\tv\t")?.0.to_owned())));
            }
            assert_eq!(seen.len(), ROWS, "{mode}: {seen:?}");
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn deleted_rows_stay_deleted_when_a_late_node_returns() {
    for mode in ["siblings", "last_write_wins"] {
        run(async {
            let (hub, disks) = (Arc::new(Hub::default()), three_disks());
            let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
            fill(&nodes[0], &format!("WITH conflicts = '{mode}' AND gc_grace_seconds = 0")).await;
            stop(nodes.pop().expect("the third")).await;
            until("it is down", || nodes.iter().all(|n| n.view().alive.len() == 2)).await;
            ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY QUORUM WHERE p = 0").await;
            ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY QUORUM WHERE p = 1 AND c = 1").await;
            let name = remove(&nodes, "DROP TABLE").await;
            let refused = restore(&nodes[1], &name, &[]).await.expect_err("the third has the old table");
            assert!(refused.contains("may not have been dropped on n3"), "{refused}");

            nodes.push(start(&hub, &disks[2], fast_purge_config(3), 3));
            let has_snapshot = |n: &Node| !n.store.engine().snapshots().expect("a list").is_empty();
            until("its snapshot", || is_converged(&nodes, 3) && has_snapshot(&nodes[2])).await;
            sleep(Duration::from_secs(20)).await;
            let task = restore(&nodes[2], &name, &["merge"]).await.expect("all three");
            assert!(!task.contains("warning"), "{task}");
            assert_rows(&nodes[2], ROWS - 3).await;

            ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 2").await;
            sleep(Duration::from_secs(20)).await;
            let rejected = restore(&nodes[2], &name, &[]).await.expect_err("the tombstone may be purged");
            assert!(rejected.contains("--merge"), "{rejected}");
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn older_snapshot_brings_back_nothing_that_a_later_one_has_superseded() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &[MemFs::new()], |i| config(i, 1)).await;
        let node = &nodes[0];
        fill(node, "WITH conflicts = 'siblings'").await;
        let older = remove(&nodes, "TRUNCATE").await;
        restore(node, &older, &[]).await.expect("the only part");
        ok(node, "DELETE FROM dunlin.t WHERE p = 0").await;
        ok(node, "UPDATE dunlin.t SET v = 'new' WHERE p = 1 AND c = 0").await;
        let later = remove(&nodes, "TRUNCATE").await;

        for names in [[&older, &later], [&later, &older]] {
            for name in names {
                restore(node, name, &[]).await.expect("the only part");
            }
            let rows = ok(node, "SELECT v FROM dunlin.t WHERE p IN (0, 1) AND c = 0").await;
            assert!(rows.contains("ROW\tnew\n") && !rows.contains("ROW\tv\n"), "{rows}");
            remove(&nodes, "TRUNCATE").await;
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn no_kind_of_write_supersedes_a_row_that_is_restored_later() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &[MemFs::new()], |i| config(i, 1)).await;
        let node = &nodes[0];
        ok(node, "CREATE TABLE dunlin.t (k int PRIMARY KEY, v int) WITH conflicts = 'siblings'").await;
        let write = async |value: u32| {
            let insert = |key: u32| format!("INSERT INTO dunlin.t (k, v) VALUES ({key}, {value})");
            ok(node, &insert(1)).await;
            ok(node, &format!("{} IF NOT EXISTS", insert(2))).await;
            // Enough for a version vector entry to replace their dots.
            for _ in 0..20 {
                ok(node, &format!("BEGIN BATCH {}; {}; APPLY BATCH", insert(3), insert(4))).await;
            }
        };
        write(1).await;
        let name = remove(&nodes, "TRUNCATE").await;
        write(2).await;

        restore(node, &name, &[]).await.expect("the only part");
        let rows = ok(node, "SELECT v FROM dunlin.t").await;
        assert_eq!(["ROW\t1\n", "ROW\t2\n"].map(|row| rows.matches(row).count()), [4, 4], "{rows}");
        stop_all(&nodes).await;
    });
}

#[test]
fn restore_stops_if_a_later_deletion_is_purged_after_its_start() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let name = remove(&nodes, "TRUNCATE").await;
        let request = RestoreParams { name, table: "dunlin.t".to_owned(), ..RestoreParams::default() };
        let prepared = TableRestore::prepare(calls_of(&nodes[0]), &request).await.expect("nothing is purged");
        ok(&nodes[0], "ALTER TABLE dunlin.t WITH gc_grace_seconds = 0").await;
        ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 2").await;
        sleep(Duration::from_secs(20)).await;
        let into = nodes[0].view().schema.shared_table("dunlin", "t").cloned().expect("the table");
        let stopped = prepared.run(&into, |_| {}).await.expect_err("the tombstone may be purged");
        assert!(stopped.contains("--merge"), "{stopped}");
        assert_rows(&nodes[0], 0).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn batch_of_a_backup_is_rejected_once_a_deletion_since_its_start_may_be_purged() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins' AND gc_grace_seconds = 0").await;
        let records = stored_records(&nodes[0]).await;
        let load = async |started| {
            let body = RecordBatch::encode(&records);
            load_records(&writer(&nodes[0], Consistency::Quorum, started), LoadSource::Backup, body).await
        };
        let started = Some(nodes[0].runtime.wall());
        load(started).await.expect("nothing is purged");
        ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 2").await;
        sleep(Duration::from_secs(20)).await;
        let rejected = format!("{:?}", load(started).await.expect_err("the tombstone may be purged"));
        assert!(rejected.contains("--merge"), "{rejected}");
        assert_rows(&nodes[0], ROWS - 2).await;
        load(None).await.expect("the operator accepts it");
        stop_all(&nodes).await;
    });
}

#[test]
fn check_of_a_batch_holds_purging_off_for_the_margin_however_often_the_table_is_repaired() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let configure = |i| {
            let mut config = fast_purge_config(i);
            config.repair.purge_margin_s = 8;
            config
        };
        let nodes = start_cluster(&hub, &disks, configure).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins' AND gc_grace_seconds = 0").await;
        let table = nodes[0].view().schema.shared_table("dunlin", "t").cloned().expect("the table");
        let latest =
            || nodes.iter().map(|node| node.ranges.read(|states| states.latest_horizon(table.id))).max();
        sleep(Duration::from_secs(20)).await;
        let (records, started) = (stored_records(&nodes[0]).await, Some(nodes[0].runtime.wall()));
        load(&writer(&nodes[0], Consistency::Quorum, started), &records).await.expect("a load");
        let held = latest();
        sleep(Duration::from_secs(7)).await;
        assert_eq!(latest(), held);
        sleep(Duration::from_secs(20)).await;
        assert!(latest() > held);
        stop_all(&nodes).await;
    });
}

#[test]
fn restore_writes_nothing_while_most_owners_do_not_report_their_horizons() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        snapshot(&nodes[0]).await;
        for node in nodes.split_off(1) {
            stop(node).await;
        }
        until("two are down", || nodes[0].view().alive.len() == 1).await;
        let (name, table) = ("by-hand".to_owned(), "dunlin.t".to_owned());
        let request = RestoreParams { name, table, allow_missing_nodes: true, ..RestoreParams::default() };
        let prepared =
            TableRestore::prepare(calls_of(&nodes[0]), &request).await.expect("one part is accepted");
        let into = nodes[0].view().schema.shared_table("dunlin", "t").cloned().expect("the table");
        let rejected = prepared.run(&into, |_| {}).await.expect_err("one of three");
        assert!(rejected.contains("cannot check whether") && rejected.contains("is down"), "{rejected}");
        stop_all(&nodes).await;
    });
}

#[test]
fn stale_snapshots_are_not_used() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        nodes[2].ranges.apply(table_id(&nodes[2]), RangeEvent::Corrupted(&[TokenRange::ALL]));
        let name = remove(&nodes, "DROP TABLE").await;
        let task = restore(&nodes[2], &name, &[]).await.expect("two of three suffice");
        assert!(task.contains("that of n3 is stale"), "{task}");
        assert_rows(&nodes[0], ROWS).await;
        dunlin_storage::snapshot::mark_stale(&disks[1]).expect("the mark");
        let rejected = restore(&nodes[0], &name, &[]).await.expect_err("one of three");
        assert!(rejected.contains("that of n2 is stale"), "{rejected}");
        dunlin_storage::snapshot::mark_stale(&disks[0]).expect("the mark");
        remove(&nodes, "TRUNCATE").await;
        for (flags, rows) in
            [(&["allow_missing_nodes"][..], 0), (&["allow_missing_nodes", "include_stale"][..], ROWS)]
        {
            let task = restore(&nodes[0], &name, flags).await.expect("the operator accepts it");
            assert!(task.contains("is incomplete") && task.contains(&format!("\"rows\":{rows},")), "{task}");
            assert_rows(&nodes[0], rows).await;
        }
        stop_all(&nodes).await;
    });
}

/// Takes a snapshot on the third node, purges two rows under a short grace period, and takes one on the others.
async fn snapshot_around_a_purge(nodes: &[Arc<Node>]) {
    fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
    snapshot(&nodes[2]).await;
    ok(&nodes[0], "ALTER TABLE dunlin.t WITH gc_grace_seconds = 0").await;
    ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 2").await;
    sleep(Duration::from_secs(20)).await;
    ok(&nodes[0], "ALTER TABLE dunlin.t WITH gc_grace_seconds = 864000").await;
    snapshot(&nodes[0]).await;
    snapshot(&nodes[1]).await;
}

#[test]
fn snapshot_from_before_a_purge_is_stale_although_the_grace_period_is_long_again() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        snapshot_around_a_purge(&nodes).await;
        remove(&nodes, "TRUNCATE").await;
        let task = restore(&nodes[0], "by-hand", &[]).await.expect("two of three suffice");
        assert!(task.contains("that of n3 is stale"), "{task}");
        assert_rows(&nodes[0], ROWS - 2).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn owners_wait_if_one_was_restored_from_before_a_purge() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        snapshot_around_a_purge(&nodes).await;
        let now = nodes[0].runtime.wall();
        for node in nodes {
            stop(node).await;
        }
        for disk in &disks {
            dunlin_storage::snapshot::restore(disk, "by-hand", now).expect("the restore succeeds");
        }
        // The second start finds no snapshot.
        for _ in 0..2 {
            let nodes: Vec<_> =
                (1..).zip(&disks).map(|(i, disk)| start(&hub, disk, fast_purge_config(i), i)).collect();
            until("all nodes wait", || nodes.iter().all(|node| warns(node, "n3 has the oldest"))).await;
            for node in nodes {
                stop(node).await;
            }
            for disk in &disks {
                disk.restore_path(&MemFs::new(), "snapshots").expect("the snapshots are deleted");
            }
        }
    });
}

#[test]
fn rows_reach_their_owners_after_a_join_and_a_rename() {
    run(async {
        let hub = Arc::new(Hub::default());
        let mut nodes = vec![start(&hub, &MemFs::new(), config(1, 1), 1)];
        until("one node", || is_converged(&nodes, 1)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        // More than one page.
        for c in 2..8 {
            let value = "v".repeat(400_000);
            ok(&nodes[0], &format!("INSERT INTO dunlin.t (p, c, v) VALUES (0, {c}, '{value}')")).await;
        }
        snapshot(&nodes[0]).await;
        let (old, automatic) = (table_id(&nodes[0]).to_string(), remove(&nodes, "TRUNCATE").await);
        ok(&nodes[0], "ALTER TABLE dunlin.t RENAME c TO d").await;
        nodes.push(start(&hub, &MemFs::new(), config(2, 1), 2));
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        for name in [automatic.as_str(), "by-hand"] {
            restore(&nodes[1], name, &[]).await.expect(name);
            assert_rows(&nodes[1], ROWS + 6).await;
            remove(&nodes, "TRUNCATE").await;
        }
        let api = AdminApi::new(nodes[0].clone(), None, None);
        let load = params(&[("table", "dunlin.t"), ("of", &old), ("into", &old)]);
        let rejected = format!("{:?}", post(&api, "load", &load).await.expect_err("another id"));
        assert!(rejected.starts_with("BadRequest") && rejected.contains("was truncated"), "{rejected}");
        // The table was empty on both nodes, which differs from having no snapshot.
        let empty = remove(&nodes, "TRUNCATE").await;
        restore(&nodes[0], &empty, &[]).await.expect("nothing is missing");
        stop_all(&nodes).await;
    });
}

#[test]
fn restore_is_rejected_after_a_node_has_left_until_its_part_is_copied() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 1)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let name = remove(&nodes, "TRUNCATE").await;
        let dead = nodes[1].host();
        stop(nodes.pop().expect("the second")).await;
        until("it is down", || nodes[0].view().alive.len() == 1).await;
        let accepted = ["dunlin".to_owned()];
        nodes[0].membership.topology().remove(dead, true, &accepted).await.expect("the loss is accepted");
        until("one node", || is_converged(&nodes, 1)).await;

        let rejected = restore(&nodes[0], &name, &[]).await.expect_err("a part is missing");
        assert!(rejected.contains("n2 has left") && rejected.contains("--allow-missing-nodes"), "{rejected}");
        restore(&nodes[0], &name, &["allow_missing_nodes"]).await.expect("the other part");
        copy_tree((&disks[1], &format!("snapshots/{name}")), (&disks[0], &format!("snapshots/{name}-n2")));
        restore(&nodes[0], &name, &[]).await.expect("both parts");
        assert_rows(&nodes[0], ROWS).await;
        nodes[0].stop().await;
    });
}

#[test]
fn automatic_snapshot_of_another_cluster_is_rejected() {
    run(async {
        let disks = [MemFs::new(), MemFs::new()];
        let nodes = disks.each_ref().map(|disk| start(&Arc::new(Hub::default()), disk, config(1, 1), 1));
        let (source, target) = nodes.split_at(1);
        until("two clusters", || is_converged(source, 1) && is_converged(target, 1)).await;
        fill(&source[0], "WITH conflicts = 'last_write_wins'").await;
        let name = remove(source, "TRUNCATE").await;
        let directory = format!("snapshots/{name}");
        copy_tree((&disks[0], &directory), (&disks[1], &directory));
        let rejected = restore(&target[0], &name, &["allow_missing_nodes"]).await.expect_err("it differs");
        assert!(rejected.contains("belongs to another cluster"), "{rejected}");
        assert!(target[0].view().schema.table("dunlin", "t").is_none());
        stop_all(&nodes).await;
    });
}

fn copy_tree((source, from): (&MemFs, &str), (target, to): (&MemFs, &str)) {
    create_dirs(target, to).expect("a directory");
    for entry in source.list(from).expect("a listing") {
        let (from, to) = (format!("{from}/{}", entry.name), format!("{to}/{}", entry.name));
        if entry.is_dir {
            copy_tree((source, &from), (target, &to));
        } else {
            replace_file(target, &to, &read_file(source, &from).expect("a file")).expect("a copy");
        }
    }
}

#[test]
fn restore_of_a_backup_does_not_begin_at_an_unconfirmed_time() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let nodes = start_cluster(&hub, &disks, |i| config(i, 2)).await;
        let api = AdminApi::new(nodes[0].clone(), None, None);
        let statement = params(&[("statement", "CREATE TABLE dunlin.t (k int PRIMARY KEY, v text)")]);
        let defined = post(&api, "define", &statement).await.expect("the clocks agree");
        assert!(defined["time_us"].as_u64() > Some(0), "{defined}");

        // Of two clocks, neither can correct the other.
        hub.set_wall_offset(address(1), 3_600_000_000);
        let time = &nodes[0].time;
        until("the time is unconfirmed", || time.confirmed().is_none()).await;
        let error = post(&api, "define", &statement).await.expect_err("the clock is ahead");
        assert!(error.to_string().contains("confirms the clock of n1"), "{error}");
        stop_all(&nodes).await;
    });
}
