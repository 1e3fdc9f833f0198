//! Joins the replicas' changes by key, and decides which of them the watcher lacks.
//!
//! Every replica reports each write, at different times. A report is a duplicate if another replica has the same
//! record at a position that its cursor has passed, so no list of delivered rows is needed.

use super::owners::{OwnerCalls, ScopeOwners, WatchRound};
use crate::progress::WatchProgress;
use crate::request::{PAGE_BYTES, PAGE_ROWS_MAX};
use dunlin_peers::message::watch::{WatchAction, WatchReply};
use dunlin_replication::quorum::failure::{Failure, corrupt};
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::read::read_repair::is_purgeable;
use dunlin_types::watch::{ChangedRecord, ChangesPage, RecordPositions};
use dunlin_types::{HostId, Key, Micros, Record, RecordBytes, Token, TokenRange};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// The pages of the replicas that have responded in a round.
pub(super) type ReplicaPages = BTreeMap<HostId, ChangesPage>;

/// A replica's record of a key, if it has one, and the position of its last change.
type PositionedRecord = Option<(RecordBytes, u64)>;

/// A row or a range deletion that at least one owner has reported.
pub(super) struct ReportedChange {
    pub token: Token,
    pub key: Key,
    /// The merged records of a row, or the range tombstones as they were reported.
    pub record: RecordBytes,
    /// Record of each owner. For range tombstones that is `record` if the owner has all of them, or else nothing.
    pub stored: SmallVec<(HostId, PositionedRecord), 3>,
}

impl ReportedChange {
    pub fn is_range_deletion(&self) -> bool {
        Record::is_range_tombstones(self.record.as_slice())
    }

    /// Returns whether it is known what a replica stores.
    pub fn knows(&self, host: HostId) -> bool {
        self.stored.iter().any(|(known, _)| *known == host)
    }

    fn add(&mut self, host: HostId, mut found: PositionedRecord) -> Result<(), Box<Failure>> {
        if let Some((record, changed)) = found.as_ref().filter(|(record, _)| *record != self.record) {
            let mut merged = self.record.clone();
            merged.join(record).map_err(corrupt)?;
            if self.is_range_deletion() {
                found = (merged == *record).then(|| (self.record.clone(), *changed));
            } else {
                self.record = merged;
            }
        }
        if !self.knows(host) {
            self.stored.push((host, found));
        }
        Ok(())
    }

    /// Returns the position at which a replica stores the whole change, if it is known to.
    pub fn position_at(&self, host: HostId) -> Option<u64> {
        let (record, changed) = self.stored.iter().find(|(known, _)| *known == host)?.1.as_ref()?;
        (*record == self.record).then_some(*changed)
    }

    /// Returns whether the watcher has this state or a later one, or does not need it.
    pub fn is_redundant(&self, target: &RequestTarget, progress: &WatchProgress, purgeable: Micros) -> bool {
        let find = |host| self.position_at(host).zip(progress.replicas.get(&host));
        let precedes_start =
            |host| find(host).is_some_and(|(changed, replica)| Some(changed) <= replica.start);
        if is_purgeable(self.record.as_slice(), purgeable) {
            // Where it was purged, a write with an older timestamp may have been delivered after it.
            return self.stored.len() == target.counted_hosts().count()
                && self.stored.iter().all(|(host, found)| found.is_none() || precedes_start(*host));
        }
        let is_delivered = |host| {
            find(host).is_some_and(|(changed, replica)| replica.has_delivered(self.token, &self.key, changed))
        };
        // Invariant W1: another cursor has passed the same record, or the record precedes the start.
        self.stored.iter().any(|(host, _)| is_delivered(*host))
            || (target.is_met_by(precedes_start)
                && (progress.is_since_now || self.record.view().is_ok_and(|view| view.tombstone)))
    }
}

/// The changes in the pages of a round.
pub(super) struct JoinedPages {
    pub changes: Vec<ReportedChange>,
    /// For each entry of each page, its index in `changes`; `None` if the replica does not own its token.
    pub indexes: Vec<Vec<Option<usize>>>,
}

