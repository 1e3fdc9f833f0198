//! Binding of a validated write: turns its values into one mutation for each partition.

use super::assignment::{RowChanges, hold_elements};
use super::indexes::check_written_vectors;
use super::keys::{check_expansion, extend_key};
use super::operand::missing_value;
use super::planner::{ClientProtocol, Planner};
use super::using::{text, token};
use super::write::{PreparedWrite, WriteEffect};
use crate::error::{PlanResult, invalid, too_large};
use crate::expression::{Environment, MappedAddress, json_row, parsing_bytes};
use crate::meter::Meter;
use crate::operation::{Addition, CasOperation, ListChange, PartitionKeys, Renewal, WriteOperation};
use crate::value::key::{KeyValues, needs_cell, partition_key};
use bytes::Bytes;
use dunlin_types::limits::{KEY_BYTES_MAX, RECORD_BYTES_MAX};
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation, Mutation};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, STATICS};
use dunlin_types::schema::{ColumnDef, ColumnKind, MARKER};
use dunlin_types::{ConflictMode, Consistency, Durability, Key, Micros, SerialConsistency, TableDef};
use smallvec::{SmallVec, smallvec};
use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

impl PreparedWrite {
    /// Passes the write for each partition to `emit`.
    pub fn bind(
        &self,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
        mut emit: impl FnMut(WriteOperation) -> PlanResult<()>,
    ) -> PlanResult<()> {
        let PreparedWrite { table, using, .. } = self;
        let values = environment.values;
        let mut builder = ChangeBuilder {
            table,
            timestamp: using.bind_timestamp(values)?,
            ttl_s: using.bind_ttl(table, values)?,
            mapped: planner.session.protocol.mapped_address(),
            statics: empty_row(table, table.statics(), planner.session.value_bytes_max),
            regulars: empty_row(table, table.regulars(), planner.session.value_bytes_max),
            lists: Vec::new(),
            additions: Vec::new(),
            changes: SmallVec::new(),
        };
        let keys = self.build(&mut builder, environment)?;

        let cas = self.uses_paxos().then(|| self.bind_cas(planner, &mut builder, environment)).transpose()?;
        let request = using.bind_request(values)?;
        // A null or unset context is the empty one. Taken as absent, it would supersede the writes of others.
        let mut context = token(using.context.as_ref(), "CONTEXT", values)?
            .or(using.context.as_ref().map(|_| String::new()));
        let durability = using.durability.unwrap_or_else(|| {
            let is_durable = planner.schema.keyspace(&table.keyspace).is_none_or(|def| def.durable_writes);
            if is_durable { Durability::Synced } else { Durability::Buffered }
        });

        let is_strict = using.is_strict || planner.session.is_strict;
        if is_strict && self.consistency(planner) == Consistency::Any {
            return Err(invalid(
                "STRICT cannot be used with consistency level ANY, which a hint meets: use ONE",
            ));
        }

        for ((changes, lists, cas), partition) in
            repeat_n((builder.changes, builder.lists, cas), keys.len()).zip(keys)
        {
            check_key_lengths(table, &partition, &changes)?;
            let mut write = WriteOperation {
                table: Arc::clone(table),
                contexts: Vec::new(),
                mutation: Mutation { partition, changes },
                lists,
                cas,
                request,
                has_generated_key: self.has_generated_key,
                consistency: self.consistency(planner).without_paxos(),
                is_strict,
                timeout: using.timeout,
                durability,
            };

            if let Some(token) = context.take() {
                write.set_context(token)?;
            }
            emit(write)?;
        }
        Ok(())
    }

    /// Binds the conditions, and takes the additions from `builder`.
    fn bind_cas(
        &self,
        planner: &Planner<'_>,
        builder: &mut ChangeBuilder<'_>,
        environment: &Environment<'_>,
    ) -> PlanResult<Box<CasOperation>> {
        let serial = if !self.table.has_counters() {
            self.using.serial.unwrap_or(planner.session.serial)
        } else if self.consistency(planner).is_local() {
            SerialConsistency::LocalSerial
        } else {
            SerialConsistency::Serial
        };

        let mut cas = Box::new(CasOperation {
            additions: std::mem::take(&mut builder.additions),
            serial,
            generated: self.generated_columns().collect(),
            ..CasOperation::default()
        });

        if let Some(condition) = &self.condition {
            cas.writes_statics = self.writes_statics();
            cas.reduces_siblings = planner.session.protocol == ClientProtocol::Native
                && self.table.conflicts == ConflictMode::Siblings;

            let row = self.named_row(&builder.changes, environment)?;
            if self.is_renewal() {
                self.using.check_ttl_is_bound(environment.values)?;
                cas.renewal = row.clone().map(|row| Renewal { row, ttl_s: builder.ttl_s });
            }
            condition.bind(row, environment, &mut cas)?;
        }
        Ok(cas)
    }

