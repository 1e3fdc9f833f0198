//! A node reads slices of a backup itself.

use crate::hub::{Hub, run};
use crate::restore::{ROWS, assert_rows, fill, remove, snapshot, stored, table_id, writer};
use crate::support::{
    config, is_converged, ok, params, post, start, start_cluster, stop, stop_all, three_disks, until,
};
use dunlin_admin::{BackupSlice, BackupSliceFile, LoadFilesResponse};
use dunlin_node::Node;
use dunlin_node::maintenance::restore::BackupAccess;
use dunlin_server::AdminApi;
use dunlin_storage::fs::{Fs, read_file, replace_file};
use dunlin_storage::snapshot::{self, SstFile};
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Consistency, Token, TokenRange};
use std::sync::Arc;

/// A backup store with the SSTables of `dunlin.t`, and the slice that has all of them.
struct Backup {
    store: MemFs,
    slice: BackupSlice,
}

impl Backup {
    async fn of(nodes: &[Arc<Node>], disks: &[MemFs]) -> Backup {
        let (store, mut files) = (MemFs::new(), Vec::new());
        for (node, disk) in nodes.iter().zip(disks) {
            snapshot(node).await;
            let taken = snapshot::read(disk, "snapshots/by-hand").expect("an index").expect("the snapshot");
            let table = taken.tables.iter().find(|table| table.table == table_id(node)).expect("the table");
            for (file, _) in table.files("snapshots/by-hand") {
                let (path, SstFile { table, sequence, .. }) = (files.len().to_string(), &file);
                replace_file(&store, &path, &read_file(disk, &file.path).expect("a file")).expect("a copy");
                let footer_hash = file.outline(disk).expect("a footer").footer_hash;
                let ranges = vec![TokenRange::ALL];
                files.push(BackupSliceFile { path, table: *table, sequence: *sequence, ranges, footer_hash });
            }
        }
        let location = "/backups".to_owned();
        let (tokens, from_key) = (TokenRange::ALL, Vec::new());
        Backup {
            store,
            slice: BackupSlice { location, key_id: None, files, tokens, from_key, skip_corrupt: false },
        }
    }

    async fn restore(&self, node: &Node, slice: BackupSlice) -> LoadFilesResponse {
        let store: Arc<dyn Fs> = Arc::new(self.store.clone());
        let open = move |location: &str, _: Option<&str>| match location {
            "/backups" => Ok(Arc::clone(&store)),
            _ => Err("no such directory".to_owned()),
        };
        let writer = writer(node, Consistency::Quorum, None);
        BackupAccess::new(Arc::new(open)).restore(&writer, slice).await.expect("a quorum is up")
    }
}

async fn single_node() -> (Vec<Arc<Node>>, [MemFs; 1]) {
    let disks = [MemFs::new()];
    let nodes = start_cluster(&Arc::new(Hub::default()), &disks, |i| config(i, 1)).await;
    fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
    (nodes, disks)
}

#[test]
fn slices_on_different_nodes_write_each_key_once_with_the_tombstones_of_all_parts() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fill(&nodes[0], "WITH conflicts = 'last_write_wins'").await;
        let late = Backup::of(&nodes[2..], &disks[2..]).await;
        ok(&nodes[0], "DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE p = 1 AND c = 1").await;
        let mut backup = Backup::of(&nodes[..2], &disks).await;
        for file in late.slice.files {
            let path = format!("late-{}", file.path);
            replace_file(&backup.store, &path, &read_file(&late.store, &file.path).expect("a file"))
                .expect("a copy");
            backup.slice.files.push(BackupSliceFile { path, ..file });
        }
        remove(&nodes, "TRUNCATE").await;
        stop(nodes.pop().expect("the third")).await;
        until("it is down", || nodes.iter().all(|node| node.view().alive.len() == 2)).await;

        let mut records = 0;
        for (node, tokens) in nodes.iter().zip(TokenRange::ALL.split(2)) {
            let response = backup.restore(node, BackupSlice { tokens, ..backup.slice.clone() }).await;
            assert_eq!((response.unreadable, response.next, response.written.fallback), (None, None, None));
            assert_eq!(response.written.missed.as_deref(), Some("n3 is down"));
            records += response.written.records;
        }
        assert_eq!(records, ROWS);
        nodes.push(start(&hub, &disks[2], config(3, 3), 3));
        until("it is back", || is_converged(&nodes, 3)).await;
        assert_rows(&nodes[2], ROWS - 1).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn slice_that_resumes_within_a_partition_applies_its_range_tombstones() {
    run(async {
        let (nodes, disks) = single_node().await;
        let node = &nodes[0];
        ok(node, "INSERT INTO dunlin.t (p, c, v) VALUES (0, 2, 'v')").await;
        let rows = stored(node).await;
        let in_partition = |token| rows.iter().filter(move |row| row.token == token);
        let token = rows.iter().map(|row| row.token).find(|token| in_partition(*token).count() == 3);
        let second = in_partition(token.expect("partition 0")).nth(1).expect("its second row");
        post(&AdminApi::new(node.clone(), None, None), "flush", &params(&[])).await.expect("a flush");
        ok(node, "DELETE FROM dunlin.t WHERE p = 0 AND c >= 2").await;
        let backup = Backup::of(&nodes, &disks).await;
        remove(&nodes, "TRUNCATE").await;

        let (tokens, from_key) = (TokenRange::single(second.token), second.key.as_bytes().to_vec());
        backup.restore(node, BackupSlice { tokens, from_key, ..backup.slice.clone() }).await;
        assert!(ok(node, "SELECT p, c FROM dunlin.t").await.contains("ROW\t0\t1\n"));
        assert_rows(node, 1).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn node_reads_only_files_that_the_caller_has_read_and_does_not_say_which_exist() {
    run(async {
        let (nodes, disks) = single_node().await;
        let backup = Backup::of(&nodes, &disks).await;
        remove(&nodes, "TRUNCATE").await;

        let changes: [fn(&mut BackupSlice); 4] = [
            |slice| slice.location.push('2'),
            |slice| slice.files[0].path.push('2'),
            |slice| slice.files[0].footer_hash[0] ^= 1,
            |slice| slice.files.push(BackupSliceFile { footer_hash: [0; 32], ..slice.files[0].clone() }),
        ];
        let mut responses = Vec::new();
        for change in changes {
            let mut slice = BackupSlice { skip_corrupt: true, ..backup.slice.clone() };
            change(&mut slice);
            responses.push(backup.restore(&nodes[0], slice).await);
        }
        responses.dedup();
        assert!(matches!(&responses[..], [only] if only.unreadable.is_some()), "{responses:?}");

        let tokens = TokenRange { first: Token(u64::MAX), last: Token(0) };
        backup.restore(&nodes[0], BackupSlice { tokens, ..backup.slice.clone() }).await;
        assert_rows(&nodes[0], 0).await;
        stop_all(&nodes).await;
    });
}
