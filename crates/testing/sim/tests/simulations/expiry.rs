//! Tests of values that expire while a replica is down.

use crate::script::{self, Script};
use dunlin_replication::message::ReplicaRequest;
use dunlin_replication::replica::store::ReplicaStore;
use dunlin_testkit::engine::EngineExt;
use dunlin_types::time::SECOND;
use dunlin_types::{KeyRef, Micros, TokenRange};

const VALUE_BYTES: u64 = 2_000;

fn stored_bytes(script: &Script, machine: u32) -> u64 {
    script
        .node(machine)
        .store
        .engine()
        .digest(script.at().table, TokenRange::ALL)
        .expect("a readable table")
        .bytes
}

/// Returns whether a node would return its row if its clock showed `time`.
async fn is_live_at(script: &Script, machine: u32, time: Micros) -> bool {
    let (at, node) = (script.at(), script.node(machine));
    let stored = node.store.get(KeyRef::new(at.table, at.token, &at.key)).await.expect("a readable table");
    let record = stored.expect("the row is not purged");
    record.combined_row(time).expect("a valid row").is_visible(time)
}

#[test]
fn value_is_trimmed_while_a_replica_is_down_and_still_hides_what_that_replica_has() {
    for conflicts in ["last_write_wins", "siblings"] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'old') USING CONSISTENCY ALL").await;
            script.sleep(5).await;
            script.cluster.crash(2, false);

            let value = "x".repeat(VALUE_BYTES as usize);
            script.execute(0, &format!("INSERT INTO ks.t (k, v) VALUES ('a', '{value}') USING TTL 2")).await;
            script.cluster.compact(0, None);
            assert!(stored_bytes(&script, 0) > VALUE_BYTES, "{conflicts}");
            script.sleep(10).await;
            assert_eq!(script.cluster.wait_until_trimmed(5 * SECOND).await.err().map(|v| v.message), None);
            assert!((1..200).contains(&stored_bytes(&script, 0)), "{conflicts}");

            // The hint has expired by now.
            script.start(2).await;
            script.wait_until_healthy().await;
            assert!(script.is_purged_within(script.at().table, 60).await, "{conflicts}");
            assert_eq!(script.read(2, "ALL").await, None, "{conflicts}");
        });
    }
}

/// Regression: repair did not pass on that a condition had seen a lease expired, so new owners could revive it
/// after a step back of the clocks.
#[test]
fn repair_passes_on_that_a_condition_has_seen_a_lease_expired() {
    for conflicts in ["last_write_wins", "siblings"] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 3600").await;
            script
                .execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'holder') USING CONSISTENCY ALL AND TTL 5")
                .await;
            let granted = script.now();
            script.sleep(1).await;
            script.cluster.crash(2, false);

            script.sleep(15).await;
            assert!(is_live_at(&script, 0, granted).await, "{conflicts}");
            script.execute(0, "UPDATE ks.t SET v = 'renewed' WHERE k = 'a' IF v = 'holder'").await;
            script.sleep(5).await;
            assert!(!is_live_at(&script, 0, granted).await, "{conflicts}");

            // Only repair can tell the third replica, whose clock may step back to the time of the grant.
            script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Hints(_)));
            script.start(2).await;
            script.sleep(30).await;
            assert!(!is_live_at(&script, 2, granted).await, "{conflicts}");
        });
    }
}
