//! Resynchronisation (invariant R2): restores a replica's lost data without resurrecting deleted data.
//!
//! A replica that lost fsynced data (through corruption, a restored snapshot, or old data of a range that it
//! owns again) may lack tombstones yet still have the values they deleted, and the other replicas may have
//! purged those tombstones. It therefore serves as no source (see [`crate::exchange::respond`]) until it has
//!
//! 1. fetched everything that every other owner has, and
//! 2. deleted whatever *all* of them lack, if it was written before the purge horizon of one of them. That
//!    owner was repaired against this replica after the write, so it had the value or its tombstone, and what
//!    it lacks now was deleted. A renewed sibling is kept if they still have the one that it replaced.
//!
//! A write with an old client timestamp that is still on its way to the other owners is not deleted. One that arrived
//! since the loss is remembered, and an earlier one is waited for. So is one that a restart or a full memory has
//! made the replica forget. One that reached no other node cannot be told from a deleted value, so the caller takes a
//! snapshot before anything is deleted.
//!
//! Each vnode waits only for its own owners, and in some cases only for a majority of them (`resync_sources`).
//!
//! Owners that lost data themselves send their records to such a replica, but are not evidence of what was
//! deleted.
//!
//! Records, or parts of records, found to be deleted are deleted again locally (`redelete`). A last
//! exchange with one owner finds the candidates, which are checked as they are listed, so that memory does not
//! grow with their number.

use super::redelete::{has_missing_write, redelete};
use super::resync_sources::ResyncSources;
use crate::exchange::initiator::{
    ExchangePeer, LackingHandler, RangeRepairResult, RepairError, RepairOutcome,
};
use crate::exchange::probe::PeerRestore;
use crate::exchange::repairer::{ExchangeParams, Repairer};
use crate::exchange::schedule::co_replicas;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::store::{StoreError, StoreFuture};
use dunlin_peers::view::View;
use dunlin_ranges::horizon::Purged;
use dunlin_ranges::{BackdatedWrite, RangeStates};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{
    Dot, Durability, HostId, KeyRef, Micros, MonoTime, Position, Record, RecordBytes, ScannedRecord, TableId,
    Token, TokenRange, TokenRanges,
};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Statistics of a resync, in which a replica refetches lost data from the other owners.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResyncOutcome {
    /// The lost ranges that were resynchronised. The others wait for an owner that is down.
    pub ranges: TokenRanges,
    /// Whether an owner of one of them was left out. The result then counts only if the layouts are still current.
    pub has_skipped_owner: bool,
    /// Number of other owners that were compared with.
    pub peers: u64,
    /// Statistics of the records received.
    pub outcome: RepairOutcome,
    /// Number of records deleted locally because they had been deleted on the other replicas.
    pub deleted: u64,
}

/// Explanation for the operator of a node with [`Repairer::ambiguous_tables`].
pub const AMBIGUOUS_ROWS: &str = "this node cannot resynchronise, because it alone has rows that may have been deleted \
    before `nodetool resethorizons`: move its data directory away, and replace the node";

/// Maximum number of passes over all owners. Passes stop early once one brings no new records.
const PASSES_MAX: usize = 4;

/// Evidence from the other owners about what was deleted in one range.
#[derive(Default)]
struct DeletionEvidence {
    /// Owners that have not lost data, each with the number of local records that it lacks or has in a different
    /// version.
    intact_owners: BTreeMap<HostId, u64>,
    /// Bounds of what the owners that have not lost data have purged.
    purged: Purged,
}

/// The evidence for each vnode that has an intact owner, by its first token.
type EvidenceByVnode = BTreeMap<Token, (TokenRange, DeletionEvidence)>;

