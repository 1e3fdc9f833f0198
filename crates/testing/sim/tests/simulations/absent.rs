//! Tests of topology changes that go on without a member, and of that member's return.

use crate::script::{self, Script};
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest};
use dunlin_ranges::RangeEvent;
use dunlin_sim::cluster::RunningNode;
use dunlin_sim::fault::SimFault;
use dunlin_sim::options::SimOptions;
use dunlin_testkit::engine::EngineExt;
use dunlin_types::{KeyAddress, KeyRef, TableId, TokenRange};
use std::collections::BTreeSet;

/// Number of keys that the tests write. Each node owns some of them.
const KEYS: usize = 24;

async fn write_keys(script: &Script, machine: u32, value: &str) {
    for key in 0..KEYS {
        let update = format!("UPDATE ks.t USING CONSISTENCY QUORUM SET v = '{value}' WHERE k = 'k{key}'");
        script.execute(machine, &update).await;
    }
}

async fn set_factor(script: &Script, machine: u32, factor: u32) {
    script.execute(machine, &format!("ALTER {}", script::replication(&format!("'dc1': {factor}")))).await;
}

async fn assert_keys(script: &Script, machine: u32, level: &str, value: &str) {
    for key in 0..KEYS {
        let select = format!("SELECT v FROM ks.t WHERE k = 'k{key}' USING CONSISTENCY {level}");
        let reply = script.execute(machine, &select).await;
        assert!(reply.contains(&format!("ROW\t{value}\n")), "k{key} on machine {machine}: {reply}");
    }
}

/// Waits until every running node has completed all changes, and has this number of members.
async fn await_members(script: &Script, members: usize) {
    let is_done = |running: &RunningNode| {
        running.node.membership.chain().is_some_and(|chain| {
            let staged = chain.pending_changes().count() + chain.pending_keyspaces().count();
            staged == 0 && !chain.in_transition() && chain.completed().members.len() == members
        })
    };
    script.until("the change is complete", || script.cluster.running_all().iter().all(is_done)).await;
}

/// Drops the requests by which the owners confirm a cleanup, which then deletes nothing.
fn prevent_cleanup(script: &Script) {
    script.set_filter(|envelope| {
        let ReplicaRequest::Repair(request) = &envelope.request else { return true };
        !matches!(request, RepairRequest::Roots { purpose: RepairPurpose::Preview, .. })
    });
}

fn pause_hints(script: &Script) {
    for running in script.cluster.running_all() {
        running.node.hints.set_paused(None, true);
    }
}

#[test]
fn member_returns_after_a_join_and_a_decommission() {
    let options = SimOptions { joiners: 1, repair_interval_s: 0, ..script::options(6) };
    script::run(options, "'dc1': 3", |script| async move {
        write_keys(&script, 0, "old").await;
        let absent = script.cluster.kill_and_wait(&[5]).await[0].1;
        pause_hints(&script);
        write_keys(&script, 0, "new").await;

        script.cluster.inject(SimFault::Join { machine: 6 });
        await_members(&script, 7).await;
        script.until("the new node serves", || script.cluster.is_ready(6)).await;
        assert_keys(&script, 6, "QUORUM", "new").await;

        script.cluster.decommission_at_once(&[4], &[]).await;
        await_members(&script, 6).await;
        assert_keys(&script, 0, "QUORUM", "new").await;
        let missed = script.node(0).view().missed.clone();
        assert!(missed.gains.contains_key(&absent), "{missed:?}");
        script.cluster.crash(4, false);

        // It has no key of its gained ranges, and old values of the others.
        script.start(5).await;
        script.until("the member serves", || script.cluster.is_ready(5)).await;
        assert_keys(&script, 5, "QUORUM", "new").await;
        script.until("nothing is missed", || script.node(0).view().missed.is_empty()).await;
        script.until("it has resynchronised", || script.node(5).ranges.untrusted().is_empty()).await;
        assert_keys(&script, 5, "ALL", "new").await;
    });
}

