//! Resynchronisation: restores a replica's lost data without resurrecting deleted data.
//!
//! A replica that lost fsynced data (through corruption, a restored snapshot, or old data of a range that it
//! owns again) may lack tombstones yet still have the values they deleted, and the other replicas may have
//! purged those tombstones. It therefore serves as no source (see [`super::respond`]) until it has
//!
//! 1. fetched everything that every other owner has, and
//! 2. deleted whatever *all* of them lack, if it was written before the purge horizon of one of them. That
//!    owner was repaired against this replica after the write, so it had the value or its tombstone, and what
//!    it lacks now was deleted.
//!
//! Owners that lost data themselves send their records to such a replica, but are not evidence of what was
//! deleted.
//!
//! Records, or parts of records, found to be deleted are deleted again locally ([`super::purged`]).

use super::diff::fetch_request;
use super::exchange::{ExchangePeer, LACKING_MAX, RepairError, RepairOutcome};
use super::purged::redelete;
use super::read::TokenKeyPosition;
use super::schedule::co_replicas;
use super::{ExchangeParams, RangeRepairResult, Repairer};
use crate::message::repair::{RECORDS_MAX, RepairPurpose, RepairResponse};
use crate::store::StoreError;
use dunlin_types::{
    Dot, Durability, HostId, KeyRef, Micros, Record, RecordBytes, TableId, Token, TokenRange, TokenRanges,
};
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

/// Statistics of a resync, in which a replica refetches lost data from the other owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ResyncOutcome {
    /// Number of other owners that were compared with.
    pub peers: u64,
    /// Statistics of the records received.
    pub outcome: RepairOutcome,
    /// Number of records deleted locally because they had been deleted on the other replicas.
    pub deleted: u64,
    /// Whether there were too many local keys to check for deletion on the other replicas. If so, running the
    /// resync again checks the rest.
    pub truncated: bool,
}

/// Maximum number of passes over all owners. Passes stop early once one brings no new records.
const PASSES_MAX: usize = 4;

/// Evidence from the other owners about what was deleted in one range.
#[derive(Default)]
struct DeletionEvidence {
    /// Owners that have not lost data.
    intact_owners: Vec<HostId>,
    /// Local records that every intact owner lacks or has in a different version.
    lacking: BTreeSet<TokenKeyPosition>,
    /// Latest time before which any owner that has not lost data may have purged tombstones.
    purged: Micros,
}

impl DeletionEvidence {
    fn add(&mut self, host: HostId, done: RangeRepairResult) {
        if done.needs_resync {
            return;
        }
        let lacking = done.lacking.into_iter();
        self.lacking = lacking
            .filter(|position| self.intact_owners.is_empty() || self.lacking.contains(position))
            .collect();
        self.intact_owners.push(host);
        self.purged = self.purged.max(done.purged);
    }
}

impl Repairer {
    /// Refetches the vnodes of a table that overlap `lost` from all their other owners, and deletes the local
    /// values whose tombstones those owners have already purged. Afterwards the replica is fully usable.
    ///
    /// # Errors
    ///
    /// Fails if an owner is down or an exchange or local write fails. The ranges then still need
    /// resynchronisation, and the call may be repeated.
    pub async fn resync(&self, table: TableId, lost: &TokenRanges) -> Result<ResyncOutcome, RepairError> {
        let _permit = self.exchanges.acquire().await.expect("the semaphore is never closed");
        let view = self.core.views.load();
        let mut shared = view.table(table).map(|t| co_replicas(&view, t)).unwrap_or_default();
        shared.values_mut().for_each(|ranges| ranges.retain(|range| lost.overlaps(*range)));
        // Skip nodes that an operator is removing: data that only they had is abandoned, and their removal
        // may be waiting for this replica.
        let removed = |host: &HostId| view.layouts.iter().any(|layout| layout.removed.contains(host));
        shared.retain(|host, ranges| !ranges.is_empty() && !removed(host));
        let mut result = ResyncOutcome { peers: shared.len() as u64, ..ResyncOutcome::default() };
        let mut evidence: BTreeMap<Token, (TokenRange, DeletionEvidence)> = BTreeMap::new();
        // Repeat, because records fetched from the last owner have not been compared with the first.
        for _ in 0..PASSES_MAX {
            evidence.clear();
            let before = result.outcome.records_received;
            for (host, ranges) in &shared {
                self.pull_from(table, *host, ranges, &mut evidence, &mut result).await?;
            }
            if result.outcome.records_received == before {
                break;
            }
        }
        for (range, DeletionEvidence { intact_owners, lacking, purged }) in
            evidence.into_values().filter(|(_, v)| v.purged > Micros(0))
        {
            let lacking: Vec<TokenKeyPosition> = lacking.into_iter().collect();
            for positions in lacking.chunks(RECORDS_MAX) {
                let theirs = self.fetch_merged(table, &intact_owners, positions).await?;
                let deletions = positions
                    .iter()
                    .map(|position| self.delete_again(table, position, theirs.get(position), purged));
                result.deleted += try_join_all(deletions).await?.into_iter().map(u64::from).sum::<u64>();
            }
            // This replica now lacks what the owners purged, and must report that horizon when another
            // replica resynchronises from it.
            self.repair_times().inherit_horizon(table, range, purged);
        }
        if result.deleted > 0 {
            self.core.runtime.event("resync_deleted", table.0, result.deleted);
        }
        Ok(result)
    }

