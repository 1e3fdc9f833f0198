//! Initiator side of a repair exchange: its state and results, and the transfer of the records that differ.

use super::diff::RecordListDiff;
use super::respond::{covering, entry_bytes, merge_all};
use crate::merkle::read::RepairReader;
use crate::merkle::tree::RecordHasher;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{
    DifferingRange, RECORDS_MAX, RangeRoot, RepairDigest, RepairPurpose, RepairRequest, RepairResponse,
};
use dunlin_peers::store::{StoreError, all_decodable};
use dunlin_ranges::horizon::Purged;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, Key, Micros, MonoTime, Position, ScannedRecord, TableId, Token, TokenRange};
use futures::future::join;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Failure of a repair exchange. Records transferred before the failure stay merged, so a retry has less to
/// do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The peer is down or did not respond in time.
    #[error("cannot reach the peer: {0}")]
    Unreachable(String),
    /// The peer rejected the request.
    #[error("the peer rejected the request: {0}")]
    Rejected(ReplicaRejection),
    /// The local store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The peer's response does not match the request.
    #[error("unexpected response from the peer: {0}")]
    Protocol(&'static str),
}

impl RepairError {
    /// Returns whether an immediate retry is likely to succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, RepairError::Rejected(ReplicaRejection::Overloaded { .. }))
    }
}

/// Statistics of a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RepairOutcome {
    /// Number of Merkle tree leaves whose records differed.
    pub leaves_differing: u64,
    /// Number of keys whose records differed.
    pub records_differing: u64,
    /// Records sent to the peer.
    pub records_sent: u64,
    /// Records received from the peer.
    pub records_received: u64,
    /// Records that the peer rejected because it does not own them in any ring layout. If non-zero, the
    /// replicas still differ.
    pub records_rejected: u64,
    /// Bytes of records sent and received.
    pub bytes: u64,
}

impl RepairOutcome {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: RepairOutcome) {
        self.leaves_differing += other.leaves_differing;
        self.records_differing += other.records_differing;
        self.records_sent += other.records_sent;
        self.records_received += other.records_received;
        self.records_rejected += other.records_rejected;
        self.bytes += other.bytes;
    }
}

/// The remote side of a repair exchange.
pub trait ExchangePeer: Send + Sync {
    /// Sends a request and waits for the response.
    ///
    /// # Errors
    ///
    /// Fails if the peer is unreachable, rejects the request or sends a response of the wrong type.
    fn request(&self, request: RepairRequest) -> BoxFuture<'_, Result<RepairResponse, RepairError>>;

    /// Returns the size in bytes of the records that one message to or from the peer should have.
    fn batch_bytes(&self) -> u64;
}

/// Fails if records are older than `age_max`. They may since have been deleted, and their tombstones purged.
fn check_age(age: Duration, age_max: Duration, problem: &str) -> Result<(), RepairError> {
    if age > age_max {
        return Err(RepairError::Unreachable(format!("{problem} and could resurrect deleted data")));
    }
    Ok(())
}

/// One repair exchange, covering some ranges of a table.
pub struct Exchange<'a> {
    /// Reader of the local replica.
    pub reader: &'a RepairReader,
    /// Hasher for Merkle tree records.
    pub hasher: &'a RecordHasher,
    /// The remote replica.
    pub peer: &'a dyn ExchangePeer,
    /// Host id of the peer.
    pub host: HostId,
    /// Whether this node's host id is higher than the peer's.
    pub is_higher: bool,
    /// Table being repaired.
    pub table: TableId,
    /// Purpose of the exchange, which determines the direction in which records move.
    pub purpose: RepairPurpose,
    /// Whether the table may have range tombstones.
    pub is_clustered: bool,
    /// Receiver of the local records that the peer lacks or has in a different version, if any.
    pub lacking: Option<&'a dyn LackingHandler>,
}

/// Receiver of the local records that the peer of an exchange lacks or has in a different version.
pub trait LackingHandler: Sync {
    /// Processes the keys of a few thousand such records, while the exchange waits.
    ///
    /// # Errors
    ///
    /// An error ends the exchange.
    fn handle(&self, positions: Vec<Position>) -> BoxFuture<'_, Result<(), RepairError>>;
}

/// Result of comparing one range with a peer.
#[derive(Debug)]
pub(crate) struct RangeRepairResult {
    /// Token range that was compared.
    pub(crate) range: TokenRange,
    /// Statistics for the range.
    pub(crate) outcome: RepairOutcome,
    /// Whether the peer's copy of the range may be incomplete: the peer lost data in it, for example to a
    /// corrupt SSTable, and has not yet refetched that data from other replicas.
    pub(crate) needs_resync: bool,
    /// Bounds of what the peer has purged. Zero if the replicas were equal and this node need not adopt them.
    pub(crate) purged: Purged,
    /// Number of local records that the peer lacks or has in a different version.
    pub(crate) lacking: u64,
}

