//! Validation of a `WHERE` clause against the table's primary key.

use super::lookup::{column, column_names};
use super::operand::{Constraint, Operand};
use super::session::ClientProtocol;
use super::token::TokenRestriction;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::{Expression, Typer};
use crate::name::Quoted;
use crate::statement::{Comparison, Predicate, Relation};
use dunlin_types::TableDef;
use dunlin_types::schema::{ColumnDef, ColumnKind};
use smallvec::SmallVec;
use std::cmp::Ordering;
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
    pub partition: SmallVec<[Restriction; 1]>,
    /// Bounds of a scan, or a filter on the named partitions.
    pub tokens: Vec<TokenRestriction>,
    /// `=` or `IN` for a prefix of the clustering columns, in key order.
    pub prefix: Vec<Restriction>,
    /// At most one lower and one upper bound, which start at the first column after that prefix.
    pub bounds: Vec<Restriction>,
}

impl Restrictions {
    /// Validates the relations of a `WHERE` clause.
    pub fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        relations: &[Relation],
        protocol: ClientProtocol,
    ) -> PlanResult<Restrictions> {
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
                Relation::Token(names, comparison, term) => {
                    restrictions.tokens.push(TokenRestriction::new(
                        table,
                        typer,
                        names,
                        *comparison,
                        term,
                        protocol,
                    )?);
                }
            }
        }
        restrictions.finish(table)
    }

    /// Adds a predicate on one column. [`Restrictions::finish`] must follow the last one.
    pub fn add(
        &mut self,
        table: &TableDef,
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        predicate: &Predicate,
    ) -> PlanResult<()> {
        let name = Quoted(&column.name);
        let is_partition_key = column.kind == ColumnKind::PartitionKey;
        let key = if is_partition_key { table.partition_key() } else { table.clustering() };
        let Some(at) = key.iter().position(|part| part.id == column.id) else {
            let key = column_names(table.partition_key().iter().chain(table.clustering()));
            return Err(needs_filtering(format!("{name} is not part of the primary key ({key})")));
        };
        let constraint = Constraint::new(typer, &key[at..=at], false, predicate)?;
        let restriction = Restriction { columns: at..at + 1, constraint };
        if !is_partition_key {
            self.add_clustering(restriction);
        } else if restriction.constraint.comparison() == Comparison::Equal {
            self.partition.push(restriction);
        } else {
            return Err(needs_filtering(format!(
                "partition key column {name} accepts only =, IN and ranges of TOKEN()"
            )));
        }
        Ok(())
    }

    fn add_clustering(&mut self, restriction: Restriction) {
        match restriction.constraint.comparison() {
            Comparison::Equal => self.prefix.push(restriction),
            _ => self.bounds.push(restriction),
        }
    }

    /// Sorts the restrictions into key order and checks that they can be served without filtering.
    pub fn finish(mut self, table: &TableDef) -> PlanResult<Restrictions> {
        self.partition.sort_unstable_by_key(|restriction| restriction.columns.start);
        self.prefix.sort_unstable_by_key(|restriction| restriction.columns.start);
        for (restrictions, key) in
            [(&self.partition[..], table.partition_key()), (&self.prefix, table.clustering())]
        {
            let mut next = 0;
            for restriction in restrictions {
                restriction.check_starts_at(next, key)?;
                next = restriction.columns.end;
            }
        }
        if let Some(missing) = table.partition_key().get(self.partition.len())
            && (!self.partition.is_empty() || self.restricts_rows())
        {
            let name = Quoted(&missing.name);
            return Err(needs_filtering(format!(
                "partition key column {name} must be restricted with = or IN"
            )));
        }
        self.bounds
            .iter()
            .try_for_each(|bound| bound.check_starts_at(self.prefix_length(), table.clustering()))?;
        if !is_one_range(self.bounds.iter().map(|bound| bound.constraint.comparison())) {
            let name = Quoted(&table.clustering()[self.prefix_length()].name);
            return Err(invalid(format!("column {name} accepts only one lower and one upper bound")));
        }
        if !is_one_range(self.tokens.iter().map(|bound| bound.comparison)) {
            return Err(invalid("TOKEN() accepts either = or one lower and one upper bound"));
        }
        Ok(self)
    }

    /// Returns the number of clustering columns that are restricted with `=` or `IN`.
    pub fn prefix_length(&self) -> usize {
        self.prefix.last().map_or(0, |restriction| restriction.columns.end)
    }

    /// Returns whether any clustering column is restricted.
    pub fn restricts_rows(&self) -> bool {
        !self.prefix.is_empty() || !self.bounds.is_empty()
    }

    /// Returns whether the clustering column at this position is restricted with `=`.
    pub fn is_fixed(&self, position: usize) -> bool {
        self.prefix.iter().any(|one| one.columns.contains(&position) && one.constraint.equal_to().is_some())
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
    /// Of several markers in an `IN`, the last counts, as in Cassandra.
    pub fn partition_markers(&self) -> Vec<usize> {
        let marker = |one: &Restriction| {
            one.constraint.operands().iter().flat_map(Operand::expressions).rev().find_map(Expression::marker)
        };
        self.partition.iter().map(marker).collect::<Option<_>>().unwrap_or_default()
    }
}

impl Restriction {
    fn check_starts_at(&self, position: usize, key: &[ColumnDef]) -> PlanResult<()> {
        let name = Quoted(&key[self.columns.start].name);
        match self.columns.start.cmp(&position) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err(invalid(format!("column {name} is specified more than once"))),
            Ordering::Greater => Err(needs_filtering(format!(
                "key column {} must be restricted with = or IN, because it precedes {name}",
                Quoted(&key[position].name)
            ))),
        }
    }
}

/// Returns whether any of these restrictions, which are all `=` or `IN`, is an `IN`.
pub(super) fn has_in(restrictions: &[Restriction]) -> bool {
    restrictions.iter().any(|restriction| restriction.constraint.equal_to().is_none())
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

fn needs_filtering(reason: String) -> PlanError {
    invalid(reason + "; filtering (ALLOW FILTERING) is not supported")
}
