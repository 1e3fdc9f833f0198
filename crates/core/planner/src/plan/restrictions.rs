//! Validation of a `WHERE` clause against the table's primary key, including the relations on `TOKEN(...)` that bound
//! a scan.

use super::filters::PreparedFilter;
use super::operand::{Constraint, Operand};
use super::planner::{column, column_names};
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, Expression, Typer};
use crate::operation::{TokenBounds, narrow};
use crate::value::key::partition_key;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Comparison, Predicate, Relation};
use dunlin_cql::syntax::term::Term;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, TextOptions};
use dunlin_types::{BoundValue, TableDef, TokenRange};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

/// A constraint on consecutive columns of the partition key or of the clustering key.
#[derive(Debug)]
pub(super) struct Restriction {
    /// Positions of the columns in that key.
    pub columns: Range<usize>,
    pub constraint: Constraint,
}

/// The partitions and rows that a statement names.
#[derive(Debug, Default)]
pub(super) struct Restrictions {
    /// `=` or `IN` for each partition key column, in key order; empty for a scan.
    pub partition: SmallVec<Restriction, 1>,
    /// Bounds of a scan, or a filter on the named partitions.
    pub tokens: Vec<TokenRestriction>,
    /// `=` or `IN` for a prefix of the clustering columns, in key order.
    pub prefix: Vec<Restriction>,
    /// At most one lower and one upper bound, and any `NOT IN` and `LIKE`. All start at the first column after
    /// that prefix.
    pub bounds: Vec<Restriction>,
    /// All other relations. Only a `SELECT` has any.
    pub filters: Vec<PreparedFilter>,
}

impl Restrictions {
    /// Validates a `WHERE` clause. The caller decides whether filters are allowed.
    pub fn new(table: &TableDef, typer: &mut Typer<'_>, relations: &[Relation]) -> PlanResult<Restrictions> {
        let mut restrictions = Restrictions::default();
        for relation in relations {
            match relation {
                Relation::Column(name, predicate) => {
                    restrictions.add(table, typer, column(table, name)?, predicate)?
                }
                Relation::Columns(names, predicate) => {
                    let columns = clustering_positions(table, names)?;
                    let constraint =
                        Constraint::new(typer, &table.clustering()[columns.clone()], true, predicate)?;
                    restrictions.add_clustering(Restriction { columns, constraint });
                }
                Relation::Part(name, predicate) => {
                    restrictions.filters.push(PreparedFilter::on_part(
                        typer,
                        column(table, name)?,
                        predicate,
                    )?);
                }
                Relation::Token(names, comparison, term) => {
                    let bound = TokenRestriction::new(table, typer, names, *comparison, term)?;
                    restrictions.tokens.push(bound);
                }
            }
        }

        restrictions.arrange(table)?;
        Ok(restrictions)
    }

    /// Adds a predicate on one column. [`Restrictions::arrange`] must follow the last one.
    pub fn add(
        &mut self,
        table: &TableDef,
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        predicate: &Predicate,
    ) -> PlanResult<()> {
        let columns = std::slice::from_ref(column);
        let constraint = Constraint::new(typer, columns, false, predicate)?;
        let is_partition_key = column.kind == ColumnKind::PartitionKey;
        let key = if is_partition_key { table.partition_key() } else { table.clustering() };
        match key.iter().position(|part| part.id == column.id) {
            Some(at) if !is_partition_key => {
                self.add_clustering(Restriction { columns: at..at + 1, constraint })
            }
            Some(at) if constraint.is_equality() => {
                self.partition.push(Restriction { columns: at..at + 1, constraint });
            }
            _ => self.filters.push(PreparedFilter::on_values(columns, constraint)?),
        }
        Ok(())
    }

    fn add_clustering(&mut self, restriction: Restriction) {
        if restriction.constraint.is_equality() {
            self.prefix.push(restriction);
        } else {
            self.bounds.push(restriction);
        }
    }

