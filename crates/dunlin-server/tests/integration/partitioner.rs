//! Integration tests of a cluster bootstrapped with Cassandra's Murmur3 partitioner.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, start, stop, try_start, until, wait_until_unlocked};
use dunlin_node::config::Config;
use dunlin_ring::Partitioner;
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;

/// Keys whose Cassandra token is 42.
const COLLIDING: [&str; 3] = [
    "0x22d746abd182eefcc1e8675e9baa05c5",
    "0x40eb8e785dea63bc86e772bf9cc1df3b",
    "0x7dd42807172e86b31db1cc5fc4b33589",
];

fn murmur3(i: u16) -> Config {
    let mut config = config(i, 1);
    config.cluster.partitioner = Partitioner::Murmur3;
    config.cluster.default_replication_factor = 2;
    config
}

#[test]
fn node_with_another_partitioner_can_neither_join_nor_start() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let advice = "set cluster.partitioner = \"murmur3\"";
        let first = start(&hub, &disks[0], murmur3(1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        let second = start(&hub, &disks[1], config(2, 1), 2);
        until("the node reports why it cannot join", || {
            second.readiness.summary().is_some_and(|why| why.contains(advice))
        })
        .await;
        assert_eq!(first.view().newest_layout().unwrap().members.len(), 1);
        stop(second).await;
        stop(first).await;
        wait_until_unlocked(&disks).await;
        let error = try_start(&hub, &disks[0], config(1, 1), 1).err().unwrap().to_string();
        assert!(error.contains(advice), "{error}");
    });
}

#[test]
fn keys_with_the_same_token_stay_distinct_across_restart_join_and_paging() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let first = start(&hub, &disks[0], murmur3(1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        ok(&first, "CREATE TABLE numbers (k bigint PRIMARY KEY, v text)").await;
        let route = ok(&first, "EXPLAIN SELECT * FROM numbers WHERE k = -1").await;
        assert!(
            route.contains(&((1u64 << 63) + 7071048584287372947).to_string()),
            "should show the token that a driver computes: {route}"
        );
        ok(&first, "CREATE TABLE t (k blob PRIMARY KEY, v blob)").await;
        for key in COLLIDING {
            ok(&first, &format!("INSERT INTO t (k, v) VALUES ({key}, {key}) USING CONSISTENCY ONE")).await;
        }
        stop(first).await;
        wait_until_unlocked(&disks).await;
        let nodes = [1, 2].map(|i| start(&hub, &disks[usize::from(i) - 1], murmur3(i), i));
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        let [first, second] = nodes;
        stop(first).await;
        let (mut session, mut page) = (second.session(), String::new());
        session.execute("PAGING 1").await;
        for key in COLLIDING {
            let reply =
                session.execute(&format!("SELECT k, v, TOKEN(k) FROM t USING CONSISTENCY ONE{page}")).await;
            let shown = String::from_utf8(reply.to_bytes()).unwrap();
            assert!(shown.contains(&format!("{key}\t{key}\t{}", (1u64 << 63) + 42)), "{shown}");
            page = format!(" AND PAGE '{}'", reply.field("page").unwrap_or_default());
        }
        second.stop().await;
    });
}