impl RangeRepairResult {
    pub(crate) fn new(range: TokenRange, needs_resync: bool) -> RangeRepairResult {
        RangeRepairResult {
            range,
            outcome: RepairOutcome::default(),
            needs_resync,
            purged: Purged::default(),
            lacking: 0,
        }
    }
}

/// A range that the peer reports as differing, with the result accumulated for it.
#[derive(Debug)]
pub(crate) struct RangeDiff {
    /// The root that this node has sent.
    pub(crate) mine: RangeRoot,
    pub(crate) theirs: DifferingRange,
    pub(crate) done: RangeRepairResult,
}

/// Ranges that are exchanged together, keyed by their first token.
#[derive(Debug, Default)]
pub(crate) struct RangeDiffBatch(pub(crate) BTreeMap<Token, RangeDiff>);

impl RangeDiffBatch {
    /// Updates the result of the range that contains `token`.
    pub(super) fn update(&mut self, token: Token, update: impl FnOnce(&mut RangeRepairResult)) {
        if let Some((_, differs)) = self.0.range_mut(..=token).next_back() {
            update(&mut differs.done);
        }
    }
}

impl Exchange<'_> {
    /// Transfers the records in `difference`, in the directions that the exchange's purpose allows.
    pub(super) async fn reconcile(
        &self,
        mut difference: RecordListDiff,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let only_local = || difference.mine.iter().filter(|(_, _, peers)| peers.is_none());
        for token in
            difference.theirs.iter().map(|(token, _)| *token).chain(only_local().map(|(token, ..)| *token))
        {
            ranges.update(token, |done| done.outcome.records_differing += 1);
        }

        if self.is_clustered {
            self.transfer_covering(&mut difference, ranges).await?;
        }
        // Fetch first: the merge may make a local record equal to the peer's, and then it need not be sent.
        if self.purpose.pulls() {
            self.fetch(&difference.theirs, ranges).await?;
        }

        for (token, ..) in &difference.mine {
            ranges.update(*token, |done| done.lacking += 1);
        }
        if let Some(handler) = self.lacking {
            handler
                .handle(difference.mine.iter().map(|(token, key, _)| (*token, key.clone())).collect())
                .await?;
        }

        if self.purpose.pushes() {
            self.send(&difference.mine, ranges).await?;
        }
        Ok(())
    }

    /// Invariant R11: transfers the range tombstones of either replica that cover old rows of the other ([`covering`]).
    /// The covered rows are then no longer found, and so are not transferred.
    async fn transfer_covering(
        &self,
        difference: &mut RecordListDiff,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let table = self.table;
        let purpose = self.purpose;

        if purpose.pulls() && !difference.my_old_rows.is_empty() {
            let mut theirs = BTreeSet::new();
            for rows in difference.my_old_rows.chunks(RECORDS_MAX) {
                match self
                    .peer
                    .request(RepairRequest::Covering { table, purpose, rows: rows.to_vec() })
                    .await?
                {
                    RepairResponse::Covering(found) if found.len() <= rows.len() => theirs.extend(found),
                    _ => return Err(RepairError::Protocol("invalid response to Covering")),
                }
            }
            difference.theirs.retain(|position| !theirs.contains(position));
            self.fetch(&Vec::from_iter(theirs), ranges).await?;
        }

        if purpose.pushes() && !difference.their_old_rows.is_empty() {
            let mine = covering(self.reader, table, &difference.their_old_rows).await?;
            difference.mine.retain(|(token, key, _)| !mine.contains(&(*token, key.clone())));
            let mine: Vec<_> = mine.into_iter().map(|(token, key)| (token, key, None)).collect();
            self.send(&mine, ranges).await?;
        }
        Ok(())
    }

    /// Fetches records from the peer and merges them. The next batch is fetched while the previous one is
    /// fsynced.
    async fn fetch(&self, wanted: &[Position], ranges: &mut RangeDiffBatch) -> Result<(), RepairError> {
        let mut rest = wanted;
        let mut received: Vec<ScannedRecord> = Vec::new();
        while !rest.is_empty() {
            let batch = &rest[..rest.len().min(self.reader.batch_size().0)];
            let (fetched, merged) = join(
                self.fetch_some(batch),
                merge_all(self.reader, self.table, std::mem::take(&mut received)),
            )
            .await;
            merged?;
            let fetched = fetched?;

            for entry in &fetched.1 {
                ranges.update(entry.token, |done| {
                    done.outcome.records_received += 1;
                    done.outcome.bytes += entry_bytes(entry) as u64;
                });
            }
            received = fetched.1;
            rest = &rest[fetched.0..];
        }
        Ok(merge_all(self.reader, self.table, received).await?)
    }

    /// Fetches one batch. Returns the number of keys that the peer looked up, and the records it found.
    async fn fetch_some(&self, wanted: &[Position]) -> Result<(usize, Vec<ScannedRecord>), RepairError> {
        assert!(self.purpose.pulls(), "a handover or preview must not change the local replica");

        let request = RepairRequest::Fetch {
            table: self.table,
            purpose: self.purpose,
            wanted: wanted.to_vec(),
            bytes: self.peer.batch_bytes(),
        };
        let requested = (self.reader.runtime.mono(), self.reader.runtime.wall());

        match self.peer.request(request).await? {
            RepairResponse::Records { entries, .. } if !all_decodable(&entries) => {
                Err(RepairError::Protocol("undecodable record in the response to Fetch"))
            }
            // With `processed` at zero the caller would loop forever, and above the request's length it would
            // slice out of bounds.
            RepairResponse::Records { processed, entries }
                if (1..=wanted.len()).contains(&(processed as usize))
                    && entries.len() <= processed as usize =>
            {
                if self.check_fetched(&entries, requested).is_err() {
                    self.confirm(&entries).await?;
                }
                Ok((processed as usize, entries))
            }
            RepairResponse::Records { .. } => {
                Err(RepairError::Protocol("wrong number of records in the response to Fetch"))
            }
            _ => Err(RepairError::Protocol("wrong response type for Fetch")),
        }
    }

    /// Invariant R14: fails if records that the peer had after they were `requested` are too old to be merged.
    fn check_fetched(
        &self,
        entries: &[ScannedRecord],
        requested: (MonoTime, Micros),
    ) -> Result<(), RepairError> {
        let age = self.reader.runtime.mono().since(requested.0);
        let bounds = &self.reader.time.bounds;
        check_age(age, bounds.timeout + bounds.repair_delay, "the fetched records arrived too late")?;
        self.reader.check_records(self.table, entries, requested.1).map_err(RepairError::Rejected)
    }

    /// Has the peer confirm that it still has records that arrived late, which is as good as reading them again.
    /// Fetching them again would take just as long.
    async fn confirm(&self, entries: &[ScannedRecord]) -> Result<(), RepairError> {
        let records =
            entries.iter().map(|entry| ((entry.token, entry.key.clone()), entry.record.digest())).collect();
        let request = RepairRequest::Confirm { table: self.table, purpose: self.purpose, records };
        let requested = (self.reader.runtime.mono(), self.reader.runtime.wall());
        match self.peer.request(request).await? {
            RepairResponse::Acknowledged => self.check_fetched(entries, requested),
            _ => Err(RepairError::Protocol("wrong response type for Confirm")),
        }
    }

    /// Sends the current version of local records that the peer lacks or has with another digest. Records
    /// that merging has made equal to the peer's are skipped.
    async fn send(
        &self,
        mine: &[(Token, Key, Option<RepairDigest>)],
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let mut rest = mine;
        while !rest.is_empty() {
            // Data loss on this replica may have been detected since the exchange started, or during the read.
            let check = || {
                rest.iter().take(RECORDS_MAX).try_for_each(|(token, ..)| {
                    self.reader.local.store.check_readable(self.table, TokenRange::single(*token))
                })
            };
            check()?;

            let read_at = self.reader.runtime.mono();
            let keys = rest.iter().map(|(token, key, _)| (*token, key.clone()));
            let found = self.reader.find_keys(self.table, keys, self.peer.batch_bytes()).await?;
            check()?;

            let (read, after) = rest.split_at(found.len());
            rest = after;
            let mut batch: Vec<ScannedRecord> = Vec::new();
            for (entry, (token, _, peers)) in found.into_iter().zip(read) {
                let Some(entry) = entry.filter(|entry| Some(entry.record.digest()) != *peers) else {
                    continue;
                };
                ranges.update(*token, |done| {
                    done.outcome.records_sent += 1;
                    done.outcome.bytes += entry_bytes(&entry) as u64;
                });
                batch.push(entry);
            }

            if !batch.is_empty() {
                self.send_some(batch, read_at, ranges).await?;
            }
        }
        Ok(())
    }

    async fn send_some(
        &self,
        entries: Vec<ScannedRecord>,
        read_at: MonoTime,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        assert!(self.purpose.pushes(), "invariant R2: a replica that resynchronises or joins sends nothing");

        self.reader.throttle(&entries).await;
        // This process may have been paused since the read.
        let age = self.reader.runtime.mono().since(read_at);
        check_age(age, self.reader.time.bounds.repair_delay, "the records to send were read too long ago")?;

        let read_at = self.reader.runtime.wall().before(age);
        let tokens: Vec<Token> = entries.iter().map(|entry| entry.token).collect();
        match self.peer.request(RepairRequest::Store { table: self.table, read_at, entries }).await? {
            RepairResponse::Stored { rejected, .. } => {
                for token in rejected.into_iter().filter_map(|index| tokens.get(index as usize)) {
                    ranges.update(*token, |done| done.outcome.records_rejected += 1);
                }
                Ok(())
            }
            _ => Err(RepairError::Protocol("wrong response type for Store")),
        }
    }
}
