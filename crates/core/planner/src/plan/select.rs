//! Planning of `SELECT` from user tables.

use super::indexes::{
    PreparedVectorSearch, SelectClauses, apply_text_options, check_access, check_patterns, index_predicates,
};
use super::planner::{Markers, Planner, SessionState, column, column_names};
use super::restrictions::{Restrictions, has_in, token_bounds};
use super::using::{self, declare, limit, token};
use crate::ClientProtocol;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::projection::Projection;
use crate::expression::{Environment, Typer};
use crate::operation::{Grouping, PartitionKeys, Partitions, SelectOperation, SiblingRows};
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Bindable, OrderItem, SelectStatement, UsingOptions};
use dunlin_cql::syntax::term::{Selector, Term};
use dunlin_types::partition::KeyRanges;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use dunlin_types::{Consistency, TableDef};
use std::sync::Arc;

/// A compiled `SELECT`: validated, and with all worked out that does not depend on its bound values or its session.
#[derive(Debug)]
pub(super) struct PreparedSelect {
    pub table: Arc<TableDef>,
    pub restrictions: Restrictions,
    pub projection: Projection,
    grouping: Option<Box<Grouping>>,
    vector_search: Option<Box<PreparedVectorSearch>>,
    distinct: bool,
    allow_filtering: bool,
    reversed: bool,
    /// Whether the statement has both `ORDER BY` and `IN` on the partition key.
    sorts_partitions: bool,
    ordered_columns: usize,
    /// Whether a clustering or regular column is restricted.
    restricts_rows: bool,
    /// Whether every column of the primary key is restricted with `=` or `IN`.
    names_whole_keys: bool,
    limit: Option<Bindable<i128>>,
    per_partition_limit: Option<Bindable<i128>>,
    using: UsingOptions,
}

impl Planner<'_> {
    /// Validates a `SELECT`, and adds its bind markers to `markers`.
    pub fn select(&self, statement: SelectStatement, markers: &mut Markers) -> PlanResult<PreparedSelect> {
        using::check_for_read(&statement.using)?;
        let table = self.table(&statement.table)?;
        using::check_conflict_mode(&statement.using, table)?;

        let mut typer = Typer::new(self.schema, table, self.session.protocol);
        let projection = typer.projection(&statement.items, statement.json)?;
        let restrictions = Restrictions::new(table, &mut typer, &statement.relations)?;
        let vector_search =
            PreparedVectorSearch::new(table, &mut typer, &statement, projection.is_aggregate())?;

        let SelectStatement { distinct, order, limit, per_partition_limit, using, allow_filtering, .. } =
            statement;
        let is_vector_search = vector_search.is_some();
        let order = if is_vector_search { Vec::new() } else { without_repetitions(order) };
        let clauses = SelectClauses { allow_filtering, is_ordered: !order.is_empty(), is_vector_search };
        check_access(table, &restrictions, clauses)?;

        let grouping = grouping(table, &mut typer, &restrictions, &statement.group_by)?;
        declare(&mut typer, per_partition_limit.as_ref(), "[per_partition_limit]", &ColumnType::Int)?;
        declare(&mut typer, limit.as_ref(), "[limit]", &ColumnType::Int)?;
        using::prepare(&using, &mut typer)?;
        markers.extend(typer.into_markers());

        let is_ordered = |column: &ColumnDef| order.last().is_some_and(|(name, _)| *name == column.name);
        let select = PreparedSelect {
            table: Arc::clone(table),
            reversed: is_reversed(table, &restrictions, &order)?,
            sorts_partitions: !order.is_empty() && has_in(&restrictions.partition),
            ordered_columns: table.clustering().iter().position(is_ordered).map_or(0, |last| last + 1),
            restricts_rows: restricts_clustering(&restrictions)
                || restrictions.filters_on(|kind| kind == ColumnKind::Regular),
            names_whole_keys: !restrictions.partition.is_empty()
                && restrictions.prefix_length() == table.clustering().len(),
            restrictions,
            projection,
            grouping,
            vector_search,
            distinct,
            allow_filtering,
            limit,
            per_partition_limit,
            using,
        };
        select.check_selection()?;
        Ok(select)
    }
}

fn restricts_clustering(restrictions: &Restrictions) -> bool {
    restrictions.restricts_rows() || restrictions.filters_on(|kind| matches!(kind, ColumnKind::Clustering(_)))
}