#[test]
fn returning_member_serves_its_new_ranges_while_another_is_down() {
    script::run(SimOptions { repair_interval_s: 0, ..script::options(5) }, "'dc1': 3", |script| async move {
        let absent = script.cluster.kill_and_wait(&[4]).await[0].1;
        pause_hints(&script);
        write_keys(&script, 0, "v").await;
        script.alter("'dc1': 4").await;
        await_members(&script, 5).await;
        assert!(script.node(0).view().missed.gains.contains_key(&absent));

        script.cluster.kill_and_wait(&[3]).await;
        script.start(4).await;
        script.until("the member serves", || script.cluster.is_ready(4)).await;
        script.until("it has resynchronised", || script.node(4).ranges.is_all_trusted()).await;
        assert_keys(&script, 4, "QUORUM", "v").await;
    });
}

#[test]
fn returning_member_decides_conditions_once_it_has_the_votes_of_the_others() {
    script::run(SimOptions { repair_interval_s: 0, ..script::options(4) }, "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        let owners = script.owners(0);
        let absent = (0..4).find(|machine| !owners.contains(machine)).unwrap();
        script.cluster.kill_and_wait(&[absent]).await;
        let insert = "INSERT INTO ks.t (k, v) VALUES ('a', 'first') IF NOT EXISTS";
        script.execute(owners[0], insert).await;
        set_factor(&script, owners[0], 4).await;
        await_members(&script, 4).await;

        script.cluster.kill_and_wait(&[owners[1]]).await;
        script.start(absent).await;
        script.until("the member serves", || script.cluster.is_ready(absent)).await;
        script.sleep(20).await;
        // It lacks the votes of an owner, so it is no replica yet, and two of four are no quorum.
        assert!(!script.node(absent).ranges.is_all_trusted());
        let second = insert.replace("first", "second");
        let error = script.try_execute(absent, &second).await.unwrap_err();
        assert!(error.contains("applied=no"), "{error}");

        script.start(owners[1]).await;
        script.until("it has resynchronised", || script.node(absent).ranges.is_all_trusted()).await;
        script.wait_until_healthy().await;
        script.cluster.kill_and_wait(&[owners[2]]).await;
        script.sleep(6).await;
        script.execute(absent, &second).await;
        assert_eq!(script.read(absent, "SERIAL").await.as_deref(), Some("first"));
    });
}

