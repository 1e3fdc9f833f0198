//! The effect of indexes on a `SELECT`, including `ORDER BY ... ANN OF`, and on the vectors that can be written.
//!
//! [`check_access`] applies Cassandra's rules for the queries that need `ALLOW FILTERING`, and for the clauses that an
//! index rules out. They decide only whether a statement is valid. [`index_predicates`] decides which index it reads,
//! and can use one in more cases.

use super::operand::{Constraint, Operand, required};
use super::planner::column;
use super::restrictions::{Restrictions, has_in};
use super::schema::prefix_index_statement;
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, Expression, Typer};
use crate::operation::SelectOperation;
use crate::value::index_term::TermEncoder;
use crate::value::similarity::check_scorable;
use crate::value::text_options::{delimited_parts, transform};
use bytes::Bytes;
use dunlin_cql::limits::ANN_LIMIT_MAX;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::SelectStatement;
use dunlin_types::TableDef;
use dunlin_types::filter::{ColumnFilter, Comparison, IndexPredicate, TextPosition, ValueTest};
use dunlin_types::schema::{
    ColumnDef, ColumnId, ColumnKind, ColumnType, IndexDef, IndexKind, IndexTarget, Similarity, SortOrder,
    TextOptions,
};
use std::collections::BTreeSet;

/// The clauses other than `WHERE` that the rules depend on.
#[derive(Clone, Copy)]
pub(super) struct SelectClauses {
    pub allow_filtering: bool,
    /// `ORDER BY` clustering columns.
    pub is_ordered: bool,
    /// `ORDER BY ... ANN OF`.
    pub is_vector_search: bool,
}

/// What a relation asks of one of its columns.
#[derive(Clone, Copy)]
struct ColumnRelation<'a> {
    table: &'a TableDef,
    column: &'a ColumnDef,
    target: IndexTarget,
    /// `None` for a relation on elements, and for `LIKE` as a filter.
    constraint: Option<&'a Constraint>,
}

impl<'a> ColumnRelation<'a> {
    /// Returns the indexes that support the relation.
    fn indexes(self) -> impl Iterator<Item = &'a IndexDef> {
        let supports = move |index: &IndexDef| match self.constraint {
            None | Some(Constraint::Like(_)) => index.similarity().is_none(),
            Some(Constraint::Compare(Comparison::Equal, _)) => {
                index.similarity().is_none() && index.text.delimiter.is_none()
            }
            Some(Constraint::Compare(_, Operand::Single(_))) => match index.kind {
                IndexKind::StorageAttached => supports_ranges(self.column),
                IndexKind::Sasi => !matches!(self.column.ty, ColumnType::Text | ColumnType::Ascii),
                _ => false,
            },
            Some(_) => false,
        };
        self.table
            .indexes_on(self.column.id)
            .filter(move |index| index.target == self.target && supports(index))
    }

    fn is_supported(&self) -> bool {
        self.indexes().next().is_some()
    }

    fn is_on_indexed_column(&self) -> bool {
        self.table.indexes_on(self.column.id).next().is_some()
    }

    fn is_in(&self) -> bool {
        matches!(self.constraint, Some(Constraint::In(_) | Constraint::InBound(..)))
    }

    /// Explains why no index supports the relation.
    fn unsupported_reason(&self) -> String {
        let name = Quoted(&self.column.name);
        let ty = &self.column.ty;
        match self.constraint {
            _ if !self.is_on_indexed_column() => format!("column {name} has no index"),
            _ if self.table.indexes_on(self.column.id).all(|index| index.text.delimiter.is_some()) => {
                format!("the index on {name} has a delimiter, so it supports only LIKE")
            }
            None if self.column.is_multi_cell => {
                format!("there is no index on {}({name})", self.target.name())
            }
            Some(Constraint::Compare(_, Operand::Single(_))) if supports_ranges(self.column) => {
                format!("a range of {name} needs an index that was created with USING 'sai'")
            }
            Some(Constraint::Compare(_, Operand::Single(_))) | None => {
                format!("an index on a column of type {ty}, such as {name}, supports only =")
            }
            Some(_) => {
                format!("the index on {name} does not support IN, NOT IN or ranges of several columns")
            }
        }
    }
}

fn supports_ranges(column: &ColumnDef) -> bool {
    use ColumnType::{Ascii, Blob, Boolean, Text, Uuid};
    match &column.ty {
        Text | Ascii | Blob | Boolean => false,
        // Cassandra makes this exception, so applications may depend on it.
        Uuid => column.kind == ColumnKind::Clustering(SortOrder::Descending),
        other => other.is_scalar(),
    }
}

