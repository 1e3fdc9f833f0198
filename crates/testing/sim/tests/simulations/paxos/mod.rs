//! Scripted tests of the Paxos rules that matter only in situations which random faults rarely produce.

use crate::script::{options, row, run};
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::{Envelope, ReplicaRequest};
use dunlin_sim::options::SimOptions;
use dunlin_storage::fs::replace_file;
use dunlin_storage::snapshot::RESTORED;
use dunlin_transport::Lane;
use dunlin_types::{KeyRef, Micros};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INSERT: &str = "INSERT INTO ks.t (k, v) VALUES ('a', 'first') IF NOT EXISTS";

fn without_repair(nodes: u32) -> SimOptions {
    SimOptions { repair_interval_s: 0, ..options(nodes) }
}

fn is_repair(envelope: &Envelope) -> bool {
    matches!(envelope.request, ReplicaRequest::Repair(_))
}

fn completes_repair(envelope: &Envelope) -> bool {
    matches!(envelope.request, ReplicaRequest::Repair(RepairRequest::Ended { .. }))
}

#[test]
fn paxos_table_is_created_on_first_use_and_dropped_with_its_table() {
    run(options(3), "'dc1': 3", |script| async move {
        let engine = script.node(1).store.engine().clone();
        let (before, first) = (engine.tables().len(), script.at().table.paxos());
        assert!(!engine.tables().contains(&first));
        let replies =
            futures::future::join_all([0, 0, 1, 2].map(|machine| script.execute(machine, INSERT))).await;
        assert_eq!(replies.iter().filter(|reply| reply.contains("ROW\ttrue")).count(), 1, "{replies:?}");
        assert!(script.records(1, first) > 0);
        assert_eq!(engine.snapshot("all", script.now(), None, &Vec::new).unwrap().tables.len(), before);

        script.execute(0, "TRUNCATE ks.t").await;
        script.until("the old state is gone", || !engine.tables().contains(&first)).await;
        assert!(script.execute(1, INSERT).await.contains("ROW\ttrue"));
        script.execute(0, "DROP KEYSPACE ks").await;
        script.until("both tables are gone", || engine.tables().len() == before - 1).await;
        assert!(engine.snapshots().unwrap().iter().all(|snapshot| !snapshot.name.contains("paxos")));
    });
}

#[test]
fn state_is_purged_without_an_operator() {
    run(
        SimOptions { repair_interval_s: 60, purge_margin_s: 16, ..options(3) },
        "'dc1': 3",
        |script| async move {
            script.execute(0, INSERT).await;
            script.sleep(1).await;
            let paxos = script.at().table.paxos();
            for machine in script.machines() {
                script.node(machine).flush().await.unwrap();
                assert!(script.records(machine, paxos) > 0);
            }
            while script.machines().into_iter().any(|machine| script.records(machine, paxos) > 0) {
                script.sleep(5).await;
            }
            assert!(script.execute(1, INSERT).await.contains("ROW\tfalse"));
        },
    );
}

#[test]
fn abandoned_proposal_is_finished_after_a_restart() {
    run(without_repair(3), "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        script.accept(&[1, 2], Some("chosen")).await;
        script.restart_all().await;
        script.sleep(10).await;
        assert_eq!(script.read(0, "QUORUM").await.as_deref(), Some("chosen"));
        assert!(
            script
                .cluster
                .running_all()
                .iter()
                .all(|r| r.node.coordinator().core().node.unfinished.count() == 0)
        );
    });
}

#[test]
fn tombstone_outlives_an_older_pending_change() {
    run(options(3), "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Paxos(_)));
        script.accept(&[1, 2], Some("deleted")).await;
        script.restart_all().await;
        script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
        let table = script.at().table;
        assert!(!script.is_purged_within(table, 20).await);
        assert_eq!([0, 1, 2].map(|machine| script.records(machine, table)), [1; 3]);
        script.set_filter(|_| true);
        assert!(script.is_purged_within(table, 60).await);
        assert_eq!(script.read(0, "SERIAL").await, None);
    });
}

#[test]
fn restored_replica_discards_its_proposals_and_inherits_the_floor() {
    run(options(3), "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        script.set_filter(|envelope| !is_repair(envelope));
        let machine = script.owners(0)[0];
        script.accept(&[machine], Some("superseded")).await;
        let disk = script.cluster.disk(machine).fs();
        let image = disk.fork();
        script.sleep(1).await;
        let closed = script.accept(&script.machines(), None).await;
        script.set_filter(|_| true);
        assert!(script.is_purged_within(script.at().table.paxos(), 60).await);

        script.set_filter(|envelope| !completes_repair(envelope));
        script.cluster.crash(machine, true);
        disk.restore(&image);
        script.cluster.disk(machine).lose_power();
        replace_file(disk, RESTORED, b"").unwrap();
        script.start(machine).await;
        script.wait_until_healthy().await;
        assert!(script.floor(machine) > closed);
        assert_eq!(script.read(machine, "SERIAL").await, None);
    });
}

#[test]
fn floor_is_inherited_durably_and_refetched_if_its_file_is_corrupt() {
    // With this margin, floors are saved only every five seconds.
    run(SimOptions { purge_margin_s: 80, ..without_repair(3) }, "'dc1': 1", |script| async move {
        script.create_paxos_table().await;
        let closed = script.accept(&script.owners(0), None).await;
        assert!(script.is_purged_within(script.at().table.paxos(), 300).await);
        script.alter("'dc1': 3").await;
        script.until("the change is complete", || script.owners(0).len() == 3).await;
        script.restart_all().await;
        assert!(script.machines().into_iter().all(|machine| script.floor(machine) > closed));

        replace_file(script.cluster.disk(1).fs(), "system/repaired", b"corrupt").unwrap();
        script.restart_all().await;
        assert!(script.floor(1) > closed);
    });
}

