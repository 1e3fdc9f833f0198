//! Hint storage tests: hints are stored for replicas that missed a write, survive a restart, and are
//! delivered once the replica is up.

use dunlin_peers::message::hints::Hint;
use dunlin_ranges::RangeEvent;
use dunlin_replication::hints::QueueTarget::Node;
use dunlin_replication::hints::{HintConfig, HintStats, HintStore, delivery};
use dunlin_storage::fs::{Fs as _, OpenMode};
use dunlin_testcluster::{RequestTestCluster, TestClusterNode, host, key, text_table};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_testkit::time::time_of;
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{Consistency, Durability, HostId, KeyAddress, Micros, Record, RecordValue, TokenRange};
use std::sync::Arc;
use std::time::Duration;

/// Starts hint delivery on a node, for the lifetime of the cluster.
pub fn start_delivery(cluster: &RequestTestCluster, node: usize) {
    let node = &cluster.nodes[node];
    let run = delivery::run(Arc::clone(&node.core), Arc::clone(&node.hints));
    drop(node.core.runtime.spawn("hint-delivery", Box::pin(run)));
}

/// Waits until every hint that `node` has stored for one host, or for all, has been delivered or dropped. Returns
/// `false` if `timeout` expires first.
pub async fn wait_delivered(node: &TestClusterNode, only: Option<HostId>, timeout: Duration) -> bool {
    let mut before = node.hints.stats();
    before.retain(|stats| only.is_none_or(|host| Node(host) == stats.target));
    let deadline = node.core.runtime.mono().after(timeout);
    loop {
        let is_behind = |now: &HintStats| {
            before.iter().any(|then| then.target == now.target && now.added - now.count < then.added)
        };
        let is_done = !node.hints.stats().iter().any(is_behind);
        let left = node.core.remaining(deadline);
        if is_done || left.is_zero() {
            return is_done;
        }
        node.core.runtime.sleep(node.hints.config.tick.min(left)).await;
    }
}

/// Returns whether every hint ever stored is still present, delivered, moved or counted as dropped. A hint whose
/// write failed may still be found in its file and be counted twice.
pub fn is_accounted_for(stats: &HintStats) -> bool {
    let dropped = stats.dropped.total() - stats.dropped.rejected();
    let accounted = stats.count + stats.delivered + stats.moved + dropped;
    (stats.added..=stats.added + stats.dropped.failed).contains(&accounted)
}

/// Writes a record, and returns a function that builds a hint of it, with the current time, for any key.
pub(crate) fn hint_builder(cluster: &RequestTestCluster) -> impl Fn(&str) -> Hint {
    let record = cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::All)).await.unwrap();
        cluster.nodes[0].store.peek(&key("k")).unwrap()
    });
    let token = cluster.layout.token(&text_table(), &key("k"));
    move |name: &str| {
        let at = KeyAddress { table: cluster.siblings.id, token, key: key(name) };
        Hint {
            created: cluster.wall(),
            marks: Default::default(),
            at,
            record: record.clone(),
            is_counted: false,
        }
    }
}

#[test]
fn a_down_replica_gets_what_it_missed() {
    let cluster = RequestTestCluster::new(3, 3);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        cluster.mark_down(0, &[2]);
        for i in 0..100 {
            cluster.put(0, cluster.write(&key(&format!("k{i}")), "v", Consistency::Quorum)).await.unwrap();
        }
        assert_eq!(cluster.nodes[0].hints.count(), 100);
        assert!(!wait_delivered(&cluster.nodes[0], None, Duration::from_secs(1)).await);
        assert!(cluster.stored_values(2, &key("k0")).is_empty());
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        for i in 0..100 {
            assert_eq!(cluster.stored_values(2, &key(&format!("k{i}"))), ["v"]);
        }
        let stats = cluster.nodes[0].hints.stats();
        assert_eq!(
            (stats[0].target, stats[0].count, stats[0].bytes, stats[0].delivered),
            (Node(host(2)), 0, 0, 100)
        );
    });
}

#[test]
fn unresponsive_replica_gets_one_hint_and_delivery_is_retried() {
    let cluster = RequestTestCluster::new(3, 3);
    start_delivery(&cluster, 0);
    cluster.link(2, LinkState::RequestLost);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        cluster.pause(600).await;
        assert_eq!(cluster.nodes[0].hints.count(), 1);
        cluster.pause(20_000).await;
        assert_eq!(cluster.nodes[0].hints.count(), 1);
        cluster.link(2, LinkState::Up);
        cluster.pause(60_000).await;
        assert_eq!(cluster.nodes[0].hints.count(), 0);
        assert_eq!(cluster.stored_values(2, &key("k")), ["v"]);
    });
}

