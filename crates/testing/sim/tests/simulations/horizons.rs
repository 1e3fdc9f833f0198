//! Tests of steps back of all clocks: the refusal of writes, and `nodetool resethorizons`.

use crate::script::{self, Script};
use dunlin_peers::message::ReplicaRequest;
use dunlin_sim::options::SimOptions;
use dunlin_types::{Micros, TokenRange};
use std::time::Duration;

const HOUR: i64 = 3_600_000_000;
const INSERT: &str = "INSERT INTO ks.t (k, v) VALUES ('a', 'new')";

/// Returns options with which a forward step counts after two seconds.
fn trusting(nodes: u32) -> SimOptions {
    SimOptions { clock_step_hold_s: 2, ..script::options(nodes) }
}

async fn step(script: &Script, micros: i64) {
    script.set_clocks(&[0, 1, 2], micros);
    script.sleep(5).await;
}

fn horizon(script: &Script, machine: u32) -> Micros {
    script.node(machine).ranges.horizon(script.at().table, script.vnode())
}

/// Sets the clocks ahead until all horizons have followed them, and corrects them.
async fn purge_ahead(script: &Script) {
    step(script, 8 * HOUR).await;
    let ahead = script.now();
    script.until("the horizons are ahead", || (0..3).all(|machine| horizon(script, machine) > ahead)).await;
    step(script, 0).await;
}

async fn assert_refused(script: &Script, statement: &str) {
    let error = script.try_execute(0, statement).await.expect_err(statement);
    assert!(error.contains("applied=no") && error.contains("nodetool resethorizons"), "{statement}: {error}");
}

/// Regression: after a second step back of the clocks, replicas discarded a logged batch.
#[test]
fn step_back_refuses_only_the_writes_that_it_could_lose_and_only_while_it_lasts() {
    script::run(script::options(3), "'dc1': 3", |script| async move {
        script.execute(0, "CREATE TABLE ks.long (k text PRIMARY KEY, v text)").await;
        script.execute(0, INSERT).await;
        script.until("the node purges", || horizon(&script, 0) > Micros(0)).await;
        let before = horizon(&script, 0);
        step(&script, -HOUR).await;

        let insert = |key| format!("INSERT INTO ks.long (k, v) VALUES ('{key}', 'v')");
        let refused = [
            INSERT.to_owned(),
            format!("{} IF NOT EXISTS", insert(1)),
            format!("{} USING CONSISTENCY ANY", insert(2)),
            format!("BEGIN BATCH {}; {}; APPLY BATCH", insert(3), insert(4)),
        ];
        for statement in &refused {
            assert_refused(&script, statement).await;
        }
        script.execute(0, &insert(5)).await;
        assert_eq!(script.read(0, "ALL").await.as_deref(), Some("new"));

        // A longer grace period does not bring back what was purged.
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 86400").await;
        script.restart_all().await;
        assert_refused(&script, INSERT).await;
        assert!(horizon(&script, 0) >= before);

        step(&script, 0).await;
        for statement in &refused {
            script.execute(0, statement).await;
        }
        assert_eq!(script.cluster.reset_horizons().await, Ok(0));
    });
}

#[test]
fn node_that_was_down_while_all_clocks_were_behind_takes_the_hints_of_that_time() {
    let options = SimOptions { repair_interval_s: 0, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        // By its date, the hint expires about five seconds after the write.
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 3605").await;
        script.cluster.crash(1, false);
        script.sleep(15).await;
        step(&script, -HOUR).await;
        script.execute(0, INSERT).await;

        step(&script, 0).await;
        script.sleep(60).await;
        script.start(1).await;
        script.until("the hint is delivered", || script.records(1, script.at().table) == 1).await;
    });
}

#[test]
fn step_back_that_one_node_has_used_is_marked_on_all_however_short_it_was() {
    script::run(script::options(3), "'dc1': 3", |script| async move {
        script.sleep(5).await;
        let behind = script.now().before(Duration::from_secs(60));
        script.set_clocks(&script.machines(), -HOUR);
        let time = script.node(0).time.clone();
        script
            .until("the step is confirmed", || time.confirmed().is_some_and(|now| now.micros() < behind))
            .await;

        step(&script, 0).await;
        assert!((0..3).all(|machine| script.node(machine).time.marks().last_step_back > behind));
    });
}

