//! Tests of the guarantees that hold when wall clocks are off by hours.

use crate::script::{self, Script};
use dunlin_check::oracle::TableMode;
use dunlin_replication::message::ReplicaRequest;
use dunlin_sim::bug::Bug;
use dunlin_sim::cli::run_all;
use dunlin_sim::fault::{PlannedFault, SimFault};
use dunlin_sim::fault_kinds::KINDS;
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::{SimPlan, run};
use dunlin_types::time::{Nanos, SECOND};

const MONTH: i64 = 30 * 86_400_000_000;

/// Returns the violations from a few seeds whose only faults are clock jumps: on one machine if `gentle`,
/// otherwise on any.
fn violations(mode: TableMode, gentle: bool, planted: Option<Bug>) -> Vec<String> {
    let jumps =
        KINDS.iter().position(|kind| *kind == "clock-jump").expect("clock-jump must be a known fault kind");
    let plan = |seed| {
        let drawn = SimOptions::draw(seed, planted);
        SimPlan::from_options(SimOptions {
            mode,
            gentle,
            hints_only: false,
            sloppy: false,
            gc_grace_s: 864_000,
            nodes: 3,
            replicas: [3, 0],
            expiring: 0.5,
            buffered: 0.0,
            fault_kinds: vec![jumps],
            faults: 10,
            ..drawn
        })
    };
    let mut found = Vec::new();
    run_all(1..=4, 2, plan, |seed, report| {
        found.extend(report.violations.iter().map(|violation| format!("seed {seed}: {violation}")));
        true
    });
    found
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn last_write_wins_loses_no_write_to_a_fast_clock() {
    assert_eq!(violations(TableMode::LastWriteWins, false, None), [""; 0]);
    let found = violations(TableMode::LastWriteWins, false, Some(Bug::NewerWriteIgnored));
    assert!(!found.is_empty(), "the oracle must detect the planted bug");
}

#[test]
fn restart_with_a_wrong_clock_causes_no_violation() {
    check_restart_with_a_wrong_clock(12 * SECOND);
}

/// A node is killed, and its clock is off by hours when it restarts after 8 s.
fn check_restart_with_a_wrong_clock(duration_max: Nanos) {
    const HOURS: i64 = 5 * 3_600_000_000;
    for (seed, mode, micros) in [(1, TableMode::LastWriteWins, HOURS), (2, TableMode::Siblings, -HOURS)] {
        let drawn = SimOptions::draw(seed, None);
        let duration = drawn.duration.min(duration_max);
        let options = SimOptions { mode, nodes: 4, replicas: [3, 0], gc_grace_s: 864_000, duration, ..drawn };
        let faults = [
            PlannedFault { at: 2 * SECOND, fault: SimFault::Kill { machine: 1, lasts: 6 * SECOND } },
            PlannedFault { at: 5 * SECOND, fault: SimFault::ClockJump { machine: 1, micros } },
        ];
        let report = run(&SimPlan { options, faults: faults.to_vec() });
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn one_wrong_clock_does_not_shift_expiry() {
    assert_eq!(violations(TableMode::Siblings, true, None), [""; 0]);
}

fn has_snapshot(script: &Script, machine: u32) -> bool {
    !script.node(machine).store.engine().snapshots().expect("the disk works").is_empty()
}

/// Drops a table that has a row, so that every node takes an automatic snapshot.
async fn drop_a_table(script: &Script) {
    script.execute(0, "CREATE TABLE ks.old (k text PRIMARY KEY, v text)").await;
    script.execute(0, "INSERT INTO ks.old (k, v) VALUES ('a', 'b') USING CONSISTENCY ALL").await;
    script.execute(0, "DROP TABLE ks.old").await;
    script.until("all have a snapshot", || (0..3).all(|machine| has_snapshot(script, machine))).await;
}

#[test]
fn start_with_a_wrong_clock_deletes_nothing_and_ends_no_lease() {
    for micros in [MONTH, -MONTH] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            let take = |key: u32| {
                format!("INSERT INTO ks.t (k, v) VALUES ('{key}', 'v') IF NOT EXISTS USING TTL 600")
            };
            drop_a_table(&script).await;
            for key in 0..10 {
                script.execute(0, &take(key)).await;
            }
            script.cluster.crash(1, false);
            script.cluster.crash(2, false);
            script.set_clocks(&[2], micros);
            script.start(2).await;
            script.sleep(15).await;
            for key in 0..10 {
                assert!(script.execute(0, &take(key)).await.contains("ROW\tfalse"));
            }
            let expiring = "INSERT INTO ks.t (k, v) VALUES ('a', 'v') USING TTL 600";
            let error = script.try_execute(2, expiring).await.expect_err("the time is not confirmed");
            assert!(error.contains("confirms the clock"), "{error}");
            assert!(has_snapshot(&script, 2));
        });
    }
}

