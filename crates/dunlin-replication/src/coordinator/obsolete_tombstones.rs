//! The tombstones that read repair leaves out (`docs/decisions/purge.md`, "Read repair").
//!
//! Replicas purge at different times. If reads copied a tombstone back to a replica that has purged it, the
//! tombstones of a partition that is read often would never be gone from all replicas.

use super::Coordinator;
use crate::watch::progress::grace_start;
use dunlin_types::partition::{BundleWriter, RawBundle, key};
use dunlin_types::raw_record::RecordView;
use dunlin_types::{Micros, Record, RecordBytes, TableDef};

impl Coordinator {
    /// Returns the time before which deletions may have been purged. Half of the purge margin allows for clock errors.
    pub(super) fn purgeable_before(&self, table: &TableDef) -> Micros {
        grace_start(table, self.core.config.repair.purge_margin / 2, self.core.runtime.wall())
    }
}

/// Returns whether everything in an encoded record was deleted or had expired before the given time.
pub(super) fn is_purgeable(record: &[u8], before: Micros) -> bool {
    RecordView::parse(record).is_ok_and(|view| view.purgeable_at().is_some_and(|at| at < before))
}

/// Returns `merged`, the merge of the replicas' `copies`, without the records that were dead before `before` and
/// delete nothing else in any copy. Returns `None` if nothing remains.
pub(super) fn without_obsolete<'a>(
    merged: &RecordBytes,
    mut copies: impl Iterator<Item = &'a RecordBytes>,
    before: Micros,
) -> Option<RecordBytes> {
    let Ok(bundle) = RawBundle::parse(merged.as_slice()) else {
        return copies.any(|copy| !is_purgeable(copy.as_slice(), before)).then(|| merged.clone());
    };
    let copies: Vec<_> = copies.filter_map(|copy| RawBundle::parse(copy.as_slice()).ok()).collect();
    let oldest_stale = copies.iter().filter_map(|copy| oldest_stale_write(copy, &bundle, before)).min();
    let may_delete_rows = |record: &[u8]| {
        is_range_tombstones(record)
            && oldest_stale
                .is_some_and(|at| RecordView::parse(record).is_ok_and(|view| at <= view.written_max))
    };
    let mut needed = BundleWriter::new(false);
    for (suffix, record) in bundle.members {
        let mut versions = copies.iter().filter_map(|copy| copy.get(suffix));
        if versions.any(|version| !is_purgeable(version, before)) || may_delete_rows(record) {
            needed.push(suffix, record);
        }
    }
    (!needed.is_empty()).then(|| RecordBytes::new(needed.finish(None)))
}

/// Returns the earliest write time in the rows of `copy` that the merge has changed, and that are not purgeable.
fn oldest_stale_write(copy: &RawBundle<'_>, merged: &RawBundle<'_>, before: Micros) -> Option<Micros> {
    let stale = copy.members.iter().filter(|(suffix, record)| {
        let is_merged = !key::is_row(suffix) || merged.cut.as_ref().is_none_or(|cut| cut.includes(suffix));
        is_merged
            && merged.get(suffix) != Some(record)
            && !is_range_tombstones(record)
            && !is_purgeable(record, before)
    });
    stale.filter_map(|(_, record)| RecordView::parse(record).ok()).map(|view| view.written_min).min()
}

fn is_range_tombstones(record: &[u8]) -> bool {
    record.first() == Some(&Record::RANGE_TOMBSTONES)
}