/// Refetches the vnodes of a table that overlap `lost`, as far as enough of their other owners are up, and deletes the
/// local values whose tombstones those owners have already purged. Afterwards these vnodes are fully usable.
///
/// `lost_since` is a time at which the ranges were already marked as lost. A deletion may wait until half the purge margin
/// after it, for backdated writes in flight. A Paxos table must have had no old proposals with changes since that time.
/// `before_deletion` is awaited before each batch of deletions.
///
/// # Errors
///
/// Fails if no vnode has enough owners, an exchange, a local write or `before_deletion` fails, or more backdated writes
/// arrive than can be remembered. All ranges then still need resynchronisation, and the call may be repeated.
pub async fn resync(
    repairer: &Repairer,
    table: TableId,
    lost: &TokenRanges,
    lost_since: MonoTime,
    before_deletion: &(dyn Fn() -> StoreFuture<()> + Sync),
) -> Result<ResyncOutcome, RepairError> {
    let _permit = repairer.exchanges.acquire().await.expect("the semaphore is never closed");
    let view = repairer.core.views.load();
    let placed = view.table(table).ok_or(StoreError::UnknownTable(table))?;
    let mut sources = ResyncSources::new(&repairer.core, &view, placed, lost_since);

    // An owner that fails, for example because its data is corrupt, holds up only the vnodes that need it.
    let mut result = ResyncOutcome::default();
    let mut last_error = RepairError::Rejected(ReplicaRejection::Failed("too few owners are up".to_owned()));
    let vnodes = view.owned(placed).iter().map(|vnode| vnode.range).filter(|range| lost.overlaps(*range));
    let mut evidence = loop {
        let ready: TokenRanges =
            vnodes.clone().filter(|range| sources.are_enough(*range, |_| true)).collect();
        let mut shared = co_replicas(&view, placed);
        shared.retain(|host, ranges| {
            ranges.retain(|range| ready.overlaps(*range));
            !ranges.is_empty() && sources.is_usable(*host)
        });
        result.peers = shared.len() as u64;

        let fetched = match repairer.probe_restores(table, &shared).await {
            Ok(restores) => {
                check_snapshots(repairer, &view, table, &restores).await?;
                let with_all = vnodes.clone().filter(|range| sources.has_all(*range)).collect();
                repairer.record_common_restores(table, &lost.intersection(&with_all), &restores);
                fetch(repairer, table, &shared, &mut result.outcome).await
            }
            Err(failure) => Err(failure),
        };
        match fetched {
            Ok(evidence) => break evidence,
            Err((_, error @ RepairError::Store(_))) => return Err(error),
            Err((host, error)) => {
                sources.failed.insert(host);
                last_error = error;
            }
        }
    };

    let mut waiting = Vec::new();
    for range in vnodes {
        let found = evidence.get(&range.first).map(|(_, found)| &found.intact_owners);
        if sources.are_enough(range, |host| found.is_some_and(|intact| intact.contains_key(&host))) {
            result.has_skipped_owner |= !sources.has_all(range);
        } else {
            evidence.remove(&range.first);
            waiting.push(range);
        }
    }
    result.ranges = lost.without(&waiting.into_iter().collect());
    if result.ranges.is_empty() {
        return Err(last_error);
    }

    evidence.retain(|_, (_, found)| found.purged.floor > Micros(0));
    // The old proposals of a Paxos table are gone already, and its other records do no harm.
    if !view.is_paxos_table(table) && !evidence.is_empty() {
        result.deleted = delete_purged(repairer, table, evidence, lost_since, before_deletion).await?;
    }
    Ok(result)
}

/// Deletes what the `evidence` shows to be purged, and returns the number of records of which all or part was deleted.
async fn delete_purged(
    repairer: &Repairer,
    table: TableId,
    evidence: EvidenceByVnode,
    lost_since: MonoTime,
    before_deletion: &(dyn Fn() -> StoreFuture<()> + Sync),
) -> Result<u64, RepairError> {
    let rotations = repairer.core.node.ranges.read(RangeStates::backdated_rotations);
    let remembered_since = if rotations == 0 { lost_since } else { repairer.core.runtime.mono() };
    let settled = backdated_settled(repairer, remembered_since).await;
    let mut total = 0;
    for (range, evidence) in evidence.into_values() {
        let purged = evidence.purged;
        let deleted = AtomicU64::new(0);
        let check = DeletionCheck { repairer, table, evidence, settled, rotations, before_deletion, deleted };
        total += check.run(range).await?;
        // This replica now lacks what the owners purged, and must report that horizon when another
        // replica resynchronises from it.
        repairer.core().node.ranges.inherit(table, range, purged);
    }

    repairer.ambiguous_tables.lock().remove(&table);
    if total > 0 {
        repairer.core.runtime.event("resync_deleted", table.0, total);
    }
    Ok(total)
}

/// Fetches the `shared` ranges from each host, and adds that to `outcome`. Returns the first error with its host.
async fn fetch(
    repairer: &Repairer,
    table: TableId,
    shared: &BTreeMap<HostId, Vec<TokenRange>>,
    outcome: &mut RepairOutcome,
) -> Result<EvidenceByVnode, (HostId, RepairError)> {
    let mut evidence = BTreeMap::new();
    // Repeat, because records fetched from the last owner have not been compared with the first.
    for _ in 0..PASSES_MAX {
        evidence.clear();
        let before = outcome.records_received;
        for (&host, ranges) in shared {
            let params = ExchangeParams { table, host, layout: 0, purpose: RepairPurpose::Resync };
            let mut finished = |done: RangeRepairResult| {
                outcome.add(done.outcome);
                if !done.needs_resync {
                    let (_, found) = evidence
                        .entry(done.range.first)
                        .or_insert_with(|| (done.range, DeletionEvidence::default()));
                    found.intact_owners.insert(host, done.lacking);
                    found.purged = found.purged.union(done.purged);
                }
            };
            repairer.compare(params, ranges, None, &mut finished).await.map_err(|error| (host, error))?;
            if repairer.core.views.peek().is_paxos_table(table) {
                repairer.inherit_purged(params, ranges).await.map_err(|error| (host, error))?;
            }
        }
        if outcome.records_received == before {
            break;
        }
    }
    Ok(evidence)
}

