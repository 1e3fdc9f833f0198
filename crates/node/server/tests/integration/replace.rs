//! Integration tests for replacing a dead node, including interrupted and aborted replacements.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, start, start_to_replace, until};
use dunlin_node::Node;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{HostId, NotReadyReason};
use std::sync::Arc;

/// Starts a cluster of `count` nodes with some data, and returns the nodes and their disks.
async fn cluster(hub: &Arc<Hub>, count: u16) -> (Vec<Arc<Node>>, Vec<MemFs>) {
    let disks: Vec<MemFs> = (0..count).map(|_| MemFs::new()).collect();
    let start = |i: u16| start(hub, &disks[usize::from(i) - 1], config(i, 3), i);
    let nodes: Vec<_> = (1..=count).map(start).collect();
    until("all nodes in one layout", || is_converged(&nodes, count.into())).await;
    for i in 0..100 {
        ok(&nodes[i % nodes.len()], &format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{i}', 'v{i}')"))
            .await;
    }
    (nodes, disks)
}

/// Starts five nodes with data and stops the last two. Returns the three live nodes and all five disks.
async fn three_of_five(hub: &Arc<Hub>) -> (Vec<Arc<Node>>, Vec<MemFs>) {
    let (mut nodes, disks) = cluster(hub, 5).await;
    for _ in 0..2 {
        let last = nodes.pop().expect("five nodes");
        stop(last, &nodes).await;
    }
    (nodes, disks)
}

/// Reads all keys through one node at consistency level ALL, which includes the node's own replicas.
async fn read_back(node: &Node) {
    for i in 0..100 {
        let read = format!("SELECT value FROM dunlin.kv WHERE key = 'k{i}' USING CONSISTENCY ALL");
        let reply = ok(node, &read).await;
        assert!(reply.contains(&format!("v{i}")), "{reply}");
    }
}

/// Returns the owner of each vnode.
fn owners(node: &Node) -> Vec<HostId> {
    let view = node.view();
    let layout = view.newest_layout().expect("a layout");
    layout.vnodes.iter().map(|vnode| layout.owner(vnode)).collect()
}

async fn wait_for_not_ready(node: &Node, why: &str) {
    until(why, || node.readiness.summary().is_some_and(|reason| reason.contains(why))).await;
}

async fn stop(node: Arc<Node>, others: &[Arc<Node>]) {
    let host = node.host();
    node.stop().await;
    until("the other nodes mark it down", || others.iter().all(|other| !other.view().is_alive(host))).await;
}

#[test]
fn new_node_replaces_a_dead_one_which_cannot_rejoin() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, disks) = cluster(&hub, 4).await;
        let before = owners(&nodes[0]);
        let too_early = start_to_replace(&hub, &MemFs::new(), config(5, 3), 5, "n4");
        wait_for_not_ready(&too_early, "n4 is up, and only a dead node can be replaced").await;
        too_early.stop().await;
        let dead = nodes.pop().unwrap();
        let (old, old_id) = (dead.host(), dead.host().to_string());
        stop(dead, &nodes).await;
        let unknown_target = start_to_replace(&hub, &MemFs::new(), config(5, 3), 5, "n9");
        wait_for_not_ready(&unknown_target, "the cluster has no member \"n9\"").await;
        unknown_target.stop().await;

        nodes.push(start_to_replace(&hub, &MemFs::new(), config(5, 3), 5, &old_id));
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        let new = nodes[3].host();
        let expected: Vec<HostId> =
            before.iter().map(|host| if *host == old { new } else { *host }).collect();
        assert_eq!(owners(&nodes[0]), expected);
        read_back(&nodes[3]).await;

        let back = start(&hub, &disks[3], config(4, 3), 4);
        until("the replaced node sees that it has left", || {
            back.readiness.not_ready_reason() == Some(NotReadyReason::Left)
        })
        .await;
        assert!(is_converged(&nodes, 4));
        for node in nodes.iter().chain([&back]) {
            node.stop().await;
        }
    });
}