#[test]
fn hints_survive_a_restart_and_a_crash_after_sync() {
    let fs = Arc::new(MemFs::new());
    let cluster = RequestTestCluster::new(3, 3);
    let runtime = Arc::clone(&cluster.nodes[0].core.runtime);
    let hint = hint_builder(&cluster);
    let hints = HintStore::open(fs.clone(), runtime.clone(), time_of(runtime.clone()), HintConfig::default())
        .unwrap();
    for name in ["a", "b", "c"] {
        assert!(hints.add(host(1), hint(name)));
    }
    hints.flush(Durability::Synced);
    let before = hints.stats();
    drop(hints);
    let hints = HintStore::open(fs.clone(), runtime.clone(), time_of(runtime.clone()), HintConfig::default())
        .unwrap();
    let after = hints.stats();
    assert_eq!((after[0].count, after[0].oldest), (3, before[0].oldest));
    assert!(is_accounted_for(&after[0]));
    hints.truncate(None);
    assert!(is_accounted_for(&hints.stats()[0]));
    assert_eq!(
        HintStore::open(fs, runtime.clone(), time_of(runtime.clone()), HintConfig::default())
            .unwrap()
            .count(),
        0
    );
}

#[test]
fn crash_loses_no_fsynced_hint_and_creates_no_invalid_one() {
    let cluster = RequestTestCluster::new(3, 3);
    let runtime = Arc::clone(&cluster.nodes[0].core.runtime);
    let hint = hint_builder(&cluster);
    for seed in 0..50 {
        let fs = Arc::new(MemFs::new());
        let config = HintConfig { segment_bytes: 400, ..HintConfig::default() };
        let hints =
            HintStore::open(fs.clone(), runtime.clone(), time_of(runtime.clone()), config.clone()).unwrap();
        let add = |k: u32| {
            assert!(hints.add(host(1), hint(&format!("k{k}"))));
        };
        for k in 0..20 {
            add(k);
            hints.flush(Durability::Buffered);
        }
        hints.flush(Durability::Synced);
        for k in 20..30 {
            add(k);
            hints.flush(Durability::Buffered);
        }
        fs.crash(seed);
        let found = HintStore::open(fs, runtime.clone(), time_of(runtime.clone()), config).unwrap().count();
        assert!((20..=30).contains(&found), "seed {seed}: {found} hints");
    }
}

#[test]
fn hint_window_and_size_limit_are_enforced() {
    let cluster = RequestTestCluster::new(3, 3);
    let runtime = Arc::clone(&cluster.nodes[0].core.runtime);
    let hint = hint_builder(&cluster);
    let config = HintConfig { target_bytes_max: 300.into(), ..HintConfig::default() };
    let hints =
        HintStore::open(Arc::new(MemFs::new()), runtime.clone(), time_of(runtime.clone()), config).unwrap();
    let mut keys = 0;
    let mut add = |to: usize| {
        keys += 1;
        hints.add(host(to), hint(&format!("k{keys}")))
    };
    assert!(add(1));
    assert!((0..100).any(|_| !add(1)));
    assert_eq!(hints.stats()[0].dropped.bytes, 1);
    assert!(add(2));
    cluster.sim.run(cluster.pause(3 * 3600 * 1000 + 1));
    assert!(!add(2));
    assert_eq!(hints.stats()[1].dropped.window, 1);
}

#[test]
fn total_size_limit_applies_to_the_first_hint_for_another_host() {
    let cluster = RequestTestCluster::new(3, 3);
    let runtime = Arc::clone(&cluster.nodes[0].core.runtime);
    let hint = hint_builder(&cluster);
    let config = HintConfig { total_bytes_max: 1, ..HintConfig::default() };
    let hints =
        HintStore::open(Arc::new(MemFs::new()), runtime.clone(), time_of(runtime.clone()), config).unwrap();
    assert!(hints.add(host(1), hint("k")));
    assert!(!hints.add(host(2), hint("k")));
    assert_eq!((hints.count(), hints.stats()[1].dropped.bytes), (1, 1));
}

#[test]
fn hints_are_dropped_while_the_write_buffer_is_full() {
    let cluster = RequestTestCluster::new(3, 3);
    let (fs, runtime) = (Arc::new(MemFs::new()), Arc::clone(&cluster.nodes[0].core.runtime));
    let hints = HintStore::open(fs.clone(), runtime.clone(), time_of(runtime.clone()), HintConfig::default())
        .unwrap();
    let data = Some(vec![0; 1 << 20].into());
    let value = RecordValue { written: Micros(1), expires: None, data };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    let add = |k: usize| {
        let (table, key) = (cluster.siblings.id, key(&format!("k{k}")));
        let at = KeyAddress { table, token: dunlin_types::Token(1), key };
        hints.add(
            host(1 + k % 2),
            Hint {
                created: cluster.wall(),
                marks: Default::default(),
                at,
                record: record.clone(),
                is_counted: false,
            },
        )
    };
    assert_eq!((0..100).filter(|k| add(*k)).count(), 64);
    assert!(fs.files().is_empty(), "adding a hint must not touch the disk");
    assert_eq!(hints.stats().iter().map(|stats| stats.dropped.disk).sum::<u64>(), 36);
    hints.flush(Durability::Buffered);
    assert!(add(100));
    hints.close();
    let files = fs.files();
    hints.truncate(None);
    assert_eq!(fs.files(), files, "a closed store must not change its files");
}

