//! One workload client for real nodes: runs the simulator's kind of workload through [`dunlin_client`].

use super::state::CheckRun;
use crate::oracle::{
    Basis, HistoryRead, HistoryWrite, KeyId, ObservedContext, TableMode, WriteOutcome, value_of, write_of,
};
use crate::workload::{KeyClass, Tokens, class_of, key_text};
use dunlin_client::{ClientError, Context, CqlValue};
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, Nanos};
use std::time::Duration;

/// Maximum pause between two statements; the mean is one seventh of this.
const PAUSE_MAX: Nanos = 140 * MILLISECOND;
/// Pause after a failed statement.
const PAUSE_FAILED: Nanos = 20 * MILLISECOND;
/// Statement timeouts to choose from, in milliseconds.
const TIMEOUTS_MS: [u64; 3] = [500, 1000, 3000];

pub(super) struct WorkloadClient<'a> {
    check_run: &'a CheckRun,
    rng: SeededRng,
    levels: &'static [Consistency],
    tokens: Tokens,
}

impl WorkloadClient<'_> {
    /// Creates a client. Only every fourth client uses consistency level ALL, so that the others keep making
    /// progress while a replica is down.
    pub fn new(check_run: &CheckRun, number: u32) -> WorkloadClient<'_> {
        let levels: &[Consistency] = match number % 4 {
            3 => &[Consistency::All],
            _ => &[Consistency::Quorum, Consistency::Quorum, Consistency::One],
        };
        let rng = SeededRng::new(check_run.options.seed, number);
        WorkloadClient { check_run, rng, levels, tokens: Tokens::default() }
    }

    /// Issues random reads and writes, one at a time, until the time `until`.
    pub async fn run(mut self, until: Nanos) {
        let nodes = &self.check_run.nodes;
        while nodes.now() < until {
            nodes.sleep(self.rng.heavy_tail(0, PAUSE_MAX)).await;
            if let Err(error) = self.step().await {
                self.check_run.count_failure(&error);
                nodes.sleep(PAUSE_FAILED).await;
            }
        }
    }

    async fn step(&mut self) -> Result<(), ClientError> {
        let (first, keys) = self.check_run.keys_in_use();
        self.tokens.discard_before(first);
        if self.rng.chance(0.1) {
            // Occasionally read a key that is no longer written.
            let key = self.rng.below(u64::from(first)) as KeyId;
            return self.read(key).await;
        }
        let key = first + self.rng.below(u64::from(keys)) as KeyId;
        let contextual = self.check_run.options.mode == TableMode::Siblings;
        if self.rng.chance(0.4) || (contextual && self.tokens.newest(key).is_none()) {
            self.read(key).await
        } else {
            self.write(key).await
        }
    }

    async fn read(&mut self, key: KeyId) -> Result<(), ClientError> {
        let CheckRun { nodes, table, .. } = self.check_run;
        let level = self.rng.pick(self.levels);
        let timeout = self.timeout();
        let after = self.tokens.newest(key).filter(|_| self.rng.chance(0.15)).cloned();
        let mut get = nodes.at_most_once.get(table, key_text(key)).consistency(level).timeout(timeout);
        if let Some(token) = &after {
            get = get.after(Context::new(&token.text));
        }
        let invoked = nodes.now();
        let found = get.await.inspect_err(|_| self.check_run.history.lock().reads_failed += 1)?;
        let completed = nodes.now();
        let values = texts(&found.values);
        if let Some(context) = found.context {
            let shown = values.iter().filter_map(|value| write_of(value)).collect();
            self.tokens.remember(key, context.as_str().to_owned(), ObservedContext { shown, at: completed });
        }
        let after = after.map(|token| token.seen);
        let read = HistoryRead { key, level, invoked, completed, values, after, ..HistoryRead::default() };
        self.check_run.history.lock().reads.push(read);
        Ok(())
    }

    async fn write(&mut self, key: KeyId) -> Result<(), ClientError> {
        let CheckRun { nodes, table, options, .. } = self.check_run;
        let class = match options.mode {
            TableMode::Siblings => class_of(key, options.mode),
            TableMode::LastWriteWins => KeyClass::Clocked,
        };
        let is_delete = class != KeyClass::Contextual && self.rng.chance(0.15);
        let token = self.tokens.draw(key, class, &mut self.rng).cloned();
        let basis = match (&token, class) {
            (Some(token), _) => Basis::Context(token.seen.clone()),
            (None, KeyClass::Clocked) => Basis::Clock,
            (None, _) => Basis::Upsert,
        };
        let level = self.rng.pick(self.levels);
        let timeout = self.timeout();
        let may_be_double = self.rng.chance(0.25);

        let id = {
            let mut history = self.check_run.history.lock();
            history.invoke(HistoryWrite {
                key,
                is_delete,
                basis,
                level,
                center: 0,
                is_buffered: false,
                may_be_double,
                ttl: None,
                // Read the clock under the lock, so that writes are recorded in invocation order.
                invoked: nodes.now(),
                outcome: WriteOutcome::Unknown,
            })
        };

        let client = if may_be_double { &nodes.retrying } else { &nodes.at_most_once };
        let mut write = if is_delete {
            client.delete(table, key_text(key))
        } else {
            client.put(table, key_text(key), value_of(id))
        };
        write = write.consistency(level).timeout(timeout);
        if let Some(token) = &token {
            write = write.context(Context::new(&token.text));
        }

        let written = write.await;
        let at = nodes.now();
        let outcome = match &written {
            Ok(_) => WriteOutcome::Acknowledged(at),
            Err(error) if error.maybe_applied() => WriteOutcome::Unknown,
            Err(_) => WriteOutcome::NotApplied,
        };
        self.check_run.history.lock().complete(id, 0, outcome);

        if let Some(context) = written?.context {
            // The returned context covers the one that was sent, this write, and what those have superseded.
            let mut seen = token.map_or(ObservedContext { shown: Vec::new(), at }, |token| token.seen);
            seen.shown.push(id);
            self.tokens.remember(key, context.as_str().to_owned(), seen);
        }
        Ok(())
    }

    fn timeout(&mut self) -> Duration {
        Duration::from_millis(self.rng.pick(&TIMEOUTS_MS))
    }
}

/// Converts the CQL values that a read returned to the strings stored in the history.
pub(super) fn texts(values: &[CqlValue]) -> Vec<String> {
    values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)).collect()
}
