//! Read repair: merges the records that replicas have returned for a key, and writes the result back to the stale
//! ones. Reads, scans and watches all repair here.

use crate::coordinator::Coordinator;
use crate::core::count;
use crate::message::MergeRequest;
use crate::quorum::failure::{Failure, FailureCause, RetryReasons, corrupt};
use crate::quorum::fanout::{Event, Fanout, or_timer};
use crate::quorum::levels::is_strong;
use crate::quorum::mask::Mask;
use crate::quorum::responses::Responses;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{QuorumProgress, ReadReply, ReadTracker};
use crate::view::hedge::HedgedOperation;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{BundleWriter, RangeTombstones, RawBundle};
use dunlin_types::{HostId, Key, Micros, MonoTime, Record, RecordBytes, ReplicaOutcome, TableDef};
use std::ops::Range;

/// Read repair of one key, or of rows of one partition.
pub struct ReadRepair<'a> {
    coordinator: &'a Coordinator,
    target: &'a RequestTarget,
    key: &'a Key,
    deadline: MonoTime,
    /// Whether to copy old tombstones that delete nothing on the replicas that were read. Initially `false`.
    pub includes_obsolete_tombstones: bool,
    /// Time at which the replicas were asked.
    read_at: MonoTime,
}

impl<'a> ReadRepair<'a> {
    /// Prepares the repair of `key`, which must have the token of `target`. The times are those at which the replicas
    /// were asked, and at which the repair must end.
    pub fn new(
        coordinator: &'a Coordinator,
        target: &'a RequestTarget,
        key: &'a Key,
        Range { start: read_at, end: deadline }: Range<MonoTime>,
    ) -> Self {
        ReadRepair { coordinator, target, key, deadline, includes_obsolete_tombstones: false, read_at }
    }

    /// Merges the `copies` that replicas have returned, and repairs those that are stale. At monotonic levels such as
    /// QUORUM, returns the result only once enough replicas store it for later reads at that level to see it.
    /// Copies of nodes that are not replicas are ignored.
    ///
    /// # Errors
    ///
    /// Fails if a copy is corrupt, or too few replicas acknowledge the repair in time.
    pub async fn reconcile(
        self,
        copies: Vec<(HostId, Option<RecordBytes>)>,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let mut read = Responses::new(self.target);
        let mut tracker = ReadTracker::new(self.target.view.read_hasher());
        for (host, record) in copies {
            if let Some(index) = self.target.replicas.index_of(host) {
                tracker.add_reply(index, ReadReply::Record(record));
                read.record(index, ReplicaOutcome::Ok);
            }
        }

        let merged = tracker.merged().map_err(|_| corrupt("the replicas' records cannot be merged"))?;
        if tracker.all_same() {
            return Ok(merged);
        }
        self.run(&tracker, merged, &mut read, &mut RetryReasons::default()).await
    }

    /// Like [`ReadRepair::reconcile`], for replies that are already `merged`. Failed repairs are added to the
    /// outcomes and retry reasons of the read, which an error reports.
    pub(crate) async fn run(
        self,
        replies: &ReadTracker,
        merged: Option<RecordBytes>,
        read: &mut Responses<'_>,
        retry: &mut RetryReasons,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        debug_assert!(replies.digest_only().is_empty(), "a digest does not show what its replica lacks");
        let core = &self.coordinator.core;
        let before = if self.includes_obsolete_tombstones {
            Micros(0)
        } else {
            self.coordinator.purgeable_before(&self.target.table.def)
        };
        let needed = merged.as_ref().and_then(|all| without_obsolete(all, replies.records(), before));
        let Some(needed) = needed else { return Ok(merged) };
        let missing = replies.missing(&needed);
        // Slices can differ in nothing but obsolete tombstones, or where they were cut.
        if missing.is_empty() {
            return Ok(merged);
        }

        count(&core.stats.read_repairs);
        core.runtime.event("read_repair", self.target.token.0, read.tally().done().count().into());
        let mut fanout = Fanout::new(core, self.target, self.deadline);
        fanout.retry = *retry;
        let stale: Mask = missing.iter().map(|(index, _)| *index).collect();
        debug_assert!(
            stale.is_subset(self.target.replicas.alive),
            "a replica that was read is up, and is repaired"
        );
        fanout.responses.record_missing(read.tally().done() & !stale, ReplicaOutcome::Ok);
        // Stale replicas mostly lack the same, which is then encoded once.
        for alike in missing.chunk_by(|a, b| a.1 == b.1) {
            let replicas = alike.iter().map(|(index, _)| *index).collect();
            self.send(&mut fanout, replicas, alike[0].1.clone());
        }

        let is_stored = !is_strong(self.target.level) || self.await_quorum(&mut fanout, &needed, read).await;
        *retry = fanout.retry;
        self.coordinator.background_calls.finish(&mut fanout, |_, _, _| {});
        if is_stored {
            return Ok(merged);
        }
        count(&core.stats.timeouts);
        Err(read.failure(FailureCause::RepairFailed).with_retry(*retry))
    }

