//! Evaluation of restrictions to partition keys, row keys and ranges of rows.

use super::combinations::{Combinations, check_expansion};
use super::operand::{Constraint, Operand};
use super::pattern::{like_bounds, like_test};
use super::restrictions::{Restriction, Restrictions};
use crate::error::{PlanResult, too_large};
use crate::expression::Environment;
use crate::value::key::{KeyValues, encode_clustering, partition_key};
use bytes::Bytes;
use dunlin_cql::syntax::statement::Comparison;
use dunlin_types::filter::ColumnFilter;
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{KeyRange, KeyRanges};
use dunlin_types::schema::{ColumnDef, ColumnKind, SortOrder};
use dunlin_types::{BoundValue, Key, TableDef};
use smallvec::SmallVec;
use std::cmp::Ordering;

impl Restrictions {
    /// Passes the partition keys to `visit`, without duplicates, in the order of their values.
    #[inline]
    pub fn for_each_partition(
        &self,
        table: &TableDef,
        environment: &Environment<'_>,
        mut visit: impl FnMut(Key),
    ) -> PlanResult<()> {
        let mut keys = Combinations::new();
        keys.evaluate(&self.partition, table.partition_key(), environment)?;
        for values in keys.iter() {
            visit(partition_key(table, values)?);
        }
        Ok(())
    }

    /// Returns the values of the clustering columns that are restricted with `=` or `IN`.
    pub fn prefixes(&self, table: &TableDef, environment: &Environment<'_>) -> PlanResult<Combinations> {
        let mut prefixes = Combinations::new();
        prefixes.evaluate(&self.prefix, table.clustering(), environment).map(|()| prefixes)
    }

    /// Returns the restrictions that name the rows which a statement writes cells to. In a compact table, the last
    /// columns may be unset, so that one prepared statement can write rows with keys of every length.
    #[inline]
    pub fn of_written_rows(&self, table: &TableDef, environment: &Environment<'_>) -> &[Restriction] {
        let is_omitted = |one: &&Restriction| {
            one.columns.start >= table.clustering_length_min()
                && matches!(one.constraint.equal_to(), Some(Operand::Single(value))
                    if value.marker().and_then(|at| environment.values.get(at)) == Some(&BoundValue::Unset))
        };
        &self.prefix[..self.prefix.len() - self.prefix.iter().rev().take_while(is_omitted).count()]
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
            return Ok([KeyRange::rows()].into());
        }

        let columns = &table.clustering()[self.prefix_length()..];
        let mut bounds = SmallVec::<(Comparison, KeyValues), 2>::new();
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
                        Some(ends) => bounds.extend(ends.into_iter().map(|(side, end)| (side, [end].into()))),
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
        for values in self.prefixes(table, environment)?.iter() {
            let prefix = extend_key(&[ROW], table.clustering(), values)?;
            if columns.is_empty() {
                all.push(KeyRange::single(&prefix));
                continue;
            }

            let mut ranges: KeyRanges = [KeyRange::with_prefix(prefix.clone())].into();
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
