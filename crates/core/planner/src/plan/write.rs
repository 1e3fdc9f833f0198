//! Validation of `INSERT`, `UPDATE` and `DELETE`.

use super::assignment::Assignment;
use super::changes::RowLayout;
use super::conditions::PreparedIf;
use super::planner::{Markers, Planner, column};
use super::restrictions::Restrictions;
use super::using::{self, declare};
use crate::error::{PlanResult, invalid, missing_key};
use crate::expression::Typer;
use crate::value::document::{DocumentEdit, named_members};
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{
    Bindable, ColumnUpdate, Comparison, Predicate, UsingOptions, WriteAction, WriteStatement,
};
use dunlin_cql::syntax::term::Term;
use dunlin_types::display::format_count;
use dunlin_types::schema::{ColumnId, ColumnKind, ColumnType};
use dunlin_types::{Consistency, TableDef};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A compiled write: validated, and with all worked out that does not depend on its bound values or its session.
#[derive(Debug)]
pub(super) struct PreparedWrite {
    pub table: Arc<TableDef>,
    /// Keys to write; empty for `INSERT JSON`, whose keys are in the document.
    pub restrictions: Restrictions,
    /// Whether a key comes from a function such as `uuid()`.
    pub has_generated_key: bool,
    /// Whether a key is restricted with `IN`.
    pub has_in: bool,
    pub effect: WriteEffect,
    pub layout: RowLayout,
    /// The columns whose assignments call a function such as `now()`.
    pub generated: BTreeSet<ColumnId>,
    /// Whether the write depends on the stored rows, so that Paxos decides it.
    pub uses_paxos: bool,
    pub condition: Option<PreparedIf>,
    pub using: UsingOptions,
}

/// What a write does to the rows that it names.
#[derive(Debug)]
pub(super) enum WriteEffect {
    /// Writes the row marker and cells.
    Insert(Vec<Assignment>),
    InsertJson {
        document: Bindable<String>,
        default_unset: bool,
    },
    /// Writes or deletes cells. Without assignments, renews the TTL of the row.
    Update(Vec<Assignment>),
    /// Deletes rows, ranges of rows or partitions.
    Delete,
}

impl WriteEffect {
    fn assignments(&self) -> &[Assignment] {
        match self {
            WriteEffect::Insert(assignments) | WriteEffect::Update(assignments) => assignments,
            WriteEffect::InsertJson { .. } | WriteEffect::Delete => &[],
        }
    }
}

impl Planner<'_> {
    /// Validates a write, and adds its bind markers to `markers`.
    pub fn write(&self, statement: WriteStatement, markers: &mut Markers) -> PlanResult<PreparedWrite> {
        let table = self.table(&statement.table)?;
        let protocol = self.session.protocol;
        if table.has_counters() {
            using::check_counter_write(&statement)?;
        }

        let WriteStatement { action, condition, using, .. } = statement;
        // A `DELETE` of a prefix means every row that starts with it, even if the prefix is itself a row.
        let row_length = match action {
            WriteAction::Delete { .. } => table.clustering().len(),
            _ => table.clustering_length_min(),
        };

        let mut typer = Typer::new(self.schema, table, protocol);
        let (effect, restrictions) = match action {
            WriteAction::Insert { columns, values } => insert(table, &mut typer, &columns, values)?,
            WriteAction::InsertJson { document, default_unset } => {
                declare(&mut typer, Some(&document), "[json]", &ColumnType::Text)?;
                (WriteEffect::InsertJson { document, default_unset }, Restrictions::default())
            }
            WriteAction::Update { assignments, relations } => {
                let typed =
                    assignments.iter().map(|(name, update)| assignment(table, &mut typer, name, update));
                let effect = WriteEffect::Update(sorted(typed.collect::<PlanResult<_>>()?));
                if assignments.len() > 1 && effect.assignments().iter().any(Assignment::edits_document) {
                    return Err(invalid(
                        "a statement can change a document only once: combine the changes in one patch, or use a batch",
                    ));
                }
                (effect, Restrictions::new(table, &mut typer, &relations)?)
            }
            WriteAction::Delete { columns, relations } => {
                let typed = columns.iter().map(|(name, part)| match named_members(table, name) {
                    Some(members) => {
                        let null = &Literal::Null.into();
                        Assignment::document(&mut typer, members, DocumentEdit::Replace, part.as_ref(), null)
                    }
                    None => Assignment::delete(&mut typer, column(table, name)?, part.as_ref()),
                });
                let typed = sorted(typed.collect::<PlanResult<_>>()?);
                let effect = if typed.is_empty() { WriteEffect::Delete } else { WriteEffect::Update(typed) };
                (effect, Restrictions::new(table, &mut typer, &relations)?)
            }
        };

        if let Some(reason) = restrictions.filtering_reason(table, true) {
            return Err(match restrictions.unrestricted_partition_column(table) {
                Some(missing) => missing_key(missing, &reason),
                None => invalid(reason),
            });
        }

        let condition = condition.map(|clause| PreparedIf::new(table, &mut typer, &clause)).transpose()?;
        using::check_for_write(&using)?;
        if condition.is_some() {
            using::check_for_condition(&using)?;
        }
        using::check_conflict_mode(&using, table)?;
        using::prepare(&using, &mut typer)?;
        markers.extend(typer.into_markers());

        let write = PreparedWrite::new(table, restrictions, effect, condition, using);
        write.check_keys(row_length)?;
        write.check_condition()?;
        Ok(write)
    }
}

