//! Simulated workload client: how it reaches the nodes, and its schema changes.

use super::serial_log::LateRetry;
use super::session::execute_in_session;
use super::statement;
use super::{CLIENT_TIMEOUT, KEYSPACE, RECONNECT, Workload};
use crate::cluster::{RunningNode, SimCluster};
use crate::options::Protocols;
use crate::planted::{self, edge};
use crate::random::RandomPurpose;
use dunlin_check::oracle::{KeyId, ReplicationFactors, Rule, TableMode, Violation, WriteOutcome};
use dunlin_check::workload::Tokens;
use dunlin_cql::CqlReply;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{Nanos, SECOND};
use futures::future::{Either, FutureExt, select};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Simulated client that issues statements and records their outcomes.
pub struct SimClient {
    pub(super) cluster: Arc<SimCluster>,
    pub(super) workload: Arc<Workload>,
    pub(super) rng: SeededRng,
    pub(super) tokens: Tokens,
    /// Tokens of upserts to rows of several cells, and of the writes that followed them without a read. After a conflict,
    /// they cover only those writes, so a deletion with one would leave the other cells as a row without a value.
    pub(super) unread_tokens: BTreeSet<String>,
    /// Conditional statements and increments to send again when the workload ends.
    pub(super) late_retries: Vec<LateRetry>,
    is_native: bool,
    /// Violations detected directly from invalid replies.
    pub(super) violations: Vec<Violation>,
}

impl SimClient {
    /// Creates the client with the given number, which selects its random stream and its protocol.
    pub fn new(cluster: Arc<SimCluster>, workload: Arc<Workload>, number: u32) -> SimClient {
        let rng = SeededRng::new(cluster.world.seed(), RandomPurpose::Client(number));
        let is_native = workload.options.clients_use != Protocols::Text && !number.is_multiple_of(3);
        SimClient {
            cluster,
            workload,
            rng,
            is_native,
            tokens: Tokens::default(),
            unread_tokens: BTreeSet::new(),
            late_retries: Vec::new(),
            violations: Vec::new(),
        }
    }

    /// Makes this a client of the text protocol, whose responses have contexts and every sibling.
    pub(super) fn use_text_protocol(&mut self) {
        self.is_native = false;
    }

    /// Creates the workload's keyspace, tables and role, retrying failed statements.
    ///
    /// # Errors
    ///
    /// Returns the statement and its last reply if it has not succeeded within `within`.
    pub async fn create_schema(&mut self, within: Nanos) -> Result<(), String> {
        let options = &self.workload.options;
        let conflicts = match options.mode {
            TableMode::Siblings => "siblings",
            TableMode::LastWriteWins => "last_write_wins",
        };
        let deadline = self.now() + within;
        for text in statement::schema(options, conflicts).into_iter().chain(statement::roles(options)) {
            loop {
                let reply = match self.node() {
                    Some(running) => self.execute(running, &text).await,
                    None => None,
                };
                match reply {
                    Some(reply) if reply.code().is_none() => break,
                    other if self.now() > deadline => return Err(format!("{text}: {other:?}")),
                    _ => self.cluster.world.sleep(RECONNECT).await,
                }
            }
        }
        Ok(())
    }

    /// Picks a random key from those that the workload currently uses.
    pub(super) fn key(&mut self) -> KeyId {
        let first = self.workload.first_key(self.now());
        first + self.rng.below(u64::from(self.workload.options.rows_in_use())) as KeyId
    }

    /// Executes the statements of the schema change selected by `number`, each on a random node. Errors are
    /// acceptable outcomes.
    pub async fn change_schema(mut self, number: u64) {
        for text in statement::schema_change(number) {
            let Some(running) = self.node() else { return };
            let reply = self.execute(running, &text).await;
            if reply.is_some_and(|reply| reply.code().is_none()) {
                self.cluster.world.trace_event("schema statement executed", &[number]);
            }
        }
    }

    /// Temporarily reduces the keyspace's replication factor by one.
    ///
    /// It is never increased, because earlier writes would then guarantee less than the checker assumes. At
    /// least one replica must survive the disk losses of the run.
    pub async fn reduce_replication(mut self) {
        let options = &self.workload.options;
        let (copies, least) =
            (options.replicas, 2 + if options.loses_disks() { options.data_loss_machines } else { 0 });
        let mut fewer = copies;
        let most = if copies[1] > copies[0] { 1 } else { 0 };
        // With two replicas per data center QUORUM overlaps LOCAL_QUORUM; with one fewer it does not.
        let promises_less = copies == [2, 2];
        if options.replication_factor() < least || copies[most] < 2 || options.hints_only || promises_less {
            return;
        }
        fewer[most] -= 1;
        // Keep the run from ending before the original replication factor is restored.
        self.workload.enter();
        self.replicate(fewer).await;
        self.cluster.world.sleep(self.rng.below(8 * SECOND)).await;
        while !self.replicate(copies).await {
            self.cluster.world.sleep(RECONNECT).await;
        }
        self.workload.leave();
    }

    async fn replicate(&mut self, copies: ReplicationFactors) -> bool {
        let Some(running) = self.node() else { return false };
        let reply = self.execute(running, &statement::replicate(copies)).await;
        let is_done = reply.is_some_and(|reply| reply.code().is_none());
        if is_done {
            self.cluster
                .world
                .trace_event("keyspace replication altered", &copies.map(|copies| copies as u64));
        }
        is_done
    }