    /// Returns the key suffix of the only row that the statement names; `None` if it names only static columns.
    fn named_row(&self, changes: &[Change], environment: &Environment<'_>) -> PlanResult<Option<Bytes>> {
        // A key such as `now()` must not be evaluated a second time.
        if let Some(ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row }) =
            changes.last().map(|last| &last.kind)
            && row[..] != [STATICS]
        {
            return Ok(Some(row.clone()));
        }
        if self.table.is_clustered() && matches!(self.effect, WriteEffect::InsertJson { .. }) {
            // Without a row marker and a value, no change has the key that was in the document.
            return Err(invalid("with COMPACT STORAGE, INSERT JSON with IF must include the value column"));
        }
        let prefixes = self.restrictions.written_rows(&self.table, environment)?;
        let values = prefixes.first().filter(|values| values.len() >= self.table.clustering_length_min());
        values.map(|values| row_key(&self.table, values)).transpose()
    }

    /// Adds the statement's changes to `builder`, and returns the partitions that they apply to.
    fn build(
        &self,
        builder: &mut ChangeBuilder<'_>,
        environment: &Environment<'_>,
    ) -> PlanResult<PartitionKeys> {
        let PreparedWrite { table, restrictions, effect, .. } = self;
        let names_rows = restrictions.prefix_length() == table.clustering().len();

        match effect {
            WriteEffect::InsertJson { document, default_unset } => {
                let document = text(Some(document), "JSON", environment.values)?
                    .ok_or_else(|| invalid("the document of INSERT JSON cannot be null or unset"))?;
                return Ok(smallvec![builder.insert_json(&document, *default_unset, environment.meter)?]);
            }
            WriteEffect::Insert(assignments) | WriteEffect::Update(assignments) => {
                if restrictions.prefix_length() >= table.clustering_length_min()
                    && matches!(effect, WriteEffect::Insert(_))
                {
                    builder.mark_row();
                }
                for assignment in assignments {
                    assignment.apply(environment, builder.row_of(&assignment.column))?;
                }
                builder.write(&restrictions.written_rows(table, environment)?)?;
            }
            WriteEffect::Delete if names_rows => {
                for row in &restrictions.prefixes(table, environment)? {
                    builder.push(ChangeKind::DeleteRow { row: row_key(table, row)? });
                }
            }
            WriteEffect::Delete if restrictions.restricts_rows() => {
                let mut filters = Vec::new();
                let ranges = restrictions.row_ranges(table, environment, &mut filters)?;
                if !filters.is_empty() {
                    return Err(invalid(
                        "DELETE does not support a pattern that starts with %: use LIKE 'prefix%' or a range",
                    ));
                }
                for range in ranges {
                    builder.push(ChangeKind::DeleteRange(range));
                }
            }
            WriteEffect::Delete => builder.push(ChangeKind::DeleteRange(KeyRange::partition())),
        }

        restrictions.partition_keys(table, environment)
    }
}

/// Collects the changes that one statement makes in each of its partitions.
struct ChangeBuilder<'a> {
    table: &'a TableDef,
    timestamp: Option<Micros>,
    ttl_s: u32,
    mapped: MappedAddress,
    statics: RowChanges,
    regulars: RowChanges,
    lists: Vec<ListChange>,
    additions: Vec<Addition>,
    changes: SmallVec<[Change; 1]>,
}