    /// Sorts the restrictions into key order, and turns those that the key cannot serve into filters.
    pub fn arrange(&mut self, table: &TableDef) -> PlanResult<()> {
        self.partition.sort_unstable_by_key(|restriction| restriction.columns.start);
        self.prefix.sort_unstable_by_key(|restriction| restriction.columns.start);

        // Only a complete partition key has a token.
        if !self.partition.iter().map(|one| one.columns.start).eq(0..table.partition_key().len()) {
            for Restriction { columns, constraint } in self.partition.drain(..) {
                self.filters.push(PreparedFilter::on_values(&table.partition_key()[columns], constraint)?);
            }
        }

        // Rows are found by the clustering columns up to the first gap, and by bounds on the column after them.
        let (mut served, mut next) = (0, 0);
        while let Some(one) = self.prefix.get(served).filter(|one| one.columns.start == next) {
            (served, next) = (served + 1, one.columns.end);
        }
        let later_bounds = self.bounds.extract_if(.., |bound| bound.columns.start != next);
        for Restriction { columns, constraint } in self.prefix.drain(served..).chain(later_bounds) {
            self.filters.push(PreparedFilter::on_values(&table.clustering()[columns], constraint)?);
        }

        if !self.filters.is_empty() && !self.partition.is_empty() {
            self.slice_by_patterns(table, next);
        }

        // The other restrictions are on different columns by now.
        if !self.filters.is_empty() || self.bounds.len() > 1 {
            self.check_combinations(table)?;
        }
        if !is_one_range(self.tokens.iter().map(|bound| bound.comparison)) {
            return Err(invalid("TOKEN() accepts either = or one lower and one upper bound"));
        }
        self.filters.iter().try_for_each(PreparedFilter::check_separable)
    }

    /// Turns each `LIKE` on the clustering column at position `at` from a filter into a bound.
    fn slice_by_patterns(&mut self, table: &TableDef, at: usize) {
        let Some(column) = table.clustering().get(at).filter(|column| !has_text_options(table, column))
        else {
            return;
        };
        self.filters.retain(|filter| {
            let Some(pattern) = filter.pattern_of(column) else { return true };
            let constraint = Constraint::Like(Operand::Single(pattern.clone()));
            self.bounds.push(Restriction { columns: at..at + 1, constraint });
            false
        });
    }

