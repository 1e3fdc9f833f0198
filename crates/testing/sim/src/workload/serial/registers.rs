//! Conditional statements and serial reads on the partitions that all clients share.
//!
//! Two of the partitions are leases. Two others use `LOCAL_SERIAL`, each from one data centre.

use super::attempts::{SerialAttempt, SerialRoute};
use super::register_text::{self, RANGE_DELETION, rows_of};
use crate::oracle::linearizability::history::{RegisterCondition, RegisterOperation, RegisterResponse};
use crate::table_options::SimConditions;
use crate::workload::RECONNECT;
use crate::workload::client::SimClient;
use crate::workload::serial_log::SerialLog;
use crate::workload::statement::UsingClause;
use dunlin_check::oracle::{KeyId, Rule, Violation};
use dunlin_types::Consistency::{All, LocalOne, LocalQuorum, LocalSerial, One, Quorum, Serial};
use dunlin_types::time::SECOND;

impl SimClient {
    pub(super) async fn use_register(&mut self, table: SimConditions) -> Result<(), Violation> {
        let partition = self.pick_hot(SerialLog::SHARED_PARTITIONS);
        if self.rng.below(100) < table.read_percent {
            return self.read_register(table, partition).await.map(drop);
        }
        let operation = self.draw_conditional(table, partition);
        let center = self.center_of(partition);
        let levels: &[_] = if center.is_some() {
            &[LocalQuorum, LocalOne]
        } else {
            &[Quorum, Quorum, Quorum, One, One, All]
        };
        let route =
            SerialRoute { center, level: self.rng.pick(levels), is_retried: self.draw_is_retried(table) };
        if !self.perform(table, operation, route, None).await? && self.rng.chance(0.5) {
            self.read_register(table, partition).await?;
        }
        Ok(())
    }

    pub(super) async fn read_all_registers(&mut self, table: SimConditions) -> Result<(), Violation> {
        let since = self.now();
        let private = self.workload.serial.lock().private_partitions.clone();
        for partition in (0..SerialLog::SHARED_PARTITIONS).chain(private).filter(|_| table.has_registers) {
            while !self.read_register(table, partition).await? {
                self.pause_final_read(since, format!("partition {partition}")).await?;
            }
        }
        Ok(())
    }

    async fn read_register(&mut self, table: SimConditions, partition: KeyId) -> Result<bool, Violation> {
        let center = self.center_of(partition);
        let route = SerialRoute {
            center,
            level: if center.is_some() { LocalSerial } else { Serial },
            is_retried: false,
        };
        self.perform(table, RegisterOperation { partition, ..RegisterOperation::default() }, route, None)
            .await
    }

    /// Returns the data centre of a partition that uses `LOCAL_SERIAL`.
    fn center_of(&self, partition: KeyId) -> Option<usize> {
        [2, 5]
            .iter()
            .position(|local| *local == partition)
            .filter(|center| self.has_durable_majority(*center))
    }

    fn draw_conditional(&mut self, table: SimConditions, partition: KeyId) -> RegisterOperation {
        let ttl = match partition {
            1 => Some(SECOND),
            4 => Some(3 * SECOND),
            _ => None,
        };
        let mut operation = RegisterOperation { partition, ttl, ..RegisterOperation::default() };
        let rows = if ttl.is_some() { &[1] } else { rows_of(table) };
        let [first, second] = [(); 2].map(|()| self.rng.pick(rows));
        match self.rng.below(10) {
            _ if first == second => {}
            0 => operation.writes.extend(RANGE_DELETION),
            kind @ 1..4 => self.add_write(&mut operation, second, kind > 1),
            _ => {}
        }
        self.add_write(&mut operation, first, true);
        operation
    }

    /// Adds a write or deletion of a row to an operation.
    pub(super) fn add_write(&mut self, operation: &mut RegisterOperation, row: u8, has_condition: bool) {
        let mut log = self.workload.serial.lock();
        let condition = match (self.rng.below(10), log.last_seen(operation.partition, row)) {
            (0, _) => RegisterCondition::Exists,
            (3.., Some(value)) => RegisterCondition::Equals(value),
            _ => RegisterCondition::Absent,
        };
        let deletes = condition != RegisterCondition::Absent && self.rng.chance(0.25);
        operation.conditions.extend(has_condition.then_some((row, condition)));
        operation.writes.push((row, (!deletes).then(|| log.unique_number().into())));
        operation.ttl.take_if(|_| deletes);
    }