#[test]
fn start_with_a_clock_that_is_ahead_drops_no_hint() {
    let options = SimOptions { repair_interval_s: 0, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 86400").await;
        script.cluster.crash(1, false);
        script.sleep(15).await;
        script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'hinted')").await;
        script.sleep(15).await;
        script.cluster.crash(0, false);
        script.cluster.crash(2, false);
        script.set_clocks(&[0], MONTH);
        script.start(0).await;
        script.start(1).await;
        script.sleep(10).await;
        script.start(2).await;
        let table = script.at().table;
        script.until("the hint is delivered", || script.records(1, table) == 1).await;
    });
}

#[test]
fn forward_step_of_all_clocks_deletes_nothing() {
    const INCREMENT: &str =
        "UPDATE ks.c USING REQUEST '6f1c0c1e-8a55-4c0b-9d53-0a1b2c3d4e5f' SET n = n + 1 WHERE k = 'a'";
    for cuts_power in [false, true] {
        let options = SimOptions { clock_step_hold_s: 86_400, ..script::options(3) };
        script::run(options, "'dc1': 3", move |script| async move {
            drop_a_table(&script).await;
            script
                .execute(0, "CREATE TABLE ks.c (k text PRIMARY KEY, n counter) WITH gc_grace_seconds = 0")
                .await;
            script.execute(0, INCREMENT).await;
            script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'kept') USING TTL 86400").await;
            script.set_clocks(&script.machines(), MONTH);
            if cuts_power {
                script.restart_all().await;
            }
            for _ in 0..4 {
                script.sleep(5).await;
                for machine in script.machines() {
                    script.cluster.compact(machine, None);
                }
            }
            script.execute(0, INCREMENT).await;
            script.set_clocks(&script.machines(), 0);
            script.sleep(5).await;
            let total = script.execute(0, "SELECT n FROM ks.c WHERE k = 'a' USING CONSISTENCY QUORUM").await;
            assert!(total.lines().any(|line| line.split('\t').take(2).eq(["ROW", "1"])), "{total}");
            assert_eq!(script.read(0, "ALL").await.as_deref(), Some("kept"));
            assert!((0..3).all(|machine| has_snapshot(&script, machine)));
        });
    }
}

/// Returns the seconds by which a node's steady time is behind its cluster time.
fn lag_s(script: &Script, machine: u32) -> u64 {
    let node = script.node(machine);
    let steady = node.time.steady().expect("the time is confirmed");
    node.runtime.wall().0.saturating_sub(steady.micros().0) / 1_000_000
}

#[test]
fn node_that_joins_after_a_forward_step_does_not_follow_it() {
    let options = SimOptions { clock_step_hold_s: 86_400, joiners: 1, ..script::options(3) };
    script::run(options, "'dc1': 1", |script| async move {
        script.sleep(2).await;
        script.set_clocks(&[0, 1, 2, 3], MONTH);
        script.start(3).await;
        script.sleep(10).await;
        assert!(lag_s(&script, 3) > 29 * 86_400);
    });
}

#[test]
fn node_that_was_down_catches_up_with_the_steady_time_of_the_others() {
    let options = SimOptions { clock_step_hold_s: 86_400, repair_interval_s: 0, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        script.sleep(2).await;
        script.cluster.crash(2, false);
        script.sleep(150).await;
        script.start(2).await;
        script.sleep(5).await;
        assert_eq!(lag_s(&script, 2), 0);
    });
}

/// Regression: a hint from while all clocks were ahead resurrected a row.
#[test]
fn hint_from_a_time_when_all_clocks_were_ahead_resurrects_no_row() {
    let options = SimOptions { clock_step_hold_s: 86_400, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        let (table, timestamp) = (script.at().table, script.now().0);
        script.set_clocks(&script.machines(), MONTH);
        script.sleep(5).await;
        script.set_filter(|envelope| {
            !matches!(envelope.request, ReplicaRequest::Merge(_) | ReplicaRequest::Hints(_))
        });
        let using = format!("USING CONSISTENCY ONE AND TIMESTAMP {timestamp}");
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 20").await;
        script.execute(0, &format!("INSERT INTO ks.t (k, v) VALUES ('a', 'deleted') {using}")).await;
        script.sleep(1).await;
        script.set_clocks(&script.machines(), 0);
        script.set_filter(|envelope| !matches!(envelope.request, ReplicaRequest::Hints(_)));
        script.sleep(5).await;
        let using = format!("USING CONSISTENCY ALL AND TIMESTAMP {}", script.now().0);
        script.execute(0, &format!("DELETE FROM ks.t {using} WHERE k = 'a'")).await;
        assert!(script.is_purged_within(table, 120).await);

        script.set_filter(|_| true);
        script.until("the hints have arrived", || script.node(0).hints.count() == 0).await;
        assert_eq!(script.read(0, "ALL").await, None);
    });
}

/// `cargo xtask check` skips this module.
mod nightly {
    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn restart_with_a_wrong_clock_causes_no_violation_in_a_long_run() {
        super::check_restart_with_a_wrong_clock(u64::MAX);
    }
}
