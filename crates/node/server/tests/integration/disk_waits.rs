//! Integration test that a node with the production store never uses the disk on its worker. The simulator checks
//! the same under faults, but with the inline store.

use crate::hub::{Hub, run_in_real_time};
use crate::support::{config, is_converged, ok, start, stop, until};
use dunlin_testkit::fs::{FsOperation, MemFs};
use parking_lot::Mutex;
use std::sync::Arc;

#[test]
fn worker_does_not_use_the_disk_after_the_start() {
    run_in_real_time(async {
        let (hub, on_worker) = (Arc::new(Hub::default()), Arc::new(Mutex::new(Vec::new())));
        let worker = std::thread::current().id();
        let start_watched = |i| {
            let (fs, on_worker) = (MemFs::new(), on_worker.clone());
            let node = start(&hub, &fs, config(i, 2), i);
            fs.set_hook(Some(Box::new(move |operation: &FsOperation<'_>| {
                if std::thread::current().id() == worker {
                    on_worker.lock().push((operation.kind, operation.path.to_owned()));
                }
                None
            })));
            node
        };
        let mut nodes = vec![start_watched(1), start_watched(2)];
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        ok(&nodes[0], "CREATE TABLE dunlin.t (key text PRIMARY KEY, value text)").await;
        // A large commit log buffer, too, must be left to the commit thread.
        let value = "v".repeat(300 << 10);
        ok(&nodes[0], &format!("INSERT INTO dunlin.t (key, value) VALUES ('k', '{value}')")).await;
        nodes[0].flush().await.expect("the flush succeeds");
        ok(&nodes[0], "DROP TABLE dunlin.t").await;
        while let Some(node) = nodes.pop() {
            stop(node).await;
        }
        assert!(on_worker.lock().is_empty(), "{on_worker:?}");
    });
}
