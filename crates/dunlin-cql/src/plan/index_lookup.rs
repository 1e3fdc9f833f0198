//! The effect of indexes on a bound `SELECT`: their text options, and the conditions that they can look up.

use super::operand::{Constraint, Operand};
use super::restrictions::Restrictions;
use crate::error::PlanResult;
use crate::expression::Environment;
use crate::value::index_term::TermEncoder;
use crate::value::text_options::transform;
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::filter::{ColumnFilter, Comparison, IndexPredicate, ValueTest};
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, IndexTarget, TextOptions};

/// Gives `=`, `CONTAINS` and `CONTAINS KEY` the meaning that the text options of an index define.
pub(super) fn apply_text_options(table: &TableDef, filters: &mut [ColumnFilter]) {
    for index in table.indexes.iter().filter(|index| index.text != TextOptions::default()) {
        for filter in filters.iter_mut().filter(|filter| filter.column == index.column) {
            if let (ValueTest::Compare(Comparison::Equal, text), IndexTarget::Full)
            | (ValueTest::Contains(text), IndexTarget::Values)
            | (ValueTest::ContainsKey(text), IndexTarget::Keys) = (&filter.test, index.target)
            {
                let text = Bytes::from(transform(index.text, text).into_owned());
                filter.test = ValueTest::Text { target: index.target, options: index.text, text };
            }
        }
    }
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
    for index in table.indexes.iter().filter(|index| index.is_stored()) {
        let Some(column) = table.column_by_id(index.column) else { continue };
        let own = filters.iter().chain(&on_clustering).filter(|filter| filter.column == column.id);
        // Two conditions on a collection may hold for different elements.
        let count = if index.target == IndexTarget::Full { 2 } else { 1 };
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
        [_, _] => 1,
        [ValueTest::Compare(comparison, _)] if *comparison != Comparison::Equal => 3,
        _ => 0,
    };
    (by_test, matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Static))
}