#[test]
fn reset_needs_all_members_and_then_writes_and_purging_continue() {
    script::run(trusting(3), "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        purge_ahead(&script).await;
        script.cluster.crash(2, false);
        script.sleep(15).await;
        assert!(script.cluster.reset_horizons().await.is_err_and(|error| error.contains("is down")));

        // A reset that fails after it has lowered the horizons accepts no write yet.
        script.start(2).await;
        script.wait_until_healthy().await;
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Repair(_)));
        assert!(script.cluster.reset_horizons().await.is_err_and(|error| error.contains("repair")));
        assert_refused(&script, INSERT).await;

        script.set_filter(|_| true);
        assert_eq!(script.cluster.reset_horizons().await, Ok(3));
        script.restart_all().await;
        script.execute(0, INSERT).await;
        script.execute(1, "DELETE FROM ks.t WHERE k = 'a'").await;
        assert!(script.is_purged_within(script.at().table, 60).await);
        script.execute(2, &format!("{INSERT} IF NOT EXISTS USING TTL 60")).await;
        assert_eq!(script.read(0, "SERIAL").await.as_deref(), Some("new"));
    });
}

#[test]
fn reset_waits_for_the_hint_of_a_purged_row() {
    script::run(trusting(3), "'dc1': 3", |script| async move {
        step(&script, 8 * HOUR).await;
        script.node(0).hints.set_paused(None, true);
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Merge(_)));
        script.execute(0, &format!("{INSERT} USING CONSISTENCY ONE")).await;
        script.sleep(1).await;
        script.set_filter(|_| true);
        script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
        assert!(script.is_purged_within(script.at().table, 60).await);

        step(&script, 0).await;
        assert!(script.cluster.reset_horizons().await.is_err_and(|error| error.contains("undelivered")));
        script.node(0).hints.set_paused(None, false);
        assert_eq!(script.cluster.reset_horizons().await, Ok(3));
        assert_eq!(script.read(0, "ALL").await, None);
    });
}

#[test]
fn replica_with_a_row_that_may_precede_a_reset_neither_serves_nor_deletes_it() {
    script::run(trusting(3), "'dc1': 3", |script| async move {
        purge_ahead(&script).await;
        assert_eq!(script.cluster.reset_horizons().await, Ok(3));

        let at = script.at();
        let node = script.node(2);
        node.mark_lost(at.table, &[TokenRange::ALL]).expect("the disk works");
        let written = script.now().after(Duration::from_secs(3600));
        script.store(2, at.borrowed(), &script::row("deleted", written)).await;
        script.until("the row is reported", || !node.repairer.ambiguous_tables.lock().is_empty()).await;

        script.sleep(10).await;
        assert_eq!(script.read(2, "QUORUM").await, None);
        assert_eq!([0, 1, 2].map(|machine| script.records(machine, at.table)), [0, 0, 1]);
    });
}

#[test]
fn no_hint_acknowledges_an_element_while_a_fold_may_lie_in_the_future() {
    const ADD: &str = "UPDATE ks.s USING CONSISTENCY ANY SET s = s + {1} WHERE k = 'a'";
    script::run(SimOptions { repair_interval_s: 0, ..trusting(4) }, "'dc1': 3", |script| async move {
        let create = "CREATE TABLE ks.s (k text PRIMARY KEY, s set<int>) WITH conflicts = 'last_write_wins'";
        script.execute(0, create).await;
        let owners = script.owners(0);
        let outsider = (0..4).find(|machine| !owners.contains(machine)).expect("three of four are owners");
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Merge(_)));
        script.execute(outsider, ADD).await;

        step(&script, 8 * HOUR).await;
        script.sleep(5).await;
        step(&script, 0).await;
        assert_eq!(script.cluster.reset_horizons().await, Ok(4));
        script.try_execute(outsider, ADD).await.expect_err("a fold could hide the element");
        script.set_filter(|_| true);
        script.execute(outsider, ADD).await;
    });
}