impl WatchRound<'_> {
    /// Takes the entries of the pages in turn, beginning with page number `first`. Any prefix of the result thus
    /// covers a prefix of each page, and no replica is starved.
    pub fn join(&self, pages: &ReplicaPages, first: usize) -> Result<JoinedPages, Box<Failure>> {
        let mut changes = Vec::new();
        let mut indexes = vec![Vec::new(); pages.len()];
        let mut by_key = BTreeMap::new();
        let mut turns: Vec<_> = pages.iter().zip(&mut indexes).collect();
        turns.rotate_left(first % pages.len().max(1));

        for at in 0..pages.values().map(|page| page.entries.len()).max().unwrap_or(0) {
            for ((host, page), indexes) in &mut turns {
                let Some(ChangedRecord { token, key, record, changed, .. }) = page.entries.get(at) else {
                    continue;
                };
                // The record of a former owner may be one whose tombstone has been purged.
                if !self.view.owns(&self.table, *token, **host) {
                    indexes.push(None);
                    continue;
                }

                let identity =
                    (*token, key, Record::is_range_tombstones(record.as_slice()).then(|| record.as_slice()));
                let index = *by_key.entry(identity).or_insert(changes.len());
                if index == changes.len() {
                    record.check().map_err(corrupt)?;
                    let (key, record) = (key.clone(), record.clone());
                    changes.push(ReportedChange { token: *token, key, record, stored: SmallVec::new() });
                }
                changes[index].add(**host, Some((record.clone(), *changed)))?;
                indexes.push(Some(index));
            }
        }
        Ok(JoinedPages { changes, indexes })
    }

    /// Asks each replica in `pages`, with at most one call, for its records of the changes that only others have
    /// reported. Keeps the changes, at least one, for which a quorum has then responded.
    pub async fn look_up(
        &self,
        (owners, range): (&ScopeOwners, TokenRange),
        pages: &ReplicaPages,
        changes: &mut Vec<ReportedChange>,
    ) -> Result<(), Box<Failure>> {
        let mut calls = OwnerCalls::new(self, owners, |reply| match reply {
            WatchReply::Lookup(found) if !found.records.is_empty() => Some(found),
            _ => None,
        });

        let mut missing: BTreeMap<HostId, Vec<usize>> =
            pages.keys().map(|host| (*host, Vec::new())).collect();
        for (index, change) in changes.iter().enumerate() {
            for host in self.view.replicas(&self.table, change.token).hosts {
                if let Some(indexes) = missing.get_mut(&host).filter(|_| !change.knows(host)) {
                    indexes.push(index);
                }
            }
        }

        let table = self.table.def.id;
        let bytes = owners.share(PAGE_BYTES);
        for (host, indexes) in &missing {
            let asked = indexes.iter().take(PAGE_ROWS_MAX as usize).map(|index| &changes[*index]);
            let keys: Vec<_> = asked.map(|change| (change.token, change.key.clone())).collect();
            if keys.is_empty() {
                calls
                    .add_reply(*host, RecordPositions { epoch: pages[host].next.epoch, records: Vec::new() });
            } else {
                calls.send(*host, WatchAction::Lookup { table, range, keys, bytes });
            }
        }

        // An old tombstone is copied to replicas that have purged it unless all of them respond.
        let purgeable = self.purgeable_before();
        let is_old = |index: &usize| is_purgeable(changes[*index].record.as_slice(), purgeable);
        let wanted = missing.iter().filter(|(_, indexes)| indexes.iter().any(is_old));
        let wanted = Vec::from_iter(wanted.map(|(host, _)| *host));
        calls.gather(&wanted).await?;

        let mut complete = changes.len();
        for (host, RecordPositions { epoch, records }) in calls.replies {
            // After a restart, the positions may belong to another history than the cursor.
            let is_comparable = epoch == pages[&host].next.epoch;
            complete = missing[&host].get(records.len()).map_or(complete, |index| complete.min(*index));
            for (index, found) in missing[&host].iter().zip(records) {
                let found = found.map(|(record, at)| (record, if is_comparable { at } else { u64::MAX }));
                changes[*index].add(host, found)?;
            }
        }

        debug_assert!(complete > 0, "a round that compares no change would be repeated forever");
        changes.truncate(complete);
        Ok(())
    }
}
