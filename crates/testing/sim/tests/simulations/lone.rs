//! Tests of nodes that restart while most members are down.

use crate::script::{self, Script};
use dunlin_query::LONE_WARNING;
use dunlin_sim::options::SimOptions;
use dunlin_types::time::MILLISECOND;

const HOUR: i64 = 3_600_000_000;

fn insert(key: &str, value: &str, level: &str) -> String {
    format!("INSERT INTO ks.t (k, v) VALUES ('{key}', '{value}') USING CONSISTENCY {level}")
}

fn crash_all(script: &Script) {
    for machine in script.machines() {
        script.cluster.crash(machine, true);
    }
}

async fn start_lone(script: &Script, machine: u32) {
    script.start(machine).await;
    script.until("the node is lone", || script.node(machine).view().is_lone).await;
}

async fn start_the_rest(script: &Script) {
    for machine in script.machines() {
        script.cluster.start(machine);
    }
    script.wait_until_healthy().await;
}

/// Returns the sorted values of all rows and siblings.
async fn values(script: &Script, machine: u32, level: &str) -> Vec<String> {
    let reply = script.execute(machine, &format!("SELECT v FROM ks.t USING CONSISTENCY {level}")).await;
    let rows = reply.lines().filter_map(|line| line.strip_prefix("ROW\t"));
    let mut values: Vec<String> = rows.map(|value| value.trim_matches('\'').to_owned()).collect();
    values.sort();
    values
}

#[test]
fn writes_and_deletions_of_a_lone_node_outlast_the_grace_period() {
    for conflicts in ["siblings", "last_write_wins"] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, &insert("a", "old", "ALL")).await;
            crash_all(&script);
            start_lone(&script, 0).await;

            assert_eq!(values(&script, 0, "ONE").await, ["old"]);
            for level in ["ONE", "ANY"] {
                assert!(script.execute(0, &insert(level, level, level)).await.contains(LONE_WARNING));
            }
            script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ONE WHERE k = 'a'").await;
            let error = script.try_execute(0, &insert("b", "b", "QUORUM")).await.expect_err("no quorum");
            assert!(error.contains("UNAVAILABLE"), "{error}");

            script.sleep(10).await;
            script.cluster.compact(0, None);
            assert_eq!(script.node(0).time.steady(), None);

            start_the_rest(&script).await;
            script.sleep(10).await;
            assert!(!script.execute(0, "SELECT v FROM ks.t WHERE k = 'b'").await.contains(LONE_WARNING));
            script.cluster.crash(0, true);
            assert_eq!(values(&script, 1, "ONE").await, ["ANY", "ONE"]);
        });
    }
}

#[test]
fn minority_stays_lone_and_decides_no_condition() {
    script::run(script::options(5), "'dc1': 3", |script| async move {
        script.create_paxos_table().await;
        let owners = script.owners(0);
        crash_all(&script);
        start_lone(&script, owners[0]).await;
        start_lone(&script, owners[1]).await;
        script.sleep(5).await;

        let update = "UPDATE ks.t SET v = 'decided' WHERE k = 'a' IF EXISTS";
        for machine in [owners[0], owners[1]] {
            assert!(script.execute(machine, &insert("a", "plain", "QUORUM")).await.contains(LONE_WARNING));
            for statement in [update, "SELECT v FROM ks.t WHERE k = 'a' USING CONSISTENCY SERIAL"] {
                script.try_execute(machine, statement).await.expect_err("lone nodes do not vote");
            }
        }

        script.start(owners[2]).await;
        script.sleep(3).await;
        assert!(script.execute(owners[0], update).await.contains("ROW\ttrue"));
    });
}

#[test]
fn lone_node_with_a_wrong_clock_dates_nothing_until_it_is_corrected() {
    script::run(script::options(3), "'dc1': 3", |script| async move {
        script.execute(0, &insert("a", "old", "ALL")).await;
        script.execute(0, &insert("b", "expiring", "ALL AND TTL 600")).await;

        for micros in [HOUR, -HOUR] {
            crash_all(&script);
            script.set_clocks(&[0], micros);
            start_lone(&script, 0).await;

            assert_eq!(script.read(0, "ONE").await.as_deref(), Some("old"));
            for statement in [&insert("a", "wrong", "ONE"), "SELECT v FROM ks.t USING CONSISTENCY ONE"] {
                let error = script.try_execute(0, statement).await.expect_err("the clock is wrong");
                assert!(error.contains("confirms the clock"), "{error}");
            }
        }

        script.set_clocks(&[0], 0);
        script.execute(0, &insert("a", "new", "ONE")).await;
        start_the_rest(&script).await;
        assert_eq!(values(&script, 1, "ALL").await, ["expiring", "new"]);
    });
}

