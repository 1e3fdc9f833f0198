//! One connection of a COPY FROM: pipelines many rows while writing the rows of each key in order.

use super::progress::{CopyProgress, STALL_TIMEOUT};
use super::repeats::only_cell;
use super::rows::{ImportedRow, PendingRow, SiblingWrites};
use anyhow::bail;
use dunlin_client::{
    ClientError, Connection, DATA_CENTER_QUERY, ErrorReply, FailoverConnection, StatementReply,
};
use dunlin_types::{Backoff, ErrorCode};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of rows in flight on one connection.
const WINDOW: usize = 2048;
/// The same for increments. Each that is in flight when a node fails, or that times out in its queue, has an unknown
/// outcome.
pub const COUNTER_WINDOW: usize = 64;
/// Maximum number of rows per batch. Batching helps because the node's cost for a small row is mostly
/// per-statement overhead.
const BATCH_ROWS: usize = 64;
/// Size in bytes at which a batch is full.
const BATCH_BYTES: usize = 64 << 10;
/// Maximum size in bytes of a statement that is batched.
const SMALL_BYTES: usize = 4 << 10;
/// Backoff after consecutive transient failures.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };
/// The reason for rejecting an increment whose outcome is unknown.
const NOT_REPEATED: &str = "it would count twice if it was, so it is not sent again; check its counter";

/// Sends COPY rows from a queue over one connection, with batching, retries and failover.
pub struct RowSender<'t> {
    number: usize,
    failover: FailoverConnection,
    rows: mpsc::UnboundedReceiver<PendingRow>,
    copy_progress: &'t CopyProgress,
    /// Maximum number of rows in flight.
    window: usize,
    /// Rows not yet sent; rows of the same key are in file order.
    waiting: VecDeque<PendingRow>,
    /// Key hashes of rows that were added to `waiting` and may still be there.
    queued: BTreeSet<u64>,
    /// Rows awaiting a response, grouped by statement.
    sent: VecDeque<Vec<PendingRow>>,
    /// Key hashes of the rows in flight.
    busy: BTreeSet<u64>,
    /// Number of consecutive transient failures, which determines the backoff.
    consecutive_failures: u32,
}

/// A transient failure after which the affected rows are retried.
struct TransientFailure {
    reason: String,
    /// The retry delay requested by the node, if any.
    retry_after: Option<Duration>,
    /// Whether the node has answered, but may be cut off from the replicas or about to stop.
    suspects_node: bool,
}

