//! Reads of a fallback replica: when it serves them, and which of its counted hints they show.

use super::HintStore;
use super::queue::HintFrameReader;
use super::reader::HintReader;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::hints::{Hint, HintReadRequest};
use dunlin_peers::store::StoreError;
use dunlin_types::runtime::timeout;
use dunlin_types::{KeyAddress, Micros, NotReadyReason, RecordBytes};
use std::io;
use std::sync::Arc;
use std::time::Duration;

impl HintStore {
    /// Returns what a replica would return if it stored only this node's counted hints.
    ///
    /// Fails if that takes longer than `wait`, and if this node has no room for further hints: writes then go to the
    /// next node on the ring, so reads must go there too.
    pub(crate) async fn read(
        self: &Arc<Self>,
        core: &ReplicationCore,
        HintReadRequest { owner, horizon, at, slice }: HintReadRequest,
        wait: Duration,
    ) -> Result<Option<RecordBytes>, ReplicaRejection> {
        if slice.as_ref().is_some_and(|slice| !slice.is_valid()) {
            return Err(ReplicaRejection::Malformed);
        }
        if owner.is_some_and(|owner| !self.has_room_as_fallback(owner)) {
            return Err(if self.is_disk_full() {
                ReplicaRejection::DiskFull
            } else {
                StoreError::Overloaded.into()
            });
        }
        if core.views.peek().table(at.table).is_none() {
            return Err(ReplicaRejection::UnknownTable);
        }
        // After a rollback, the hints may have been delivered long ago.
        if core.node.ranges.is_everything_lost() {
            return Err(ReplicaRejection::NotServing(NotReadyReason::Starting));
        }

        // No horizon passes an undelivered hint (invariant R16). Earlier hints are thus from an old copy of their files,
        // and their values may have been deleted and purged.
        let horizon = horizon.max(core.node.ranges.read(|states| states.latest_horizon(at.table)));
        let restored = all_owners_restored(core, &at);
        let is_visible = move |hint: &Hint| hint.earliest_date() >= horizon && hint.created >= restored;

        let deadline = self.runtime.mono().after(wait);
        let read = async {
            let permit = Arc::clone(&self.readers).acquire_owned().await.ok()?;
            let work = move |store: &HintStore| {
                let mut reader = HintReader {
                    index: &store.index,
                    files: HintFrameReader::new(&*store.fs),
                    is_visible: &is_visible,
                    is_late: &|| store.runtime.mono() >= deadline,
                };
                let record = match &slice {
                    Some(slice) => reader.slice(&at, slice)?,
                    None => reader.key(&at)?,
                };
                io::Result::Ok(record.as_ref().map(RecordBytes::from_record))
            };
            self.off_worker_holding(permit, work).await
        };
        let found = timeout(&*self.runtime, wait, read).await.flatten().ok_or(StoreError::Overloaded)?;
        found.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => StoreError::Overloaded.into(),
            _ => ReplicaRejection::Failed(format!("cannot read a hint: {error}")),
        })
    }
}

/// Returns the time before which every owner of a key discards hints because of a restore (invariant R14), or zero.
///
/// The restore of a hint's target is not enough: the hint may be redirected to another owner, so a deletion must see it.
fn all_owners_restored(core: &ReplicationCore, at: &KeyAddress) -> Micros {
    let view = core.views.load();
    let owners = view.table(at.table).map(|table| view.replicas(table, at.token).hosts).unwrap_or_default();
    let restored = owners.iter().map(|owner| {
        let time = core.node.handoff.restored(*owner);
        // An owner ignores a time from a clock that was ahead.
        if core.node.time.bounds.is_far_ahead(time, core.runtime.wall()) { Micros(0) } else { time }
    });
    restored.min().unwrap_or_default()
}
