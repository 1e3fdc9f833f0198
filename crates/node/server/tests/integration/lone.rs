//! Tests of the conditions under which a node serves after a restart without the other members, in virtual time.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::logins::secret;
use crate::support::{
    config, sleep, start, start_cluster, stop, three_disks, until, wait_until_unlocked, warns,
};
use dunlin_cluster::LoneStart;
use dunlin_node::logins;
use dunlin_query::LONE_WARNING;
use dunlin_storage::fs::replace_file;
use dunlin_storage::snapshot::RESTORED;
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;
use std::time::Duration;

/// Forms a cluster of three nodes, stops it, and returns the disk of the first.
async fn disk_of_a_member(requires_logins: bool) -> MemFs {
    let mut disks = three_disks();
    let nodes = start_cluster(&Arc::new(Hub::default()), &disks, |i| config(i, 3)).await;
    if requires_logins {
        logins::configure(&nodes[1], Some(secret()));
        until("logins are on", || nodes[0].view().schema.requires_logins()).await;
    }

    for node in nodes {
        stop(node).await;
    }
    wait_until_unlocked(&disks).await;
    disks.remove(0)
}

/// Starts the node alone. Returns why it is still not ready after the wait, if it is not.
async fn reason_to_wait(disk: &MemFs, setting: LoneStart) -> Option<String> {
    let mut config = config(1, 3);
    config.node.lone_start = setting;
    let node = start(&Arc::new(Hub::default()), &disk.fork(), config, 1);

    sleep(Duration::from_secs(9)).await;
    assert!(node.readiness.summary().is_some(), "it must first look for the others");
    sleep(Duration::from_secs(2)).await;
    let reason = node.readiness.summary();
    assert_eq!(warns(&node, LONE_WARNING), reason.is_none());

    stop(node).await;
    reason
}

#[test]
fn node_serves_alone_unless_it_is_set_to_wait_or_was_restored() {
    run(async {
        let disk = disk_of_a_member(false).await;
        assert_eq!(reason_to_wait(&disk, LoneStart::Auto).await, None);
        assert!(reason_to_wait(&disk, LoneStart::Wait).await.unwrap().contains("node.lone_start"));

        replace_file(&disk, RESTORED, b"").unwrap();
        assert!(reason_to_wait(&disk, LoneStart::Serve).await.unwrap().contains("was restored"));
    });
}

#[test]
fn node_of_a_cluster_with_logins_waits_unless_it_is_set_to_serve() {
    run(async {
        let disk = disk_of_a_member(true).await;
        assert!(reason_to_wait(&disk, LoneStart::Auto).await.unwrap().contains("may have been revoked"));
        assert_eq!(reason_to_wait(&disk, LoneStart::Serve).await, None);
    });
}
