//! Integration tests for a full disk: the condition is reported, the cluster keeps serving, and the node
//! recovers once space is freed.

use crate::hub::{Hub, environment, run, run_in_real_time};
use crate::support::{
    address, config, is_converged, ok, start, start_cluster, start_on, stop_all, three_disks, until,
};
use dunlin_admin::params::Params;
use dunlin_node::Node;
use dunlin_peers::store::{ClientWrite, ReplicaStore};
use dunlin_server::AdminApi;
use dunlin_storage::fs::{Fs, OsFs, replace_file};
use dunlin_testkit::fs::{FsFault, FsOperation, FsOperationKind, MemFs};
use dunlin_types::ErrorCode;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

/// Size in bytes of a disk that a test fills with a file.
const CAPACITY: u64 = 32 << 20;

fn warnings(node: &Arc<Node>) -> String {
    let api = AdminApi::new(node.clone(), None, None);
    api.show("status", &Params::new()).expect("status")["attention"].to_string()
}

async fn write(node: &Arc<Node>, keys: std::ops::Range<u32>) {
    for key in keys {
        ok(node, &format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{key}', 'v{key}')")).await;
    }
}

#[test]
fn commit_log_reopens_after_full_disk_without_data_loss() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new(), MemFs::new()]);
        let config_without_repair = |i: u16| {
            let mut config = config(i, 3);
            config.repair.interval_s = 0;
            config
        };
        let nodes: Vec<_> = (1..=3u16)
            .map(|i| start(&hub, &disks[usize::from(i) - 1], config_without_repair(i), i))
            .collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        write(&nodes[0], 0..20).await;

        disks[2].set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            let grows = matches!(operation.kind, FsOperationKind::Write | FsOperationKind::Create);
            (grows && operation.path.starts_with("commitlog/"))
                .then_some(FsFault::Error(std::io::ErrorKind::StorageFull))
        })));
        // Two of the three replicas have free space, so writes succeed through any coordinator.
        write(&nodes[0], 20..40).await;
        write(&nodes[2], 40..60).await;
        until("the log is closed", || nodes[2].store.engine().failure().is_some()).await;
        let lines = warnings(&nodes[2]);
        assert!(lines.contains("takes no writes") && lines.contains("the disk is full"), "{lines}");
        assert!(ok(&nodes[2], "SELECT value FROM dunlin.kv WHERE key = 'k50'").await.contains("v50"));

        disks[2].set_hook(None);
        until("the node accepts writes again", || nodes[2].store.engine().failure().is_none()).await;
        until("no hints are left", || nodes.iter().all(|node| node.hints.count() == 0)).await;
        let lines = warnings(&nodes[2]);
        assert!(!lines.contains("disk"), "{lines}");
        for key in 0..60 {
            let select = format!("SELECT value FROM dunlin.kv WHERE key = 'k{key}' USING CONSISTENCY ONE");
            assert!(ok(&nodes[2], &select).await.contains(&format!("v{key}")), "{select}");
        }
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn disk_that_clients_have_filled_recovers_once_they_delete_rows() {
    run(async {
        let disk = MemFs::new();
        disk.set_capacity(Some(3 << 20));
        let node = start(&Arc::new(Hub::default()), &disk, config(1, 1), 1);
        until("one node", || is_converged(std::slice::from_ref(&node), 1)).await;

        let runtime = environment().runtime;
        let mut rows = 0_u32;
        let refusal = loop {
            // The value must not compress.
            let value: String = (0..1200).map(|_| format!("{:016x}", runtime.random())).collect();
            let insert = format!("INSERT INTO dunlin.blobs (key, value) VALUES ('k{rows}', 0x{value})");
            match node.session().execute(&insert).await.code() {
                None => rows += 1,
                Some(code) => break code,
            }
        };
        assert_eq!(refusal.name(), "DISK_FULL");
        let api = AdminApi::new(node.clone(), None, None);
        assert_eq!(api.ready_or_full(), Ok(()), "clients must find the node to delete rows");
        for row in (0..rows).filter(|row| row % 11 > 0) {
            ok(&node, &format!("DELETE FROM dunlin.blobs WHERE key = 'k{row}'")).await;
        }

        until("the space is freed", || disk.space().is_ok_and(|space| space.free_bytes > 3 << 19)).await;
        until("writes are accepted", || node.store.check_client_write(ClientWrite::Value).is_ok()).await;
        write(&node, 0..10).await;
        node.stop().await;
    });
}