impl<'t> RowSender<'t> {
    /// Creates a sender that takes its rows from `rows`; `number` identifies it in progress reports.
    pub fn new(
        number: usize,
        failover: FailoverConnection,
        rows: mpsc::UnboundedReceiver<PendingRow>,
        copy_progress: &'t CopyProgress,
    ) -> RowSender<'t> {
        RowSender {
            number,
            failover,
            rows,
            copy_progress,
            window: if copy_progress.tally.get().is_some() { COUNTER_WINDOW } else { WINDOW },
            waiting: VecDeque::new(),
            queued: BTreeSet::new(),
            sent: VecDeque::new(),
            busy: BTreeSet::new(),
            consecutive_failures: 0,
        }
    }

    /// Sends rows until the queue is closed and every row is written or rejected.
    ///
    /// # Errors
    ///
    /// Fails on a permanent connection error, if no progress is made for `STALL_TIMEOUT`, or if the rejects
    /// file cannot be written.
    pub async fn run(mut self) -> anyhow::Result<()> {
        while self.take_rows().await {
            if let Some(failure) = self.exchange().await? {
                self.back_off(failure).await?;
            }
        }
        Ok(())
    }

    /// Moves available rows from the queue to `waiting`, blocking only if the sender is idle. Returns false
    /// once all rows are done.
    async fn take_rows(&mut self) -> bool {
        if self.waiting.is_empty() && self.sent.is_empty() {
            match self.rows.recv().await {
                Some(row) => self.queue(row),
                None => return false,
            }
        }
        while self.waiting.len() + self.in_flight() < 2 * self.window {
            let Ok(row) = self.rows.try_recv() else { break };
            self.queue(row);
        }
        true
    }

    /// Appends a row to `waiting`, or replaces an unsent row of the same key, which the new row would
    /// overwrite anyway.
    fn queue(&mut self, mut row: PendingRow) {
        if self.waiting.is_empty() {
            self.queued.clear();
        }
        let is_write = |row: &PendingRow| matches!(row.write, ImportedRow::Single(_));
        if !self.queued.insert(row.key_hash) && is_write(&row) {
            let last = self.waiting.iter_mut().rev().find(|other| other.key_hash == row.key_hash);
            if let Some(earlier) = last.filter(|earlier| is_write(earlier) && !earlier.was_sent) {
                std::mem::swap(earlier, &mut row);
                earlier.replaced = Some(Box::new(row));
                return;
            }
        }
        self.waiting.push_back(row);
    }

    /// Sends the rows that can be sent, then receives responses until there is capacity for more. Returns a
    /// transient failure if one occurred; an error aborts the load.
    async fn exchange(&mut self) -> anyhow::Result<Option<TransientFailure>> {
        match self.connect().await {
            Ok(None) => {}
            Ok(failure) => return Ok(failure),
            Err(error) => return self.handle_connection_error(error).map(Some),
        }

        if self.sent.is_empty()
            && self.waiting.front().is_some_and(|row| matches!(row.write, ImportedRow::Siblings(_)))
        {
            return self.send_siblings().await;
        }

        if !self.should_wait_for_batch(0)
            && self.fill()?
            && let Err(error) = connection_of(&mut self.failover).flush().await
        {
            return self.handle_connection_error(error).map(Some);
        }

        let mut failure_to_retry = None;
        // After a failure, drain all responses first so that retries cannot be reordered with statements in
        // flight.
        while !self.sent.is_empty()
            && (failure_to_retry.is_some()
                || self.in_flight() > self.window / 2
                || self.must_wait_for_response())
        {
            match self.receive().await {
                Ok(outcome) => failure_to_retry = self.handle_response(outcome)?.or(failure_to_retry),
                Err(error) => return self.handle_connection_error(error).map(Some),
            }
        }
        Ok(failure_to_retry)
    }

    /// Opens the connection if necessary. At a local level, a load of counters passes over the nodes of other data
    /// centres, which would not recognise a repeated row.
    async fn connect(&mut self) -> Result<Option<TransientFailure>, ClientError> {
        let is_new = self.failover.connection().is_none();
        let connection = self.failover.connect().await?;
        let own = self.copy_progress.tally.get().and_then(|tally| tally.policy.data_center.as_deref());
        if is_new
            && let Some(own) = own
            && only_cell(&connection.execute(DATA_CENTER_QUERY).await?) != Some(own)
        {
            let reason = format!("{} is not in the data centre {own}", connection.addr());
            self.failover.fail_over();
            return Ok(Some(TransientFailure { reason, retry_after: None, suspects_node: false }));
        }
        Ok(None)
    }

    /// Returns whether to delay a few small rows to fill a batch; more rows arrive while responses are
    /// outstanding. `more` is the number of rows that are still in the queue.
    fn should_wait_for_batch(&self, more: usize) -> bool {
        let is_large = |row: &PendingRow| row.skip_batching || row.bytes() > SMALL_BYTES;
        let is_few = self.waiting.len() + more < BATCH_ROWS;
        !self.sent.is_empty() && is_few && !self.waiting.front().is_some_and(is_large)
    }

    /// Queues waiting rows on the connection, in order, skipping keys that are in flight, and returns whether any
    /// were queued. Stops at a row with several concurrent values, which is sent only when nothing is in flight.
    /// An increment that could count twice is rejected instead.
    fn fill(&mut self) -> anyhow::Result<bool> {
        let RowSender { waiting, sent, busy, failover, copy_progress, window, .. } = self;
        let connection = connection_of(failover);
        let mut later = VecDeque::new();
        // Once a row is deferred, later rows of the same key are deferred too.
        let mut deferred_keys = BTreeSet::new();
        let mut batch = RowBatch::default();
        let before = sent.len();

        while busy.len() < *window
            && let Some(mut row) = waiting.pop_front()
        {
            match &row.write {
                _ if copy_progress.tally.get().is_some_and(|tally| !tally.try_send(row.line)) => {
                    copy_progress.reject(row.line, NOT_REPEATED, &row.raw)?;
                }
                ImportedRow::Siblings(_) => {
                    waiting.push_front(row);
                    break;
                }
                ImportedRow::Single(statement)
                    if !deferred_keys.contains(&row.key_hash) && busy.insert(row.key_hash) =>
                {
                    row.was_sent = true;
                    if row.skip_batching || statement.len() > SMALL_BYTES {
                        connection.queue(statement);
                        sent.push_back(vec![row]);
                    } else if batch.add(row) {
                        sent.extend(std::mem::take(&mut batch).queue(connection));
                    }
                }
                ImportedRow::Single(_) => {
                    deferred_keys.insert(row.key_hash);
                    later.push_back(row);
                }
            }
        }
        sent.extend(batch.queue(connection));

        while let Some(row) = later.pop_back() {
            waiting.push_front(row);
        }
        Ok(sent.len() > before)
    }

    /// Receives the next response, reporting the wait to the progress display every second.
    async fn receive(&mut self) -> Result<Result<StatementReply, ErrorReply>, ClientError> {
        let connection = connection_of(&mut self.failover);
        let addr = connection.addr().to_owned();
        let mut response = std::pin::pin!(connection.receive());
        loop {
            if let Ok(response) = tokio::time::timeout(Duration::from_secs(1), &mut response).await {
                return response;
            }
            self.copy_progress.record_stall(self.number, format!("no response from {addr}"));
        }
    }

    /// Returns whether nothing more can be sent until a response arrives.
    fn must_wait_for_response(&self) -> bool {
        self.rows.is_empty()
            || self.should_wait_for_batch(self.rows.len())
            || self.waiting.len() + self.in_flight() >= 2 * self.window
            || self.waiting.front().is_some_and(|row| matches!(row.write, ImportedRow::Siblings(_)))
    }

    fn handle_response(
        &mut self,
        outcome: Result<StatementReply, ErrorReply>,
    ) -> anyhow::Result<Option<TransientFailure>> {
        let Some(rows) = self.sent.pop_front() else { return Ok(None) };
        for row in &rows {
            self.busy.remove(&row.key_hash);
        }
        let tally = self.copy_progress.tally.get();
        if let Some((tally, failure)) = tally.zip(outcome.as_ref().err()) {
            for row in &rows {
                tally.fail(row.line, failure.maybe_applied());
            }
        }

        match outcome {
            Ok(_) => {
                self.reset_backoff();
                for row in rows {
                    self.done(row);
                }
            }
            Err(failure) if is_transient(&failure) || tally.is_some() && failure.maybe_applied() => {
                // Requeue at the front, ahead of later rows with the same keys.
                for row in rows.into_iter().rev() {
                    self.waiting.push_front(row);
                }
                return Ok(Some(transient_failure(&failure)));
            }
            // Retry each row in its own statement to find out which one caused the batch to fail.
            Err(_) if rows.len() > 1 => {
                for mut row in rows.into_iter().rev() {
                    row.skip_batching = true;
                    self.waiting.push_front(row);
                }
            }
            Err(failure) => {
                // A permanent rejection still counts as progress, so reset the backoff.
                self.reset_backoff();
                for row in rows {
                    self.copy_progress.reject(row.line, &failure.to_string(), &row.raw)?;
                    if let Some(before) = row.replaced {
                        self.waiting.push_front(*before);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Marks a row as written, along with the earlier rows it replaced.
    fn done(&self, row: PendingRow) {
        let mut next = Some(Box::new(row));
        while let Some(row) = next {
            self.copy_progress.done(row.line, row.records);
            next = row.replaced;
        }
    }

    fn in_flight(&self) -> usize {
        // At most one row per key is in flight, so the number of keys is the number of rows.
        self.busy.len()
    }

    /// Writes the concurrent values (siblings) of the key at the front of `waiting`.
    async fn send_siblings(&mut self) -> anyhow::Result<Option<TransientFailure>> {
        let Some(mut row) = self.waiting.pop_front() else { return Ok(None) };
        let ImportedRow::Siblings(siblings) = &mut row.write else { return Ok(None) };
        let failure = match self.write_siblings(siblings).await {
            Ok(()) => None,
            Err(ClientError::Failed(failure)) if is_transient(&failure) => {
                self.waiting.push_front(row);
                return Ok(Some(transient_failure(&failure)));
            }
            Err(ClientError::Failed(failure)) => Some(failure.to_string()),
            Err(error) => {
                self.waiting.push_front(row);
                return self.handle_connection_error(error).map(Some);
            }
        };

        for (i, sibling) in siblings.writes.iter().enumerate() {
            match &failure {
                Some(reason) if i >= siblings.done => {
                    self.copy_progress.reject(sibling.line, reason, &sibling.raw)?
                }
                _ => self.copy_progress.done(sibling.line, sibling.records),
            }
        }
        self.reset_backoff();
        Ok(None)
    }

    async fn write_siblings(&mut self, siblings: &mut SiblingWrites) -> Result<(), ClientError> {
        // Read the context only once: rereading it on a retry would supersede the siblings already written.
        if siblings.context.is_none() {
            let reply = self.execute(&siblings.read).await?;
            let of_row = reply.rows.first().and_then(|row| row.first()?.as_deref());
            siblings.context = Some(of_row.or(reply.field("context")).unwrap_or_default().to_owned());
        }
        let context = siblings.context.as_deref().unwrap_or_default();
        for sibling in &siblings.writes[siblings.done..] {
            self.execute(&sibling.statement.with_context(context)).await?;
            siblings.done += 1;
        }
        Ok(())
    }

    /// Executes a statement while no other is in flight.
    async fn execute(&mut self, statement: &str) -> Result<StatementReply, ClientError> {
        debug_assert!(self.sent.is_empty(), "the next response would belong to another statement");
        let connection = connection_of(&mut self.failover);
        connection.queue(statement);
        connection.flush().await?;
        Ok(self.receive().await??)
    }

    fn reset_backoff(&mut self) {
        self.consecutive_failures = 0;
        self.copy_progress.clear_stall(self.number);
    }

    /// Requeues the rows in flight and fails over to the next node. Fails if the error is permanent, so that
    /// another connection would not help.
    fn handle_connection_error(&mut self, error: ClientError) -> anyhow::Result<TransientFailure> {
        if let Some(tally) = self.copy_progress.tally.get() {
            self.sent.iter().flatten().for_each(|row| tally.fail(row.line, true));
        }
        for row in self.sent.drain(..).rev().flat_map(|rows| rows.into_iter().rev()) {
            self.waiting.push_front(row);
        }
        self.busy.clear();
        let is_permanent = matches!(&error, ClientError::Failed(failure) if !is_transient(failure));
        if is_permanent || matches!(error, ClientError::Statement(_)) {
            return Err(error.into());
        }
        self.failover.fail_over();
        Ok(TransientFailure { reason: error.to_string(), retry_after: None, suspects_node: false })
    }

    /// Backs off after a transient failure; fails once no progress has been made for `STALL_TIMEOUT`.
    async fn back_off(&mut self, failure_to_retry: TransientFailure) -> anyhow::Result<()> {
        let TransientFailure { reason, retry_after, suspects_node } = failure_to_retry;
        if self.copy_progress.record_stall(self.number, reason.clone()) > STALL_TIMEOUT {
            bail!("gave up after {} s in which no row could be written: {reason}", STALL_TIMEOUT.as_secs());
        }
        if suspects_node && self.consecutive_failures > 0 {
            debug_assert!(self.sent.is_empty(), "all responses are received after a failure");
            self.failover.fail_over();
        }
        let pause = BACKOFF.delay(self.consecutive_failures);
        self.consecutive_failures += 1;
        tokio::time::sleep(retry_after.unwrap_or(pause).min(BACKOFF.max)).await;
        Ok(())
    }
}

/// Small rows that are sent together in one BATCH statement.
#[derive(Default)]
struct RowBatch {
    rows: Vec<PendingRow>,
    bytes: usize,
}

impl RowBatch {
    /// Adds a row and returns whether the batch is now full.
    fn add(&mut self, row: PendingRow) -> bool {
        self.bytes += row.bytes();
        self.rows.push(row);
        self.rows.len() == BATCH_ROWS || self.bytes >= BATCH_BYTES
    }

    /// Queues the batch's statement on the connection and returns its rows; `None` if the batch is empty.
    fn queue(self, connection: &mut Connection) -> Option<Vec<PendingRow>> {
        let writes = self.rows.iter().filter_map(|row| match &row.write {
            ImportedRow::Single(statement) => Some(statement.as_str()),
            ImportedRow::Siblings(_) => None,
        });
        match Vec::from_iter(writes).as_slice() {
            [] => return None,
            [statement] => connection.queue(statement),
            all => connection.queue(&format!("BEGIN UNLOGGED BATCH\n{};\nAPPLY BATCH", all.join(";\n"))),
        }
        Some(self.rows)
    }
}

fn connection_of(failover: &mut FailoverConnection) -> &mut Connection {
    failover.connection().expect("the connection was opened earlier")
}

/// Returns whether a failure is transient, so that the same row may succeed later.
fn is_transient(failure: &ErrorReply) -> bool {
    failure.is_temporary() || failure.kind() == Some(ErrorCode::DiskFull)
}

fn transient_failure(failure: &ErrorReply) -> TransientFailure {
    let suspects_node = !matches!(failure.kind(), Some(ErrorCode::Overloaded | ErrorCode::DiskFull));
    TransientFailure { reason: failure.to_string(), retry_after: failure.retry_after(), suspects_node }
}