impl ChangeBuilder<'_> {
    fn row_of(&mut self, column: &ColumnDef) -> &mut RowChanges {
        if column.kind == ColumnKind::Static { &mut self.statics } else { &mut self.regulars }
    }

    fn mark_row(&mut self) {
        if self.table.has_row_markers() {
            self.regulars.cells.push((MARKER, Some(Bytes::new())));
        }
    }

    /// Writes the collected static cells once, and the other cells to the rows with these clustering values.
    fn write(&mut self, rows: &[KeyValues]) -> PlanResult<()> {
        check_written_vectors(self.table, &self.statics.cells)?;
        check_written_vectors(self.table, &self.regulars.cells)?;

        if !self.statics.is_empty() && !rows.is_empty() {
            let statics = std::mem::take(&mut self.statics);
            // As in Cassandra, a static counter is incremented once for each row.
            let times = if self.table.has_counters() { rows.len() } else { 1 };
            check_expansion(times, (times - 1) * statics.size())?;
            for statics in repeat_n(statics, times) {
                self.push_write(Bytes::from_static(&[STATICS]), statics);
            }
        }

        if self.regulars.is_empty() {
            return Ok(());
        }
        check_expansion(rows.len(), rows.len().saturating_sub(1) * self.regulars.size())?;

        for (mut row, values) in repeat_n(std::mem::take(&mut self.regulars), rows.len()).zip(rows) {
            for (column, value) in self.table.clustering().iter().zip(values) {
                if needs_cell(column) && row.has_value() && !value.is_empty() {
                    // The path of a tombstone neither expires nor keeps the row from being purged.
                    let operation = ElementOperation::Set { path: value.clone(), data: None };
                    row.elements.push(ElementChange { column: column.id, operation });
                }
            }
            self.push_write(row_key(self.table, values)?, row);
        }
        Ok(())
    }

    /// Writes the row of a JSON document, and returns its partition key.
    fn insert_json(&mut self, document: &str, default_unset: bool, meter: &Meter<'_>) -> PlanResult<Key> {
        meter.hold(parsing_bytes(document.as_bytes()))?;
        let table = self.table;

        // The omitted columns come first, so that the document's values replace their nulls.
        let omitted = table.columns().iter().filter(|_| !default_unset).map(|column| (column, None));
        let mut row = BTreeMap::new();
        for (column, value) in omitted.chain(json_row(table, document.as_bytes(), self.mapped)?) {
            hold_elements(column, value.as_ref(), meter)?;
            row.insert(column.id, (column, value));
        }

        let mut take = |key: &[ColumnDef]| -> PlanResult<KeyValues> {
            let value = |column: &ColumnDef| {
                row.remove(&column.id).and_then(|(_, value)| value).ok_or_else(|| missing_value(column))
            };
            key.iter().map(value).collect()
        };
        let (partition, clustering) = (take(table.partition_key())?, take(table.clustering())?);

        self.mark_row();
        for (column, value) in row.into_values() {
            let changes = self.row_of(column);
            changes.check_size(value.as_ref())?;
            changes.set(column, value)?;
        }
        self.write(&[clustering])?;
        partition_key(table, &partition)
    }

    fn push(&mut self, kind: ChangeKind) {
        self.changes.push(Change { timestamp: self.timestamp, ..kind.into() });
    }

    fn push_write(&mut self, row: Bytes, changes: RowChanges) {
        let ttl_s = if changes.has_value() { self.ttl_s } else { 0 };
        let change = self.changes.len();
        let RowChanges { cells, elements, lists, additions, .. } = changes;
        self.additions.extend(additions.into_iter().map(|addition| Addition { change, ..addition }));
        self.lists.extend(lists.into_iter().map(|list| ListChange { change, ..list }));
        let kind = ChangeKind::Write { row, cells, elements };
        self.changes.push(Change { kind, timestamp: self.timestamp, ttl_s, context: None });
    }
}

/// Starts the changes to a row with these value columns.
///
/// The size limit of a row is divided evenly among its columns, so that its simple cells stay within it in
/// whatever order writes are merged. A record may hold many siblings, so each is limited like one value.
fn empty_row(table: &TableDef, columns: &[ColumnDef], value_bytes_max: usize) -> RowChanges {
    let row_bytes_max = match table.conflicts {
        ConflictMode::Siblings => value_bytes_max,
        ConflictMode::LastWriteWins => RECORD_BYTES_MAX / 2,
    };
    RowChanges {
        value_bytes_max: value_bytes_max.min(row_bytes_max / columns.len().max(1)),
        ..RowChanges::default()
    }
}

/// Returns the key suffix of the row with these clustering values.
fn row_key(table: &TableDef, values: &[Bytes]) -> PlanResult<Bytes> {
    if table.is_compact && table.clustering().len() == 1 && values.iter().any(Bytes::is_empty) {
        return Err(invalid("with COMPACT STORAGE, the value of the only clustering column cannot be empty"));
    }
    if table.is_clustered() { extend_key(&[ROW], table.clustering(), values) } else { Ok(Bytes::new()) }
}

/// Checks the lengths of the storage keys now, so that a batch with an oversized key writes nothing.
fn check_key_lengths(table: &TableDef, partition: &Key, changes: &[Change]) -> PlanResult<()> {
    for change in changes.iter().filter(|_| table.is_clustered()) {
        let (ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row }) = &change.kind else { continue };
        let length = size_of::<u16>() + partition.as_bytes().len() + row.len();
        if length > KEY_BYTES_MAX {
            return Err(too_large(format!(
                "primary key too long: {length} bytes, the maximum is {KEY_BYTES_MAX}"
            )));
        }
    }
    Ok(())
}
