//! Integration tests that a new owner resurrects nothing that was deleted while it was absent, and misses no table.

use crate::hub::{Hub, run};
use crate::outdated_schema::fail_schema_writes;
use crate::purge::{entries, wait_until_purged};
use crate::support::{
    address, config, fast_purge_config, is_converged, ok, replicas, sleep, start, start_cluster, stop,
    stop_all, three_disks, until,
};
use dunlin_node::Node;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::TableId;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Creates the table `ks.t` with two replicas.
async fn create_table(node: &Arc<Node>) -> TableId {
    ok(node, &format!("CREATE KEYSPACE ks {}", replicas(2))).await;
    let options = "gc_grace_seconds = 0 AND conflicts = 'last_write_wins'";
    ok(node, &format!("CREATE TABLE ks.t (k int PRIMARY KEY, v text) WITH {options}")).await;
    node.view().schema.table("ks", "t").expect("the table").id
}

/// Raises the replication factor, and runs `then` as soon as the layout is proposed. Does not wait for the change.
async fn propose_third_replica(proposer: &Arc<Node>, then: impl Future<Output = ()>) {
    let proposed = async {
        until("the proposal", || proposer.view().layouts.len() == 2).await;
        then.await;
    };
    let alter = async {
        proposer.session().execute(&format!("ALTER KEYSPACE ks {}", replicas(3))).await;
        std::future::pending().await
    };
    tokio::select! { biased; () = proposed => {}, () = alter => {} }
}

/// Three nodes, of which the proposer was cut off as soon as it became the third replica of a row. It has that row.
struct AbsentOwner {
    hub: Arc<Hub>,
    old_owners: Vec<Arc<Node>>,
    /// The proposer's number and disk.
    number: u16,
    disk: MemFs,
    table: TableId,
    key: u32,
}

impl AbsentOwner {
    /// Also returns the proposer, which is disconnected.
    async fn new() -> (AbsentOwner, Arc<Node>) {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let index = (0..3).min_by_key(|index| nodes[*index].host()).expect("three nodes");
        let (proposer, number) = (nodes.remove(index), index as u16 + 1);
        let table = create_table(&proposer).await;
        // Find a key that the proposer does not own.
        let mut key = 0;
        while entries(&proposer, table) == u64::from(key) {
            key += 1;
            ok(&proposer, &format!("DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = {key}")).await;
        }
        wait_until_purged(&[&nodes[..], std::slice::from_ref(&proposer)].concat(), table).await;

        let views = proposer.coordinator().core().views.clone();
        hub.cut_when(address(number), move || views.peek().layouts.len() == 2);
        let insert = format!("INSERT INTO ks.t (k, v) VALUES ({key}, 'v') USING CONSISTENCY ONE");
        propose_third_replica(&proposer, async { drop(proposer.session().execute(&insert).await) }).await;
        assert_eq!(entries(&proposer, table), 1, "the new owner has the row");
        (AbsentOwner { hub, old_owners: nodes, number, disk: disks[index].clone(), table, key }, proposer)
    }

    /// Deletes the row on the old owners, and gives them the time to purge it.
    async fn delete(&self) {
        let knows_layout = |node: &Arc<Node>| node.view().layouts.len() == 2;
        until("the old owners have found the decision", || self.old_owners.iter().all(knows_layout)).await;
        let delete = format!("DELETE FROM ks.t USING CONSISTENCY QUORUM WHERE k = {}", self.key);
        ok(&self.old_owners[0], &delete).await;
        sleep(Duration::from_secs(15)).await;
    }

    /// Lets the proposer catch up, and checks that the row stays deleted.
    async fn reconnect_and_check(self, proposer: Arc<Node>) {
        self.hub.cut(address(self.number), false);
        let nodes = [self.old_owners, vec![proposer]].concat();
        let has_caught_up = || nodes[2].view().missed.is_empty() && nodes[2].ranges.is_all_trusted();
        until("the node has caught up", || is_converged(&nodes, 3) && has_caught_up()).await;
        wait_until_purged(&nodes, self.table).await;
        let reply = ok(&nodes[2], "SELECT COUNT(*) FROM ks.t USING CONSISTENCY ALL").await;
        assert!(reply.contains("ROW\t0\n"), "{reply}");
        stop_all(&nodes).await;
    }
}

#[test]
fn new_owner_behind_a_partition_resurrects_nothing() {
    run(async {
        let (cluster, proposer) = AbsentOwner::new().await;
        cluster.delete().await;
        cluster.reconnect_and_check(proposer).await;
    });
}

#[test]
fn new_owner_that_was_down_resurrects_nothing() {
    run(async {
        let (cluster, proposer) = AbsentOwner::new().await;
        stop(proposer).await;
        cluster.delete().await;
        let proposer = start(&cluster.hub, &cluster.disk, fast_purge_config(cluster.number), cluster.number);
        cluster.reconnect_and_check(proposer).await;
    });
}