impl PreparedSelect {
    /// Returns how siblings are shown. Cassandra's clients expect one row per key, unless they ask for the causal
    /// context, and aggregates take each key once.
    fn siblings(&self, is_native: bool) -> SiblingRows {
        let reduces = is_native && !self.projection.shows_versions() || self.combines_rows();
        if reduces { SiblingRows::Latest } else { SiblingRows::All }
    }

    fn combines_rows(&self) -> bool {
        self.projection.is_aggregate() || self.grouping.is_some()
    }

    #[inline]
    fn bind_grouping(&self, environment: &Environment<'_>) -> PlanResult<Option<Box<Grouping>>> {
        let Some(Grouping { columns, function }) = self.grouping.as_deref() else { return Ok(None) };
        let function = function.as_ref().map(|function| function.bind(environment)).transpose()?;
        Ok(Some(Box::new(Grouping { columns: *columns, function })))
    }

    /// Checks that the selected columns fit the other clauses.
    fn check_selection(&self) -> PlanResult<()> {
        if self.per_partition_limit.is_some()
            && (self.distinct || self.projection.is_aggregate() && self.grouping.is_none())
        {
            return Err(invalid(
                "PER PARTITION LIMIT cannot be combined with DISTINCT, or with aggregates without GROUP BY",
            ));
        }
        if self.projection.shows_context() && self.combines_rows() {
            return Err(invalid("CONTEXT cannot be combined with aggregates or GROUP BY"));
        }
        if self.projection.shows_deletions() && (self.combines_rows() || self.distinct) {
            return Err(invalid("DELETED cannot be combined with aggregates, GROUP BY or DISTINCT"));
        }

        let selected = self.projection.selected();
        let of_row = selected
            .iter()
            .find(|column| !matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Static));
        let only_statics =
            of_row.is_none() && selected.iter().any(|column| column.kind == ColumnKind::Static);
        if restricts_clustering(&self.restrictions) && (self.distinct || only_statics) {
            return Err(invalid(
                "clustering columns cannot be restricted with DISTINCT, or when only static columns are selected",
            ));
        }

        if !self.distinct {
            return Ok(());
        }

        // Cassandra stores the columns of such a table as static ones.
        let is_static = self.table.is_compact && !self.table.is_clustered();
        if self.restricts_rows && !is_static
            || self.grouping.as_ref().is_some_and(|by| by.columns > 0 || by.function.is_some())
        {
            return Err(invalid(
                "DISTINCT cannot be combined with filters on regular columns, or GROUP BY clustering columns",
            ));
        }

        if self.sorts_partitions {
            return Err(invalid("DISTINCT cannot be combined with ORDER BY on several partitions"));
        }
        if let Some(column) = of_row.filter(|_| !is_static) {
            let name = Quoted(&column.name);
            return Err(invalid(format!(
                "DISTINCT accepts only partition key and static columns, not {name}"
            )));
        }

