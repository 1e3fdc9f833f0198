//! Tests that a write which only fallback replicas have acknowledged reaches its owners, without a grace period.

use crate::script::{self, Script};
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_ranges::RangeEvent;
use dunlin_sim::options::SimOptions;
use dunlin_types::Micros;

const INSERT: &str = "INSERT INTO ks.t (k, v) VALUES ('a', 'new')";
/// Time within which a replica's purge horizon would pass a hint, in seconds.
const PURGE_S: u64 = 12;

/// Runs `test` on three nodes, of which one owns the row. That one can purge without any other.
fn run<F: Future<Output = ()> + Send>(test: impl FnOnce(Script) -> F + Send + 'static) {
    script::run(script::options(3), "'dc1': 1", test);
}

async fn set_sloppy(script: &Script, machine: u32, is_sloppy: bool) {
    script.execute(machine, &format!("ALTER KEYSPACE ks WITH sloppy_quorum = {is_sloppy}")).await;
}

/// Cuts the row's owners off from the other nodes, and returns one of those.
async fn isolate_owners(script: &Script) -> u32 {
    let cluster = &script.cluster;
    let owners = script.owners(0);
    let others: Vec<u32> =
        script.machines().into_iter().filter(|machine| !owners.contains(machine)).collect();
    for owner in &owners {
        for other in &others {
            cluster.network.block(cluster.host(*owner), cluster.host(*other));
            cluster.network.block(cluster.host(*other), cluster.host(*owner));
        }
    }

    let sees_only =
        |side: &[u32]| side.iter().all(|machine| script.node(*machine).view().alive.len() == side.len());
    script.until("both sides have noticed", || sees_only(&owners) && sees_only(&others)).await;
    others[0]
}

/// Executes a write that reaches no owner, and returns a node that holds it. All delivery is paused.
async fn write_to_fallback(script: &Script, statement: &str) -> u32 {
    set_sloppy(script, 0, true).await;
    let coordinator = isolate_owners(script).await;
    set_paused(script, true);
    script.execute(coordinator, statement).await;

    script.cluster.network.heal();
    script.wait_until_healthy().await;
    let mut machines = script.machines().into_iter();
    machines.find(|machine| script.node(*machine).hints.counted() > 0).expect("a hint was counted")
}

fn set_paused(script: &Script, is_paused: bool) {
    for running in script.cluster.running_all() {
        running.node.hints.set_paused(None, is_paused);
    }
}

/// Delivers all hints, and returns the row's value as read through `machine`.
async fn hand_off(script: &Script, machine: u32) -> Option<String> {
    set_paused(script, false);
    let is_done = || script.cluster.running_all().iter().all(|running| running.node.hints.count() == 0);
    script.until("the hints are delivered", is_done).await;
    script.read(machine, "ALL").await
}

#[test]
fn purging_waits_for_a_fallback_that_is_down_even_after_the_keyspace_is_strict_again() {
    run(|script| async move {
        let (owner, table, vnode) = (script.owners(0)[0], script.at().table, script.vnode());
        let fallback = write_to_fallback(&script, &format!("{INSERT} USING TIMESTAMP 5")).await;
        let written = script.now();
        set_sloppy(&script, owner, false).await;

        script.cluster.crash(fallback, true);
        script.cluster.crash(owner, true);
        script.start(owner).await;
        script.sleep(PURGE_S).await;
        script.start(fallback).await;
        assert_eq!(hand_off(&script, owner).await.as_deref(), Some("new"));

        script.until("purging continues", || script.node(owner).ranges.horizon(table, vnode) > written).await;
    });
}

#[test]
fn later_deletion_is_kept_until_the_hint_of_a_write_at_any_is_delivered() {
    run(|script| async move {
        write_to_fallback(&script, &format!("{INSERT} USING CONSISTENCY ANY")).await;
        script.execute(0, "DELETE FROM ks.t WHERE k = 'a'").await;
        assert!(!script.is_purged_within(script.at().table, 15).await);

        assert_eq!(hand_off(&script, 0).await, None);
        assert!(script.is_purged_within(script.at().table, 60).await);
    });
}

