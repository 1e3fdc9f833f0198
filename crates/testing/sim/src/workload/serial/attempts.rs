//! Sends statements that use Paxos, and retries them at other nodes.

use crate::cluster::RunningNode;
use crate::table_options::SimConditions;
use crate::workload::client::SimClient;
use crate::workload::serial_log::LateRetry;
use crate::workload::statement::{self, UsingClause};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{Consistency, ErrorCode};

/// Maximum number of attempts of a statement with a request id.
const ATTEMPTS_MAX: usize = 4;
/// Maximum number of statements that a client sends again when the workload ends.
const LATE_RETRIES_MAX: usize = 2;
/// Timeouts of a run with faults, in milliseconds. The shortest often ends between two rounds.
const TIMEOUTS_MS: [u64; 5] = [20, 200, 500, 1000, 2000];
/// Timeout of a statement that must succeed, in milliseconds.
const LONG_TIMEOUT_MS: u64 = 5000;
/// Time after which a hot partition or counter is replaced with another.
const HOT_FOR: Nanos = 3 * SECOND;
/// Time limit for the final reads of a table.
const FINAL_READ_WITHIN: Nanos = 30 * SECOND;

/// One attempt of a statement.
pub(super) struct SerialAttempt {
    pub completed: Nanos,
    pub reply: Option<CqlReply>,
    /// Returns whether the statement may still be on its way to a proposer or in its queue.
    pub is_in_transit: Box<dyn Fn() -> bool + Send + Sync>,
}

impl SerialAttempt {
    pub fn succeeded(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.code().is_none())
    }

    fn is_timestamp_ahead(&self) -> bool {
        matches!(
            &self.reply,
            Some(CqlReply { body: Body::Error { code: ErrorCode::Invalid, message, .. }, .. })
                if message.contains("ahead of this node's clock")
        )
    }
}

/// Coordinators, consistency level and retries of a statement.
#[derive(Clone, Copy)]
pub(super) struct SerialRoute {
    /// Index of the data centre of all attempts; `None` for any.
    pub center: Option<usize>,
    pub level: Consistency,
    pub is_retried: bool,
}

impl SimClient {
    /// Picks one of `count` objects: mostly the one that is hot for now, so that the others' state can be purged.
    pub(super) fn pick_hot(&mut self, count: u32) -> u32 {
        let hot = self.workload.options.seed.wrapping_add(self.now() / HOT_FOR);
        let number = if self.rng.chance(0.7) { hot } else { self.rng.random() };
        u32::try_from(number % u64::from(count)).expect("the remainder is below the count")
    }

    /// Returns whether a majority of a data centre's replicas keeps a write through the run's faults.
    pub(super) fn has_durable_majority(&self, center: usize) -> bool {
        let options = &self.workload.options;
        options.replicas[center] >= if options.loses_disks() { 3 } else { 1 }
    }

    pub(super) fn draw_is_retried(&mut self, table: SimConditions) -> bool {
        self.rng.below(100) < table.retry_percent
    }

    /// Picks a running node, and prefers one that is ready.
    pub(super) fn node_in(&mut self, center: Option<usize>) -> Option<RunningNode> {
        let (cluster, any_state) = (&self.cluster, self.rng.chance(0.1));
        let machines: Vec<u32> = (0..cluster.len())
            .filter(|machine| center.is_none_or(|center| cluster.options.data_center_of(*machine) == center))
            .filter(|machine| {
                cluster.is_ready(*machine) || (any_state && cluster.running(*machine).is_some())
            })
            .collect();
        if machines.is_empty() { None } else { cluster.running(self.rng.pick(&machines)) }
    }

    /// Sends the statement that `text` makes from a `USING` clause. One with a request id is retried until it
    /// succeeds, and sometimes after that. Returns no attempts if there is no node to send it to. `index` is
    /// that of [`LateRetry`].
    pub(super) async fn attempt(
        &mut self,
        route: SerialRoute,
        index: Option<usize>,
        text: impl Fn(UsingClause<'_>) -> String,
    ) -> Result<Vec<SerialAttempt>, Violation> {
        let request = route.is_retried.then(|| self.workload.serial.lock().unique_number());
        let request = request.map(|number| statement::request_id(number as usize));
        let mut attempts = Vec::new();
        while let Some(running) = self.node_in(route.center) {
            let must_succeed = self.workload.options.faults == 0 || self.workload.is_over();
            let timeout_ms = if must_succeed { LONG_TIMEOUT_MS } else { self.rng.pick(&TIMEOUTS_MS) };
            let using =
                UsingClause { request: request.as_deref(), ..UsingClause::plain(route.level, timeout_ms) };
            let attempt = self.attempt_at(running, &text(using)).await?;
            let is_done = attempt.succeeded() && self.rng.chance(0.85);
            attempts.push(attempt);
            if is_done || !route.is_retried || attempts.len() == ATTEMPTS_MAX {
                break;
            }
            self.cluster.world.trace_event("serial: retried", &[]);
            self.cluster.world.sleep(self.rng.heavy_tail(MILLISECOND, 2 * SECOND)).await;
        }
        if route.is_retried
            && attempts.iter().any(SerialAttempt::succeeded)
            && self.late_retries.len() < LATE_RETRIES_MAX
            && self.rng.chance(0.3)
        {
            let using = UsingClause {
                request: request.as_deref(),
                ..UsingClause::plain(route.level, LONG_TIMEOUT_MS)
            };
            self.late_retries.push(LateRetry { text: text(using), center: route.center, index });
        }
        Ok(attempts)
    }

    pub(super) async fn attempt_at(
        &self,
        running: RunningNode,
        text: &str,
    ) -> Result<SerialAttempt, Violation> {
        let (world, host, process) = (&self.cluster.world, running.host, running.process);
        let is_ring_changing = running.node.view().layouts.len() > 1;
        let reply = self.execute(running, text).await;
        let is_executing = reply.is_none() && world.is_running(host, process);
        let is_forwarded = self.cluster.network.unhandled_requests(host);
        let is_in_transit = Box::new(move || is_executing || is_forwarded());
        let attempt = SerialAttempt { completed: self.now(), reply, is_in_transit };
        if attempt.succeeded() {
            if is_ring_changing {
                world.trace_event("serial: succeeded during a topology change", &[]);
            }
            return Ok(attempt);
        }
        self.count_failure(attempt.reply.as_ref());
        let rule = match attempt.reply.as_ref().and_then(CqlReply::code) {
            // A node whose clock is behind is right to reject a client's timestamp.
            _ if attempt.is_timestamp_ahead() && self.workload.options.skews_clocks() => return Ok(attempt),
            Some(ErrorCode::Syntax | ErrorCode::Invalid) => Rule::NODE_HEALTH,
            _ if self.workload.options.faults == 0 => Rule::FAILED_WITHOUT_FAULT,
            _ => return Ok(attempt),
        };
        Err(Violation { rule, message: format!("{text} failed: {:?}", attempt.reply) })
    }

    /// Pauses before a final read is retried, or fails if it has been tried for too long `since` the first time.
    pub(super) async fn pause_final_read(&self, since: Nanos, what: String) -> Result<(), Violation> {
        if self.now() > since + FINAL_READ_WITHIN {
            return Err(Violation { rule: Rule::NOT_HEALED, message: format!("{what} cannot be read") });
        }
        self.cluster.world.sleep(SECOND).await;
        Ok(())
    }
}