#[test]
fn every_remaining_owner_gets_the_state_when_there_are_fewer_replicas() {
    let two_centers = SimOptions { replicas: [3, 3], ..without_repair(6) };
    for (options, before, after) in [
        (without_repair(5), "'dc1': 5", "'dc1': 3"),
        (two_centers, "'dc1': 3, 'dc2': 2", "'dc1': 2, 'dc2': 3"),
    ] {
        run(options, before, move |script| async move {
            script.create_paxos_table().await;
            script.set_filter(|envelope| !is_repair(envelope));
            script.alter(after).await;
            let (mut leaving, owners) = (script.owners(0), script.owners(1));
            leaving.retain(|machine| !owners.contains(machine));
            script.accept(&leaving, None).await;
            script.set_filter(|_| true);
            script.wait_until_healthy().await;
            assert!(
                owners.iter().all(|machine| script.records(*machine, script.at().table.paxos()) == 1),
                "{after}"
            );
        });
    }
}

#[test]
fn repair_across_layouts_does_not_allow_purging() {
    run(options(3), "'dc1': 3", |script| async move {
        script.set_filter(|envelope| {
            envelope.fence.newest.version -= u64::from(is_repair(envelope));
            true
        });
        script.create_paxos_table().await;
        script.accept(&script.machines(), None).await;
        let paxos = script.at().table.paxos();
        assert!(!script.is_purged_within(paxos, 20).await);
        assert_eq!([0, 1, 2].map(|machine| script.floor(machine)), [Micros(0); 3]);
        script.set_filter(|_| true);
        assert!(script.is_purged_within(paxos, 20).await);
    });
}

#[test]
fn owner_that_is_still_streaming_does_not_propose() {
    run(without_repair(3), "'dc1': 1", |script| async move {
        script.create_paxos_table().await;
        let sent = Arc::new(Mutex::new(Vec::new()));
        let log = sent.clone();
        script.set_filter(move |envelope| {
            log.lock().push(envelope.clone());
            !is_repair(envelope)
        });
        script.alter("'dc1': 3").await;
        let [owner, entry, other] = script.owners(1)[..] else { panic!("expected three new owners") };
        assert_eq!(script.owners(0), [owner]);
        script.execute(entry, INSERT).await;

        // The forwarded statement also reaches the wrong node.
        let forwarded =
            sent.lock().iter().find(|e| matches!(e.request, ReplicaRequest::Propose(_))).unwrap().encode();
        let to = script.cluster.address(other);
        script
            .node(entry)
            .main()
            .transport
            .call(to, Lane::Request, forwarded, Duration::from_secs(1))
            .await
            .unwrap();
        let proposers: BTreeSet<_> = sent
            .lock()
            .iter()
            .filter(|e| matches!(e.request, ReplicaRequest::Paxos(_)))
            .map(|e| e.from)
            .collect();
        assert_eq!(proposers, [script.node(owner).host()].into());
    });
}

#[test]
fn serial_read_of_differing_rows_goes_through_the_proposer() {
    run(without_repair(3), "'dc1': 2", |script| async move {
        script.create_paxos_table().await;
        let (at, owners) = (script.at(), script.owners(0));
        assert_eq!(script.records(owners[0], at.table.paxos()), 0, "a read of equal rows writes nothing");
        script
            .store(owners[0], KeyRef::new(at.table, at.token, &at.key), &row("partial", script.now()))
            .await;
        assert_eq!(script.read(owners[1], "SERIAL").await.as_deref(), Some("partial"));
        assert_eq!([at.table, at.table.paxos()].map(|table| script.records(owners[1], table)), [1, 1]);
    });
}

#[test]
fn leases_end_and_tokens_rise_on_a_partition_that_was_used_while_the_clocks_were_ahead() {
    run(without_repair(3), "'dc1': 3", |script| async move {
        for (table, mode) in [("latest", "last_write_wins"), ("both", "siblings")] {
            let options = format!("WITH conflicts = '{mode}'");
            script
                .execute(0, &format!("CREATE TABLE ks.{table} (k text PRIMARY KEY, v text) {options}"))
                .await;
            // Returns the fencing token, if the lease was free.
            let acquire = |key: &str, ttl: u32| {
                let text = format!(
                    "INSERT INTO ks.{table} (k, v) VALUES ('{key}', 'x') IF NOT EXISTS USING TTL {ttl}"
                );
                let script = &script;
                async move {
                    let reply = script.execute(0, &text).await;
                    let digits =
                        reply.split_once("writetime=")?.1.split(|c: char| !c.is_ascii_digit()).next();
                    digits?.parse::<u64>().ok()
                }
            };
            let select = format!("SELECT v FROM ks.{table} WHERE k = 'seen' USING CONSISTENCY SERIAL");
            assert!(acquire("seen", 3600).await.is_some());
            script.set_clocks(&script.machines(), 8 * 3_600_000_000);
            script.sleep(20).await;
            assert!(!script.execute(0, &select).await.contains("'x'"));
            let ahead = acquire("used", 3600).await.expect("the lease is free");
            script.set_clocks(&script.machines(), 0);
            script.sleep(20).await;
            assert!(!script.execute(0, &select).await.contains("'x'"), "{mode}: the lease was revived");
            script.execute(0, &format!("DELETE FROM ks.{table} WHERE k = 'used' IF EXISTS")).await;
            assert!(acquire("used", 2).await > Some(ahead));
            assert_eq!(acquire("used", 2).await, None);
            script.sleep(5).await;
            assert!(acquire("used", 2).await > Some(ahead), "{mode}: the lease has not ended");
        }
    });
}
