//! Increments, deletions and reads of counters.
//!
//! Of the four counters in use, the odd ones are sometimes deleted, and the last two are also written at local
//! levels. With a clustering column, each pair shares a partition.

use super::attempts::{SerialAttempt, SerialRoute};
use crate::oracle::linearizability::history::{CounterAction, CounterOperation};
use crate::table_options::{COUNTERS_TABLE, SimConditions};
use crate::workload::KEYSPACE;
use crate::workload::client::SimClient;
use crate::workload::serial_log::SerialLog;
use crate::workload::statement::{UsingClause, read_result, write_outcome};
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteOutcome};
use dunlin_types::Consistency::{All, LocalOne, LocalQuorum, One, Quorum};

impl SimClient {
    pub(super) async fn use_counter(&mut self, table: SimConditions) -> Result<(), Violation> {
        let (slot, center) = (self.pick_hot(SerialLog::COUNTERS), self.rng.pick(&[0, 1]));
        let center = Some(center)
            .filter(|center| slot >= 2 && self.has_durable_majority(*center) && self.rng.chance(0.8));
        let levels: &[_] = if center.is_some() {
            &[LocalQuorum, LocalQuorum, LocalOne]
        } else {
            &[Quorum, Quorum, Quorum, Quorum, One, All]
        };
        let mut route = SerialRoute { center, level: self.rng.pick(levels), is_retried: false };
        let [counter, neighbour] =
            [slot, slot ^ 1].map(|slot| self.workload.serial.lock().current_counter(slot));
        let increment = |counter| {
            (counter, CounterAction::Increment(self.workload.serial.lock().next_increment(counter)))
        };
        let writes = match self.rng.below(20) {
            0..7 => return self.read_counter(table, counter, route, CounterAction::Read).await.map(drop),
            7 | 8 if slot % 2 == 1 => vec![(counter, CounterAction::Delete)],
            9 | 10 => vec![increment(counter), increment(neighbour)],
            _ => vec![increment(counter)],
        };
        route.is_retried = self.draw_is_retried(table);
        self.write_counters(table, &writes, route).await
    }

    pub(super) async fn read_all_counters(&mut self, table: SimConditions) -> Result<(), Violation> {
        let (since, route) = (self.now(), SerialRoute { center: None, level: Quorum, is_retried: false });
        let counters = self.workload.serial.lock().counters();
        for counter in counters {
            while !self.read_counter(table, counter, route, CounterAction::FinalRead).await? {
                self.pause_final_read(since, format!("counter {counter}")).await?;
            }
        }
        Ok(())
    }

    async fn write_counters(
        &mut self,
        table: SimConditions,
        writes: &[(KeyId, CounterAction)],
        route: SerialRoute,
    ) -> Result<(), Violation> {
        let first = self.workload.serial.lock().history.counters.len();
        let operations =
            writes.iter().map(|(counter, action)| self.counter_operation(*counter, *action, route));
        self.workload.serial.lock().history.counters.extend(operations);
        let text = |using: UsingClause<'_>| match writes {
            [write] => write_text(table, *write, &using.text()),
            _ => {
                let statements: Vec<_> = writes.iter().map(|write| write_text(table, *write, "")).collect();
                format!("BEGIN COUNTER BATCH {} {} APPLY BATCH;", using.text(), statements.join(" "))
            }
        };
        let outcome = outcome_of(&self.attempt(route, None, text).await?);
        let event = match outcome {
            WriteOutcome::Acknowledged(_) => "counter: write acknowledged",
            WriteOutcome::NotApplied => "counter: write rejected",
            WriteOutcome::Unknown => "counter: outcome unknown",
        };
        self.cluster.world.trace_event(event, &[]);
        for operation in &mut self.workload.serial.lock().history.counters[first..][..writes.len()] {
            operation.outcome = outcome;
        }
        Ok(())
    }

    /// Reads a counter, and records the `action` for its total. Returns whether the read succeeded.
    async fn read_counter(
        &mut self,
        table: SimConditions,
        counter: KeyId,
        route: SerialRoute,
        action: fn(i64) -> CounterAction,
    ) -> Result<bool, Violation> {
        let operation = self.counter_operation(counter, action(0), route);
        let select = format!("SELECT n FROM {KEYSPACE}.{COUNTERS_TABLE} WHERE {}", relations(table, counter));
        let attempt = self.attempt(route, None, |using| format!("{select} {};", using.text())).await?.pop();
        let Some(reply) = attempt.and_then(|attempt| attempt.reply) else { return Ok(false) };
        let invalid = |message| Violation { rule: Rule::NODE_HEALTH, message };
        let Some((values, _)) = read_result(&reply, false).map_err(invalid)? else { return Ok(false) };
        let total = if values.is_empty() { Ok(0) } else { values.join(" ").parse() };
        let action = action(total.map_err(|_| invalid(format!("{select} returned {values:?}")))?);
        let outcome = WriteOutcome::Acknowledged(self.now());
        self.workload.serial.lock().history.counters.push(CounterOperation { action, outcome, ..operation });
        self.cluster.world.trace_event("counter: read", &[]);
        Ok(true)
    }

    /// Returns an operation that begins now.
    fn counter_operation(
        &self,
        counter: KeyId,
        action: CounterAction,
        route: SerialRoute,
    ) -> CounterOperation {
        let (level, center) = (route.level, route.center.unwrap_or(0));
        CounterOperation {
            counter,
            action,
            level,
            center,
            invoked: self.now(),
            outcome: WriteOutcome::Unknown,
        }
    }
}

fn relations(table: SimConditions, counter: KeyId) -> String {
    if table.is_clustered {
        format!("k = 'p{}' AND c = 'c{counter}'", counter / 2)
    } else {
        format!("k = 'c{counter}'")
    }
}

fn write_text(table: SimConditions, (counter, action): (KeyId, CounterAction), using: &str) -> String {
    let (name, relations) = (format!("{KEYSPACE}.{COUNTERS_TABLE}"), relations(table, counter));
    match action {
        CounterAction::Increment(exponent) => {
            format!("UPDATE {name} {using} SET n = n + {} WHERE {relations};", 1_u64 << exponent)
        }
        _ => format!("DELETE FROM {name} {using} WHERE {relations};"),
    }
}

fn outcome_of(attempts: &[SerialAttempt]) -> WriteOutcome {
    let is_rejected = |attempt: &SerialAttempt| {
        attempt.reply.as_ref().is_some_and(|reply| write_outcome(reply, 0) == WriteOutcome::NotApplied)
    };
    match attempts.iter().find(|attempt| attempt.succeeded()) {
        Some(attempt) => WriteOutcome::Acknowledged(attempt.completed),
        None if attempts.iter().all(is_rejected) => WriteOutcome::NotApplied,
        None => WriteOutcome::Unknown,
    }
}