/// Returns the time from which no backdated write from before `since` is still in flight. That is the present,
/// unless a member has recently coordinated one, has hints for the others, or does not respond.
async fn backdated_settled(repairer: &Repairer, since: MonoTime) -> MonoTime {
    let members = repairer.times_of_members().await;
    let (runtime, lifetime) = (&repairer.core.runtime, repairer.core.node.time.bounds.flight);
    let now = runtime.wall();
    let last = members.into_iter().map(|times| times.map_or(now, |times| times.backdated));
    let last = last.fold(repairer.reader.last_backdated(repairer.core.me()), Micros::max);
    let left = lifetime.saturating_sub(Duration::from_micros(now.0.saturating_sub(last.0)));
    runtime.mono().after(left).min(since.after(lifetime))
}

/// Fails if merging the owners' restored snapshots could bring deleted data back. This precedes any transfer.
async fn check_snapshots(
    repairer: &Repairer,
    view: &View,
    table: TableId,
    restores: &[PeerRestore<'_>],
) -> Result<(), RepairError> {
    let outdated = repairer.find_outdated_snapshot(view, table, restores).await;
    let mut reported = repairer.outdated_snapshots.lock();
    reported.remove(&table);
    let Some(host) = outdated? else { return Ok(()) };
    reported.insert(table, host);
    Err(RepairError::Rejected(ReplicaRejection::Failed(
        "the restored snapshots are too far apart".to_owned(),
    )))
}

/// Deletion of the local data of one range whose tombstones the other owners have purged.
struct DeletionCheck<'a> {
    repairer: &'a Repairer,
    table: TableId,
    evidence: DeletionEvidence,
    /// Time from which no write that this replica does not remember is still on its way to the other owners.
    settled: MonoTime,
    /// [`RangeStates::backdated_rotations`] when `settled` was determined.
    rotations: u64,
    before_deletion: &'a (dyn Fn() -> StoreFuture<()> + Sync),
    /// Number of records of which all or part was deleted.
    deleted: AtomicU64,
}

impl LackingHandler for DeletionCheck<'_> {
    fn handle(&self, positions: Vec<Position>) -> BoxFuture<'_, Result<(), RepairError>> {
        Box::pin(async move {
            let mut rest = &positions[..];
            let core = &self.repairer.core;
            while !rest.is_empty() {
                let wait = core.remaining(self.settled);
                let mine = self.repairer.reader.find_keys(self.table, rest.iter().cloned(), u64::MAX).await?;
                let (count, theirs) = self.fetch_merged(&rest[..mine.len()]).await?;

                let mut deletions = Vec::new();
                for (mine, at) in mine.iter().zip(&rest[..count]) {
                    let Some(mine) = mine else { continue };
                    let deletion = self.deletion(mine, theirs.get(at))?;
                    deletions.extend(deletion.map(|record| (at, RecordBytes::from_record(&record))));
                }

                if !deletions.is_empty() {
                    self.check_remembered()?;
                    if !wait.is_zero() {
                        core.runtime.sleep(core.remaining(self.settled)).await;
                        continue;
                    }
                    (self.before_deletion)().await?;
                }

                let mut merges = Vec::new();
                for ((token, key), record) in &deletions {
                    merges.push(core.local.merge(
                        KeyRef::new(self.table, *token, key),
                        record,
                        Durability::Synced,
                    ));
                }
                try_join_all(merges).await?;
                self.deleted.fetch_add(deletions.len() as u64, Ordering::Relaxed);
                rest = &rest[count..];
            }
            Ok(())
        })
    }
}