/// Types an item of a `SET` clause, or a value of an `INSERT`.
fn assignment(
    table: &TableDef,
    typer: &mut Typer<'_>,
    name: &str,
    update: &ColumnUpdate,
) -> PlanResult<Assignment> {
    let Some(members) = named_members(table, name) else {
        return Assignment::update(typer, column(table, name)?, update);
    };
    let (edit, part, json) = match update {
        ColumnUpdate::Set(json) => (DocumentEdit::Replace, None, json),
        ColumnUpdate::SetPart(part, json) => (DocumentEdit::Replace, Some(part), json),
        ColumnUpdate::Add(json) => (DocumentEdit::Merge, None, json),
        ColumnUpdate::AddToPart(part, json) => (DocumentEdit::Merge, Some(part), json),
        ColumnUpdate::Subtract(_) | ColumnUpdate::Prepend(_) => {
            return Err(invalid(
                "a document is patched with document += 'JSON', in which null removes a member",
            ));
        }
    };
    Assignment::document(typer, members, edit, part, json)
}

fn insert(
    table: &TableDef,
    typer: &mut Typer<'_>,
    names: &[String],
    values: Vec<Term>,
) -> PlanResult<(WriteEffect, Restrictions)> {
    if names.len() != values.len() {
        let columns = format_count(names.len() as u64, "column");
        return Err(invalid(format!(
            "INSERT lists {columns} but {}",
            format_count(values.len() as u64, "value")
        )));
    }

    let mut restrictions = Restrictions::default();
    let mut assignments = Vec::new();
    for (name, value) in names.iter().zip(values) {
        match table.column(name).filter(|column| column.kind.is_key()) {
            Some(key) => {
                restrictions.add(table, typer, key, &Predicate::Compare(Comparison::Equal, value))?
            }
            None => assignments.push(assignment(table, typer, name, &ColumnUpdate::Set(value))?),
        }
    }

    let names_row = restrictions.restricts_rows() || !only_statics(&assignments);
    let clustering = &table.clustering()[..table.clustering_length_min()];
    let mut key = table.partition_key().iter().chain(clustering.iter().filter(|_| names_row));
    if let Some(missing) = key.find(|column| !names.contains(&column.name)) {
        return Err(missing_key(missing, "INSERT must include the whole key"));
    }
    if assignments.is_empty() && !table.has_row_markers() {
        return Err(invalid(
            "INSERT must include a value column: with COMPACT STORAGE or documents, a key alone is no row",
        ));
    }

    let assignments = sorted(assignments);
    if let Some(pair) = assignments.windows(2).find(|pair| pair[0].column.id == pair[1].column.id) {
        return Err(invalid(format!("column {} is specified more than once", Quoted(&pair[0].column.name))));
    }

    restrictions.arrange(table)?;
    Ok((WriteEffect::Insert(assignments), restrictions))
}

/// Sorts assignments by column id. Those of one column stay in statement order.
fn sorted(mut assignments: Vec<Assignment>) -> Vec<Assignment> {
    assignments.sort_by_key(|assignment| assignment.column.id);
    assignments
}

fn only_statics(assignments: &[Assignment]) -> bool {
    !assignments.is_empty()
        && assignments.iter().all(|assignment| assignment.column.kind == ColumnKind::Static)
}

impl PreparedWrite {
    fn new(
        table: &Arc<TableDef>,
        restrictions: Restrictions,
        effect: WriteEffect,
        condition: Option<PreparedIf>,
        using: UsingOptions,
    ) -> PreparedWrite {
        let inserts_row = match effect {
            WriteEffect::Insert(_) => restrictions.prefix_length() >= table.clustering_length_min(),
            WriteEffect::InsertJson { .. } => true,
            WriteEffect::Update(_) | WriteEffect::Delete => false,
        };
        let generated = effect.assignments().iter().filter(|one| !one.is_deterministic());
        PreparedWrite {
            table: Arc::clone(table),
            has_generated_key: !restrictions.is_deterministic(),
            has_in: restrictions.has_in(),
            layout: RowLayout::new(table, inserts_row),
            generated: generated.map(|one| one.column.id).collect(),
            uses_paxos: condition.is_some() || table.has_paxos_counters(),
            restrictions,
            effect,
            condition,
            using,
        }
    }