#[test]
fn new_owner_that_was_paused_resurrects_nothing() {
    run(async {
        let (cluster, proposer) = AbsentOwner::new().await;
        cluster.hub.pause(address(cluster.number), Duration::from_secs(20));
        cluster.delete().await;
        cluster.reconnect_and_check(proposer).await;
    });
}

/// Returns whether a new owner trusts the rows that it received `delay` before their layout, which is due within 5 s.
async fn trusts_early_rows(delay: Duration) -> bool {
    let (hub, disks) = (Arc::new(Hub::default()), three_disks());
    let config = |number| {
        let mut config = fast_purge_config(number);
        config.repair.purge_margin_s = 40;
        config
    };
    let nodes = start_cluster(&hub, &disks, config).await;
    let proposer = nodes.iter().min_by_key(|node| node.host()).expect("three nodes");
    let (late, disk) = nodes.iter().zip(&disks).max_by_key(|(node, _)| node.host()).expect("three nodes");
    let table = create_table(proposer).await;
    // Cleanup finds that the nodes store nothing outside their ranges.
    sleep(Duration::from_secs(3)).await;
    // A layout takes effect when it is saved.
    let views = proposer.coordinator().core().views.clone();
    disk.set_hook(Some(Box::new(move |operation| {
        let is_proposed = views.peek().layouts.len() == 2;
        (is_proposed && operation.path.starts_with("system/layouts"))
            .then_some(FsFault::Error(ErrorKind::Other))
    })));
    hub.drop_bulk_calls.store(true, Ordering::Relaxed);
    propose_third_replica(proposer, async {
        for key in 0..20 {
            ok(proposer, &format!("INSERT INTO ks.t (k, v) VALUES ({key}, 'v') USING CONSISTENCY ALL")).await;
        }
    })
    .await;
    sleep(delay).await;
    assert_eq!(late.view().layouts.len(), 1);
    disk.set_hook(None);
    until("the layout", || late.view().layouts.len() == 2).await;
    assert_eq!(entries(late, table), 20, "cleanup waits for the layout");
    let is_trusted = late.ranges.is_all_trusted();
    stop_all(&nodes).await;
    is_trusted
}

#[test]
fn rows_that_precede_their_layout_are_kept_and_trusted_unless_it_is_overdue() {
    run(async { assert!(trusts_early_rows(Duration::from_secs(2)).await) });
    run(async { assert!(!trusts_early_rows(Duration::from_secs(8)).await) });
}

/// Adds a node that has the acknowledged layout but not the schema at a time when it sees no other node as up.
async fn join_without_the_schema(restarts: bool) {
    let (hub, disks) = (Arc::new(Hub::default()), three_disks());
    let mut nodes = start_cluster(&hub, &disks[..2], |number| config(number, 1)).await;
    ok(&nodes[0], &format!("CREATE KEYSPACE ks {}", replicas(1))).await;
    ok(&nodes[0], "CREATE TABLE ks.t (k int PRIMARY KEY, v text)").await;
    for key in 0..20 {
        ok(&nodes[0], &format!("INSERT INTO ks.t (k, v) VALUES ({key}, 'v') USING CONSISTENCY ALL")).await;
    }
    let mut joining = start(&hub, &disks[2], config(3, 1), 3);
    fail_schema_writes(&disks[2]);
    until("the layout", || joining.view().layouts.len() == 2).await;
    assert!(joining.view().schema.table("ks", "t").is_none());
    if restarts {
        stop(joining).await;
        disks[2].set_hook(None);
        joining = start(&hub, &disks[2], config(3, 1), 3);
    } else {
        let block = |is| {
            for from in 1..=2 {
                hub.block_one_way(address(from), address(3), is);
            }
        };
        block(true);
        until("isolation", || nodes.iter().all(|node| !joining.view().is_alive(node.host()))).await;
        sleep(Duration::from_millis(100)).await;
        disks[2].set_hook(None);
        block(false);
    }
    nodes.push(joining);
    until("the change is complete", || is_converged(&nodes, 3)).await;
    let reply = ok(&nodes[2], "SELECT COUNT(*) FROM ks.t USING CONSISTENCY ONE").await;
    assert!(reply.contains("ROW\t20\n"), "{reply}");
    stop_all(&nodes).await;
}

/// Regression: a joining node restarted before it had the schema, and streamed no table.
#[test]
fn new_owner_that_restarts_without_the_schema_streams_every_table() {
    run(join_without_the_schema(true));
}

#[test]
fn new_owner_that_is_isolated_without_the_schema_streams_every_table() {
    run(join_without_the_schema(false));
}