/// Regression: a restarted node that reached only a minority had no confirmed time, if gossip showed the others as
/// up.
#[test]
fn restarted_node_that_reaches_one_member_has_a_time() {
    script::run(script::options(5), "'dc1': 5", |script| async move {
        let cluster = &script.cluster;
        cluster.crash(0, true);
        for other in 2..5 {
            cluster.network.block(cluster.host(0), cluster.host(other));
            cluster.network.block(cluster.host(other), cluster.host(0));
        }

        script.start(0).await;
        script.sleep(10).await;

        assert_eq!(
            script.node(0).view().alive.len(),
            5,
            "that member passes on the heartbeats of the others"
        );
        script.execute(0, &insert("a", "expiring", "ONE AND TTL 600")).await;
    });
}

/// Starts the other nodes, and waits until the first has detected its rollback and is resynchronised.
async fn reveal_rollback(script: &Script) {
    start_the_rest(script).await;
    assert!(script.node(0).identity.was_rolled_back());
    script.until("it is resynchronised", || script.node(0).ranges.is_all_trusted()).await;
}

#[test]
fn rolled_back_lone_node_keeps_its_writes_and_resurrects_nothing() {
    for conflicts in ["siblings", "last_write_wins"] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, &insert("a", "deleted", "ALL")).await;
            let copy = script.cluster.disk(0).fs().fork();
            script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
            assert!(script.is_purged_within(script.at().table, 60).await);

            crash_all(&script);
            script.cluster.disk(0).fs().restore(&copy);
            start_lone(&script, 0).await;
            script.execute(0, &insert("b", "lone", "ONE")).await;
            script.sleep(5).await;

            reveal_rollback(&script).await;
            assert_eq!(values(&script, 1, "ALL").await, ["lone"]);
        });
    }
}

#[test]
fn rolled_back_lone_node_that_repeats_a_generation_repeats_no_dot() {
    let options = SimOptions { purge_margin_s: 240, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        script.recreate_table("siblings").await;
        script.cluster.crash(0, true);
        let copy = script.cluster.disk(0).fs().fork();
        let copied = script.cluster.world.now();

        start_the_rest(&script).await;
        let generation = script.node(0).identity.generation();
        for value in ["first", "second"] {
            script.execute(0, &insert("a", value, "ALL")).await;
        }
        script.sleep(2).await;

        // The machine's clock is put back together with its disk.
        crash_all(&script);
        script.cluster.disk(0).fs().restore(&copy);
        script.set_clocks(&[0], -((script.cluster.world.now() - copied) as i64) / 1000);
        start_lone(&script, 0).await;
        assert_eq!(script.node(0).identity.generation(), generation);
        script.execute(0, &insert("a", "lone", "ONE")).await;

        reveal_rollback(&script).await;
        assert_eq!(values(&script, 1, "ALL").await, ["lone", "second"]);
    });
}

#[test]
fn lone_node_reads_the_clocks_as_soon_as_a_partition_heals() {
    for phase_ms in [0, 500, 1000, 1500] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            let cluster = &script.cluster;
            cluster.crash(0, true);
            for other in 1..3 {
                cluster.network.block(cluster.host(0), cluster.host(other));
                cluster.network.block(cluster.host(other), cluster.host(0));
            }
            start_lone(&script, 0).await;
            cluster.world.sleep(phase_ms * MILLISECOND).await;

            cluster.network.heal();
            // A write waits for a confirmed time for half of its timeout.
            for _ in 0..60 {
                script.execute(0, &insert("a", "new", "ONE AND TIMEOUT 1s")).await;
                cluster.world.sleep(50 * MILLISECOND).await;
            }
        });
    }
}
