//! Integration tests of clients that write faster than nodes flush and compact.

use crate::hub::{Hub, environment, run};
use crate::support::{address, config, now, ok, sleep, start_cluster, until, warns};
use dunlin_node::Node;
use dunlin_server::admin::AdminApi;
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{ErrorCode, TokenRange};
use futures::future::{join, join_all};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);

/// Starts nodes without scheduled repair, and with the table `dunlin.t` beside `dunlin.kv`, which has siblings.
async fn cluster(count: u16) -> (Arc<Hub>, Vec<Arc<Node>>) {
    let hub = Arc::new(Hub::default());
    let disks: Vec<_> = (0..count).map(|_| MemFs::new()).collect();
    let config = |i| {
        let mut config = config(i, count);
        config.limits.statements = 128;
        config.repair.interval_s = 0;
        config
    };
    let nodes = start_cluster(&hub, &disks, config).await;
    let table = "dunlin.t (key text PRIMARY KEY, value text) WITH conflicts = 'last_write_wins'";
    ok(&nodes[0], &format!("CREATE TABLE {table}")).await;
    (hub, nodes)
}

/// Runs `work` while the disks of these nodes stop for 20 ms after every few operations. One commit covers any number of
/// writes, but a flush or compaction needs many steps.
async fn with_slow_disks<T>(hub: &Hub, nodes: &[u16], work: impl Future<Output = T>) -> T {
    let hang = |hangs| nodes.iter().for_each(|i| hub.hang_disk(address(*i), hangs));
    let stutter = async {
        loop {
            hang(true);
            sleep(20 * MS).await;
            hang(false);
            sleep(MS / 2).await;
        }
    };
    let result = tokio::select! { biased; result = work => result, () = stutter => unreachable!() };
    hang(false);
    result
}

/// Returns a statement that writes 4 KiB which do not compress.
fn insert(table: &str, key: usize, suffix: &str) -> String {
    let mut value = String::new();
    for _ in 0..256 {
        write!(value, "{:016x}", environment().runtime.below(u64::MAX)).expect("a string accepts any text");
    }
    format!("INSERT INTO dunlin.{table} (key, value) VALUES ('k{key}', '{value}') {suffix}")
}

/// Executes `count` statements, `clients` at a time, which must all succeed. Returns their durations in ascending order.
async fn execute_all(
    node: &Node,
    (clients, count): (usize, usize),
    statement: impl Fn(usize) -> String,
) -> Vec<Duration> {
    let client = async |first: usize| {
        let mut durations = Vec::new();
        for number in (first..count).step_by(clients) {
            let started = now();
            let reply = node.session().execute(&statement(number)).await;
            assert_eq!(reply.code(), None, "{reply:?}");
            durations.push(now().since(started));
        }
        durations
    };
    let mut durations = join_all((0..clients).map(client)).await.concat();
    durations.sort();
    durations
}

fn rows(node: &Node, table: &str) -> u64 {
    let table = node.view().schema.table("dunlin", table).expect("the table").id;
    node.store.engine().digest(table, TokenRange::ALL).expect("a readable table").entries
}

#[test]
fn conditional_writes_and_batches_are_delayed_and_not_rejected() {
    let kinds: [fn(usize) -> String; 2] = [
        |key| insert("t", key, "IF NOT EXISTS"),
        |key| {
            format!(
                "BEGIN BATCH {}; DELETE FROM dunlin.kv WHERE key = 'a{key}'; APPLY BATCH",
                insert("t", key, "")
            )
        },
    ];
    for (kind, statement) in kinds.into_iter().enumerate() {
        run(async {
            let (hub, nodes) = cluster(2).await;
            with_slow_disks(&hub, &[1, 2], execute_all(&nodes[0], (64, 750), statement)).await;
            let delayed: u64 = nodes.iter().map(|node| node.store.backpressure().stats().delayed).sum();
            assert!(delayed > 50, "kind {kind}: {delayed}");
        });
    }
}

#[test]
fn delayed_writes_wait_for_admission_and_do_not_hold_up_reads() {
    run(async {
        let (hub, nodes) = cluster(1).await;
        let node = &*nodes[0];
        let read = |_| "SELECT * FROM dunlin.t WHERE key = 'absent'".to_owned();
        let work = async {
            execute_all(node, (64, 500), |key| insert("t", key, "")).await;
            let writes = execute_all(node, (200, 600), |key| insert("t", 500 + key, ""));
            join(writes, async {
                until("a queue", || node.admission().waiting > 100).await;
                execute_all(node, (8, 80), read).await
            })
            .await
        };
        let (writes, reads) = with_slow_disks(&hub, &[1], work).await;

        assert!(writes[450] > 500 * MS, "longer than the usual wait for admission: {:?}", writes[450]);
        assert!(reads[reads.len() - 1] < 100 * MS, "{reads:?}");
        assert!(warns(&nodes[0], "compaction backlog in dunlin.t"));
        let metrics = AdminApi::new(nodes[0].clone(), None, None).metrics();
        assert!(metrics.contains("dunlin_backpressure_rejected_total 0"));
        assert!(!metrics.contains("dunlin_backpressure_delayed_total 0"));
    });
}

#[test]
fn write_that_cannot_wait_is_overloaded_and_never_applied() {
    run(async {
        let (hub, nodes) = cluster(1).await;
        let node = &*nodes[0];
        ok(node, "DELETE FROM dunlin.t WHERE key = 'adds the Paxos table' IF EXISTS").await;
        for (table, condition) in [("t", ""), ("kv", ""), ("t", "IF NOT EXISTS")] {
            let before = rows(node, table);
            let statement = |key| insert(table, before as usize + key, "");
            let impatient = async {
                until("waiting writes", || node.store.backpressure().stats().waiting > 30).await;
                let statement = insert(table, usize::MAX, &format!("{condition} USING TIMEOUT 10ms"));
                node.session().execute(&statement).await
            };
            let work = join(execute_all(node, (60, 900), statement), impatient);
            let (_, reply) = with_slow_disks(&hub, &[1], work).await;

            assert_eq!(
                (reply.code(), reply.field("applied")),
                (Some(ErrorCode::Overloaded), Some("no")),
                "{reply:?}"
            );
            assert_eq!(rows(node, table), before + 900);
        }
    });
}

#[test]
fn slow_replica_does_not_slow_a_quorum_and_gets_hints() {
    for (table, coordinator) in [("t", 0), ("t", 2), ("kv", 2)] {
        run(async {
            let (hub, nodes) = cluster(3).await;
            let statement = |key| insert(table, key, "USING CONSISTENCY QUORUM AND TIMEOUT 200ms");
            let work = async {
                let durations = execute_all(&nodes[coordinator], (4, 600), statement).await;
                sleep(1000 * MS).await;
                durations
            };
            let durations = with_slow_disks(&hub, &[3], work).await;

            let slow = nodes[2].store.backpressure().stats();
            assert!(slow.rejected > 50, "{table} through node {coordinator}: {slow:?}");
            assert!(durations[540] < 10 * MS, "{table} through node {coordinator}: {:?}", durations[540]);
            assert!(warns(&nodes[0], "compaction backlog on n3"));
            until("the handoff", || nodes.iter().all(|node| node.hints.count() == 0)).await;
            assert_eq!(rows(&nodes[2], table), 600);
        });
    }
}
