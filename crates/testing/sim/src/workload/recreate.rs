//! Recreate scenario: a populated table is dropped while a machine is down. It is used through that machine as soon as
//! that restarts, and is created again once the machine reports it as missing.
//!
//! Invariant: if a node starts after all running nodes and a majority of every data center know of the
//! drop, it returns no row of the old table and loses no write that it acknowledged. This does not cover a
//! node that keeps running while partitioned, one that starts next to such a node, or a lone node; none of them
//! can know about the change.

use super::client::SimClient;
use super::{KEYSPACE, Recreated, TIMEOUTS_MS};
use crate::cluster::SimCluster;
use crate::fault::SimFault;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_cql::{Body, CqlReply};
use dunlin_ring::{Layout, Member};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{Consistency, ErrorCode, Key};
use std::sync::Arc;

/// Number of rows written to the old table.
const OLD_ROWS: usize = 4;
/// Time for which statements are sent to the restarted node, after its first successful response, to look for
/// rows of the dropped table.
const PROBE_DURATION: Nanos = 3 * SECOND;
/// Time limit for the restarted machine's first successful response.
const FIRST_RESPONSE_TIMEOUT: Nanos = 20 * SECOND;
/// Consistency levels for the statements sent to the restarted node. ONE is favoured, because the node then
/// need not consult a better-informed peer.
const LEVELS: [Consistency; 6] = [
    Consistency::One,
    Consistency::One,
    Consistency::One,
    Consistency::Two,
    Consistency::Quorum,
    Consistency::All,
];

impl SimClient {
    /// Drops a table while `machine` is down, recreates and uses the table after its restart, and
    /// returns the violations found. With `isolate`, the machine is partitioned for a while after it
    /// restarts.
    pub async fn recreate(
        mut self,
        number: u32,
        machine: u32,
        downtime: Nanos,
        isolate: bool,
    ) -> Vec<Violation> {
        let table = format!("again{number}");
        if !self.execute_elsewhere(machine, &create(&table)).await {
            return Vec::new();
        }
        for row in 0..OLD_ROWS {
            let insert = format!("INSERT INTO {KEYSPACE}.{table} (k, v) VALUES ('old{row}', 'old');");
            self.execute_elsewhere(machine, &insert).await;
        }
        // A fault injected after healing would never be reverted.
        if self.cluster.is_healed() {
            return Vec::new();
        }
        self.cluster.inject(SimFault::Kill { machine, lasts: downtime });
        let drop = format!("DROP TABLE {KEYSPACE}.{table};");
        if !self.execute_elsewhere(machine, &drop).await {
            return Vec::new();
        }
        while !is_dropped(&self.cluster, &table) {
            if self.workload.is_over() {
                return Vec::new();
            }
            self.cluster.world.sleep(10 * MILLISECOND).await;
        }
        // Probe only later processes: an earlier one may have kept running while partitioned.
        let process = self.cluster.next_process(machine);
        if isolate && !self.cluster.is_healed() {
            self.cluster.inject(SimFault::Isolate { machine, lasts: downtime });
        }
        self.cluster.start_later(machine, 0);
        self.cluster.world.trace_event("table recreated", &[u64::from(machine)]);
        self.probe(machine, process, table).await
    }

    /// Executes a statement on a node other than `machine`, and returns whether it succeeded.
    async fn execute_elsewhere(&mut self, machine: u32, text: &str) -> bool {
        let mut others: Vec<u32> = (0..self.cluster.len()).filter(|other| *other != machine).collect();
        others.retain(|other| self.cluster.running(*other).is_some());
        if others.is_empty() || self.workload.is_over() {
            return false;
        }
        let Some(running) = self.cluster.running(self.rng.pick(&others)) else { return false };
        self.workload.enter();
        let reply = self.execute(running, text).await;
        self.workload.leave();
        reply.is_some_and(|reply| reply.code().is_none())
    }

    async fn probe(mut self, machine: u32, process: u32, table: String) -> Vec<Violation> {
        let (mut violations, mut keys) = (Vec::new(), Vec::new());
        let mut is_created = false;
        let mut until = self.now() + FIRST_RESPONSE_TIMEOUT;
        for number in 0.. {
            self.cluster.world.sleep(self.rng.below(4 * MILLISECOND)).await;
            if self.workload.is_over() || self.now() > until {
                break;
            }
            let Some(running) = self.cluster.running(machine).filter(|r| r.process >= process) else {
                continue;
            };
            let level = self.rng.pick(&LEVELS);
            let using = format!("USING CONSISTENCY {level} AND TIMEOUT {}ms", self.rng.pick(&TIMEOUTS_MS));
            let writes = self.rng.chance(0.5);
            let text = if writes {
                format!("INSERT INTO {KEYSPACE}.{table} (k, v) VALUES ('new{number}', 'new') {using};")
            } else {
                format!("SELECT k FROM {KEYSPACE}.{table} {using};")
            };
            let views = running.node.membership.views().clone();
            let was_lone = views.peek().is_lone;
            self.workload.enter();
            let reply = self.execute(running, &text).await;
            self.workload.leave();
            if reply.as_ref().is_some_and(|reply| reply.code() == Some(ErrorCode::Invalid)) {
                is_created |= self.execute_elsewhere(machine, &create(&table)).await;
            }
            let Some(reply) = reply.filter(|reply| reply.code().is_none()) else { continue };
            if was_lone || views.peek().is_lone {
                continue;
            }
            until = until.min(self.now() + PROBE_DURATION);
            if writes {
                keys.push(
                    Key::new(format!("new{number}").into_bytes())
                        .expect("a short non-empty text is a valid key"),
                );
            } else if let Some(row) = old_row(&reply) {
                let name = machine + 1;
                let message = format!(
                    "restarted node n{name} returned {row:?} from the dropped table {table} at level \
                     {level}"
                );
                violations.push(Violation { rule: Rule::DROPPED_VALUE_READ, message });
                break;
            }
        }
        if is_created {
            self.workload.note_recreated(Recreated { table, keys });
        }
        violations
    }
}

fn create(table: &str) -> String {
    format!("CREATE TABLE {KEYSPACE}.{table} (k text PRIMARY KEY, v text);")
}

/// Returns whether a node that starts now must learn of the drop: a majority of every data center lacks
/// the table, and no running node still has it.
fn is_dropped(cluster: &SimCluster, table: &str) -> bool {
    let views: Vec<_> = cluster.running_all().iter().map(|running| running.node.view()).collect();
    let has_drop = |member: &&Member| {
        views.iter().any(|view| view.me == member.host && view.schema.has_table_entry(KEYSPACE, table))
    };
    let knows_everywhere = |layout: &Arc<Layout>| {
        layout.members.iter().all(|member| {
            let local = || layout.members.iter().filter(|other| other.data_center == member.data_center);
            local().filter(has_drop).count() > local().count() / 2
        })
    };
    views.iter().all(|view| view.schema.table(KEYSPACE, table).is_none())
        && views
            .iter()
            .filter_map(|view| view.newest_layout())
            .max_by_key(|l| l.version)
            .is_some_and(knows_everywhere)
}

/// Returns the key of a row in the reply that existed only in the old table, if any.
fn old_row(reply: &CqlReply) -> Option<String> {
    let Body::Rows { rows, .. } = &reply.body else { return None };
    let keys = rows.iter().filter_map(|row| row.first()?.to_text());
    keys.into_iter().find(|key| key.starts_with("old")).map(String::from)
}
