//! Tests that expired values give up their data while a replica is down.

use crate::script::{self, Script};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::TokenRange;
use dunlin_types::time::SECOND;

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