#[test]
fn owner_that_has_not_heard_that_its_keyspace_is_sloppy_does_not_purge_past_a_hint() {
    run(|script| async move {
        let owner = script.node(script.owners(0)[0]);
        script
            .until("the owner purges", || owner.ranges.horizon(script.at().table, script.vnode()) > Micros(0))
            .await;

        let coordinator = isolate_owners(&script).await;
        set_sloppy(&script, coordinator, true).await;
        script.execute(coordinator, INSERT).await;
        script.sleep(PURGE_S).await;

        script.cluster.network.heal();
        script.wait_until_healthy().await;
        assert_eq!(hand_off(&script, coordinator).await.as_deref(), Some("new"));
    });
}

#[test]
fn fallback_stays_a_member_until_an_old_hint_has_reached_the_old_and_new_owners() {
    script::run(SimOptions { vnodes: 8, ..script::options(4) }, "'dc1': 1", |script| async move {
        let owner = script.owners(0)[0];
        let fallback = write_to_fallback(&script, INSERT).await;
        let stays = (0..4).find(|machine| ![owner, fallback].contains(machine)).expect("two nodes stay");
        let is_member = |machine| script.node(stays).view().peers.contains_key(&script.node(machine).host());

        // The hint's target leaves too, so the row gets an owner that serves no reads yet.
        script.cluster.decommission_at_once(&[fallback, owner], &[]).await;
        script.sleep(PURGE_S).await;
        assert!(is_member(fallback));

        set_paused(&script, false);
        script.until("both have left", || script.node(stays).view().peers.len() == 2).await;
        assert_eq!(script.read(stays, "ALL").await.as_deref(), Some("new"));
    });
}

#[test]
fn purging_continues_once_a_dead_fallback_is_removed() {
    script::run(script::options(4), "'dc1': 2", |script| async move {
        let (owner, table, vnode) = (script.owners(0)[0], script.at().table, script.vnode());
        let fallback = write_to_fallback(&script, INSERT).await;
        let written = script.now();

        script.cluster.remove_at_once(&[fallback], &[]).await;
        script.until("it is removed", || script.node(owner).view().peers.len() == 3).await;
        assert_eq!(hand_off(&script, owner).await.as_deref(), Some("new"), "the other fallback had it too");

        let purges = |node: &dunlin_node::Node| node.ranges.horizon(table, vnode) > written;
        script
            .until("purging continues", || {
                script.cluster.running_all().iter().any(|running| purges(&running.node))
            })
            .await;
    });
}

#[test]
fn hint_survives_a_step_back_of_all_clocks_and_a_reset() {
    const HOUR: i64 = 3_600_000_000;
    script::run(SimOptions { clock_step_hold_s: 2, ..script::options(3) }, "'dc1': 1", |script| async move {
        script.set_clocks(&script.machines(), HOUR);
        script.sleep(5).await;
        write_to_fallback(&script, INSERT).await;
        script.sleep(PURGE_S).await;
        script.set_clocks(&script.machines(), 0);
        script.sleep(5).await;

        set_paused(&script, false);
        assert_eq!(script.cluster.reset_horizons().await, Ok(3));
        assert_eq!(script.read(0, "ALL").await.as_deref(), Some("new"));

        // The promises from before the reset would reject every hint for an hour.
        write_to_fallback(&script, "INSERT INTO ks.t (k) VALUES ('a')").await;
    });
}

#[test]
fn write_that_a_restore_of_its_owner_has_undone_is_not_read_before_the_handoff() {
    run(|script| async move {
        let fallback = write_to_fallback(&script, INSERT).await;
        script.sleep(3).await;
        assert_eq!(script.read(fallback, "ONE").await.as_deref(), Some("new"));

        script.node(script.owners(0)[0]).ranges.apply(script.at().table, RangeEvent::Replaced(script.now()));
        script.sleep(3).await;
        assert_eq!(script.read(fallback, "ONE").await, None);
        assert_eq!(hand_off(&script, fallback).await, None);
    });
}