    async fn pull_from(
        &self,
        table: TableId,
        host: HostId,
        ranges: &[TokenRange],
        evidence: &mut BTreeMap<Token, (TokenRange, DeletionEvidence)>,
        result: &mut ResyncOutcome,
    ) -> Result<(), RepairError> {
        let params = ExchangeParams { table, host, layout: 0, purpose: RepairPurpose::Resync };
        let mut finished = |done: RangeRepairResult| {
            result.outcome.add(done.outcome);
            result.truncated |= done.lacking.len() >= LACKING_MAX;
            evidence
                .entry(done.range.first)
                .or_insert_with(|| (done.range, DeletionEvidence::default()))
                .1
                .add(host, done);
        };
        self.compare(params, ranges, &mut finished).await.map(drop)
    }

    /// Fetches at most [`RECORDS_MAX`] keys from each of `owners`, and returns the merged records.
    async fn fetch_merged(
        &self,
        table: TableId,
        owners: &[HostId],
        positions: &[TokenKeyPosition],
    ) -> Result<BTreeMap<TokenKeyPosition, Record>, RepairError> {
        let mut merged: BTreeMap<TokenKeyPosition, Record> = BTreeMap::new();
        let naming = self.naming(table);
        let names: Vec<_> = positions.iter().map(|(token, key)| naming.name(*token, key)).collect();
        for owner in owners {
            let mut rest = &names[..];
            while !rest.is_empty() {
                let request = fetch_request(table, RepairPurpose::Resync, rest);
                let (processed, entries) = match self.peer(*owner).request(request).await? {
                    RepairResponse::Records { processed, entries }
                        if (1..=rest.len()).contains(&(processed as usize)) =>
                    {
                        (processed as usize, entries)
                    }
                    _ => return Err(RepairError::Protocol("invalid response to Fetch")),
                };
                for entry in entries {
                    let record = entry
                        .record
                        .decode()
                        .map_err(|_| RepairError::Protocol("undecodable record in the response to Fetch"))?;
                    merged
                        .entry((entry.token, entry.key))
                        .and_modify(|all| all.merge(&record))
                        .or_insert(record);
                }
                rest = &rest[processed..];
            }
        }
        Ok(merged)
    }

    /// Deletes the parts of a local record that are missing from the other owners' record `theirs` and were
    /// written before `purged`, since their tombstones have been purged there. Returns whether anything was
    /// deleted.
    async fn delete_again(
        &self,
        table: TableId,
        (token, key): &TokenKeyPosition,
        theirs: Option<&Record>,
        purged: Micros,
    ) -> Result<bool, RepairError> {
        let (local, at) = (&self.core.local, KeyRef::new(table, *token, key));
        let found = self.reader.find_keys(table, std::iter::once((*token, key.clone()))).await?;
        let Some(mine) = found.into_iter().flatten().next() else {
            return Ok(false);
        };
        let mine = mine.record.decode().map_err(StoreError::from)?;
        let new_dot =
            || Dot { actor: self.core.actor, counter: self.core.dots.fetch_add(1, Ordering::Relaxed) + 1 };
        let Some(deletion) = redelete(mine, theirs, purged, new_dot) else { return Ok(false) };
        local.merge(at, &RecordBytes::from_record(&deletion), Durability::Synced).await?;
        Ok(true)
    }
}
