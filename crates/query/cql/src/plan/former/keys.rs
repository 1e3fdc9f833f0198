//! Evaluation of restrictions to partition keys, row keys and ranges of rows.

use super::operand::{Constraint, Operand};
use super::pattern::{like_bounds, like_test};
use super::restrictions::{Restriction, Restrictions, has_in};
use crate::error::{PlanResult, invalid, too_large};
use crate::expression::Environment;
use crate::operation::PartitionKeys;
use crate::syntax::statement::Comparison;
use crate::value::key::{KeyValues, compare, encode_clustering, partition_key};
use bytes::Bytes;
use dunlin_types::filter::ColumnFilter;
use dunlin_types::limits::{KEY_BYTES_MAX, KEYS_PER_STATEMENT_MAX, STATEMENT_BYTES_MAX};
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{KeyRange, KeyRanges};
use dunlin_types::schema::{ColumnDef, ColumnKind, SortOrder};
use dunlin_types::{BoundValue, TableDef};
use smallvec::{SmallVec, smallvec};
use std::cmp::Ordering;

/// Values of key columns, for each combination that a statement names.
pub(super) type Combinations = SmallVec<[KeyValues; 1]>;

impl Restrictions {
    /// Returns the partition keys, without duplicates, in the order of their values.
    pub fn partition_keys(
        &self,
        table: &TableDef,
        environment: &Environment<'_>,
    ) -> PlanResult<PartitionKeys> {
        let mut keys = PartitionKeys::new();
        for values in &combinations(&self.partition, table.partition_key(), environment)? {
            keys.push(partition_key(table, values)?);
        }
        Ok(keys)
    }

    /// Returns the values of the clustering columns that are restricted with `=` or `IN`.
    pub fn prefixes(&self, table: &TableDef, environment: &Environment<'_>) -> PlanResult<Combinations> {
        combinations(&self.prefix, table.clustering(), environment)
    }

    /// Like [`Self::prefixes`], for the rows that a statement writes cells to. In a compact table, the last
    /// columns may be unset, so that one prepared statement can write rows with keys of every length.
    pub fn written_rows(&self, table: &TableDef, environment: &Environment<'_>) -> PlanResult<Combinations> {
        let is_omitted = |one: &&Restriction| {
            one.columns.start >= table.clustering_length_min()
                && matches!(one.constraint.equal_to(), Some(Operand::Single(value))
                    if value.marker().and_then(|at| environment.values.get(at)) == Some(&BoundValue::Unset))
        };
        let length = self.prefix.len() - self.prefix.iter().rev().take_while(is_omitted).count();
        combinations(&self.prefix[..length], table.clustering(), environment)
    }

    /// Returns the matching rows of a clustered table as ascending, disjoint and non-empty ranges.
    ///
    /// A pattern that starts with `%` is no range. It is added to `filters`, which the caller must apply or reject.
    pub fn row_ranges(
        &self,
        table: &TableDef,
        environment: &Environment<'_>,
        filters: &mut Vec<ColumnFilter>,
    ) -> PlanResult<KeyRanges> {
        if !self.restricts_rows() {
            return Ok(smallvec![KeyRange::rows()]);
        }

        let columns = &table.clustering()[self.prefix_length()..];
        let mut bounds = SmallVec::<[(Comparison, KeyValues); 2]>::new();
        let mut excluded = Vec::new();
        let mut has_pattern = false;
        for Restriction { columns: positions, constraint } in &self.bounds {
            let columns = &columns[..positions.len()];
            match constraint {
                Constraint::Compare(comparison, operand) => {
                    bounds.push((*comparison, operand.values(columns, environment)?));
                }
                Constraint::Like(operand) => {
                    has_pattern = true;
                    let pattern = &operand.values(columns, environment)?[0];
                    match like_bounds(&columns[0].ty, pattern) {
                        Some(ends) => {
                            bounds.extend(ends.into_iter().map(|(side, end)| (side, smallvec![end])))
                        }
                        None => {
                            filters.push(ColumnFilter { column: columns[0].id, test: like_test(pattern)? })
                        }
                    }
                }
                _ => excluded.append(&mut constraint.alternatives(columns, environment)?),
            }
            check_expansion(excluded.len(), 0)?;
        }

        let mut all = KeyRanges::new();
        let mut bytes = 0;
        for values in &self.prefixes(table, environment)? {
            let prefix = extend_key(&[ROW], table.clustering(), values)?;
            if columns.is_empty() {
                all.push(KeyRange::single(&prefix));
                continue;
            }

            let mut ranges: KeyRanges = smallvec![KeyRange::with_prefix(prefix.clone())];
            if has_pattern && values.len() >= table.clustering_length_min() {
                // In a compact table the prefix can itself be a row, whose null matches no pattern.
                ranges[0].start = KeyRange::single(&prefix).end;
            }
            for (comparison, bound) in &bounds {
                let satisfying = satisfying(prefix.clone(), columns, *comparison, bound)?;
                bytes += satisfying.iter().map(|range| range.start.len() + range.end.len()).sum::<usize>();
                check_expansion(0, bytes)?;
                ranges = intersection(&ranges, &satisfying);
            }
            if !excluded.is_empty() {
                ranges = intersection(&ranges, &excluding(prefix, columns, &excluded, &mut bytes)?);
            }

            all.append(&mut ranges);
            check_expansion(all.len(), bytes)?;
        }

        all.sort_unstable();
        // Different values can have one encoding, such as the decimals 1.5 and 1.50.
        all.dedup();
        Ok(all)
    }
}