    /// Iterates over the columns and the constraint of each relation. A filter on a part of a value has none.
    fn relations<'a>(
        &'a self,
        table: &'a TableDef,
    ) -> impl Iterator<Item = (&'a [ColumnDef], Option<&'a Constraint>)> {
        let of = |key: &'a [ColumnDef]| {
            move |one: &'a Restriction| (&key[one.columns.clone()], Some(&one.constraint))
        };
        let clustering = self.prefix.iter().chain(&self.bounds).map(of(table.clustering()));
        let filters = self.filters.iter().map(|filter| (&filter.columns[..], filter.constraint()));
        self.partition.iter().map(of(table.partition_key())).chain(clustering).chain(filters)
    }

    /// Checks that relations share a column only if they all test parts of it, or are the two ends of a range
    /// and any `NOT IN` and `LIKE` of a slice.
    fn check_combinations(&self, table: &TableDef) -> PlanResult<()> {
        let mut seen = BTreeMap::<_, Vec<(_, Option<&Constraint>)>>::new();
        for (columns, constraint) in self.relations(table) {
            let first = columns[0].id;
            for column in columns {
                let earlier = seen.entry(column.id).or_default();
                for &(other_first, other) in &*earlier {
                    let problem = match (other, constraint) {
                        (None, None) => break,
                        (Some(a), Some(b))
                            if other_first == first && !a.is_equality() && !b.is_equality() =>
                        {
                            if is_one_range([a, b].into_iter().filter_map(Constraint::order)) {
                                continue;
                            }
                            "accepts only one lower and one upper bound"
                        }
                        _ => "is specified more than once",
                    };
                    return Err(invalid(format!("column {} {problem}", Quoted(&column.name))));
                }

                // Whatever conflicts with a further `NOT IN` or `LIKE` also conflicts with the first relation.
                if earlier.is_empty() || constraint.and_then(Constraint::order).is_some() {
                    earlier.push((first, constraint));
                }
            }
        }
        Ok(())
    }

    /// Explains why the primary key alone cannot serve the restrictions; `None` if it can.
    /// The text recommends `IN` only if the statement accepts it.
    pub fn filtering_reason(&self, table: &TableDef, accepts_in: bool) -> Option<String> {
        let (all, any) = if accepts_in { ("=, IN", "= or IN") } else { ("=", "=") };
        let (column, is_equality) = match self.filters.first() {
            Some(filter) => (&filter.columns[0], filter.constraint().map(Constraint::is_equality)),
            None if self.partition.is_empty() && self.restricts_rows() => {
                (&table.clustering()[0], Some(true))
            }
            None => return None,
        };

        let name = Quoted(&column.name);
        let is_like = self.filters.first().is_some_and(|filter| filter.pattern_of(column).is_some());
        Some(match (column.kind, is_equality) {
            (ColumnKind::Static | ColumnKind::Regular, _) => {
                format!("{name} is not part of the primary key ({})", column_names(table.primary_key()))
            }
            (ColumnKind::Clustering(_), None) if is_like && has_text_options(table, column) => {
                format!("the index on {name} has text options, so the rows that match LIKE are not a range")
            }
            (kind, None) if kind == ColumnKind::PartitionKey || !is_like => {
                format!("rows cannot be looked up by a part of key column {name}")
            }
            (ColumnKind::PartitionKey, Some(false)) => {
                format!("partition key column {name} accepts only {all} and ranges of TOKEN()")
            }
            _ if self.partition.is_empty() => {
                let missing = Quoted(&self.unrestricted_partition_column(table).unwrap_or(column).name);
                format!("partition key column {missing} must be restricted with {any} to look up {name}")
            }
            _ => {
                let missing = Quoted(&table.clustering().get(self.prefix_length()).unwrap_or(column).name);
                format!("key column {missing} must be restricted with {any}, because it precedes {name}")
            }
        })
    }

    /// Returns the first column of the partition key that no relation names.
    pub fn unrestricted_partition_column<'t>(&self, table: &'t TableDef) -> Option<&'t ColumnDef> {
        let is_free = |part: &&ColumnDef| self.filters.iter().all(|one| one.columns[0].id != part.id);
        table.partition_key().iter().find(is_free).filter(|_| self.partition.is_empty())
    }

    /// Returns the number of clustering columns that are restricted with `=` or `IN`.
    pub fn prefix_length(&self) -> usize {
        self.prefix.last().map_or(0, |restriction| restriction.columns.end)
    }

    /// Returns whether any clustering column is restricted other than by a filter.
    pub fn restricts_rows(&self) -> bool {
        !self.prefix.is_empty() || !self.bounds.is_empty()
    }

    /// Returns whether a column of the given kinds has a filter.
    pub fn filters_on(&self, is_kind: impl Fn(ColumnKind) -> bool) -> bool {
        self.filters.iter().any(|filter| is_kind(filter.columns[0].kind))
    }

    /// Returns whether a column is restricted with `=`.
    pub fn is_fixed(&self, table: &TableDef, column: &ColumnDef) -> bool {
        self.relations(table).any(|(columns, constraint)| {
            constraint.and_then(Constraint::equal_to).is_some()
                && columns.iter().any(|one| one.id == column.id)
        })
    }

    /// Returns whether any key column is restricted with `IN`.
    pub fn has_in(&self) -> bool {
        has_in(&self.partition) || has_in(&self.prefix)
    }

    /// Returns whether the keys are the same at every execution with the same values.
    pub fn is_deterministic(&self) -> bool {
        let all = self.partition.iter().chain(&self.prefix).chain(&self.bounds);
        all.flat_map(|one| one.constraint.operands())
            .flat_map(Operand::expressions)
            .all(Expression::is_deterministic)
    }

    /// Returns the index of a bind marker for each partition key column, or nothing if one of them has none.
    /// Of several markers for a column, the last counts, as in Cassandra.
    pub fn partition_markers(&self, table: &TableDef) -> Vec<usize> {
        let marker = |column: &ColumnDef| {
            let constraints =
                self.relations(table).filter(|one| one.0[0].id == column.id).filter_map(|one| one.1);
            constraints
                .flat_map(Constraint::operands)
                .flat_map(Operand::expressions)
                .filter_map(Expression::marker)
                .max()
        };
        table.partition_key().iter().map(marker).collect::<Option<_>>().unwrap_or_default()
    }
}

