//! Compares a row of the source with that of the target: siblings, values, TTLs and write times.

use crate::part::{CellLayout, PartColumn, RowVersions, TablePart, TimedCell, TimedRow};
use bytes::Bytes;
use dunlin_cql::value::validate;
use dunlin_types::display::{format_count, listed};
use std::iter::once;
use std::time::{Duration, Instant};

/// Expiries within this time are equal. TTLs are whole seconds, and are read and written at different moments.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(5);

/// One row as both clusters returned it.
pub(crate) struct RowPair {
    pub source: Option<RowVersions>,
    pub target: Option<RowVersions>,
}

impl RowPair {
    /// Describes how the rows differ, if they do. A cell that is about to expire may be absent on the other side.
    /// `write_times` has no effect on siblings, whose write times the target assigns.
    pub fn difference(&self, part: &TablePart, write_times: bool) -> Option<String> {
        let comparison = RowComparison::new(part, write_times && !part.keeps_siblings());
        let unless_expiring = |row: &RowVersions, text: &str| {
            (!row.versions.iter().all(|version| comparison.is_expiring(version))).then(|| text.to_owned())
        };
        match (&self.source, &self.target) {
            (None, None) => None,
            (Some(row), None) => unless_expiring(row, "missing on the target"),
            (None, Some(row)) => unless_expiring(row, "only on the target"),
            (Some(source), Some(target)) => comparison.difference(source, target),
        }
    }

    /// Returns whether neither side has changed since an earlier read.
    pub fn is_unchanged_since(&self, earlier: &RowPair) -> bool {
        let both = |pair: &RowPair| (pair.source.as_ref().map(contents), pair.target.as_ref().map(contents));
        both(self) == both(earlier)
    }
}

/// Returns the write time and the value of each cell.
pub(crate) fn contents(row: &RowVersions) -> Vec<(i64, Bytes)> {
    row.cells().map(|cell| (cell.written, cell.value.clone())).collect()
}

/// The rules by which the versions of rows are compared at one moment.
pub(crate) struct RowComparison<'a> {
    part: &'a TablePart,
    write_times: bool,
    /// A cell that expires by this time may be absent on the other side.
    soon: Instant,
}

impl<'a> RowComparison<'a> {
    pub fn new(part: &'a TablePart, write_times: bool) -> RowComparison<'a> {
        RowComparison { part, write_times, soon: Instant::now() + EXPIRY_TOLERANCE }
    }

    /// Returns the versions in `row` that equal none of `others`.
    pub fn unmatched<'r>(
        &self,
        row: &'r RowVersions,
        others: &'r [TimedRow],
    ) -> impl Iterator<Item = &'r TimedRow> {
        let is_matched =
            |version| others.iter().any(|other| self.different_columns(version, other).next().is_none());
        row.versions.iter().filter(move |version| !is_matched(version))
    }

    /// Returns the number of [unmatched](Self::unmatched) versions that are not about to expire.
    pub fn surplus(&self, row: &RowVersions, others: &[TimedRow]) -> u64 {
        self.unmatched(row, others).filter(|version| !self.is_expiring(version)).count() as u64
    }

    fn is_expiring(&self, version: &TimedRow) -> bool {
        match version.expiry {
            Some(expiry) => expiry.is_some_and(|expiry| expiry <= self.soon),
            None => {
                version.cells().next().is_some() && version.cells().all(|cell| expires_by(cell, self.soon))
            }
        }
    }

    fn difference(&self, source: &RowVersions, target: &RowVersions) -> Option<String> {
        let mut differences = Vec::new();
        if let ([source], [target]) = (&source.versions[..], &target.versions[..]) {
            let columns = listed(self.different_columns(source, target));
            differences.extend((!columns.is_empty()).then(|| format!("different {columns}")));
        }
        let counts_siblings = source.versions.len() > 1 || target.versions.len() > 1;
        for (row, other, place) in [(source, target, "missing on"), (target, source, "only on")] {
            let siblings = if counts_siblings { self.surplus(row, &other.versions) } else { 0 };
            if siblings > 0 {
                differences.push(format!("{} {place} the target", format_count(siblings, "sibling")));
            }
            if row.has_deletion && !other.has_deletion {
                differences.push(format!("a concurrent deletion {place} the target"));
            }
        }
        (!differences.is_empty()).then(|| listed(differences))
    }

    /// Names each column in which two versions differ, with the property that does.
    fn different_columns(&self, a: &TimedRow, b: &TimedRow) -> impl Iterator<Item = String> {
        let columns = self.part.columns.iter().zip(a.columns.iter().zip(&b.columns));
        let has_own_expiry = a.marker_expiry().or(b.marker_expiry()).is_some();
        let of_row = a.expiry.zip(b.expiry).filter(|(a, b)| has_own_expiry && !is_same_expiry(*a, *b));
        let of_columns = columns.filter_map(|(column, (a, b))| {
            let what = column_difference(column, a, b, self.write_times, self.soon)?;
            Some(format!("{what} of {}", column.selector))
        });
        of_columns.chain(of_row.map(|_| "TTL of the row".to_owned()))
    }
}

