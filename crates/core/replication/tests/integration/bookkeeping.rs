//! Dead siblings, gaps in contexts and purged versions, none of which may burden a client.

use crate::hints::start_delivery;
use dunlin_testcluster::{EditWrite, RequestTestCluster, context, key, visible_values};
use dunlin_types::Consistency::{All, Any, One, Quorum};
use dunlin_types::limits::SIBLINGS_MAX;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::record::SiblingSet;
use dunlin_types::{Context, ErrorCode, Key, Record};

fn stored(cluster: &RequestTestCluster, node: usize, key: &Key) -> SiblingSet {
    match cluster.nodes[node].store.peek(key) {
        Some(Record::Siblings(set)) => set,
        other => panic!("no siblings: {other:?}"),
    }
}

fn entries(context: &Context) -> usize {
    context.vector().len() + context.intervals().len()
}

#[test]
fn deletions_neither_fill_a_key_nor_fail_on_a_full_one() {
    let cluster = RequestTestCluster::new(3, 3);
    let key = key("k");
    cluster.sim.run(async {
        for n in 0..SIBLINGS_MAX {
            cluster.put(n % 3, cluster.blind_write(&key, &n.to_string(), All)).await.unwrap();
            let mut deletion = cluster.blind_write(&key, "", All);
            deletion.change().kind = ChangeKind::DeleteRow { row: "".into() };
            cluster.put(n % 3, deletion).await.unwrap();
        }
        assert_eq!(cluster.values(0, &key, All).await.len(), SIBLINGS_MAX);
        assert_eq!(stored(&cluster, 0, &key).values().len(), SIBLINGS_MAX + 9);
    });
}

#[test]
fn expired_values_count_towards_neither_limit() {
    for (writes, bytes, kept) in [(SIBLINGS_MAX + 1, 1, 9), (3, 8 << 20, 1)] {
        let cluster = RequestTestCluster::new(1, 1);
        cluster.sim.run(async {
            for _ in 0..writes {
                let mut write = cluster.blind_write(&key("k"), &"v".repeat(bytes), One);
                write.change().ttl_s = 1;
                cluster.put(0, write).await.unwrap();
                cluster.pause(1100).await;
            }
            assert_eq!(stored(&cluster, 0, &key("k")).values().len(), kept);
        });
    }
}

#[test]
fn logged_batches_leave_one_entry_for_each_coordinator_while_a_replica_is_down() {
    for level in [Any, One, Quorum] {
        let cluster = RequestTestCluster::new(3, 3);
        for node in 0..2 {
            cluster.mark_down(node, &[2]);
        }
        cluster.sim.run(async {
            for n in 0..60 {
                let keys = [format!("row {}", n % 3), format!("entry {n}")];
                let batch = keys.map(|name| cluster.write(&key(&name), &n.to_string(), level));
                cluster.nodes[n % 2].coordinator.put_logged(&batch).await.unwrap();
                cluster.pause(20).await;
            }
            assert_eq!(cluster.stored_values(0, &key("row 0")), ["57"]);
            assert_eq!(entries(stored(&cluster, 0, &key("row 0")).seen()), 2, "{level}");
        });
    }
}

#[test]
fn writers_who_never_read_keep_short_contexts_and_each_others_values() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut contexts = [Context::new(), Context::new()];
        for n in 0..60 {
            let write =
                cluster.write(&key("k"), &n.to_string(), Quorum).with_context(Some(contexts[n % 2].clone()));
            contexts[n % 2] = context(cluster.put(0, write).await.unwrap());
        }
        assert!(contexts.iter().all(|context| entries(context) <= 9), "{contexts:?}");
        assert_eq!(cluster.values(0, &key("k"), All).await, ["58", "59"]);
    });
}

#[test]
fn hinted_writes_leave_a_short_context_for_which_a_read_waits() {
    let cluster = RequestTestCluster::new(2, 1);
    let row = cluster.key_owned_by(1);
    cluster.mark_down(0, &[1]);
    cluster.sim.run(async {
        let mut token = Context::new();
        for n in 0..20 {
            let write = cluster.write(&row, &n.to_string(), Any).with_context(Some(token));
            token = context(cluster.put(0, write).await.unwrap());
            cluster.put(0, cluster.write(&key(&format!("other {n}")), "v", Any)).await.unwrap();
        }
        assert_eq!(token.intervals(), []);

        cluster.mark_down(0, &[]);
        let mut read = cluster.read(&row, All);
        read.after = Some(token);
        assert_eq!(cluster.get(0, read.clone()).await.unwrap_err().code, ErrorCode::Stale);
        start_delivery(&cluster, 0);
        cluster.pause(15_000).await;
        assert_eq!(visible_values(cluster.get(0, read).await.unwrap()), ["19"]);
    });
}

#[test]
fn read_after_versions_that_no_longer_exist_succeeds_if_all_replicas_respond() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        // No replica of `k` has seen this dot, as after a purge. A hint of that age would have been dropped.
        let mut token = context(cluster.put(0, cluster.write(&key("other"), "v", All)).await.unwrap());
        token.note_hinted(dunlin_types::Micros(1));
        let mut read = cluster.read(&key("k"), One);
        read.after = Some(token);
        assert_eq!(cluster.get(2, read.clone()).await.unwrap(), None);

        cluster.put(1, cluster.write(&key("k"), "new", All)).await.unwrap();
        for level in [One, Quorum] {
            read.consistency = level;
            assert_eq!(visible_values(cluster.get(2, read.clone()).await.unwrap()), ["new"]);
        }

        cluster.mark_down(2, &[0]);
        assert_eq!(cluster.get(2, read).await.unwrap_err().code, ErrorCode::Stale);
    });
}
