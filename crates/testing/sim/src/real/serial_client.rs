//! Clients that contend for registers, locks and counters.
//!
//! The cost of a linearizability check grows with the concurrency and the length of a partition's history.
//! Clients therefore work in small groups, each of which regularly moves on to new partitions.

use super::serial_statement::{ROWS, all_rows, cell, conditional, conditional_response};
use crate::oracle::linearizability::history::{
    CounterAction, CounterOperation, INCREMENTS_MAX, RegisterCondition, RegisterOperation, RegisterResponse,
    RegisterRow, SerialHistory,
};
use anyhow::ensure;
use dunlin_check::oracle::{KeyId, WriteOutcome};
use dunlin_check::real::{CheckRun, failure_kind};
use dunlin_client::{ClientError, StatementReply};
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Number of clients that share a register, a lock and a counter.
const GROUP_SIZE: u32 = 6;
/// Number of operations after which a group moves on to a new register and a new lock.
const OPERATIONS_PER_PARTITION: u32 = 1500;
/// Maximum pause between two statements; the mean is one seventh of this.
const PAUSE_MAX: Nanos = 70 * MILLISECOND;
/// Pause after a failed attempt.
const PAUSE_FAILED: Nanos = 20 * MILLISECOND;
/// The nodes' timeout for an attempt. The client waits one second longer.
const TIMEOUT_SECONDS: u64 = 2;
/// Time for which a write with an unknown outcome is retried; less than the lifetime of a request id.
const RETRY_TIME: Nanos = 60 * SECOND;
/// TTL of the locks that are leases.
const LEASE_TIME: Nanos = SECOND;
/// Delay before a failed final read is retried.
const RETRY_DELAY: Nanos = 200 * MILLISECOND;

/// State that the clients share. They use the keyspace and the connections of a check.
pub(super) struct SerialRun<'a> {
    check: &'a CheckRun,
    pub history: Mutex<SerialHistory>,
    /// Number of failures, by kind.
    pub failures: Mutex<BTreeMap<String, u64>>,
}

/// Runs `clients` clients until the time `until`.
pub(super) async fn run_serial_clients(run: &SerialRun<'_>, clients: u32, until: Nanos) {
    let count = clients.div_ceil(GROUP_SIZE);
    let groups: Vec<_> =
        (0..count).map(|number| ContendingGroup { number, count, ..Default::default() }).collect();
    let client = |(number, group)| ContendingClient {
        run,
        group,
        rng: SeededRng::new(run.check.options.seed, run.check.options.clients + number),
        seen: [None; ROWS as usize],
        held: None,
    };
    join_all((0..clients).zip(groups.iter().cycle()).map(|member| client(member).run(until))).await;
}

#[derive(Default)]
struct ContendingGroup {
    number: u32,
    /// Number of groups.
    count: u32,
    operations: AtomicU32,
    increments: AtomicU32,
}

impl ContendingGroup {
    /// Returns the key with this index among those of the group.
    fn key(&self, index: u32) -> KeyId {
        index * self.count + self.number
    }
}

struct ContendingClient<'a> {
    run: &'a SerialRun<'a>,
    group: &'a ContendingGroup,
    rng: SeededRng,
    /// The values last seen in the register's rows.
    seen: [Option<u64>; ROWS as usize],
    /// The value with which this client believes that it holds the lock.
    held: Option<u64>,
}

