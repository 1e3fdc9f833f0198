//! Binding of a compiled write: turns its values into the operation on a partition.

use super::assignment::{Assignment, hold_elements};
use super::changes::{AssignedCells, ChangeBuilder, check_key_lengths, row_key};
use super::combinations::Combinations;
use super::operand::missing_value;
use super::planner::Planner;
use super::using::{self, text, token};
use super::write::{PreparedWrite, WriteEffect};
use crate::ClientProtocol;
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, json_row, parsing_bytes};
use crate::operation::{CasOperation, Operation, Renewal, WriteOperation, contexts_of};
use crate::value::key::{KeyValues, partition_key};
use bytes::Bytes;
use dunlin_cql::syntax::statement::Bindable;
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::STATICS;
use dunlin_types::schema::ColumnDef;
use dunlin_types::{ConflictMode, Consistency, Durability, Key, SerialConsistency};
use std::collections::BTreeMap;
use std::sync::Arc;

impl PreparedWrite {
    /// Returns the write to the first partition that the statement names, or [`Operation::Nothing`] if `IN` lists none.
    /// Adds the other partitions, which get the same changes, to `others`. The lengths of their keys are not checked.
    pub fn bind(
        &self,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
        others: &mut Vec<Key>,
    ) -> PlanResult<Operation> {
        let PreparedWrite { table, using, .. } = self;
        let values = environment.values;
        let mut builder = ChangeBuilder::new(
            table,
            using::bind_timestamp(using, values)?,
            using::bind_ttl(using, table, values)?,
        );
        let first = self.build(&mut builder, planner, environment, others)?;

        let cas =
            if self.uses_paxos { Some(self.bind_cas(planner, &mut builder, environment)?) } else { None };
        let request = using::bind_request(using, values)?;
        // A null or unset context is the empty one. Taken as absent, it would supersede the writes of others.
        let context = match &using.context {
            Some(context) => Some(token(Some(context), "CONTEXT", values)?.unwrap_or_default()),
            None => None,
        };

        let consistency = self.consistency(planner);
        let is_strict = using.is_strict || planner.session.is_strict;
        if is_strict && consistency == Consistency::Any {
            return Err(invalid(
                "STRICT cannot be used with consistency level ANY, which a hint meets: use ONE",
            ));
        }
        // A batch is not checked like a single statement.
        if consistency == Consistency::Any && table.has_available_counters() {
            self.check_consistency(planner)?;
        }

        let Some(partition) = first else { return Ok(Operation::Nothing) };
        check_key_lengths(table, &partition, &builder.changes)?;
        let contexts = context.map_or(Ok(Vec::new()), |token| contexts_of(&builder.changes, token))?;
        let durability = self.durability(planner);
        Ok(Operation::Write(WriteOperation {
            table: Arc::clone(table),
            mutation: Mutation { partition, changes: builder.changes },
            contexts,
            lists: builder.lists,
            cas,
            request,
            has_generated_key: self.has_generated_key,
            generated: self.generated.clone(),
            stamp: None,
            consistency: consistency.without_paxos(),
            is_strict,
            timeout: using.timeout,
            durability,
        }))
    }

    /// Returns the durability of the statement, or else of its keyspace, which may change while a plan stays valid.
    fn durability(&self, planner: &Planner<'_>) -> Durability {
        self.using.durability.unwrap_or_else(|| {
            let is_durable = self.table.has_counters()
                || planner.schema.keyspace(&self.table.keyspace).is_none_or(|def| def.durable_writes);
            if is_durable { Durability::Synced } else { Durability::Buffered }
        })
    }

    /// Adds the statement's changes to `builder`. Returns the first partition that they apply to, and adds the rest to
    /// `others`.
    fn build(
        &self,
        builder: &mut ChangeBuilder<'_>,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
        others: &mut Vec<Key>,
    ) -> PlanResult<Option<Key>> {
        match &self.effect {
            WriteEffect::Insert(assignments) | WriteEffect::Update(assignments) => {
                self.assign(assignments, builder, planner, environment)?;
            }
            WriteEffect::Delete => self.delete(builder, environment)?,
            WriteEffect::InsertJson { document, default_unset } => {
                return self.insert_json(document, *default_unset, builder, planner, environment).map(Some);
            }
        }

        let mut first = None;
        self.restrictions.for_each_partition(&self.table, environment, |key| match first {
            None => first = Some(key),
            Some(_) => others.push(key),
        })?;
        Ok(first)
    }