fn expires_by(cell: &TimedCell, time: Instant) -> bool {
    cell.expiry.is_some_and(|expiry| expiry <= time)
}

fn is_same_expiry(a: Option<Instant>, b: Option<Instant>) -> bool {
    a.zip(b).map_or(a == b, |(a, b)| a.max(b) - a.min(b) <= EXPIRY_TOLERANCE)
}

/// Names the first property in which the cells of a column differ.
fn column_difference(
    column: &PartColumn,
    mut source: &[TimedCell],
    mut target: &[TimedCell],
    write_times: bool,
    soon: Instant,
) -> Option<&'static str> {
    loop {
        let difference = match (source, target) {
            ([], []) => return None,
            ([a, ..], [b, ..]) => cell_difference(column, a, b, write_times),
            _ => Some("value"),
        };
        // Of two unequal cells, the one that expires first may be gone on the other side.
        let first = target.first().and_then(|cell| cell.expiry).map_or(soon, |expiry| expiry.min(soon));
        match (source, target) {
            ([_, a @ ..], [_, b @ ..]) if difference.is_none() => (source, target) = (a, b),
            ([cell, rest @ ..], _) if expires_by(cell, first) => source = rest,
            (_, [cell, rest @ ..]) if expires_by(cell, soon) => target = rest,
            _ => return difference,
        }
    }
}

fn cell_difference(
    column: &PartColumn,
    a: &TimedCell,
    b: &TimedCell,
    write_times: bool,
) -> Option<&'static str> {
    // A value can have several encodings: that of a user type may omit null fields at its end.
    let canonical = |cell| validate(&column.ty, &column.join(once(cell))).ok();
    if (&a.map_key, &a.value) != (&b.map_key, &b.value) && canonical(a) != canonical(b) {
        Some("value")
    } else if column.has_times && !is_same_expiry(a.expiry, b.expiry) {
        Some("TTL")
    } else {
        (write_times && column.layout != CellLayout::List && a.written != b.written).then_some("write time")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::schema::ColumnType;

    /// Compares two sets whose elements are given with their TTLs.
    fn difference(source: &[(&'static str, u64)], target: &[(&'static str, u64)]) -> Option<&'static str> {
        let (now, ty) = (Instant::now(), ColumnType::set(ColumnType::Text));
        let column = PartColumn { selector: "s".into(), ty, layout: CellLayout::SetOrMap, has_times: true };
        let cell = |&(value, ttl): &(&'static str, u64)| TimedCell {
            map_key: None,
            value: value.into(),
            written: 1,
            expiry: (ttl > 0).then(|| now + Duration::from_secs(ttl)),
        };
        let [source, target] = [source, target].map(|cells| cells.iter().map(cell).collect::<Vec<_>>());
        column_difference(&column, &source, &target, true, now + EXPIRY_TOLERANCE)
    }

    #[test]
    fn only_the_rounding_of_ttls_is_tolerated() {
        assert_eq!(difference(&[("b", 5), ("c", 100)], &[("a", 1), ("b", 6), ("c", 102)]), None);
        assert_eq!(difference(&[("b", 0)], &[("a", 1), ("c", 0)]), Some("value"));
        assert_eq!(difference(&[("a", 100)], &[("a", 110)]), Some("TTL"));
        assert_eq!(difference(&[("a", 100)], &[("a", 0)]), Some("TTL"));
        assert!(difference(&[("a", 1)], &[("a", 0)]).is_some());
    }
}