impl ContendingClient<'_> {
    async fn run(mut self, until: Nanos) {
        while self.run.check.nodes.now() < until {
            self.run.check.nodes.sleep(self.rng.heavy_tail(0, PAUSE_MAX)).await;
            let number = self.group.operations.fetch_add(1, Ordering::Relaxed);
            let epoch = number / OPERATIONS_PER_PARTITION;
            let register = self.group.key(2 * epoch);
            let lock = self.group.key(2 * epoch + 1);
            match self.rng.below(12) {
                0..=2 => self.change_register(register, number.into()).await,
                3..=4 => self.remember(self.read(register).await),
                // Wrong clocks can end a lease at any time, so only locks without a TTL test mutual exclusion.
                5..=7 => self.use_lock(lock, number.into(), (epoch % 2 == 1).then_some(LEASE_TIME)).await,
                8 => drop(self.read(lock).await),
                9..=10 => self.increment().await,
                _ => {
                    let index = self.group.increments.load(Ordering::Relaxed) / u32::from(INCREMENTS_MAX);
                    drop(self.run.read_counter(self.group.key(index), Consistency::Quorum).await);
                }
            }
        }
    }

    /// Changes one row, or all in a batch, on condition that they are as last seen.
    async fn change_register(&mut self, partition: KeyId, value: u64) {
        let mut operation = RegisterOperation { partition, ..Default::default() };
        let only = self.rng.below(u64::from(ROWS) + 1);
        for row in (0..ROWS).filter(|row| [*row, ROWS].map(u64::from).contains(&only)) {
            let seen = self.seen[usize::from(row)];
            let is_delete = seen.is_some() && self.rng.chance(0.2);
            operation
                .conditions
                .push((row, seen.map_or(RegisterCondition::Absent, RegisterCondition::Equals)));
            operation.writes.push((row, (!is_delete).then_some(value)));
        }
        let writes = operation.writes.clone();
        match self.write(operation).await {
            Some(RegisterResponse::Applied(_)) => self.remember(writes),
            Some(RegisterResponse::NotApplied(rows)) => self.remember(rows),
            _ => {}
        }
    }

    fn remember(&mut self, rows: Vec<RegisterRow>) {
        for (row, value) in rows {
            if let Some(seen) = self.seen.get_mut(usize::from(row)) {
                *seen = value;
            }
        }
    }

    /// Acquires, renews or releases the lock, or lets a lease expire.
    async fn use_lock(&mut self, partition: KeyId, value: u64, ttl: Option<Nanos>) {
        if ttl.is_some() && self.rng.chance(0.05) {
            self.held = None;
        }
        let holder = (self.held.is_none() || self.rng.chance(0.4)).then_some(value);
        let operation = RegisterOperation {
            partition,
            conditions: vec![(0, self.held.map_or(RegisterCondition::Absent, RegisterCondition::Equals))],
            writes: vec![(0, holder)],
            ttl: holder.and(ttl),
            ..Default::default()
        };
        match self.write(operation).await {
            Some(RegisterResponse::Applied(_)) => self.held = holder,
            Some(RegisterResponse::NotApplied(_)) => self.held = None,
            _ => {}
        }
    }

    /// Runs and records a conditional statement. Returns its result, unless all attempts failed.
    async fn write(&mut self, mut operation: RegisterOperation) -> Option<RegisterResponse> {
        let statement = conditional(self.run.check.keyspace(), &operation, &self.write_options());
        operation.invoked = self.run.check.nodes.now();
        let mut result = None;
        for (at, reply) in self.attempts(&statement).await {
            let response = match reply {
                Ok(reply) => result.insert(conditional_response(&operation, &reply)).clone(),
                Err(error) if error.maybe_applied() => RegisterResponse::Unknown,
                Err(_) => RegisterResponse::Rejected,
            };
            operation.responses.push((at, response));
        }
        self.run.history.lock().registers.push(operation);
        result
    }

    /// Runs and records a serial read. Returns no rows if it fails.
    async fn read(&self, partition: KeyId) -> Vec<RegisterRow> {
        let keyspace = self.run.check.keyspace();
        let invoked = self.run.check.nodes.now();
        let select = format!("SELECT c, v FROM {keyspace}.registers WHERE k = {partition}");
        let Ok(reply) = self.run.select(&select, Consistency::Serial).await else { return Vec::new() };
        let rows = all_rows(&reply);
        let responses = vec![(self.run.check.nodes.now(), RegisterResponse::Read(rows.clone()))];
        let operation = RegisterOperation { partition, invoked, responses, ..Default::default() };
        self.run.history.lock().registers.push(operation);
        rows
    }

    async fn increment(&mut self) {
        let number = self.group.increments.fetch_add(1, Ordering::Relaxed);
        let counter = self.group.key(number / u32::from(INCREMENTS_MAX));
        let bit = u8::try_from(number % u32::from(INCREMENTS_MAX)).expect("the divisor is a u8");
        let keyspace = self.run.check.keyspace();
        let options = self.write_options();
        let amount = 1_i64 << bit;
        let update =
            format!("UPDATE {keyspace}.counters USING {options} SET n = n + {amount} WHERE k = {counter}");
        let invoked = self.run.check.nodes.now();
        let attempts = self.attempts(&update).await;
        let outcome = match (attempts.iter().find(|(_, reply)| reply.is_ok()), &attempts[0].1) {
            (Some((at, _)), _) => WriteOutcome::Acknowledged(*at),
            (None, Err(error)) if !error.maybe_applied() => WriteOutcome::NotApplied,
            (None, _) => WriteOutcome::Unknown,
        };
        let action = CounterAction::Increment(bit);
        let level = Consistency::Quorum;
        let operation = CounterOperation { counter, action, level, center: 0, invoked, outcome };
        self.run.history.lock().counters.push(operation);
    }

    /// Returns the `USING` options of a write, with a new request id.
    fn write_options(&mut self) -> String {
        let high = self.rng.random() >> 32;
        let low = self.rng.random() >> 16;
        let id = format!("{high:08x}-0000-4000-8000-{low:012x}");
        format!("REQUEST '{id}' AND CONSISTENCY QUORUM AND TIMEOUT {TIMEOUT_SECONDS}s")
    }

    /// Sends a write until its outcome is known. Some are sent again after a success, which must change
    /// nothing. Returns the completion time and reply of each attempt; there is at least one.
    async fn attempts(&mut self, statement: &str) -> Vec<(Nanos, Result<StatementReply, ClientError>)> {
        let deadline = self.run.check.nodes.now() + RETRY_TIME;
        let mut attempts = Vec::new();
        loop {
            let reply = self.run.send(statement).await;
            let is_done = match &reply {
                Ok(_) => !self.rng.chance(0.05),
                // The rejection of a retry says nothing about the earlier attempts.
                Err(error) => attempts.is_empty() && !error.maybe_applied(),
            };
            attempts.push((self.run.check.nodes.now(), reply));
            if is_done || self.run.check.nodes.now() > deadline {
                return attempts;
            }
        }
    }
}

