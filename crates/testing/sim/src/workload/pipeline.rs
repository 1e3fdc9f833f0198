//! Pipelined statements without causal contexts on one row, checked against a sequential model.
//!
//! Each round picks a new row and sends several writes and a read at QUORUM on one connection, without
//! waiting for responses. If all succeed, the read must return exactly the model's row. A write to one cell
//! then goes through another node at level ONE, where it may reach a stale replica; it must not resurrect the
//! other cell if that was deleted.

use super::client::SimClient;
use super::statement::{self, UsingClause};
use super::{KEYSPACE, PIPELINE_TABLE, RECONNECT, TIMEOUTS_MS};
use crate::cluster::RunningNode;
use crate::planted::edge;
use dunlin_check::oracle::{Rule, Violation, WriteOutcome};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;

/// Maximum number of writes after the first write in one round of pipelined statements.
const WRITES_MAX: u64 = 4;

/// The cells `a` and `b` of a row.
type PipelineCells = [Option<String>; 2];

/// Statements of one pipelined round, and the row that they must produce.
struct PipelineRound {
    key: String,
    statements: Vec<String>,
    expected: PipelineCells,
}

impl SimClient {
    /// Pipelines statements on one new row after another, until the workload ends or a result is wrong;
    /// returns that violation.
    pub async fn pipeline_rows(mut self) -> Option<Violation> {
        let mut number = 0;
        while !self.workload.is_over() {
            number += 1;
            self.workload.enter();
            let violation = self.run_round(number).await;
            self.workload.leave();
            if violation.is_some() && self.guarantees_order() {
                return violation;
            }
            self.cluster.world.sleep(RECONNECT + self.rng.below(3 * SECOND)).await;
        }
        None
    }

    /// Returns whether, in this run, a QUORUM write must supersede the earlier QUORUM writes of its key; see
    /// [`dunlin_check::oracle::CheckAssumptions::in_real_time`].
    fn guarantees_order(&self) -> bool {
        let options = &self.workload.options;
        self.cluster.disks_lost() == 0
            && !options.sloppy
            && !(options.skews_clocks() && options.purges_tombstones())
    }

    async fn run_round(&mut self, number: u64) -> Option<Violation> {
        let PipelineRound { key, mut statements, expected } = self.draw_round(number);
        statements.push(self.select(&key));
        let running = self.node()?;
        let mut replies = self.execute_pipelined(running, statements.clone()).await?;
        let shown = rows_of(replies.pop()?)?;
        if !replies
            .iter()
            .all(|reply| matches!(statement::write_outcome(reply, 0), WriteOutcome::Acknowledged(_)))
        {
            return None;
        }
        self.cluster.world.trace_event("pipeline acknowledged", &[]);
        let rows = Vec::from_iter(Some(expected.clone()).filter(|cells| cells.iter().any(Option::is_some)));
        if shown != rows {
            let message =
                format!("pipelining {statements:?} on one connection returned {shown:?} instead of {rows:?}");
            return Some(Violation { rule: Rule::PIPELINE_ORDER, message });
        }
        if expected[0].is_some() {
            return None;
        }
        let using = self.using(Consistency::One);
        let running = self.node()?;
        let update = format!("UPDATE {KEYSPACE}.{PIPELINE_TABLE} {using} SET b = 'last' WHERE k = '{key}';");
        self.execute(running, &update).await?;
        self.cluster.world.sleep(self.rng.heavy_tail(0, SECOND)).await;
        let (running, select) = (self.node()?, self.select(&key));
        let shown = rows_of(self.execute(running, &select).await?)?;
        self.cluster.world.trace_event("deleted cell read", &[]);
        shown.iter().any(|[a, _]| a.is_some()).then(|| Violation {
            rule: Rule::CELL_RESTORED,
            message: format!("after {statements:?}, {update:?} resurrected the deleted cell: {shown:?}"),
        })
    }

    fn draw_round(&mut self, number: u64) -> PipelineRound {
        let (key, table) = (format!("p{number}"), format!("{KEYSPACE}.{PIPELINE_TABLE}"));
        let mut round = PipelineRound { key: key.clone(), statements: Vec::new(), expected: [None, None] };
        for step in 0..2 + self.rng.below(WRITES_MAX) {
            let (using, value) = (self.using(Consistency::Quorum), format!("v{step}"));
            let [a, b] = &mut round.expected;
            // No INSERT: its marker would keep a row without cells visible.
            let text = match if step == 0 { 0 } else { self.rng.below(5) } {
                0 => {
                    (*a, *b) = (Some(value.clone()), Some(value.clone()));
                    format!("UPDATE {table} {using} SET a = '{value}', b = '{value}'")
                }
                1 => format!("UPDATE {table} {using} SET a = '{}'", a.insert(value)),
                2 => format!("UPDATE {table} {using} SET b = '{}'", b.insert(value)),
                3 => {
                    *a = None;
                    format!("DELETE a FROM {table} {using}")
                }
                _ => {
                    (*a, *b) = (None, None);
                    format!("DELETE FROM {table} {using}")
                }
            };
            round.statements.push(format!("{text} WHERE k = '{key}';"));
        }
        round
    }

    fn using(&mut self, level: Consistency) -> String {
        UsingClause::plain(level, self.rng.pick(&TIMEOUTS_MS)).text()
    }

    fn select(&mut self, key: &str) -> String {
        let using = self.using(Consistency::Quorum);
        format!("SELECT a, b FROM {KEYSPACE}.{PIPELINE_TABLE} WHERE k = '{key}' {using};")
    }

    /// Sends statements on one connection without waiting for responses. Returns `None` unless all responses
    /// arrive.
    async fn execute_pipelined(
        &mut self,
        running: RunningNode,
        statements: Vec<String>,
    ) -> Option<Vec<CqlReply>> {
        let (node, host, port) = (running.node.clone(), running.host, self.cluster.pick_port(&running));
        let worker = port.worker;
        let (world, workload) = (self.cluster.world.clone(), self.workload.clone());
        let is_native = workload.options.logs_in() || self.rng.chance(0.5);
        let replies = async move {
            match edge::execute_unordered(workload.options.planted, &node.workers[worker], &statements).await
            {
                Some(replies) => replies,
                None if is_native => {
                    workload.driver.pipeline(&world, host, &port, workload.options.mode, &statements).await
                }
                None => port.pipeline_text(&statements).await,
            }
        };
        let replies = self.run_in_process(&running, worker, replies);
        drop(running);
        replies.await
    }
}

/// Returns the rows of a successful read.
fn rows_of(reply: CqlReply) -> Option<Vec<PipelineCells>> {
    let Body::Rows { rows, .. } = reply.body else { return None };
    Some(rows.iter().map(|row| [0, 1].map(|at| row[at].to_text().map(String::from))).collect())
}