#[test]
fn hints_for_a_former_owner_go_to_the_current_owners() {
    let cluster = RequestTestCluster::new(3, 3);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        cluster.mark_down(0, &[1, 2]);
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::One)).await.unwrap();
        let record = cluster.nodes[0].store.peek(&key("k")).unwrap();
        cluster.nodes[0].hints.truncate(None);
        let token = cluster.layout.token(&text_table(), &key("k"));
        cluster.mark_down(0, &[]);
        let at = KeyAddress { table: cluster.siblings.id, token, key: key("k") };
        cluster.nodes[0].hints.add(
            host(12),
            Hint {
                created: cluster.wall(),
                marks: Default::default(),
                at,
                record: record.clone(),
                is_counted: false,
            },
        );
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.stored_values(1, &key("k")), ["v"]);
        assert_eq!(cluster.stored_values(2, &key("k")), ["v"]);
        // A hint for a dropped table is discarded.
        let gone = dunlin_testcluster::table(77, ConflictMode::Siblings);
        let at = KeyAddress { table: gone.id, token, key: key("k") };
        cluster.nodes[0].hints.add(
            host(1),
            Hint {
                created: cluster.wall(),
                marks: Default::default(),
                at,
                record: record.clone(),
                is_counted: false,
            },
        );
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.nodes[0].hints.stats()[0].dropped.table, 1);
    });
}

#[test]
fn a_deleted_segment_does_not_block_delivery() {
    let mut cluster = RequestTestCluster::new(3, 3);
    let fs = Arc::new(MemFs::new());
    cluster.nodes[0] = cluster.make_node(0, fs.clone());
    cluster.mark_down(0, &[2]);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        let hints = &cluster.nodes[0].hints;
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        hints.flush(Durability::Synced);
        fs.remove(&fs.files()[0].0).unwrap();
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(hints.stats()[0].dropped.corrupt, 1);
    });
}

#[test]
fn hints_are_stored_again_once_disk_space_is_freed() {
    let mut cluster = RequestTestCluster::new(3, 3);
    let fs = Arc::new(MemFs::new());
    fs.set_capacity(Some(100_000));
    let file = fs.open("other", OpenMode::CreateNew).unwrap();
    file.write_at(0, &[0; 95_000]).unwrap();
    cluster.nodes[0] = cluster.make_node(0, fs.clone());
    cluster.mark_down(0, &[2]);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        cluster.pause(1000).await;
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        assert_eq!(cluster.nodes[0].hints.count(), 0, "the disk is full");
        fs.remove("other").unwrap();
        cluster.pause(1000).await;
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        assert_eq!(cluster.nodes[0].hints.count(), 1);
    });
}

/// Returns a hint for the key `k` of the `last_write_wins` table that was written `age_s` ago.
pub fn old_hint(cluster: &RequestTestCluster, value: &'static str, age_s: u64) -> Hint {
    let written = Micros(cluster.wall().0 - age_s * 1_000_000);
    let value = RecordValue { written, expires: None, data: Some(value.into()) };
    let token = cluster.layout.token(&text_table(), &key("k"));
    let at = KeyAddress { table: cluster.latest.id, token, key: key("k") };
    Hint {
        created: written,
        marks: Default::default(),
        at,
        record: Record::Latest(LwwRecord::new(host(0), value)),
        is_counted: false,
    }
}

#[test]
fn hint_from_before_the_horizon_is_dropped_without_a_later_one_for_its_key() {
    let cluster = RequestTestCluster::new(3, 3);
    let horizon = cluster.wall().before(Duration::from_secs(1000));
    let purged = RangeEvent::HorizonInherited(TokenRange::ALL, horizon);
    cluster.nodes[1].core.node.ranges.apply(cluster.latest.id, purged);
    let hints = &cluster.nodes[0].hints;
    assert!(hints.add(host(1), old_hint(&cluster, "deleted", 2000)));
    assert!(hints.add(host(1), old_hint(&cluster, "new", 0)));
    start_delivery(&cluster, 0);
    assert!(cluster.sim.run(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10))));
    let stats = &hints.stats()[0];
    assert_eq!((stats.dropped.gc_grace, stats.delivered), (1, 1));
    assert_eq!(cluster.stored_values(1, &key("k")), ["new"]);
}

#[test]
fn old_hint_waits_until_a_replica_that_lost_data_knows_the_horizon() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.nodes[1].core.node.ranges.apply(cluster.latest.id, RangeEvent::Corrupted(&[TokenRange::ALL]));
    assert!(cluster.nodes[0].hints.add(host(1), old_hint(&cluster, "old", 2000)));
    start_delivery(&cluster, 0);
    assert!(!cluster.sim.run(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10))));
    assert!(cluster.stored_values(1, &key("k")).is_empty());
}