    /// Writes the assigned values to the rows that the statement names.
    fn assign(
        &self,
        assignments: &[Assignment],
        builder: &mut ChangeBuilder<'_>,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
    ) -> PlanResult<()> {
        let PreparedWrite { table, restrictions, layout, .. } = self;
        let mut cells = AssignedCells::new(table, layout, planner.session.value_bytes_max);
        for assignment in assignments {
            assignment.apply(environment, cells.row_of(&assignment.column))?;
        }
        let mut rows = Combinations::new();
        rows.evaluate(restrictions.of_written_rows(table, environment), table.clustering(), environment)?;
        builder.write(layout, cells, &rows)
    }

    /// Deletes the rows, the ranges or the whole partition that the statement names.
    #[inline(never)]
    fn delete(&self, builder: &mut ChangeBuilder<'_>, environment: &Environment<'_>) -> PlanResult<()> {
        let PreparedWrite { table, restrictions, .. } = self;
        if restrictions.prefix_length() == table.clustering().len() {
            for row in restrictions.prefixes(table, environment)?.iter() {
                builder.delete(ChangeKind::DeleteRow { row: row_key(table, row)? });
            }
        } else if restrictions.restricts_rows() {
            let mut filters = Vec::new();
            let ranges = restrictions.row_ranges(table, environment, &mut filters)?;
            if !filters.is_empty() {
                return Err(invalid(
                    "DELETE does not support a pattern that starts with %: use LIKE 'prefix%' or a range",
                ));
            }
            for range in ranges {
                builder.delete(ChangeKind::DeleteRange(range));
            }
        } else {
            builder.delete(ChangeKind::DeleteRange(KeyRange::partition()));
        }
        Ok(())
    }

    /// Writes the row of a JSON document, and returns its partition key.
    #[inline(never)]
    fn insert_json(
        &self,
        document: &Bindable<String>,
        default_unset: bool,
        builder: &mut ChangeBuilder<'_>,
        planner: &Planner<'_>,
        environment: &Environment<'_>,
    ) -> PlanResult<Key> {
        let PreparedWrite { table, layout, .. } = self;
        let document = text(Some(document), "JSON", environment.values)?
            .ok_or_else(|| invalid("the document of INSERT JSON cannot be null or unset"))?;
        environment.meter.hold(parsing_bytes(document.as_bytes()))?;

        // The omitted columns come first, so that the document's values replace their nulls.
        let omitted = table.columns().iter().filter(|_| !default_unset).map(|column| (column, None));
        let given = json_row(table, document.as_bytes(), planner.session.protocol)?;
        let mut row = BTreeMap::new();
        for (column, value) in omitted.chain(given) {
            hold_elements(column, value.as_ref(), environment.meter)?;
            row.insert(column.id, (column, value));
        }

        let mut take = |key: &[ColumnDef]| -> PlanResult<KeyValues> {
            let value = |column: &ColumnDef| {
                row.remove(&column.id).and_then(|(_, value)| value).ok_or_else(|| missing_value(column))
            };
            key.iter().map(value).collect()
        };
        let (partition, clustering) = (take(table.partition_key())?, take(table.clustering())?);

        let mut cells = AssignedCells::new(table, layout, planner.session.value_bytes_max);
        for (column, value) in row.into_values() {
            let changes = cells.row_of(column);
            changes.check_size(value.as_ref())?;
            changes.set(column, value)?;
        }
        builder.write(layout, cells, &Combinations::of(clustering))?;
        partition_key(table, &partition)
    }

    /// Binds the conditions, and takes the additions from `builder`.
    #[inline(never)]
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
            ..CasOperation::default()
        });

        if let Some(condition) = &self.condition {
            cas.writes_statics = self.writes_statics();
            cas.has_contexts = planner.session.protocol != ClientProtocol::Native;
            cas.reduces_siblings = planner.session.protocol == ClientProtocol::Native
                && self.table.conflicts == ConflictMode::Siblings;

            let row = self.named_row(&builder.changes, environment)?;
            if self.is_renewal() {
                using::check_ttl_is_bound(&self.using, environment.values)?;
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
        let PreparedWrite { table, restrictions, .. } = self;
        let mut rows = Combinations::new();
        rows.evaluate(restrictions.of_written_rows(table, environment), table.clustering(), environment)?;
        let values = rows.iter().next().filter(|values| values.len() >= table.clustering_length_min());
        values.map(|values| row_key(table, values)).transpose()
    }
}
