//! A node without room on its disk: said, missed by nobody, and over when there is room again.
#![allow(clippy::disallowed_methods)]

mod support;

use dunlin_replication::store::ClientWrite;
use dunlin_server::admin::{AdminBackend, Params};
use dunlin_server::{AdminDoor, Node};
use dunlin_storage::fs::memory::{Fault, Operation, OperationKind};
use dunlin_storage::fs::{MemFs, OsFs};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use support::{Hub, config, ok, run, start, start_on, until, whole};

fn attention(node: &Arc<Node>) -> String {
    let door = AdminDoor::new(node.clone(), None, None);
    door.show("status", &Params::new()).expect("status")["attention"].to_string()
}

async fn write(node: &Arc<Node>, keys: std::ops::Range<u32>) {
    for key in keys {
        ok(node, &format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{key}', 'v{key}')")).await;
    }
}

#[test]
fn a_log_without_room_opens_again_and_nothing_is_lost() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new(), MemFs::new()]);
        let quiet = |i: u16| {
            let mut config = config(i, 3);
            config.repair.interval_s = 0;
            config
        };
        let nodes: Vec<_> =
            (1..=3u16).map(|i| start(&hub, &disks[usize::from(i) - 1], quiet(i), i)).collect();
        until("three nodes in one layout", || whole(&nodes, 3)).await;
        write(&nodes[0], 0..20).await;

        disks[2].set_hook(Some(Box::new(|operation: &Operation<'_>| {
            let grows = matches!(operation.kind, OperationKind::Write | OperationKind::Create);
            (grows && operation.path.starts_with("commitlog/"))
                .then_some(Fault::Error(std::io::ErrorKind::StorageFull))
        })));
        // Two of three have room, whoever is asked.
        write(&nodes[0], 20..40).await;
        write(&nodes[2], 40..60).await;
        until("the log is closed", || !nodes[2].store.engine().takes_writes()).await;
        let lines = attention(&nodes[2]);
        assert!(lines.contains("takes no writes") && lines.contains("the disk is full"), "{lines}");
        assert!(ok(&nodes[2], "SELECT value FROM dunlin.kv WHERE key = 'k50'").await.contains("v50"));

        disks[2].set_hook(None);
        until("it takes writes again", || nodes[2].store.engine().takes_writes()).await;
        until("no hints are left", || nodes.iter().all(|node| node.hints.count() == 0)).await;
        let lines = attention(&nodes[2]);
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

/// A file system of its own, gone when this is dropped. `None` without the right to make one.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount(size: &str) -> Option<Tmpfs> {
        let dir = tempfile::tempdir().expect("a folder");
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
fn a_real_disk_runs_full_and_is_cleared() {
    let Some(disk) = Tmpfs::mount("24m") else {
        println!("skipped: only root may mount a tmpfs");
        return;
    };
    run(async {
        let fs = Arc::new(OsFs::new(disk.path().join("data")).expect("a folder"));
        let node = start_on(&Arc::new(Hub::default()), fs.clone(), config(1, 1), 1);
        until("one node", || whole(std::slice::from_ref(&node), 1)).await;
        write(&node, 0..10).await;
        ok(&node, "CREATE TABLE dunlin.other (k text PRIMARY KEY, v text)").await;
        let reserve = disk.path().join("data/reserve");
        until("room is kept back", || reserve.exists()).await;
        let fill = disk.path().join("fill");
        let mut file = std::fs::File::create(&fill).expect("there is room");
        while file.write_all(&[7; 4096]).is_ok() {}
        drop(file);
        let (mut key, long) = (10, "x".repeat(20_000));
        // Until the disk was looked at, the log may take some.
        let refused = loop {
            let insert = format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{key}', '{long}')");
            let reply = node.session().execute(&insert).await;
            if reply.code().is_some() && reply.field("applied") == Some("no") {
                break reply;
            }
            key += 1;
        };
        assert_eq!(refused.code().map(|code| code.name()), Some("DISK_FULL"), "{refused:?}");
        assert!(attention(&node).contains("disk"), "{}", attention(&node));
        let door = AdminDoor::new(node.clone(), None, None);
        let why = door.ready().expect_err("it takes no writes");
        assert!(why.contains("disk_full") && why.contains("make room"), "{why}");
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k3'").await.contains("v3"));
        until("the log has what was kept back", || {
            node.store.takes_client_write(ClientWrite::Deletion).is_ok()
        })
        .await;
        assert!(!reserve.exists());
        ok(&node, "DELETE FROM dunlin.kv WHERE key = 'k3'").await;
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k3'").await.contains("rows=0"));
        ok(&node, "DROP TABLE dunlin.other").await;
        std::fs::remove_file(&fill).expect("it is there");
        until("it goes on by itself", || door.ready().is_ok()).await;
        write(&node, 0..10).await;
        until("room is kept back again", || reserve.exists()).await;
        node.stop().await;
    });
}