#[test]
fn replacement_resumes_after_its_own_restart_and_a_member_outage() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, disks) = three_of_five(&hub).await;
        // The same machine with an empty disk.
        let wiped = start(&hub, &MemFs::new(), config(5, 3), 5);
        wait_for_not_ready(&wiped, "start it with --replace n5").await;
        wiped.stop().await;
        let disk = MemFs::new();
        let first = start_to_replace(&hub, &disk, config(5, 3), 5, "n5");
        wait_for_not_ready(&first, "no response from n4").await;
        let is_known =
            |node: &Arc<Node>| node.membership.chain().unwrap().replacement_target(first.host()).is_some();
        until("all nodes see the replacement", || nodes.iter().all(is_known)).await;
        let second = start_to_replace(&hub, &MemFs::new(), config(6, 3), 6, "n5");
        wait_for_not_ready(&second, "is being replaced by n5").await;
        second.stop().await;
        first.membership.abort();
        drop(first);
        crate::support::wait_until_unlocked(std::slice::from_ref(&disk)).await;
        // The replacement resumes without `--replace` being given again.
        let first = start(&hub, &disk, config(5, 3), 5);
        wait_for_not_ready(&first, "no response from n4").await;
        nodes.extend([start(&hub, &disks[3], config(4, 3), 4), first]);
        until("five nodes in one layout", || is_converged(&nodes, 5)).await;
        read_back(&nodes[4]).await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn wiped_node_without_seeds_founds_no_second_cluster() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, _) = cluster(&hub, 4).await;
        stop(nodes.pop().unwrap(), &nodes).await;
        let wiped = start(&hub, &MemFs::new(), config(4, 0), 4);
        wait_for_not_ready(&wiped, "nodetool replace n4").await;
        nodes.push(wiped);
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn node_with_a_wiped_disk_can_replace_itself() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, _) = cluster(&hub, 4).await;
        stop(nodes.pop().unwrap(), &nodes).await;
        let wiped = start(&hub, &MemFs::new(), config(4, 3), 4);
        wait_for_not_ready(&wiped, "nodetool replace n4").await;
        assert!(
            wiped.membership.topology().replace_same_name("n3").is_err(),
            "a node with a different name must be rejected"
        );
        assert!(
            nodes[2].membership.topology().replace_same_name("n3").is_err(),
            "an existing member must be rejected"
        );
        wiped.membership.topology().replace_same_name("n4").unwrap();
        nodes.push(wiped);
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        read_back(&nodes[3]).await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn replacement_can_be_aborted_and_requested_again() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, disks) = three_of_five(&hub).await;
        let disk = MemFs::new();
        let new = start_to_replace(&hub, &disk, config(6, 3), 6, "n5");
        wait_for_not_ready(&new, "no response from n4").await;
        let place = || nodes[1].membership.chain().unwrap().replacement_target(new.host());
        until("n2 sees the replacement", || place().is_some()).await;
        nodes[1].membership.topology().abort_change(new.host()).await.unwrap();
        wait_for_not_ready(&new, "was aborted").await;
        // Request it again through `nodetool join`, and then through a restart.
        new.membership.topology().retry_join().unwrap();
        until("n2 sees the replacement again", || place().is_some()).await;
        nodes[1].membership.topology().abort_change(new.host()).await.unwrap();
        wait_for_not_ready(&new, "was aborted").await;
        new.stop().await;
        drop(new);
        crate::support::wait_until_unlocked(std::slice::from_ref(&disk)).await;
        let new = start_to_replace(&hub, &disk, config(6, 3), 6, "n5");
        wait_for_not_ready(&new, "no response from n4").await;
        nodes.extend([start(&hub, &disks[3], config(4, 3), 4), new]);
        until("five nodes in one layout", || is_converged(&nodes, 5)).await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_replacement_and_a_member_swap_their_addresses() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, disks) = three_of_five(&hub).await;
        crate::support::wait_until_unlocked(&disks[3..]).await;
        nodes.push(start(&hub, &disks[3], config(4, 3), 5));
        until("n4 serves at its new address", || nodes[3].readiness.not_ready_reason().is_none()).await;
        nodes.push(start_to_replace(&hub, &MemFs::new(), config(5, 3), 4, "n5"));
        until("five nodes in one layout", || is_converged(&nodes, 5)).await;
        read_back(&nodes[4]).await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn two_replacements_swap_the_addresses_of_the_dead_nodes() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, _) = three_of_five(&hub).await;
        nodes.push(start_to_replace(&hub, &MemFs::new(), config(4, 3), 5, "n4"));
        nodes.push(start_to_replace(&hub, &MemFs::new(), config(5, 3), 4, "n5"));
        until("five nodes in one layout", || is_converged(&nodes, 5)).await;
        for node in nodes {
            node.stop().await;
        }
    });
}