    /// Returns the consistency level of the statement, or else of the session.
    pub fn consistency(&self, planner: &Planner<'_>) -> Consistency {
        self.using.consistency.unwrap_or(planner.session.consistency)
    }

    /// Rejects the levels that are not valid for this write. As in Cassandra, a batch without `IF` is not checked,
    /// and takes a serial level as a quorum.
    pub fn check_consistency(&self, planner: &Planner<'_>) -> PlanResult<()> {
        match self.consistency(planner) {
            level if level.serial().is_some() => Err(invalid(format!(
                "consistency level {level} applies only to reads: write at {}; a write with IF also has a \
                 serial consistency level",
                level.without_paxos()
            ))),
            Consistency::Any if self.table.has_counters() => {
                Err(invalid("consistency level ANY cannot be used with counters: use ONE or higher"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the statement is an `UPDATE` without `SET`.
    pub fn is_renewal(&self) -> bool {
        matches!(&self.effect, WriteEffect::Update(assignments) if assignments.is_empty())
    }

    pub fn writes_statics(&self) -> bool {
        self.effect.assignments().iter().any(|one| one.column.kind == ColumnKind::Static)
    }

    /// Checks what depends on whether the statement has an `IF` clause.
    fn check_condition(&self) -> PlanResult<()> {
        let PreparedWrite { table, restrictions, effect, condition, .. } = self;
        if !self.uses_paxos {
            return self.effect.assignments().iter().try_for_each(Assignment::check_unconditional);
        }
        if condition.is_none() {
            return Ok(());
        }
        if self.has_in {
            let what = if self.is_renewal() { "UPDATE without SET" } else { "IF" };
            return Err(invalid(format!(
                "{what} applies to a single row: restrict the primary key with =, not with IN"
            )));
        }
        if matches!(effect, WriteEffect::Insert(_))
            && restrictions.prefix_length() < table.clustering_length_min()
            && condition.as_ref().is_some_and(PreparedIf::tests_regular_column)
        {
            return Err(invalid("INSERT must include the whole key if IF tests a column that is not static"));
        }
        if matches!(effect, WriteEffect::Delete) && restrictions.prefix_length() < table.clustering().len() {
            return Err(invalid(
                "DELETE with IF must restrict every primary key column with =: to delete more rows, use a \
                 batch with the condition on another statement",
            ));
        }
        Ok(())
    }

    /// Checks that the statement names the keys that its effect and options need. `row_length` clustering values
    /// name a row.
    fn check_keys(&self, row_length: usize) -> PlanResult<()> {
        let PreparedWrite { table, restrictions, effect, condition, using, .. } = self;
        if matches!(effect, WriteEffect::InsertJson { .. }) {
            return Ok(());
        }
        if restrictions.partition.is_empty() || !restrictions.tokens.is_empty() {
            return Err(invalid(
                "UPDATE and DELETE must restrict the partition key with = or IN, not with TOKEN()",
            ));
        }

        let unrestricted = table.clustering().get(restrictions.prefix_length());
        if let WriteEffect::Update(assignments) = effect {
            if using.request.is_some()
                && condition.is_none()
                && assignments.iter().any(Assignment::has_list_index)
            {
                return Err(invalid(
                    "REQUEST cannot deduplicate a change by list index, because a retry may find another element \
                     there: remove by value, or use a map",
                ));
            }

            let names_row = !only_statics(assignments)
                || condition.as_ref().is_some_and(PreparedIf::tests_regular_column);
            if !names_row && restrictions.restricts_rows() {
                return Err(invalid(
                    "clustering columns cannot be restricted when only static columns are written",
                ));
            }
            let is_range = restrictions.prefix_length() < row_length || !restrictions.bounds.is_empty();
            if let Some(column) = unrestricted.filter(|_| names_row && is_range) {
                return Err(missing_key(
                    column,
                    "it must be restricted with = or IN: only whole rows can be deleted by range, and none updated",
                ));
            }
        }

        let deletes_range = matches!(effect, WriteEffect::Delete) && unrestricted.is_some();
        if using.context.is_some() && (self.has_in || deletes_range) {
            return Err(invalid("CONTEXT applies to a single row: restrict every primary key column with ="));
        }
        if using.request.is_some() {
            self.check_deterministic_keys()?;
        }
        Ok(())
    }

    /// Checks that a retry names the same keys, as `REQUEST` on the statement or its batch requires.
    pub fn check_deterministic_keys(&self) -> PlanResult<()> {
        if self.has_generated_key {
            return Err(invalid(
                "REQUEST deduplicates retries only if the key is the same, but a function returns a different \
                 key each time: use a literal key",
            ));
        }
        Ok(())
    }
}