    /// Returns whether as many replicas store `record` in time as the level reads. Replicas that were not read
    /// replace those that fail or are slow.
    async fn await_quorum(
        &self,
        fanout: &mut Fanout<'_, MergeRequest>,
        record: &RecordBytes,
        read: &mut Responses<'_>,
    ) -> bool {
        let core = &self.coordinator.core;
        let delay = self.target.hedge_delay(core, fanout.responses.awaited(), HedgedOperation::Write);
        let mut timer = core.timer(delay.min(core.remaining(self.deadline) / 4));
        let mut is_first_wait = true;

        while fanout.responses.progress() == QuorumProgress::Pending {
            match or_timer(fanout.next_response(), &mut timer).await {
                Event::Response(response) => match response.result {
                    Ok(_) => continue,
                    Err(error) => read.outcomes[response.index] = Some(error.outcome()),
                },
                Event::Timer if is_first_wait && !core.remaining(self.deadline).is_zero() => {
                    is_first_wait = false;
                    timer = core.timers.at(self.deadline);
                }
                Event::Timer | Event::Idle => return false,
            }

            // After a failure or a delay, send the record to all remaining live replicas: any of them can
            // complete the quorum.
            let others = fanout.responses.uncalled() & self.target.replicas.alive & self.target.readable();
            if !others.is_empty()
                && let Some(whole) = record.missing_from(None)
            {
                self.send(fanout, others, whole);
            }
        }
        fanout.responses.progress() == QuorumProgress::Enough
    }

    fn send(&self, fanout: &mut Fanout<'_, MergeRequest>, replicas: Mask, record: RecordBytes) {
        let runtime = &self.coordinator.core.runtime;
        let now = runtime.mono();
        let made = runtime.wall().before(now.since(self.read_at));
        let request = MergeRequest::repair(self.target.address(self.key.clone()), record, made);
        fanout.send(replicas, &request, now);
    }
}

impl Coordinator {
    /// Returns the purge horizon, or zero without a steady time. Half of the purge margin allows for clock errors.
    pub fn purgeable_before(&self, table: &TableDef) -> Micros {
        table.grace_start(
            self.core.time.bounds.date_error,
            self.core.time.steady().unwrap_or_default().micros(),
        )
    }
}

/// Returns whether everything in an encoded record was deleted or had expired before the given time.
pub fn is_purgeable(record: &[u8], before: Micros) -> bool {
    RecordView::parse(record).is_ok_and(|view| view.purgeable_at().is_some_and(|at| at < before))
}

/// Returns `merged`, the merge of the replicas' `copies`, without the records that were dead before `before` and
/// delete nothing else in any copy. Returns `None` if nothing remains.
///
/// Replicas purge at different times. If reads copied a tombstone back to a replica that has purged it, the tombstones
/// of a partition that is read often would never be gone from all replicas (`design/decisions/purge.md`).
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