/// Fills a disk beyond the limit for values, and waits until its node has noticed.
async fn fill_disk(node: &Node, disk: &MemFs) {
    let free = disk.space().expect("the free space is known").free_bytes;
    let filler = vec![0; usize::try_from(free - CAPACITY / 40).expect("a small disk")];
    replace_file(disk, "filler", &filler).expect("the filler fits");
    until("the disk is full", || node.store.check_client_write(ClientWrite::Value).is_err()).await;
}

/// Starts three nodes without repair, on disks of [`CAPACITY`].
async fn small_cluster(hub: &Arc<Hub>, disks: &[MemFs]) -> Vec<Arc<Node>> {
    for disk in disks {
        disk.set_capacity(Some(CAPACITY));
    }
    let config = |i| {
        let mut config = config(i, 3);
        config.repair.interval_s = 0;
        config
    };
    start_cluster(hub, disks, config).await
}

/// Writes to a partition, each with a deletion, and with the selection that is null afterwards.
const DELETIONS: [(&str, &str, &str); 7] = [
    ("UPDATE $t SET a = 1 WHERE $row", "DELETE FROM $t WHERE $row", "a"),
    ("UPDATE $t SET a = 1 WHERE $row", "DELETE FROM $t WHERE $key", "a"),
    ("UPDATE $t SET a = 1, b = 1 WHERE $row", "DELETE a FROM $t WHERE $row", "a"),
    ("UPDATE $t SET a = 1, b = 1 WHERE $row", "DELETE a FROM $t WHERE $row IF b = 1", "a"),
    ("UPDATE $t SET s = {1, 2} WHERE $row", "UPDATE $t SET s = s - {1} WHERE $row", "s[1]"),
    ("UPDATE $t_n SET a = a + 1, b = b + 1 WHERE $row", "DELETE FROM $t_n WHERE $row", "a"),
    ("UPDATE $t_n SET a = a + 1, b = b + 1 WHERE $row", "DELETE a FROM $t_n WHERE $row", "a"),
];

#[test]
fn every_kind_of_deletion_succeeds_on_full_disks_and_no_value_does() {
    for mode in ["siblings", "last_write_wins"] {
        run(async {
            let disks = three_disks();
            let nodes = small_cluster(&Arc::default(), &disks).await;
            for table in ["t (a int, b int, s set<int>", "t_n (a counter, b counter"] {
                let key = "k int, c int, PRIMARY KEY (k, c)";
                ok(&nodes[0], &format!("CREATE TABLE {table}, {key}) WITH conflicts = '{mode}'")).await;
            }
            let of = |text: &str, key: usize| {
                text.replace("$t", "t")
                    .replace("$row", "$key AND c = 0")
                    .replace("$key", &format!("k = {key}"))
            };
            for (key, (write, ..)) in DELETIONS.iter().enumerate() {
                ok(&nodes[0], &of(write, key)).await;
            }
            ok(&nodes[0], "UPDATE t SET a = 1, b = 1 WHERE k = 100 AND c = 0 IF a = null").await;
            for (node, disk) in nodes.iter().zip(&disks) {
                fill_disk(node, disk).await;
            }

            for (key, (write, deletion, selected)) in DELETIONS.iter().enumerate() {
                let node = &nodes[key % 3];
                let reply = node.session().execute(&of(write, key)).await;
                assert_eq!(reply.code(), Some(ErrorCode::DiskFull), "{mode}: {write}: {reply:?}");
                ok(node, &of(deletion, key)).await;
                let table = if write.contains("$t_n") { "t_n" } else { "t" };
                let found = ok(node, &format!("SELECT {selected} FROM {table} WHERE k = {key}")).await;
                assert!(!found.contains("ROW\t1"), "{mode}: {deletion}: {found}");
            }
            let batch = "BEGIN BATCH DELETE a FROM t WHERE k = 100 AND c = 0; DELETE b FROM t WHERE k = 2 AND c = 0; \
                         APPLY BATCH";
            ok(&nodes[0], batch).await;
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn deletion_beside_a_sibling_reaches_full_disks_also_as_a_hint() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = small_cluster(&hub, &disks).await;
        let insert = |value| {
            format!(
                "INSERT INTO kv (key, value) VALUES ('k', '{value}') USING CONSISTENCY ALL AND CONTEXT ''"
            )
        };
        let reply = ok(&nodes[0], &insert("first")).await;
        let context = reply.split_whitespace().find_map(|field| field.strip_prefix("context="));
        ok(&nodes[0], &insert("second")).await;
        for at in 1..3 {
            fill_disk(&nodes[at], &disks[at]).await;
        }

        hub.cut(address(3), true);
        until("it is down", || nodes[0].view().alive.len() == 2).await;
        let using = format!("USING CONSISTENCY QUORUM AND CONTEXT '{}'", context.expect("a context"));
        ok(&nodes[0], &format!("DELETE FROM kv {using} WHERE key = 'k'")).await;
        until("the hint is stored", || nodes[0].hints.count() > 0).await;
        hub.cut(address(3), false);
        until("the hint is delivered", || nodes[0].hints.count() == 0).await;
        let found = ok(&nodes[2], "SELECT value FROM kv WHERE key = 'k' USING CONSISTENCY ONE").await;
        assert!(found.contains("second") && !found.contains("first"), "{found}");
        stop_all(&nodes).await;
    });
}

/// A temporary tmpfs mount, unmounted on drop. Mounting returns `None` without the necessary privileges.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount(size: &str) -> Option<Tmpfs> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let done = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "dunlin-test"])
            .arg(dir.path())
            .output();
        done.is_ok_and(|output| output.status.success()).then_some(Tmpfs(dir))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).output();
    }
}