/// Returns whether any of these restrictions, which are all `=` or `IN`, is an `IN`.
pub(super) fn has_in(restrictions: &[Restriction]) -> bool {
    restrictions.iter().any(|restriction| restriction.constraint.equal_to().is_none())
}

/// Returns whether an index changes what `LIKE` matches in a column, for example by ignoring case.
fn has_text_options(table: &TableDef, column: &ColumnDef) -> bool {
    table.indexes_on(column.id).any(|index| index.text != TextOptions::default())
}

/// Returns whether the comparisons limit each side at most once; `=` limits both.
fn is_one_range(comparisons: impl Iterator<Item = Comparison> + Clone) -> bool {
    let limits = |side| comparisons.clone().filter(|comparison| !comparison.accepts(side)).count();
    limits(Ordering::Less) <= 1 && limits(Ordering::Greater) <= 1
}

/// Returns the positions of a tuple's columns in the clustering key.
fn clustering_positions(table: &TableDef, names: &[String]) -> PlanResult<Range<usize>> {
    names.iter().try_for_each(|name| column(table, name).map(drop))?;
    let matches = |columns: &[ColumnDef]| columns.iter().map(|column| &column.name).eq(names);
    let start = table.clustering().windows(names.len().max(1)).position(matches).ok_or_else(|| {
        let key = column_names(table.clustering());
        invalid(format!("a tuple in WHERE must list consecutive columns of the clustering key ({key})"))
    })?;
    Ok(start..start + names.len())
}

/// One bound of a scan.
#[derive(Debug)]
pub(super) struct TokenRestriction {
    pub comparison: Comparison,
    value: TokenValue,
}

#[derive(Debug)]
enum TokenValue {
    /// A `bigint`: the ring starts at -2^63.
    Number(Expression),
    /// `TOKEN(values)`.
    OfKey(Operand),
}

impl TokenRestriction {
    /// Validates `TOKEN(names) comparison term`.
    pub fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        names: &[String],
        comparison: Comparison,
        term: &Term,
    ) -> PlanResult<TokenRestriction> {
        names.iter().try_for_each(|name| column(table, name).map(drop))?;
        if !table.partition_key().iter().map(|column| &column.name).eq(names) {
            let key = column_names(table.partition_key());
            return Err(invalid(format!("TOKEN takes the partition key columns in order: TOKEN({key})")));
        }

        let value = match typer.token_arguments(term)? {
            Some(arguments) => TokenValue::OfKey(Operand::Tuple(arguments)),
            None => TokenValue::Number(typer.value(term, "partition key token", &ColumnType::Bigint)?),
        };
        Ok(TokenRestriction { comparison, value })
    }
}

/// Evaluates the bounds of a scan or, without `is_scan`, of a filter on named partitions.
pub(super) fn token_bounds(
    table: &TableDef,
    restrictions: &[TokenRestriction],
    is_scan: bool,
    environment: &Environment<'_>,
) -> PlanResult<TokenBounds> {
    let mut bounds = TokenBounds { range: Some(TokenRange::ALL), key_bounds: Vec::new() };
    for TokenRestriction { comparison, value } in restrictions {
        let token = match value {
            TokenValue::Number(expression) => {
                i128::from(bigint(expression.evaluate(environment)?)?) + (1 << 63)
            }
            TokenValue::OfKey(operand) => {
                let values = operand.values(table.partition_key(), environment)?;
                if !matches!(&values[..], [value] if value.is_empty()) {
                    bounds.key_bounds.push((*comparison, partition_key(table, &values)?));
                    continue;
                }
                // As in Cassandra, the empty key has the minimum token.
                0
            }
        };

        // The ring wraps at the minimum token: as in Cassandra, a range that ends there runs to the ring's end.
        if !is_scan || token != 0 || !matches!(comparison, Comparison::Less | Comparison::LessOrEqual) {
            bounds.range = bounds.range.and_then(|range| narrow(range, *comparison, token));
        }
    }
    Ok(bounds)
}

fn bigint(value: BoundValue) -> PlanResult<i64> {
    let bytes = match value {
        BoundValue::Value(bytes) => bytes[..].try_into().ok(),
        BoundValue::Null | BoundValue::Unset => None,
    };
    bytes.map(i64::from_be_bytes).ok_or_else(|| invalid("a token cannot be null, unset or empty"))
}