impl DeletionCheck<'_> {
    /// Checks the range, and returns the number of records of which all or part was deleted.
    async fn run(self, range: TokenRange) -> Result<u64, RepairError> {
        debug_assert!(
            !self.evidence.intact_owners.is_empty(),
            "invariant R2: only the horizon of an intact owner is evidence of a deletion"
        );
        // A deleted record differs on every intact owner, so the one with the fewest differences suffices.
        let nearest = self.evidence.intact_owners.iter().min_by_key(|(_, lacking)| **lacking);
        let Some((&host, 1..)) = nearest else { return Ok(0) };
        let params = ExchangeParams { table: self.table, host, layout: 0, purpose: RepairPurpose::Resync };
        let mut is_intact = true;
        self.repairer
            .compare(params, &[range], Some(&self), &mut |done| is_intact &= !done.needs_resync)
            .await?;
        if !is_intact {
            return Err(RepairError::Rejected(ReplicaRejection::Failed("it has lost data too".to_owned())));
        }
        Ok(self.deleted.into_inner())
    }

    /// Fails if a backdated write was forgotten that `settled` does not allow for. It would look like a deleted value.
    fn check_remembered(&self) -> Result<(), RepairError> {
        if self.repairer.core.node.ranges.read(RangeStates::backdated_rotations) <= self.rotations + 1 {
            return Ok(());
        }
        let reason = "too many writes with an old timestamp arrived during the resynchronisation";
        tracing::warn!(table = %self.table, "{reason}, so it starts again; if this repeats, pause those writes");
        Err(RepairError::Rejected(ReplicaRejection::Failed(reason.to_owned())))
    }

    /// Fetches as many of the first keys as fit in one response of each intact owner. Returns their number, which
    /// is at least one, and the merged records.
    async fn fetch_merged(
        &self,
        positions: &[Position],
    ) -> Result<(usize, BTreeMap<Position, Record>), RepairError> {
        let mut merged: BTreeMap<Position, Record> = BTreeMap::new();
        let mut wanted = positions;
        for owner in self.evidence.intact_owners.keys() {
            let peer = self.repairer.peer(*owner);
            // With this purpose, an owner that has lost data since it was compared rejects the request.
            let request = RepairRequest::Fetch {
                table: self.table,
                purpose: RepairPurpose::Preview,
                wanted: wanted.to_vec(),
                bytes: peer.batch_bytes(),
            };
            let entries = match peer.request(request).await? {
                RepairResponse::Records { processed, entries }
                    if (1..=wanted.len()).contains(&(processed as usize)) =>
                {
                    wanted = &wanted[..processed as usize];
                    entries
                }
                _ => return Err(RepairError::Protocol("invalid response to Fetch")),
            };

            for ScannedRecord { token, key, record } in entries {
                let record = record
                    .decode()
                    .map_err(|_| RepairError::Protocol("undecodable record in the response to Fetch"))?;
                merged.entry((token, key)).and_modify(|all| all.merge(&record)).or_insert(record);
            }
        }
        Ok((wanted.len(), merged))
    }

    /// Returns a record that deletes the parts of a local record that are missing from the other owners' record `theirs`
    /// and were written before their purge horizon.
    fn deletion(&self, mine: &ScannedRecord, theirs: Option<&Record>) -> Result<Option<Record>, RepairError> {
        let core = &self.repairer.core;
        let actor = core.node.actor.in_table(self.table);
        let new_dot = || Dot { actor, counter: core.node.dots.fetch_add(1, Ordering::Relaxed) + 1 };
        let is_new = |written| {
            let write = BackdatedWrite::new(mine.token, mine.key.as_bytes(), written);
            core.node.ranges.read(|states| states.was_backdated(self.table, write))
        };
        let record = mine.record.decode().map_err(StoreError::from)?;
        self.check_dates(&record, theirs, &is_new)?;

        let is_old = |written| written < self.evidence.purged.horizon && !is_new(written);
        Ok(redelete(record, theirs, &is_old, new_dot))
    }

    /// Fails if the other owners lack a value that is dated between their horizon and their floor. It was either deleted and
    /// purged before a reset, or written afterwards and stored only here.
    fn check_dates(
        &self,
        mine: &Record,
        theirs: Option<&Record>,
        is_new: &dyn Fn(Micros) -> bool,
    ) -> Result<(), RepairError> {
        let Purged { horizon, floor } = self.evidence.purged;
        if horizon >= floor {
            return Ok(());
        }

        // Current writes may still be on their way to the other owners.
        let core = &self.repairer.core;
        let now = core.runtime.wall();
        let current = now.before(core.node.time.bounds.margin)..now.after(core.node.time.bounds.clock_error);
        let is_ambiguous =
            |written| (horizon..floor).contains(&written) && !current.contains(&written) && !is_new(written);
        if !has_missing_write(mine, theirs, is_ambiguous) {
            return Ok(());
        }

        if self.repairer.ambiguous_tables.lock().insert(self.table) {
            tracing::error!(table = core.views.peek().name_of_table(self.table), "{AMBIGUOUS_ROWS}");
        }
        Err(RepairError::Rejected(ReplicaRejection::Failed(AMBIGUOUS_ROWS.to_owned())))
    }
}