        let key = self.table.partition_key();
        if self.restrictions.partition.is_empty() && !key.iter().all(|column| selected.contains(column)) {
            return Err(invalid(format!(
                "a scan with DISTINCT must select the partition key ({})",
                column_names(key)
            )));
        }
        Ok(())
    }

    /// Returns the operation for one execution.
    #[inline]
    pub fn bind(&self, environment: &Environment<'_>, session: &SessionState) -> PlanResult<SelectOperation> {
        if self.table.indexes.is_empty() {
            self.bind_without_indexes(environment, session)
        } else {
            self.bind_with_indexes(environment, session)
        }
    }

    fn bind_with_indexes(
        &self,
        environment: &Environment<'_>,
        session: &SessionState,
    ) -> PlanResult<SelectOperation> {
        let PreparedSelect { table, restrictions, .. } = self;
        let mut select = self.bind_without_indexes(environment, session)?;
        apply_text_options(table, &mut select.filters)?;
        let names_rows = restrictions.prefix_length() == table.clustering().len();
        let is_slice = select.single_partition().is_some() && !names_rows && !select.reversed;
        if restrictions.partition.is_empty() || is_slice && select.serial().is_none() {
            select.indexes = index_predicates(table, restrictions, &select.filters, environment)?;
        }
        if let Some(search) = &self.vector_search {
            search.bind(environment, &mut select)?;
        }
        Ok(select)
    }

    fn bind_without_indexes(
        &self,
        environment: &Environment<'_>,
        session: &SessionState,
    ) -> PlanResult<SelectOperation> {
        let PreparedSelect { table, restrictions, using, .. } = self;
        let values = environment.values;

        let is_scan = restrictions.partition.is_empty();
        let bounds = || token_bounds(table, &restrictions.tokens, is_scan, environment);
        let partitions = if is_scan {
            Partitions::Tokens(bounds()?)
        } else {
            let mut keys = PartitionKeys::new();
            restrictions.for_each_partition(table, environment, |key| keys.push(key))?;
            Partitions::Keys(keys)
        };
        let mut filters = Vec::new();
        let rows = if table.is_clustered() {
            restrictions.row_ranges(table, environment, &mut filters)?
        } else {
            KeyRanges::new()
        };

        restrictions.filters.iter().try_for_each(|filter| filter.bind(environment, &mut filters))?;
        if !self.allow_filtering && !filters.is_empty() {
            check_patterns(table, &filters)?;
        }
        let names_rows = self.names_whole_keys && filters.is_empty();
        let is_single_row =
            names_rows && partitions.keys().len() == 1 && rows.len() == usize::from(table.is_clustered());

        let is_native = session.protocol == ClientProtocol::Native;
        let sorts_partitions = self.sorts_partitions
            && (self.combines_rows() || !partitions.keys().is_empty() && !rows.is_empty());
        if sorts_partitions && (is_native && session.page_rows.is_some() || using.page.is_some()) {
            return Err(invalid(
                "ORDER BY with IN on the partition key cannot be paged: turn paging off, or sort in the client",
            ));
        }
        if using.after.is_some() && !is_single_row {
            return Err(invalid(
                "AFTER requires a single-key read: restrict every primary key column with =",
            ));
        }

        // Clients of the text protocol expect a single reply to a list of complete keys.
        let is_paged = !sorts_partitions && (is_native || table.is_clustered() || is_scan);
        let filters_tokens = !is_scan && !restrictions.tokens.is_empty();

        Ok(SelectOperation {
            table: Arc::clone(table),
            partitions,
            token_filter: if filters_tokens { Some(Box::new(bounds()?)) } else { None },
            rows,
            restricts_rows: self.restricts_rows,
            filters,
            indexes: Vec::new(),
            grouping: self.bind_grouping(environment)?,
            reversed: self.reversed,
            sorts_partitions,
            ordered_columns: self.ordered_columns,
            distinct: self.distinct,
            projection: self.projection.bind(environment)?,
            siblings: self.siblings(is_native),
            limit: limit(self.limit.as_ref(), "LIMIT", values)?,
            per_partition_limit: limit(self.per_partition_limit.as_ref(), "PER PARTITION LIMIT", values)?,
            page_rows: session.page_rows.filter(|_| is_paged),
            fills_pages: is_native,
            page: token(using.page.as_ref(), "PAGE", values)?,
            consistency: read_level(using, session, &self.table)?,
            is_strict: using.is_strict || session.is_strict,
            timeout: using.timeout,
            after: token(using.after.as_ref(), "AFTER", values)?,
            names_rows,
            shows_dead_rows: false,
            is_single_row,
        })
    }
}

/// As in Cassandra, a column that `ORDER BY` repeats keeps its first position and takes its last direction.
fn without_repetitions(order: Vec<OrderItem>) -> Vec<(String, SortOrder)> {
    let mut distinct: Vec<(String, SortOrder)> = Vec::new();
    for OrderItem { column: name, direction, .. } in order {
        match distinct.iter_mut().find(|earlier| earlier.0 == name) {
            Some(earlier) => earlier.1 = direction,
            None => distinct.push((name, direction)),
        }
    }
    distinct
}