/// Limits what a statement expands to, since each `IN` multiplies the number of keys.
pub(super) fn check_expansion(keys: usize, bytes: usize) -> PlanResult<()> {
    if keys > KEYS_PER_STATEMENT_MAX {
        return Err(invalid(format!(
            "the statement names more than {KEYS_PER_STATEMENT_MAX} keys: split it"
        )));
    }
    if bytes > STATEMENT_BYTES_MAX {
        return Err(too_large(format!(
            "the statement expands to more than {STATEMENT_BYTES_MAX} bytes: split it"
        )));
    }
    Ok(())
}

/// Returns the Cartesian product of the restrictions' values, without duplicates, in the order of the values.
fn combinations(
    restrictions: &[Restriction],
    key: &[ColumnDef],
    environment: &Environment<'_>,
) -> PlanResult<Combinations> {
    if !has_in(restrictions) {
        let mut values = KeyValues::new();
        for Restriction { columns, constraint } in restrictions {
            for operand in constraint.operands() {
                operand.append_values(&key[columns.clone()], environment, &mut values)?;
            }
        }
        return Ok(Combinations::from_buf([values]));
    }

    let size =
        |all: &[KeyValues]| all.iter().flatten().map(|value| size_of::<Bytes>() + value.len()).sum::<usize>();
    let mut product: Combinations = smallvec![KeyValues::new()];

    // The size of each product is checked before it is built.
    for Restriction { columns, constraint } in restrictions {
        let columns = &key[columns.clone()];
        let mut alternatives = constraint.alternatives(columns, environment)?;
        alternatives.sort_by(|a, b| compare_tuples(columns, a, b).then_with(|| a.cmp(b)));
        alternatives.dedup();
        let bytes = size(&product) * alternatives.len() + size(&alternatives) * product.len();
        check_expansion(product.len() * alternatives.len(), bytes)?;
        let pairs = product.iter().flat_map(|head| alternatives.iter().map(move |tail| (head, tail)));
        product = pairs.map(|(head, tail)| head.iter().chain(tail).cloned().collect()).collect();
    }
    Ok(product)
}

fn compare_tuples(columns: &[ColumnDef], a: &[Bytes], b: &[Bytes]) -> Ordering {
    let mut orders = columns.iter().zip(a).zip(b).map(|((column, a), b)| compare(&column.ty, a, b));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// Returns `prefix` followed by the encoded values of some clustering columns.
pub(super) fn extend_key(prefix: &[u8], columns: &[ColumnDef], values: &[Bytes]) -> PlanResult<Bytes> {
    let mut key =
        Vec::with_capacity(prefix.len() + values.iter().map(|value| value.len() + 3).sum::<usize>());
    key.extend_from_slice(prefix);
    for (column, value) in columns.iter().zip(values) {
        encode_clustering(column, value, &mut key);
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(too_large(format!(
            "clustering key too long: {} bytes, the maximum is {KEY_BYTES_MAX}",
            key.len()
        )));
    }
    Ok(key.into())
}

/// Returns the rows under `prefix` whose next `columns` satisfy a comparison with `bound`.
///
/// `(a, b) > (1, 2)` is `a > 1`, or `a = 1 AND b > 2`. Each part is one range, on the side that the column's
/// order determines. The parts are adjacent unless the columns' orders differ.
fn satisfying(
    prefix: Bytes,
    columns: &[ColumnDef],
    comparison: Comparison,
    bound: &[Bytes],
) -> PlanResult<KeyRanges> {
    let mut ranges = KeyRanges::new();
    let mut outer = KeyRange::with_prefix(prefix);
    for (at, column) in columns.iter().enumerate().take(bound.len()) {
        let equal = KeyRange::with_prefix(extend_key(&outer.start, &columns[at..], &bound[at..=at])?);
        let is_ascending = column.kind == ColumnKind::Clustering(SortOrder::Ascending);
        ranges.push(if comparison.accepts(Ordering::Greater) == is_ascending {
            KeyRange { start: equal.end.clone(), end: outer.end }
        } else {
            KeyRange { start: outer.start, end: equal.start.clone() }
        });
        outer = equal;
    }
    if comparison.accepts(Ordering::Equal) {
        ranges.push(outer);
    }

    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable();
    ranges.dedup_by(|next, previous| {
        let is_adjacent = previous.end == next.start;
        if is_adjacent {
            previous.end = next.end.clone();
        }
        is_adjacent
    });
    Ok(ranges)
}

/// Returns the rows under `prefix` whose next `columns` start with none of the `excluded` values. Adds the size of the
/// ranges to `bytes`.
fn excluding(
    prefix: Bytes,
    columns: &[ColumnDef],
    excluded: &[KeyValues],
    bytes: &mut usize,
) -> PlanResult<KeyRanges> {
    let mut gaps = Vec::new();
    for values in excluded {
        let gap = KeyRange::with_prefix(extend_key(&prefix, columns, values)?);
        *bytes += gap.start.len() + gap.end.len();
        check_expansion(0, *bytes)?;
        gaps.push(gap);
    }
    gaps.sort_unstable();
    let KeyRange { mut start, end } = KeyRange::with_prefix(prefix);
    let mut ranges = KeyRanges::new();
    for gap in gaps {
        ranges.push(KeyRange { start: start.clone(), end: gap.start });
        start = start.max(gap.end);
    }
    ranges.push(KeyRange { start, end });
    ranges.retain(|range| !range.is_empty());
    Ok(ranges)
}

fn intersection(a: &[KeyRange], b: &[KeyRange]) -> KeyRanges {
    a.iter().flat_map(|a| b.iter().filter_map(|b| a.intersection(b))).collect()
}