impl<'a> SerialRun<'a> {
    pub(super) fn new(check: &'a CheckRun) -> SerialRun<'a> {
        SerialRun { check, history: Mutex::default(), failures: Mutex::default() }
    }

    /// Reads every counter at ALL. The error names one that could not be read by `deadline`, and the reason.
    pub(super) async fn read_final_counters(&self, deadline: Nanos) -> anyhow::Result<()> {
        let counters: BTreeSet<KeyId> = self.history.lock().counters.iter().map(|op| op.counter).collect();
        for counter in counters {
            while let Err(error) = self.read_counter(counter, Consistency::All).await {
                ensure!(self.check.nodes.now() <= deadline, "counter {counter}: {error}");
                self.check.nodes.sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    /// Reads a counter and records the total.
    async fn read_counter(&self, counter: KeyId, level: Consistency) -> Result<(), ClientError> {
        let select = format!("SELECT n FROM {}.counters WHERE k = {counter}", self.check.keyspace());
        let invoked = self.check.nodes.now();
        let action = CounterAction::Read(cell(&self.select(&select, level).await?, 0, "n").unwrap_or(0));
        let outcome = WriteOutcome::Acknowledged(self.check.nodes.now());
        self.history.lock().counters.push(CounterOperation {
            counter,
            action,
            level,
            center: 0,
            invoked,
            outcome,
        });
        Ok(())
    }

    async fn select(&self, select: &str, level: Consistency) -> Result<StatementReply, ClientError> {
        self.send(&format!("{select} USING CONSISTENCY {level} AND TIMEOUT {TIMEOUT_SECONDS}s")).await
    }

    async fn send(&self, statement: &str) -> Result<StatementReply, ClientError> {
        let timeout = Duration::from_secs(TIMEOUT_SECONDS + 1);
        let reply = self.check.nodes.at_most_once.execute(statement).timeout(timeout).await;
        if let Err(error) = &reply {
            *self.failures.lock().entry(format!("{} (serial)", failure_kind(error))).or_default() += 1;
            self.check.nodes.sleep(PAUSE_FAILED).await;
        }
        reply
    }
}