/// Validates `ORDER BY`, and returns whether it asks for the reverse of the clustering order.
fn is_reversed(
    table: &TableDef,
    restrictions: &Restrictions,
    order: &[(String, SortOrder)],
) -> PlanResult<bool> {
    if !order.is_empty() && restrictions.partition.is_empty() {
        return Err(invalid("ORDER BY requires the partition key to be restricted with = or IN"));
    }

    let mut remaining = table.clustering().iter();
    let mut reversed = None;
    for (name, direction) in order {
        let wanted = column(table, name)?;
        let is_wanted = |column: &ColumnDef| column.id == wanted.id;
        let next = remaining.find(|column| is_wanted(column) || !restrictions.is_fixed(table, column));
        if !next.is_some_and(is_wanted) {
            return Err(invalid(format!(
                "cannot order by {}: ORDER BY must follow the clustering key ({}), and may skip only columns \
                 that are restricted with =",
                Quoted(name),
                column_names(table.clustering())
            )));
        }

        let differs = wanted.kind != ColumnKind::Clustering(*direction);
        if *reversed.get_or_insert(differs) != differs {
            return Err(invalid("ORDER BY must be the table's clustering order or its exact reverse"));
        }
    }
    Ok(reversed.unwrap_or(false))
}

/// Returns the consistency level of the statement, or else of the session, if it is valid for this read.
fn read_level(using: &UsingOptions, session: &SessionState, table: &TableDef) -> PlanResult<Consistency> {
    let consistency = using.consistency.unwrap_or(session.consistency);
    if consistency == Consistency::Any {
        return Err(invalid(
            "consistency level ANY applies only to writes; the lowest level for reads is ONE",
        ));
    }
    if consistency.serial().is_some() && using.after.is_some() {
        return Err(invalid(format!("AFTER cannot be combined with consistency level {consistency}")));
    }
    if consistency.serial().is_some() && table.has_available_counters() {
        return Err(invalid(format!(
            "consistency level {consistency} cannot be used with counters in a siblings table, which Paxos does \
             not order: read at {}",
            consistency.without_paxos()
        )));
    }
    Ok(consistency)
}

/// Functions that never decrease when their first argument increases, without the optional underscores.
const MONOTONIC: [&str; 4] = ["floor", "todate", "totimestamp", "tounixtimestamp"];

/// Validates the terms of `GROUP BY`; `None` if there are none. The rows of a group must be adjacent in the order of
/// the primary key.
fn grouping(
    table: &TableDef,
    typer: &mut Typer<'_>,
    restrictions: &Restrictions,
    terms: &[Term],
) -> PlanResult<Option<Box<Grouping>>> {
    let Some(last) = terms.last() else { return Ok(None) };

    let mut remaining = table.primary_key().iter();
    for (at, term) in terms.iter().enumerate() {
        let is_allowed = at + 1 == terms.len() || matches!(term, Term::Column(_));
        let name = grouped_column(term).filter(|_| is_allowed).ok_or_else(|| invalid_term(term))?;
        let id = column(table, name)?.id;
        let next = remaining.find(|column| column.id == id || !restrictions.is_fixed(table, column));
        if next.is_none_or(|column| column.id != id) {
            return Err(invalid(format!(
                "cannot group by {}: GROUP BY must follow the primary key ({}), and may skip only columns that \
                 are restricted with =",
                Quoted(name),
                column_names(table.primary_key())
            )));
        }
    }

    let columns = table.clustering().len().checked_sub(remaining.len()).ok_or_else(|| {
        invalid(format!(
            "GROUP BY must cover the whole partition key ({})",
            column_names(table.partition_key())
        ))
    })?;
    if matches!(last, Term::Column(_)) {
        return Ok(Some(Box::new(Grouping { columns, function: None })));
    }

    let columns = columns.checked_sub(1).ok_or_else(|| invalid_term(last))?;
    let function = typer.projection(&[Selector { term: last.clone(), alias: None }], false)?;
    Ok(Some(Box::new(Grouping { columns, function: Some(function) })))
}

/// Returns the column that `term` is, or is a monotonic function of.
fn grouped_column(term: &Term) -> Option<&str> {
    match term {
        Term::Column(name) => Some(name),
        Term::Call { name, arguments } if MONOTONIC.contains(&name.replace('_', "").as_str()) => {
            let (first, others) = arguments.split_first()?;
            grouped_column(first).filter(|_| others.iter().all(is_constant))
        }
        _ => None,
    }
}

fn is_constant(term: &Term) -> bool {
    match term {
        Term::Hint(_, term) => is_constant(term),
        _ => matches!(term, Term::Literal(_) | Term::Marker(_)),
    }
}

fn invalid_term(term: &Term) -> PlanError {
    invalid(format!(
        "cannot group by {}: GROUP BY takes key columns, and at its end floor(), to_date(), to_timestamp() or \
         to_unix_timestamp() of a clustering column",
        shorten(&term.to_string())
    ))
}
