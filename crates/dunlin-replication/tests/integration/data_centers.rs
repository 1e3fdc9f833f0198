//! Requests that cross between two data centres, or must not.

use dunlin_replication::coordinator::GetRequest;
use dunlin_testcluster::{RequestTestCluster, context, key, visible_values};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency;

/// Returns a cluster in which every node is a replica. For node 0, nodes 3 to 5 are far, and it prefers 4 as a relay.
fn two_centers() -> RequestTestCluster {
    RequestTestCluster::in_centers(&["a", "a", "a", "b", "b", "b"], 3)
}

#[test]
fn local_read_does_not_speculate_in_another_data_center() {
    let cluster = two_centers();
    (1..3).for_each(|node| cluster.link(node, LinkState::RequestLost));
    cluster.sim.run(cluster.get(0, cluster.read(&key("k"), Consistency::LocalQuorum))).unwrap_err();
    assert_eq!(cluster.net.calls.lock().unwrap().len(), 2);
}

#[test]
fn local_read_finds_the_write_of_its_context_in_another_data_center() {
    let cluster = two_centers();
    cluster.sim.run(async {
        cluster.mark_down(3, &[0, 1, 2]);
        let written = cluster.put(3, cluster.write(&key("k"), "v", Consistency::LocalQuorum)).await.unwrap();
        let read =
            GetRequest { after: Some(context(written)), ..cluster.read(&key("k"), Consistency::LocalQuorum) };
        assert_eq!(visible_values(cluster.get(0, read).await.unwrap()), ["v"]);
    });
}