    /// Creates the same table on several nodes at once, each with a different value type. At most one may
    /// report success.
    pub async fn race_create_table(mut self, number: u32) -> Vec<Violation> {
        let running = (0..self.cluster.len()).filter_map(|number| self.cluster.running(number));
        let statements = statement::race(number);
        let requests = running.zip(&statements).map(|(running, text)| self.execute(running, text));
        let replies: Vec<CqlReply> =
            futures::future::join_all(requests).await.into_iter().flatten().collect();
        let created = replies.iter().filter(|reply| reply.code().is_none()).count();
        self.cluster.world.trace_event("concurrent CREATE TABLE", &[u64::from(number), created as u64]);
        if created > 1 {
            let message = format!(
                "{created} of {} concurrent CREATE TABLE statements for race{number} succeeded; at most one \
                 may",
                replies.len()
            );
            self.violations.push(Violation { rule: Rule::SEVERAL_TABLES, message });
        }
        if let Some(running) = self.node() {
            self.execute(running, &format!("DROP TABLE IF EXISTS {KEYSPACE}.race{number};")).await;
        }
        self.violations
    }

    pub(super) fn now(&self) -> Nanos {
        self.cluster.world.now()
    }

    /// Returns the index of a node's data center.
    pub(super) fn data_center_of(&self, running: &RunningNode) -> usize {
        self.workload.options.data_center_of(running.host.0 - 1)
    }

    /// Picks a random machine and returns its node, or `None` if it is not running one.
    pub(super) fn node(&mut self) -> Option<RunningNode> {
        let number = self.machine();
        self.cluster.running(number)
    }

    /// Picks a random machine.
    pub(super) fn machine(&mut self) -> u32 {
        self.rng.below(u64::from(self.cluster.len())) as u32
    }

    /// Executes a statement on a node. Returns `None` if no response arrived.
    pub(super) async fn execute(&self, running: RunningNode, text: &str) -> Option<CqlReply> {
        self.execute_paged(running, text, None).await
    }

    /// Like [`SimClient::execute`]. With `page_rows`, fetches all pages of that size and joins them.
    pub(super) async fn execute_paged(
        &self,
        running: RunningNode,
        text: &str,
        page_rows: Option<u16>,
    ) -> Option<CqlReply> {
        let (world, owned_text) = (self.cluster.world.clone(), text.to_owned());
        let (node, host, port) = (running.node.clone(), running.host, self.cluster.pick_port(&running));
        let worker = port.worker;
        let (workload, is_native) = (self.workload.clone(), self.is_native);
        tracing::debug!(node = node.config.node.name, worker, text, "client sends statement");
        let statement = async move {
            planted::node::before_statement(workload.options.planted, &node);
            let options = &workload.options;
            if is_native {
                workload.driver.execute(&world, host, &port, options.mode, &owned_text, page_rows).await
            } else if options.logs_in() || page_rows.is_some() {
                execute_in_session(
                    &node.workers[worker],
                    options.logs_in(),
                    &owned_text,
                    page_rows,
                    options.planted,
                )
                .await
            } else {
                edge::execute(options.planted, &world, host, &node, worker, &owned_text).await
            }
        };
        let reply = self.run_in_process(&running, worker, statement);
        // A client must not keep a stopped node alive.
        drop(running);
        let reply = reply.await;
        tracing::debug!(asked = text, ?reply, "client statement finished");
        reply
    }

    /// Runs a client request on a worker of a node. Returns `None` if the process ends first or the client
    /// times out.
    pub(super) fn run_in_process<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        &RunningNode { host, process, .. }: &RunningNode,
        worker: usize,
        exchange: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let (sender, receiver) = oneshot::channel();
        let world = self.cluster.world.clone();
        let session = async move {
            let result = exchange.await;
            // A response produced in the last poll of an exiting process must not reach the client.
            if world.is_running(host, process) {
                _ = sender.send(result);
            }
        };
        self.cluster.world.spawn_on_worker(host, worker, "client session", Box::pin(session));
        select(receiver, self.cluster.world.sleep(CLIENT_TIMEOUT)).map(|first| match first {
            Either::Left((result, _)) => result.ok(),
            Either::Right(_) => None,
        })
    }

    /// Executes a statement, and counts `event` if it is acknowledged.
    pub(super) async fn send(&self, running: RunningNode, text: &str, event: &'static str) -> WriteOutcome {
        let reply = self.execute(running, text).await;
        let outcome =
            reply.as_ref().map_or(WriteOutcome::Unknown, |reply| statement::write_outcome(reply, self.now()));
        match outcome {
            WriteOutcome::Acknowledged(_) => self.cluster.world.trace_event(event, &[]),
            _ => self.count_failure(reply.as_ref()),
        }
        outcome
    }

    pub(super) fn count_failure(&self, reply: Option<&CqlReply>) {
        let what = match reply.and_then(CqlReply::code) {
            None if reply.is_some() => "client: no result",
            None => "client: no response",
            Some(code) => code.name(),
        };
        self.cluster.world.trace_event(what, &[]);
    }
}
