//! Integration tests that data which is older than the cluster's does not undo later deletions or a rollback.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, sleep, start_cluster, stop_all, three_disks, until};
use dunlin_node::Node;
use dunlin_testkit::fs::FsFault;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn layout_change_waits_until_the_held_ranges_are_saved() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        disks[2].set_hook(Some(Box::new(|operation| {
            operation.path.starts_with("system/held").then_some(FsFault::Error(ErrorKind::Other))
        })));
        let alter =
            "ALTER KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        ok(&nodes[0], alter).await;
        sleep(Duration::from_secs(5)).await;
        let is_altered = |node: &Arc<Node>| !node.view().layouts[0].altered.is_empty();
        assert!(!is_altered(&nodes[2]), "a crash would make the node forget that it gave up ranges");
        disks[2].set_hook(None);
        until("one replica", || is_converged(&nodes, 3) && nodes.iter().all(is_altered)).await;
        stop_all(&nodes).await;
    });
}