    /// Sends an operation and records it. Returns whether it got a result.
    pub(super) async fn perform(
        &mut self,
        table: SimConditions,
        mut operation: RegisterOperation,
        route: SerialRoute,
        timestamp: Option<u64>,
    ) -> Result<bool, Violation> {
        operation.invoked = self.now();
        // Until it has responses, the operation's outcome is unknown.
        let index = {
            let registers = &mut self.workload.serial.lock().history.registers;
            registers.push(operation.clone());
            registers.len() - 1
        };
        let is_local = route.center.is_some() && !operation.conditions.is_empty();
        let text = |using: UsingClause<'_>| {
            let using =
                UsingClause { timestamp, ttl_s: operation.ttl.map(|ttl| ttl / SECOND), ..using }.text();
            let serial = if is_local { " AND SERIAL CONSISTENCY LOCAL_SERIAL" } else { "" };
            register_text::text(table, &operation, &(using + serial))
        };
        let attempts = self.attempt(route, Some(index), text).await?;
        attempts.iter().try_for_each(|attempt| self.record_response(table, index, attempt))?;
        if attempts.is_empty() {
            let never_sent = (self.now(), RegisterResponse::Rejected);
            self.workload.serial.lock().history.registers[index].responses.push(never_sent);
        }
        let succeeded = attempts.iter().any(SerialAttempt::succeeded);
        if !succeeded && !operation.conditions.is_empty() {
            self.note_when_abandoned(index, attempts);
        }
        Ok(succeeded)
    }

    /// Adds the response to an attempt to the operation at `index` in the history.
    pub(super) fn record_response(
        &self,
        table: SimConditions,
        index: usize,
        attempt: &SerialAttempt,
    ) -> Result<(), Violation> {
        let mut log = self.workload.serial.lock();
        let (operation, reply) = (log.history.registers[index].clone(), attempt.reply.as_ref());
        let parse = |reply| register_text::response(table, &operation, reply);
        let response = reply.map_or(Some(RegisterResponse::Unknown), parse).ok_or_else(|| {
            let message = format!("{operation:?} returned an invalid result: {reply:?}");
            Violation { rule: Rule::NODE_HEALTH, message }
        })?;
        self.cluster.world.trace_event(event_of(&operation, &response), &[]);
        log.note_seen(&operation, &response);
        log.history.registers[index].responses.push((attempt.completed, response));
        Ok(())
    }

    fn note_when_abandoned(&self, index: usize, attempts: Vec<SerialAttempt>) {
        let (world, workload) = (self.cluster.world.clone(), self.workload.clone());
        self.cluster.world.spawn_on_driver("statement watcher", async move {
            while attempts.iter().any(|attempt| (attempt.is_in_transit)()) {
                world.sleep(RECONNECT).await;
            }
            workload.serial.lock().history.registers[index].abandoned = Some(world.now());
        });
    }
}

/// Returns the name under which reports count a response.
fn event_of(operation: &RegisterOperation, response: &RegisterResponse) -> &'static str {
    match response {
        RegisterResponse::Read(_) => "serial: read",
        _ if operation.writes.is_empty() => "serial: read failed",
        RegisterResponse::Applied(_) if operation.conditions.is_empty() => "serial: plain write applied",
        RegisterResponse::Applied(_) if operation.writes.len() > 1 => "serial: batch applied",
        RegisterResponse::Applied(Some(_)) if operation.ttl.is_some() => "serial: fencing token received",
        RegisterResponse::Applied(_) => "serial: statement applied",
        RegisterResponse::NotApplied(_) => "serial: condition failed",
        RegisterResponse::Rejected => "serial: rejected",
        RegisterResponse::Unknown => "serial: outcome unknown",
    }
}
