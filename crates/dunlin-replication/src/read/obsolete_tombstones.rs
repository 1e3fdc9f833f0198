//! The tombstones that read repair leaves out (`docs/decisions/purge.md`, "Read repair").
//!
//! Replicas purge at different times. If reads copied a tombstone back to a replica that has purged it, the
//! tombstones of a partition that is read often would never be gone from all replicas.

use crate::coordinator::Coordinator;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{BundleWriter, RangeTombstones, RawBundle};
use dunlin_types::{Micros, Record, RecordBytes, TableDef};

impl Coordinator {
    /// Returns the time before which deletions may have been purged. Half of the purge margin allows for clock errors.
    pub fn purgeable_before(&self, table: &TableDef) -> Micros {
        table.grace_start(self.core.config.repair.purge_margin / 2, self.core.runtime.wall())
    }
}

/// Returns whether everything in an encoded record was deleted or had expired before the given time.
pub fn is_purgeable(record: &[u8], before: Micros) -> bool {
    RecordView::parse(record).is_ok_and(|view| view.purgeable_at().is_some_and(|at| at < before))
}

/// Returns `merged`, the merge of the replicas' `copies`, without the records that were dead before `before` and
/// delete nothing else in any copy. Returns `None` if nothing remains.
pub fn without_obsolete<'a>(
    merged: &RecordBytes,
    mut copies: impl Iterator<Item = &'a RecordBytes>,
    before: Micros,
) -> Option<RecordBytes> {
    let Ok(bundle) = RawBundle::parse(merged.as_slice()) else {
        return copies.any(|copy| !is_purgeable(copy.as_slice(), before)).then(|| merged.clone());
    };
    let copies: Vec<_> = copies.filter_map(|copy| RawBundle::parse(copy.as_slice()).ok()).collect();
    let stale = stale_writes(&copies, &bundle, before);
    let deletes_rows = |record: &[u8]| {
        Record::is_range_tombstones(record)
            && RangeTombstones::decode(record).is_ok_and(|ranges| {
                stale.iter().any(|(suffix, written)| ranges.deleted_at(suffix) >= Some(*written))
            })
    };
    let mut needed = BundleWriter::new(false);
    for (suffix, record) in bundle.members {
        let mut versions = copies.iter().filter_map(|copy| copy.get(suffix));
        if versions.any(|version| !is_purgeable(version, before)) || deletes_rows(record) {
            needed.push(suffix, record);
        }
    }
    (!needed.is_empty()).then(|| RecordBytes::new(needed.finish(None)))
}

/// Returns the suffix and earliest write time of each row in `copies` that differs from `merged` and is not purgeable.
fn stale_writes<'a>(
    copies: &[RawBundle<'a>],
    merged: &RawBundle<'_>,
    before: Micros,
) -> Vec<(&'a [u8], Micros)> {
    let members = copies.iter().flat_map(|copy| copy.members.iter().copied());
    let stale = members.filter(|&(suffix, record)| {
        merged.get(suffix) != Some(record)
            && !Record::is_range_tombstones(record)
            && !is_purgeable(record, before)
    });
    stale.filter_map(|(suffix, record)| Some((suffix, RecordView::parse(record).ok()?.written_min))).collect()
}
