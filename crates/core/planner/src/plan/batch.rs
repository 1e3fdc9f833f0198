//! Planning of batches: validates their statements and groups the writes by partition.

use super::changes::check_key_lengths;
use super::combinations::check_expansion;
use super::planner::{Markers, Planner};
use super::using;
use super::write::PreparedWrite;
use crate::ClientProtocol;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::{Environment, Typer};
use crate::operation::{BatchOperation, CasOperation, ListChange, Operation, WriteOperation, WriteOrigin};
use dunlin_cql::syntax::statement::{UsingOptions, WriteStatement};
use dunlin_types::mutation::{BatchKind, Change, ChangeKind, ElementChange};
use dunlin_types::partition::key::STATICS;
use dunlin_types::{Durability, Key, TableId};
use std::collections::BTreeMap;
use uuid::Uuid;

impl Planner<'_> {
    /// Validates the statements of a batch, and adds their bind markers to `markers`.
    pub fn batch(
        &self,
        kind: BatchKind,
        using: &UsingOptions,
        statements: Vec<WriteStatement>,
        markers: &mut Markers,
    ) -> PlanResult<Vec<PreparedWrite>> {
        if statements.iter().any(|statement| statement.condition.is_some()) {
            using::check_for_condition(using)?;
        }
        if using.ttl_s.is_some() && self.session.protocol == ClientProtocol::Native {
            return Err(invalid("a batch cannot have a TTL: specify it on the individual statements"));
        }
        using::check_for_write(using)?;

        let mut typer = Typer::for_columns(&[]);
        using::prepare(using, &mut typer)?;
        markers.extend(typer.into_markers());

        let mut prepare = |statement| inherit(self.write(statement, markers)?, using);
        let writes: Vec<_> = (1..)
            .zip(statements)
            .map(|(at, statement)| prepare(statement).map_err(|error| in_batch(error, at)))
            .collect::<PlanResult<_>>()?;

        if using.context.is_some()
            || (using.request.is_some()
                && !writes.iter().any(|write| write.uses_paxos || write.table.has_counters()))
        {
            return Err(invalid(
                "CONTEXT and REQUEST apply to a single key: specify them on the individual statements of \
                 the batch",
            ));
        }
        if using.request.is_some() && writes.iter().any(|write| write.using.request.is_some()) {
            return Err(invalid("REQUEST can be given for the batch or for its statements, not for both"));
        }

        let has_counters = writes.first().is_some_and(|first| first.table.has_counters());
        for (at, write) in (1..).zip(&writes) {
            using::check_counters_in_batch(&write.table, kind, has_counters)
                .map_err(|error| in_batch(error, at))?;
            if using.request.is_some() {
                write.check_deterministic_keys().map_err(|error| in_batch(error, at))?;
            }
        }
        if has_counters || kind == BatchKind::Counter {
            using::check_counter_options(using)?;
        }
        Ok(writes)
    }
}

/// Applies the options of a batch to one of its statements.
fn inherit(mut write: PreparedWrite, batch: &UsingOptions) -> PlanResult<PreparedWrite> {
    using::check_conflict_mode(batch, &write.table)?;
    let own = write.using;
    if own.timestamp_us.is_some() && batch.timestamp_us.is_some() {
        return Err(invalid("TIMESTAMP can be given for the batch or for its statements, not for both"));
    }
    write.using = UsingOptions {
        consistency: own.consistency.or(batch.consistency),
        serial: own.serial.or(batch.serial),
        is_strict: own.is_strict || batch.is_strict,
        ttl_s: own.ttl_s.or_else(|| batch.ttl_s.clone()),
        timestamp_us: own.timestamp_us.or_else(|| batch.timestamp_us.clone()),
        timeout: own.timeout.or(batch.timeout),
        durability: own.durability.or(batch.durability),
        ..own
    };
    Ok(write)
}

pub(super) fn in_batch(error: PlanError, position: usize) -> PlanError {
    error.prefixed(format_args!("statement {position} of the batch: "))
}

/// Combines the writes of a batch's statements into one write for each partition.
#[derive(Debug)]
pub struct BatchBuilder {
    kind: BatchKind,
    writes: Vec<WriteOperation>,
    origins: Vec<WriteOrigin>,
    /// Index in `writes` of each partition.
    partitions: BTreeMap<(TableId, Key), usize>,
    rows: usize,
    bytes: usize,
    /// Whether a statement restricts a key with `IN`.
    has_in: bool,
}

impl BatchBuilder {
    /// Starts an empty batch.
    pub fn new(kind: BatchKind) -> BatchBuilder {
        let (writes, origins, partitions) = Default::default();
        BatchBuilder { kind, writes, origins, partitions, rows: 0, bytes: 0, has_in: false }
    }

    /// Adds the writes of the statement at `position`, starting at 1.
    pub(super) fn bind(
        &mut self,
        position: usize,
        statement: &PreparedWrite,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
    ) -> PlanResult<()> {
        if statement.is_renewal() {
            return Err(invalid(
                "UPDATE without SET renews the TTL of a single row, and cannot be in a batch",
            ));
        }
        let first = self.writes.first().map_or(&statement.table, |first| &first.table);
        using::check_counters_in_batch(&statement.table, self.kind, first.has_counters())?;
        if statement.condition.is_some() {
            statement.check_consistency(planner)?;
        }
        self.has_in |= statement.has_in;

        let mut others = Vec::new();
        let Operation::Write(mut write) = statement.bind(planner, environment, &mut others)? else {
            return Ok(());
        };
        for partition in others {
            self.add(position, write.clone())?;
            check_key_lengths(&write.table, &partition, &write.mutation.changes)?;
            write.mutation.partition = partition;
        }
        self.add(position, write)
    }