/// Checks that the primary key or indexes serve the restrictions, unless filtering is allowed.
pub(super) fn check_access(
    table: &TableDef,
    restrictions: &Restrictions,
    clauses: SelectClauses,
) -> PlanResult<()> {
    let mut reason =
        missing_key_index(table, restrictions).or_else(|| restrictions.filtering_reason(table, true));
    if !table.indexes.is_empty() && (reason.is_some() || clauses.is_vector_search) {
        let (relations, served_by_key) = column_relations(table, restrictions);
        check_vectors(&relations, clauses)?;
        if clauses.is_vector_search
            || relations.iter().chain(&served_by_key).any(ColumnRelation::is_supported)
        {
            check_clauses(restrictions, &relations, clauses)?;
            reason = filtering_reason(&relations, clauses);
        } else if let Some(relation) = relations.iter().find(|relation| relation.is_on_indexed_column()) {
            reason = Some(relation.unsupported_reason());
        }
    }

    match reason {
        Some(reason) if !clauses.allow_filtering => Err(invalid(format!(
            "{reason}; the query may read far more rows than it returns: to run it anyway, use ALLOW FILTERING"
        ))),
        _ => Ok(()),
    }
}

/// Names the index that would serve a `LIKE` on a partition key column, if that is the first filter.
fn missing_key_index(table: &TableDef, restrictions: &Restrictions) -> Option<String> {
    let filter = restrictions.filters.first()?;
    let column = table.partition_key().iter().find(|column| filter.pattern_of(column).is_some())?;
    let statement = prefix_index_statement(table, column)?;
    Some(format!("LIKE on partition key column {} needs an index: {statement}", Quoted(&column.name)))
}

/// Returns the relations that need an index or filtering, and those that the primary key serves.
fn column_relations<'a>(
    table: &'a TableDef,
    restrictions: &'a Restrictions,
) -> (Vec<ColumnRelation<'a>>, Vec<ColumnRelation<'a>>) {
    let Restrictions { partition, tokens, prefix, bounds, filters } = restrictions;
    let each = |columns: &'a [ColumnDef], target, constraint| {
        columns.iter().map(move |column| ColumnRelation { table, column, target, constraint })
    };
    let of_key = |columns, constraint| each(columns, IndexTarget::Full, Some(constraint));

    let mut filtered: Vec<_> = filters
        .iter()
        .flat_map(|filter| each(&filter.columns, filter.target(), filter.constraint()))
        .collect();
    let mut served: Vec<_> = prefix
        .iter()
        .chain(bounds)
        .flat_map(|one| of_key(&table.clustering()[one.columns.clone()], &one.constraint))
        .collect();

    // A slice of rows is served in named partitions and, unless it is indexed, in an explicit token range.
    let serves_slice =
        !partition.is_empty() || !tokens.is_empty() && !served.iter().any(ColumnRelation::is_supported);
    if !serves_slice || restrictions.filters_on(ColumnKind::is_key) {
        filtered.append(&mut served);
    }

    // An index on the whole partition key must not bring the rules for indexes to the reads of named partitions.
    let parts = partition.iter().filter(|_| table.partition_key().len() > 1);
    served.extend(parts.flat_map(|one| of_key(&table.partition_key()[one.columns.clone()], &one.constraint)));
    (filtered, served)
}