#[test]
fn node_recovers_after_a_real_disk_fills_and_is_cleared() {
    let Some(disk) = Tmpfs::mount("24m") else {
        println!("skipped: only root may mount a tmpfs");
        return;
    };
    run_in_real_time(async {
        let fs = Arc::new(OsFs::new(disk.path().join("data")).expect("the data directory is created"));
        let node = start_on(&Arc::new(Hub::default()), fs.clone(), config(1, 1), 1);
        until("one node", || is_converged(std::slice::from_ref(&node), 1)).await;
        write(&node, 0..10).await;
        ok(&node, "CREATE TABLE dunlin.other (k text PRIMARY KEY, v text)").await;
        let reserve = disk.path().join("data/reserve");
        until("the reserve file is allocated", || reserve.exists()).await;
        let fill = disk.path().join("fill");
        let mut file = std::fs::File::create(&fill).expect("the filler file is created");
        // Only what is free now: the node may release its reserve while the last blocks are written.
        let mut blocks = 0..fs.space().expect("the free space is known").free_bytes / 4096;
        while blocks.next().is_some() && file.write_all(&[7; 4096]).is_ok() {}
        drop(file);
        let (mut key, long) = (10, "x".repeat(20_000));
        // The commit log may accept some writes until the next disk check.
        let rejected = loop {
            let insert = format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{key}', '{long}')");
            let reply = node.session().execute(&insert).await;
            if reply.code().is_some() && reply.field("applied") == Some("no") {
                break reply;
            }
            key += 1;
        };
        assert_eq!(rejected.code().map(|code| code.name()), Some("DISK_FULL"), "{rejected:?}");
        assert!(warnings(&node).contains("disk"), "{}", warnings(&node));
        let api = AdminApi::new(node.clone(), None, None);
        let why = api.ready().expect_err("the node should not be ready for writes");
        assert!(why.contains("disk_full") && why.contains("free disk space"), "{why}");
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k3'").await.contains("v3"));
        until("the released reserve lets the commit log accept deletions", || {
            node.store.check_client_write(ClientWrite::Deletion).is_ok()
        })
        .await;
        assert!(!reserve.exists());
        ok(&node, "DELETE FROM dunlin.kv WHERE key = 'k3'").await;
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k3'").await.contains("rows=0"));
        ok(&node, "DROP TABLE dunlin.other").await;
        std::fs::remove_file(&fill).expect("the filler file exists");
        until("the node recovers automatically", || api.ready().is_ok()).await;
        write(&node, 0..10).await;
        until("the reserve file is allocated again", || reserve.exists()).await;
        node.stop().await;
    });
}
