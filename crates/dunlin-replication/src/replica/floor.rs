//! Rejection of the elements that a fold could hide (`docs/decisions/folding.md`).
//!
//! Invariant R12: a replica acknowledges an element with a client's timestamp only if that is above the floor of its
//! collection after the merge. A fold reads every replica after it has raised the floor, so it finds the element.

use crate::core::ReplicationCore;
use crate::message::MergeRequest;
use crate::replica::local::LocalReplica;
use crate::replica::store::{DurabilityFuture, StoreError};
use bytes::Bytes;
use dunlin_types::record::Origin;
use dunlin_types::record::fold::latest_row;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::row::Row;
use dunlin_types::{Hlc, KeyRef, Micros, Record, TokenRange};

/// The elements with a client's timestamp that a write adds to one row.
pub(crate) struct AddedElements {
    /// Suffix of the row's key after the key of the write.
    pub suffix: Bytes,
    elements: Row,
}

impl AddedElements {
    /// Returns those of each row of a write that has any.
    pub fn of(write: &Record) -> Vec<AddedElements> {
        let of_row = |suffix: &Bytes, record: &Record| {
            let mut elements = latest_row(record)?;
            elements.retain(|cell| {
                !cell.path.is_empty() && cell.value.data.is_some() && cell.origin == Origin::Client
            });
            (!elements.cells().is_empty()).then(|| AddedElements { suffix: suffix.clone(), elements })
        };
        match write {
            Record::Bundle(rows) => {
                rows.members().iter().filter_map(|(suffix, row)| of_row(suffix, row)).collect()
            }
            row => Vec::from_iter(of_row(&Bytes::new(), row)),
        }
    }

    /// Returns the highest floor of the stored row that rejects one of the elements.
    pub fn rejecting_floor(&self, stored: Option<&Record>) -> Option<Hlc> {
        let stored = latest_row(stored?)?;
        let elements = self.elements.cells().iter();
        elements.filter_map(|cell| stored.floor(cell.column).filter(|at| cell.value.written <= *at)).max()
    }
}

impl ReplicationCore {
    /// Returns the time before which the timestamp of a write that was made at `made` counts as backdated.
    pub(crate) fn backdated_before(&self, made: Micros) -> Micros {
        Micros(made.0.saturating_sub(self.config.repair.purge_margin.as_micros() as u64 / 4))
    }

    /// Returns the time before which the elements of a write need a replica that has lost no floor. A new owner that
    /// is still a witness (invariant L9) needs none, because the old owners that acknowledge the write have checked it.
    #[inline]
    pub(crate) fn floor_needed_before(&self, request: &MergeRequest, record: &RecordView) -> Micros {
        let is_new_owner = || {
            let view = self.views.peek();
            view.read == 0 && !view.is_read_from(request.at.table, request.at.token, view.me)
        };
        if record.has_elements && is_new_owner() { Micros(0) } else { self.backdated_before(request.made) }
    }
}

impl LocalReplica {
    /// Returns whether a row of the token may have a floor of `earliest` or more. Reads no row.
    pub(super) fn may_have_floor(&self, at: KeyRef<'_>, earliest: Hlc) -> bool {
        self.store.floor_max(at.table, at.token) >= earliest.max(Micros(1))
    }

    /// Returns whether the token has lost data, and with it perhaps a floor.
    pub(super) fn may_have_lost_floor(&self, at: KeyRef<'_>) -> bool {
        self.store.check_readable(at.table, TokenRange { first: at.token, last: at.token }).is_err()
    }

    /// Fails if the write adds an element at or below a floor, or to a row that cannot be read.
    pub(super) async fn check_floors(&self, request: &MergeRequest) -> Result<(), StoreError> {
        let at = request.at.borrowed();
        for added in AddedElements::of(&request.record.decode()?) {
            let key = [at.key, &added.suffix[..]].concat();
            let stored = self.read(KeyRef { key: &key, ..at }, None).await?;
            let stored = stored.map(|stored| stored.decode()).transpose()?;
            if let Some(floor) = added.rejecting_floor(stored.as_ref()) {
                return Err(StoreError::BelowFloor(floor));
            }
        }
        Ok(())
    }

    /// Merges a write whose earliest timestamp is `earliest`, and fails if a floor has risen above one of its elements
    /// since it was checked.
    pub(super) fn merge_above_floors(&self, request: &MergeRequest, earliest: Hlc) -> DurabilityFuture {
        let merged = self.merge(request.at.borrowed(), &request.record, request.durability);
        if !self.may_have_floor(request.at.borrowed(), earliest) {
            return merged;
        }
        let (local, request) = (self.clone(), request.clone());
        Box::pin(async move {
            merged.await?;
            // Any other error would tell the sender that nothing was applied.
            local.check_floors(&request).await.map_err(|error| StoreError::Unconfirmed(error.to_string()))
        })
    }
}