    /// Gives all writes the request id of the batch.
    pub(super) fn set_request(&mut self, id: Uuid) {
        for write in &mut self.writes {
            write.request = Some(id);
        }
    }

    fn add(&mut self, position: usize, write: WriteOperation) -> PlanResult<()> {
        let partition = &write.mutation.partition;
        let changes = &write.mutation.changes;
        let is_static =
            |change: &Change| matches!(&change.kind, ChangeKind::Write { row, .. } if row[..] == [STATICS]);
        self.rows += changes.iter().filter(|change| !is_static(change)).count().max(1);
        self.bytes += partition.as_bytes().len() + changes.iter().map(size).sum::<usize>();
        self.bytes += write.lists.iter().map(ListChange::size).sum::<usize>();
        self.bytes += write.cas.as_ref().map_or(0, |cas| size_of_val(&cas.additions[..]));
        check_expansion(self.rows, self.bytes)?;
        let index = *self.partitions.entry((write.table.id, partition.clone())).or_insert(self.writes.len());
        if let Some(earlier) = self.writes.get_mut(index) {
            self.origins[index].statements += 1;
            return combine(earlier, write);
        }
        self.writes.push(write);
        self.origins.push(WriteOrigin { position, statements: 1 });
        Ok(())
    }

    /// Returns the batch. A conditional batch is a single write.
    ///
    /// # Errors
    ///
    /// Fails if the batch has a condition, and names several partitions or uses `IN` or `CONTEXT`.
    pub fn finish(self) -> Result<Operation, PlanError> {
        if self.writes.iter().any(WriteOperation::is_conditional) {
            return self.finish_conditional().map(Operation::Write);
        }
        let bytes = self.bytes + size_of_val(&self.writes[..]) + self.rows * size_of::<Change>();
        let logged = self.kind == BatchKind::Logged;
        Ok(Operation::Batch(BatchOperation {
            writes: self.writes,
            origins: self.origins,
            logged,
            bytes,
            data_bytes: self.bytes,
        }))
    }

    fn finish_conditional(mut self) -> PlanResult<WriteOperation> {
        if self.has_in {
            return Err(invalid(
                "a batch with IF cannot restrict a key with IN: use a statement for each row",
            ));
        }
        if let Some(other) = self.origins.get(1) {
            let message = "a batch with IF must be on a single partition of a single table";
            return Err(in_batch(invalid(message), other.position));
        }
        let mut write = self.writes.swap_remove(0);
        if !write.contexts.is_empty() {
            return Err(invalid("CONTEXT cannot be used in a batch with IF"));
        }
        write.cas.get_or_insert_default().is_batch = true;
        Ok(write)
    }
}

/// Returns the approximate size of a change in bytes.
fn size(change: &Change) -> usize {
    match &change.kind {
        ChangeKind::Write { row, cells, elements } => {
            let values = cells.iter().filter_map(|(_, value)| value.as_ref()).map(|value| value.len());
            let data: usize = values.chain(elements.iter().map(ElementChange::size)).sum();
            row.len() + size_of_val(&cells[..]) + size_of_val(&elements[..]) + data
        }
        ChangeKind::DeleteRow { row } => row.len(),
        ChangeKind::DeleteRange(range) => range.start.len() + range.end.len(),
    }
}

/// Appends `next` to an earlier write to the same partition.
fn combine(write: &mut WriteOperation, next: WriteOperation) -> PlanResult<()> {
    if write.consistency != next.consistency || write.request.is_some() != next.request.is_some() {
        return Err(invalid(
            "statements on one partition form one write: they must have the same CONSISTENCY, and either all \
             or none a REQUEST",
        ));
    }

    // Only a repetition of all the statements is a retry of the combined write.
    let mix = |(a, b): (Uuid, Uuid)| {
        Uuid::from_u128(a.as_u128().wrapping_mul(REQUEST_MULTIPLIER).wrapping_add(b.as_u128()))
    };
    write.request = write.request.zip(next.request).map(mix);

    write.has_generated_key |= next.has_generated_key;
    write.generated.extend(next.generated);
    write.is_strict |= next.is_strict;
    write.timeout = write.timeout.max(next.timeout);
    if next.durability == Durability::Synced {
        write.durability = Durability::Synced;
    }

    // Contexts, lists and additions name their changes by index, so those of `next` are shifted.
    let offset = write.mutation.changes.len();
    write.contexts.extend(next.contexts.into_iter().map(|(index, token)| (offset + index, token)));
    write
        .lists
        .extend(next.lists.into_iter().map(|list| ListChange { change: offset + list.change, ..list }));
    if let Some(next) = next.cas {
        let empty = || Box::new(CasOperation { serial: next.serial, ..CasOperation::default() });
        write.cas.get_or_insert_with(empty).append(*next, offset)?;
    }
    write.mutation.changes.extend(next.mutation.changes);
    Ok(())
}

/// Odd multiplier of the polynomial hash that combines request ids: 2^128 divided by the golden ratio.
const REQUEST_MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