fn check_vectors(relations: &[ColumnRelation<'_>], clauses: SelectClauses) -> PlanResult<()> {
    for relation in relations {
        let column = relation.column;
        let name = Quoted(&relation.column.name);
        if matches!(column.ty, ColumnType::Vector(_))
            && relation.is_on_indexed_column()
            && !(column.kind.is_key() && relation.is_supported())
        {
            return Err(invalid(format!(
                "indexed vector column {name} cannot be restricted: search it with ORDER BY {name} ANN OF"
            )));
        }
        if clauses.is_vector_search && column.kind == ColumnKind::PartitionKey {
            return Err(invalid("with ANN OF, restrict all partition key columns with =, or none"));
        }
        if clauses.is_vector_search && !relation.is_on_indexed_column() {
            return Err(invalid(format!("with ANN OF, a condition on column {name} needs an index on it")));
        }
    }
    Ok(())
}

/// Rejects what cannot be combined with an index, even with `ALLOW FILTERING`.
fn check_clauses(
    restrictions: &Restrictions,
    relations: &[ColumnRelation<'_>],
    clauses: SelectClauses,
) -> PlanResult<()> {
    if has_in(&restrictions.partition)
        || restrictions.tokens.is_empty()
            && relations.iter().any(|one| one.column.kind == ColumnKind::PartitionKey && one.is_in())
    {
        return Err(invalid(
            "a query that uses an index cannot have IN on the partition key: query each partition separately",
        ));
    }
    if clauses.is_ordered {
        return Err(invalid(
            "a query that uses an index cannot have ORDER BY: it returns rows in the table's clustering order",
        ));
    }
    Ok(())
}

/// Explains why indexes alone cannot serve the relations; `None` if they can. Storage-attached indexes serve any
/// number, if they support one relation of each column. Any other index serves one relation or range.
fn filtering_reason(relations: &[ColumnRelation<'_>], clauses: SelectClauses) -> Option<String> {
    let is_attached =
        |one: &&ColumnRelation<'_>| one.indexes().any(|index| index.kind == IndexKind::StorageAttached);
    let attached: BTreeSet<_> = relations.iter().filter(is_attached).map(|one| one.column.id).collect();
    let others = relations.iter().filter(|one| !attached.contains(&one.column.id));
    let relation = others.min_by_key(|one| one.is_supported())?;
    if !relation.is_supported() {
        return Some(relation.unsupported_reason());
    }
    let is_range =
        relations.iter().all(|one| one.column.id == relation.column.id && one.constraint.is_some());
    (relations.len() > 1 && !is_range || clauses.is_vector_search).then(|| {
        format!(
            "the index on {} was created without USING 'sai', so it cannot be combined with other conditions",
            Quoted(&relation.column.name)
        )
    })
}

/// Rejects a pattern that starts with `%`, unless an index permits it. Patterns are known only once they are bound,
/// so this completes [`check_access`] for a statement without `ALLOW FILTERING`.
pub(super) fn check_patterns(table: &TableDef, filters: &[ColumnFilter]) -> PlanResult<()> {
    let needs_filtering = |filter: &ColumnFilter| {
        matches!(
            filter.test,
            ValueTest::Text { position: TextPosition::Suffix | TextPosition::Substring, .. }
        ) && table.indexes_on(filter.column).all(|index| index.kind != IndexKind::SasiContains)
    };
    if filters.iter().any(needs_filtering) {
        return Err(invalid(
            "a pattern that starts with % cannot be looked up: to test every row, use ALLOW FILTERING",
        ));
    }
    Ok(())
}

/// Gives `=`, `CONTAINS`, `CONTAINS KEY` and `LIKE` the meaning that the text options of an index define.
pub(super) fn apply_text_options(table: &TableDef, filters: &mut [ColumnFilter]) -> PlanResult<()> {
    for index in table.indexes.iter().filter(|index| index.text != TextOptions::default()) {
        let target = index.target;
        let options = index.text;
        for filter in filters.iter_mut().filter(|filter| filter.column == index.column) {
            let (position, text) = match (&filter.test, target) {
                (ValueTest::Text { position, text, .. }, IndexTarget::Full) => (*position, text),
                _ if options.delimiter.is_some() => continue,
                (ValueTest::Compare(Comparison::Equal, text), IndexTarget::Full)
                | (ValueTest::Contains(text), IndexTarget::Values)
                | (ValueTest::ContainsKey(text), IndexTarget::Keys) => (TextPosition::Whole, text),
                _ => continue,
            };

            // For several parts, Cassandra returns the rows that have any of them, in partitions that have all.
            let parts: Vec<_> = delimited_parts(options, text).take(2).collect();
            let [part] = parts[..] else {
                return Err(invalid(format!(
                    "index {} splits texts at a delimiter, so a pattern must have exactly one part",
                    Quoted(&index.name)
                )));
            };

            let text = Bytes::from(transform(options, part).into_owned());
            filter.test = ValueTest::Text { target, options, position, text };
        }
    }
    Ok(())
}

/// Returns at most one predicate for each index, the one that is likely to be most selective first.
pub(super) fn index_predicates(
    table: &TableDef,
    restrictions: &Restrictions,
    filters: &[ColumnFilter],
    environment: &Environment<'_>,
) -> PlanResult<Vec<IndexPredicate>> {
    let on_clustering = clustering_filters(table, restrictions, environment)?;
    let mut ranked = Vec::new();
    for index in table.indexes.iter().filter(|index| index.similarity().is_none()) {
        let Some(column) = table.column_by_id(index.column) else { continue };
        let own = filters.iter().chain(&on_clustering).filter(|filter| filter.column == column.id);

        // Two conditions may hold for different elements of a collection, or different parts of a text.
        let count = if index.target == IndexTarget::Full && index.text.delimiter.is_none() { 2 } else { 1 };
        let can_look_up = |test: &&ValueTest| {
            TermEncoder::new(&column.ty, index.target, index.text).range([*test]).is_some()
        };
        let tests = own.map(|filter| &filter.test).filter(can_look_up);
        let tests: Vec<_> = tests.take(count).cloned().collect();
        if !tests.is_empty() {
            ranked.push((rank(column, &tests), IndexPredicate { index: index.id, column: column.id, tests }));
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    Ok(ranked.into_iter().map(|(_, predicate)| predicate).collect())
}

/// Returns the conditions on single columns that follow from the slice of rows in a scan.
fn clustering_filters(
    table: &TableDef,
    restrictions: &Restrictions,
    environment: &Environment<'_>,
) -> PlanResult<Vec<ColumnFilter>> {
    let mut filters = Vec::new();
    // A value such as `now()` must not be evaluated a second time.
    if !restrictions.partition.is_empty() || !restrictions.is_deterministic() {
        return Ok(filters);
    }
    for restriction in restrictions.prefix.iter().chain(&restrictions.bounds) {
        if let Constraint::Compare(comparison, operand) = &restriction.constraint
            && (*comparison == Comparison::Equal || matches!(operand, Operand::Single(_)))
        {
            let columns = &table.clustering()[restriction.columns.clone()];
            for (column, value) in columns.iter().zip(operand.values(columns, environment)?) {
                filters
                    .push(ColumnFilter { column: column.id, test: ValueTest::Compare(*comparison, value) });
            }
        }
    }
    Ok(filters)
}

/// Estimates the share of rows that pass, without statistics; lower is fewer.
fn rank(column: &ColumnDef, tests: &[ValueTest]) -> (u8, bool) {
    let by_test = match tests {
        _ if column.ty == ColumnType::Boolean => 2,
        [_, _] | [ValueTest::Text { position: TextPosition::Prefix, .. }] => 1,
        [ValueTest::Compare(comparison, _)] if *comparison != Comparison::Equal => 3,
        _ => 0,
    };
    (by_test, matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Static))
}

/// A validated `ANN OF` that lacks only its bound values.
#[derive(Debug)]
pub(super) struct PreparedVectorSearch {
    column: ColumnDef,
    similarity: Similarity,
    vector: Expression,
}

impl PreparedVectorSearch {
    /// Validates the statement's `ANN OF`, if it has one.
    pub fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        statement: &SelectStatement,
        is_aggregate: bool,
    ) -> PlanResult<Option<Box<PreparedVectorSearch>>> {
        let Some((item, vector)) =
            statement.order.iter().find_map(|item| Some((item, item.ann_of.as_ref()?)))
        else {
            return Ok(None);
        };

        let clauses = [
            ("another ordering", statement.order.len() > 1),
            ("DESC", item.direction == SortOrder::Descending),
            ("DISTINCT", statement.distinct),
            ("aggregates", is_aggregate),
            ("GROUP BY", !statement.group_by.is_empty()),
            ("PER PARTITION LIMIT", statement.per_partition_limit.is_some()),
            ("USING PAGE", statement.using.page.is_some()),
            ("USING AFTER", statement.using.after.is_some()),
        ];
        if let Some((clause, _)) = clauses.into_iter().find(|(_, is_given)| *is_given) {
            return Err(invalid(format!("ANN OF cannot be combined with {clause}")));
        }

        let column = column(table, &item.column)?;
        let name = Quoted(&item.column);
        let similarity = table.indexes_on(column.id).find_map(IndexDef::similarity).ok_or_else(|| {
            invalid(format!(
                "ANN OF requires a column of type vector<float, n> with an index: CREATE INDEX ON {} ({name}) USING 'sai'",
                Quoted(&table.name)
            ))
        })?;

        let vector = typer.value(vector, &column.name, &column.ty)?;
        Ok(Some(Box::new(PreparedVectorSearch { column: column.clone(), similarity, vector })))
    }

    /// Turns the read of all matching rows into a search among them.
    pub fn bind(&self, environment: &Environment<'_>, select: &mut SelectOperation) -> PlanResult<()> {
        if select.limit.is_none_or(|limit| limit > ANN_LIMIT_MAX) {
            return Err(invalid(format!("ANN OF requires a LIMIT of at most {ANN_LIMIT_MAX}")));
        }
        if select.consistency.serial().is_some() {
            let level = select.consistency;
            return Err(invalid(format!("ANN OF does not support consistency level {level}: use QUORUM")));
        }
        let vector = required(&self.vector, &self.column, environment)?;
        check_scorable(self.similarity, &self.column, &vector)?;
        let test = ValueTest::Similar { similarity: self.similarity, vector, threshold: None };
        select.filters.push(ColumnFilter { column: self.column.id, test });
        select.restricts_rows = true;
        select.names_rows = false;
        select.is_single_row = false;
        Ok(())
    }
}

/// Rejects a written vector that the index on its column cannot score, since no search would return it.
pub(super) fn check_written_vectors(table: &TableDef, cells: &[(ColumnId, Option<Bytes>)]) -> PlanResult<()> {
    for index in &table.indexes {
        if let Some(similarity) = index.similarity()
            && let Some((_, Some(vector))) = cells.iter().find(|cell| cell.0 == index.column)
            && let Some(column) = table.column_by_id(index.column)
        {
            check_scorable(similarity, column, vector)?;
        }
    }
    Ok(())
}