#[test]
fn range_is_regained_with_old_data_while_a_member_is_down() {
    script::run(script::options(5), "'dc1': 4", |script| async move {
        script.create_paxos_table().await;
        write_keys(&script, 0, "old").await;
        script.execute(0, "UPDATE ks.t USING CONSISTENCY ALL SET v = 'x' WHERE k = 'a' IF v = null").await;
        let (table, owners) = (script.at().table, script.owners(0));
        let (owner, absent, former) = (owners[0], owners[1], owners[3]);

        prevent_cleanup(&script);
        set_factor(&script, owner, 3).await;
        await_members(&script, 5).await;
        script.execute(owner, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
        let (at, has_row) = (script.at(), |machine: u32, at: &KeyAddress| {
            script.node(machine).store.engine().get(at.borrowed()).unwrap().is_some()
        });
        while owners[..3].iter().any(|machine| has_row(*machine, &at)) {
            owners[..3].iter().for_each(|machine| script.cluster.compact(*machine, Some(table)));
            script.sleep(5).await;
        }
        script.cluster.kill_and_wait(&[absent]).await;
        assert!(has_row(former, &at));

        let resyncs = script.node(former).ranges.resyncs();
        set_factor(&script, owner, 4).await;
        script.until("the change has begun", || script.node(former).view().layouts.len() == 2).await;
        script.set_filter(|_| true);
        await_members(&script, 5).await;
        assert!(script.node(former).ranges.resyncs() > resyncs);
        assert_eq!(script.read(former, "QUORUM").await, None);
        assert_keys(&script, former, "QUORUM", "old").await;
    });
}

/// With an owner down, old Paxos state is resynchronised only after the longest round.
///
/// Regression: a topology change went on without a healthy member whose resynchronisation took 10 s. With another
/// member down, a `WATCH` then failed.
#[test]
fn change_waits_for_a_member_that_resynchronises_a_regained_range() {
    script::run(script::options(5), "'dc1': 5", |script| async move {
        script.create_paxos_table().await;
        script.execute(0, "UPDATE ks.t USING CONSISTENCY ALL SET v = 'x' WHERE k = 'a' IF v = null").await;
        let owners = script.owners(0);
        let (owner, absent, former) = (owners[0], owners[1], owners[4]);
        prevent_cleanup(&script);
        set_factor(&script, owner, 4).await;
        await_members(&script, 5).await;
        script.cluster.kill_and_wait(&[absent]).await;

        let resyncs = script.node(former).ranges.resyncs();
        set_factor(&script, owner, 5).await;
        script.until("the change has begun", || script.node(former).view().layouts.len() == 2).await;
        script.set_filter(|_| true);
        let has_ended = || {
            let view = script.node(former).view();
            assert!(!view.missed.gains.contains_key(&view.me), "a healthy member was left behind");
            view.layouts.len() == 1
        };
        script.until("the change has ended", has_ended).await;
        assert!(script.node(former).ranges.resyncs() > resyncs);
    });
}

#[test]
fn lost_ranges_wait_only_for_their_own_owners() {
    script::run(script::options(6), "'dc1': 3", |script| async move {
        write_keys(&script, 0, "v").await;
        let (node, table) = (script.node(0), script.at().table);
        let view = node.view();
        let vnodes = view.owned(view.table(table).unwrap());
        let is_peer = |machine: &u32| vnodes[0].peers.contains(&script.node(*machine).host());
        let machine = script.machines().into_iter().find(is_peer).unwrap();
        let absent = script.cluster.kill_and_wait(&[machine]).await[0].1;

        node.ranges.apply(table, RangeEvent::Corrupted(&[TokenRange::ALL]));
        node.ranges.saved().await;
        script.sleep(10).await;
        assert!(vnodes.iter().any(|vnode| !vnode.peers.contains(&absent)));
        for vnode in vnodes {
            assert_eq!(node.ranges.may_serve(table, vnode.range), !vnode.peers.contains(&absent));
        }

        script.start(machine).await;
        script.until("it has resynchronised", || node.ranges.is_all_trusted()).await;
    });
}

#[test]
fn dead_node_is_replaced_while_a_member_without_its_ranges_is_down() {
    let options = SimOptions { replicas: [3, 3], ..script::options(6) };
    // The odd machines are in the other data centre.
    script::run(options, "'dc1': 3", |script| async move {
        write_keys(&script, 0, "v").await;
        script.cluster.kill_and_wait(&[1]).await;
        script.cluster.replace_by_spare(2, &[]).await;
        script.until("the new node serves", || script.cluster.is_ready(6)).await;
        await_members(&script, 6).await;
        assert_keys(&script, 6, "QUORUM", "v").await;
    });
}

#[test]
fn keyspace_with_simple_strategy_needs_no_quorum_within_a_data_center() {
    // The default keyspace has four replicas, and so one to three in a data centre.
    let options = SimOptions { replicas: [2, 2], joiners: 1, ..script::options(6) };
    script::run(options, "'dc1': 3", |script| async move {
        script.cluster.kill_and_wait(&[1]).await;
        script.cluster.inject(SimFault::Join { machine: 6 });
        await_members(&script, 7).await;
    });
}

#[test]
fn data_center_that_lost_its_only_replica_pulls_from_the_other() {
    let options = SimOptions { replicas: [3, 3], ..script::options(6) };
    script::run(options, "'dc1': 3, 'dc2': 1", |script| async move {
        write_keys(&script, 0, "v").await;
        script.cluster.remove_at_once(&[1], &[]).await;
        await_members(&script, 5).await;
        assert_keys(&script, 3, "LOCAL_ONE", "v").await;
    });
}

#[test]
fn vnodes_are_doubled_without_a_member_and_keep_their_floors() {
    script::run(SimOptions { joiners: 1, ..script::options(4) }, "'dc1': 3", |script| async move {
        write_keys(&script, 0, "v").await;
        script.create_paxos_table().await;
        let owners = script.owners(0);
        script
            .until("the owners have floors", || owners.iter().all(|owner| script.floor(*owner).0 > 0))
            .await;
        let floors: Vec<_> = owners.iter().map(|owner| script.floor(*owner)).collect();

        script.cluster.kill_and_wait(&[3]).await;
        for vnodes in [32, 64] {
            assert_eq!(script.node(0).membership.topology().double_vnodes().await.unwrap(), vnodes);
        }
        script.restart_all().await;
        assert_eq!(script.node(3).view().layouts[0].vnodes.get(), 64);
        assert_eq!(script.owners(0), owners);
        assert!(owners.iter().zip(floors).all(|(owner, floor)| script.floor(*owner) >= floor));

        script.cluster.inject(SimFault::Join { machine: 4 });
        await_members(&script, 5).await;
        assert_keys(&script, 4, "ALL", "v").await;
    });
}

#[test]
fn change_waits_for_a_majority_of_the_members() {
    script::run(SimOptions { joiners: 1, ..script::options(4) }, "'dc1': 1", |script| async move {
        script.cluster.kill_and_wait(&[2, 3]).await;
        let epoch = || script.node(0).membership.chain().unwrap().epoch();
        let before = epoch();
        script.cluster.inject(SimFault::Join { machine: 4 });
        script.sleep(30).await;
        assert_eq!(epoch(), before);

        script.start(2).await;
        script.start(3).await;
        await_members(&script, 5).await;
    });
}

/// Stores the row on the last of four owners alone, and takes that owner down. Lowers the replication factor, so that it loses
/// the row's range while it is absent. Returns the machine and the table.
async fn lose_range_with_the_only_copy(script: &Script) -> (u32, TableId) {
    script.alter("'dc1': 4").await;
    await_members(script, 5).await;
    let (at, former) = (script.at(), script.owners(0)[3]);
    script.store(former, KeyRef::new(at.table, at.token, &at.key), &script::row("only", script.now())).await;
    script.cluster.kill_and_wait(&[former]).await;

    let operator = (former + 1) % 5;
    set_factor(script, operator, 3).await;
    await_members(script, 5).await;
    assert_eq!(script.read(operator, "QUORUM").await, None);
    (former, at.table)
}

/// Otherwise a read at ALL would miss a write at ONE that only the former owner has, and a read at ONE through a former
/// owner that is cut off would miss a write at ALL.
#[test]
fn level_all_needs_an_absent_former_owner_until_it_is_removed() {
    script::run(SimOptions { repair_interval_s: 0, ..script::options(5) }, "'dc1': 3", |script| async move {
        let (former, table) = lose_range_with_the_only_copy(&script).await;
        let operator = (former + 1) % 5;
        let view = script.node(operator).view();
        let table = view.table(table).unwrap();
        let absent = *view.missed.handovers.keys().next().unwrap();
        let statements = |key: &str| {
            let range = format!("token(k) >= token('{key}') AND token(k) <= token('{key}')");
            [
                format!("SELECT v FROM ks.t WHERE k = '{key}' USING CONSISTENCY ALL"),
                format!("SELECT v FROM ks.t WHERE {range} USING CONSISTENCY ALL"),
                format!("UPDATE ks.t USING CONSISTENCY ALL SET v = 'x' WHERE k = '{key}'"),
            ]
        };

        let (mut refused, mut served) = (0, 0);
        for key in (0..4 * KEYS).map(|key| format!("k{key}")) {
            let token = script.address_of(&key).token;
            if view.owns(table, token, absent) {
                continue;
            }
            for statement in statements(&key) {
                if view.former_owners(table, token).next().is_some() {
                    let error = script.try_execute(operator, &statement).await.unwrap_err();
                    assert!(error.starts_with("ERROR\tUNAVAILABLE"), "{statement}: {error}");
                    assert!(
                        error.contains(&format!("have handed over ({})", view.name_of(absent))),
                        "{error}"
                    );
                    refused += 1;
                } else {
                    script.execute(operator, &statement).await;
                    served += 1;
                }
            }
        }
        assert!(refused > 0 && served > 0, "{refused} refused, {served} served");

        // A scan takes one token for its whole group.
        for group in table.keyspace.replica_groups() {
            let ends = group.iter().flat_map(|range| [range.first, range.last]);
            let counts: BTreeSet<_> = ends.map(|token| view.replicas(table, token).former_owners).collect();
            assert_eq!(counts.len(), 1, "{group:?}");
        }

        script.node(operator).membership.topology().remove(absent, false, &[]).await.unwrap();
        await_members(&script, 4).await;
        for statement in statements("a") {
            script.execute(operator, &statement).await;
        }
    });
}

#[test]
fn returning_member_hands_over_a_write_that_only_it_has() {
    script::run(SimOptions { repair_interval_s: 0, ..script::options(5) }, "'dc1': 3", |script| async move {
        let (former, table) = lose_range_with_the_only_copy(&script).await;

        // The range is kept for as long as the handover fails.
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Repair(..)));
        script.start(former).await;
        script.sleep(20).await;
        assert_eq!(script.records(former, table), 1);

        script.set_filter(|_| true);
        script.until("it has cleaned up", || script.records(former, table) == 0).await;
        assert_eq!(script.read(former, "ALL").await.as_deref(), Some("only"));
    });
}

/// Regression: a read with `AFTER` took a write for purged that only an absent former owner had.
#[test]
fn context_of_a_write_that_only_an_absent_former_owner_has_is_stale() {
    script::run(SimOptions { repair_interval_s: 0, ..script::options(5) }, "'dc1': 4", |script| async move {
        script.recreate_table("siblings").await;
        let owners = script.owners(0);
        let (owner, former) = (owners[0], owners[3]);
        pause_hints(&script);
        script.set_filter(|_| false);
        let reply =
            script.execute(former, "UPDATE ks.t USING CONSISTENCY ONE SET v = 'only' WHERE k = 'a'").await;
        let token = reply.split_once("context=").expect("a context").1.trim_end();
        script.cluster.kill_and_wait(&[former]).await;
        script.set_filter(|_| true);

        set_factor(&script, owner, 3).await;
        await_members(&script, 5).await;
        let select = format!("SELECT v FROM ks.t WHERE k = 'a' USING AFTER '{token}'");
        let error = script.try_execute(owner, &select).await.unwrap_err();
        assert!(error.starts_with("ERROR\tSTALE"), "{error}");

        script.start(former).await;
        script.until("it has handed over", || script.node(owner).view().missed.is_empty()).await;
        assert!(script.execute(owner, &select).await.contains("ROW\tonly\n"));
    });
}

#[test]
fn tombstone_is_kept_until_an_absent_former_owner_has_handed_over() {
    script::run(script::options(5), "'dc1': 3", |script| async move {
        script.execute(0, "UPDATE ks.t USING CONSISTENCY ALL SET v = 'x' WHERE k = 'a'").await;
        script.alter("'dc1': 4").await;
        await_members(&script, 5).await;
        let (table, owners) = (script.at().table, script.owners(0));
        let (owner, former) = (owners[0], owners[3]);
        script.cluster.kill_and_wait(&[former]).await;

        set_factor(&script, owner, 3).await;
        await_members(&script, 5).await;
        script.execute(owner, "DELETE FROM ks.t USING CONSISTENCY THREE WHERE k = 'a'").await;
        script.sleep(40).await;
        script.cluster.compact(owner, Some(table));
        script.sleep(5).await;
        assert_eq!(script.records(owner, table), 1);

        script.start(former).await;
        assert!(script.is_purged_within(table, 120).await);
        assert_eq!(script.read(former, "ALL").await, None);
    });
}
