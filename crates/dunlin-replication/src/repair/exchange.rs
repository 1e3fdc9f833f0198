//! Initiator side of a repair exchange: synchronises ranges of one table between two replicas.

use super::read::{RepairReader, TokenKeyPosition};
use super::respond::{entry_bytes, merge_all};
use super::tree::{MerkleTree, RecordHasher};
use crate::local::LocalReplica;
use crate::message::ReplicaRejection;
use crate::message::repair::{
    DifferingRange, LEVELS_MAX, LISTED_MAX, PARENTS_MAX, RECORDS_MAX, RangeSlice, RecordSummary,
    RepairDigest, RepairPurpose, RepairRequest, RepairResponse, SLICES_MAX,
};
use crate::store::{ScannedRecord, StoreError, all_decodable};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Key, Micros, MonoTime, TableId, Token, TokenRange, TokenRanges};
use futures::future::join;
use std::collections::{BTreeMap, VecDeque};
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

/// Statistics of a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RepairOutcome {
    /// Number of Merkle tree leaves that differed.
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
}

/// Maximum time between reading a record and sending it, so that repair cannot resurrect a value that was
/// deleted and purged meanwhile. Together with the call timeout, it must be below the `purge_margin` setting.
const READ_AGE_MAX: Duration = Duration::from_secs(30);
/// Maximum time from request to response for which fetched records are still merged. Older ones may have been
/// deleted, and their tombstones purged, in the meantime.
pub(super) const RESPONSE_AGE_MAX: Duration = Duration::from_secs(130);

/// One repair exchange, covering some ranges of a table.
pub struct Exchange<'a> {
    /// Reader of the local replica.
    pub reader: &'a RepairReader,
    /// Hasher for Merkle tree records.
    pub hasher: &'a RecordHasher,
    /// Local replica, into which fetched records are merged.
    pub local: &'a LocalReplica,
    /// The remote replica.
    pub peer: &'a dyn ExchangePeer,
    /// Table being repaired.
    pub table: TableId,
    /// Purpose of the exchange, which determines the direction in which records move.
    pub purpose: RepairPurpose,
}

/// Maximum number of keys per range that a replica refetching lost data checks for having been deleted on the
/// other replicas. If there are more, the refetch is repeated.
pub const LACKING_MAX: usize = 1 << 20;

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
    /// The peer's purge horizon: it may have purged tombstones written before this time. Zero if the replicas
    /// were equal and this node need not adopt the peer's horizon.
    pub(crate) purged: Micros,
    /// Local records that the peer lacks or has in a different version, at most [`LACKING_MAX`]. Filled only
    /// when this node refetches lost data, to find what was deleted meanwhile.
    pub(crate) lacking: Vec<TokenKeyPosition>,
}

impl RangeRepairResult {
    pub(crate) fn new(range: TokenRange, needs_resync: bool) -> RangeRepairResult {
        RangeRepairResult {
            range,
            outcome: RepairOutcome::default(),
            needs_resync,
            purged: Micros(0),
            lacking: Vec::new(),
        }
    }
}

/// A range that the peer reports as differing, with the result accumulated for it.
#[derive(Debug)]
pub(crate) struct RangeDiff {
    pub(crate) theirs: DifferingRange,
    pub(crate) done: RangeRepairResult,
}

/// Ranges that are exchanged together, keyed by their first token.
#[derive(Debug, Default)]
pub(crate) struct RangeDiffBatch(pub(crate) BTreeMap<Token, RangeDiff>);

impl RangeDiffBatch {
    /// Updates the result of the range that contains `token`.
    fn update(&mut self, token: Token, update: impl FnOnce(&mut RangeRepairResult)) {
        if let Some((_, differs)) = self.0.range_mut(..=token).next_back() {
            update(&mut differs.done);
        }
    }
}

impl Exchange<'_> {
    /// Compares the Merkle trees of the differing ranges and transfers the differing records. Small ranges
    /// share messages and fsyncs, so the cost depends on the number of records rather than of ranges.
    pub(crate) async fn run(&self, ranges: &mut RangeDiffBatch) -> Result<(), RepairError> {
        let mut slices: VecDeque<RangeSlice> = VecDeque::new();
        for RangeDiff { theirs, done } in ranges.0.values_mut() {
            let horizon = theirs.horizon;
            let (mine, _) = self.reader.tree(self.hasher, self.table, done.range, horizon).await?;
            // The roots may be equal now that the local tree is built at the common horizon.
            if mine.root() == theirs.root {
                continue;
            }
            // The two trees may have different depths; they are comparable down to the shallower one.
            let depth = mine.leaves_log2().min(theirs.leaves_log2);
            let leaves = self.descend(&mine, done.range, horizon, depth).await?;
            done.outcome.leaves_differing = leaves.len() as u64;
            let differing = leaves.iter().map(|&leaf| mine.slice(depth, leaf));
            let joined: TokenRanges = differing.collect();
            slices.extend(joined.into_iter().map(|tokens| RangeSlice { tokens, horizon }));
        }
        let mut after: Option<TokenKeyPosition> = None;
        while !slices.is_empty() {
            let asked: Vec<RangeSlice> = slices.iter().copied().take(SLICES_MAX).collect();
            let (table, purpose) = (self.table, self.purpose);
            let request = RepairRequest::List { table, purpose, slices: asked.clone(), after: after.clone() };
            let RepairResponse::Lists { lists, cut } = self.peer.request(request).await? else {
                return Err(RepairError::Protocol("wrong response type for List"));
            };
            // An empty response would make no progress, and extra lists would have no slice to match.
            if lists.is_empty() || lists.len() > asked.len() {
                return Err(RepairError::Protocol("wrong number of lists in the response to List"));
            }
            let last = lists.len() - 1;
            let mut found = RecordListDiff::default();
            for (i, theirs) in lists.into_iter().enumerate() {
                let slice = asked[i];
                // The peer stops at its size limit, so only the last list can be truncated.
                let upto = if i == last { cut.as_ref() } else { None };
                let advances = |upto: &TokenKeyPosition| {
                    slice.tokens.contains(upto.0) && after.as_ref().is_none_or(|after| after < upto)
                };
                // A truncation point that does not advance would make this loop run forever.
                if !upto.is_none_or(advances) {
                    return Err(RepairError::Protocol("a truncated record list has an invalid end position"));
                }
                self.compare_slice(slice, after.take(), upto, theirs, &mut found, ranges).await?;
                match upto {
                    None => drop(slices.pop_front()),
                    Some(upto) => {
                        slices[0].tokens.first = upto.0;
                        after = Some(upto.clone());
                    }
                }
            }
            self.reconcile(found, ranges).await?;
        }
        Ok(())
    }

    /// Descends both trees and returns the indexes of the differing nodes at `depth`.
    async fn descend(
        &self,
        mine: &MerkleTree,
        range: TokenRange,
        horizon: Micros,
        depth: u8,
    ) -> Result<Vec<u32>, RepairError> {
        let mut level = 0;
        let mut differing = vec![0u32];
        while level < depth {
            let down = LEVELS_MAX.min(depth - level);
            let mut below = Vec::new();
            for parents in differing.chunks(PARENTS_MAX) {
                let (table, parents) = (self.table, parents.to_vec());
                let request =
                    RepairRequest::Nodes { table, range, horizon, level, down, parents: parents.clone() };
                let theirs = match self.peer.request(request).await? {
                    RepairResponse::Nodes(nodes) if nodes.len() == parents.len() << down => nodes,
                    _ => return Err(RepairError::Protocol("invalid response to Nodes")),
                };
                let children = parents.iter().flat_map(|&p| p << down..(p + 1) << down);
                for (index, digest) in children.zip(theirs) {
                    if mine.node(level + down, index) != Some(digest) {
                        below.push(index);
                    }
                }
            }
            differing = below;
            level += down;
        }
        Ok(differing)
    }

    /// Compares the local records of a slice, after `from` and up to `upto`, with the peer's list. Local
    /// records are read in bounded chunks.
    ///
    /// If a chunk boundary splits records with the same token, they may be transferred needlessly. With
    /// 64-bit tokens that happens only if keys were crafted to collide.
    async fn compare_slice(
        &self,
        RangeSlice { tokens, horizon }: RangeSlice,
        mut from: Option<TokenKeyPosition>,
        upto: Option<&TokenKeyPosition>,
        theirs: Vec<RecordSummary>,
        found: &mut RecordListDiff,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let mut theirs = &theirs[..];
        loop {
            let (mine, cut) =
                self.reader.list(self.table, tokens, horizon, from.as_ref(), upto, LISTED_MAX).await?;
            let until = cut.as_ref().map_or(theirs.len(), |cut| theirs.partition_point(|l| l.token <= cut.0));
            let (piece, rest) = theirs.split_at(until);
            found.add(mine, piece);
            // Transfer early, so that memory use stays bounded however many records differ.
            if found.theirs.len() + found.mine.len() >= LISTED_MAX {
                self.reconcile(std::mem::take(found), ranges).await?;
            }
            theirs = rest;
            if cut.is_none() {
                return Ok(());
            }
            from = cut;
        }
    }

    /// Transfers the records in `difference`, in the directions that the exchange's purpose allows.
    async fn reconcile(
        &self,
        difference: RecordListDiff,
        ranges: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let only_local = || difference.mine.iter().filter(|(_, _, peers)| peers.is_none());
        for token in difference.theirs.iter().map(|l| l.token).chain(only_local().map(|(token, ..)| *token)) {
            ranges.update(token, |done| done.outcome.records_differing += 1);
        }
        // Fetch first: the merge may make a local record equal to the peer's, and then it need not be sent.
        if self.purpose.pulls() {
            self.fetch(&difference.theirs, ranges).await?;
        }
        if self.purpose == RepairPurpose::Resync {
            for (token, key, _) in &difference.mine {
                ranges.update(*token, |done| {
                    if done.lacking.len() < LACKING_MAX {
                        done.lacking.push((*token, key.clone()));
                    }
                });
            }
        }
        if self.purpose.pushes() {
            self.send(&difference.mine, ranges).await?;
        }
        Ok(())
    }

    /// Fetches records from the peer and merges them. The next chunk is fetched while the previous one is
    /// fsynced.
    async fn fetch(&self, wanted: &[RecordSummary], ranges: &mut RangeDiffBatch) -> Result<(), RepairError> {
        let wanted: Vec<(Token, RepairDigest)> = wanted.iter().map(|l| (l.token, l.key_hash)).collect();
        let mut rest = &wanted[..];
        let mut received: Vec<ScannedRecord> = Vec::new();
        while !rest.is_empty() {
            let chunk = &rest[..rest.len().min(self.reader.batch_size().0)];
            let (fetched, merged) = join(
                self.fetch_some(chunk),
                merge_all(self.reader, self.local, self.table, std::mem::take(&mut received)),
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
        Ok(merge_all(self.reader, self.local, self.table, received).await?)
    }

    /// Fetches one chunk. Returns the number of keys that the peer looked up, and the records it found.
    async fn fetch_some(
        &self,
        wanted: &[(Token, RepairDigest)],
    ) -> Result<(usize, Vec<ScannedRecord>), RepairError> {
        let request =
            RepairRequest::Fetch { table: self.table, purpose: self.purpose, wanted: wanted.to_vec() };
        let requested_at = self.reader.runtime.mono();
        let response = self.peer.request(request).await?;
        // After a long delay the records may have been deleted and their tombstones purged.
        if self.reader.runtime.mono().since(requested_at) > RESPONSE_AGE_MAX {
            return Err(RepairError::Unreachable(
                "the fetched records arrived too late and could resurrect deleted data".to_owned(),
            ));
        }
        match response {
            RepairResponse::Records { entries, .. } if !all_decodable(&entries) => {
                Err(RepairError::Protocol("undecodable record in the response to Fetch"))
            }
            // With `processed` at zero the caller would loop forever, and above the request's length it would
            // slice out of bounds.
            RepairResponse::Records { processed, entries }
                if (1..=wanted.len()).contains(&(processed as usize))
                    && entries.len() <= processed as usize =>
            {
                Ok((processed as usize, entries))
            }
            RepairResponse::Records { .. } => {
                Err(RepairError::Protocol("wrong number of records in the response to Fetch"))
            }
            _ => Err(RepairError::Protocol("wrong response type for Fetch")),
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
                    self.local.store.check_readable(self.table, TokenRange { first: *token, last: *token })
                })
            };
            check()?;
            let read_at = self.reader.runtime.mono();
            let found = self.reader.find(self.table, rest.iter().map(|(token, ..)| *token));
            let found = found.await?;
            check()?;
            let (read, after) = rest.split_at(found.len());
            rest = after;
            let mut batch: Vec<ScannedRecord> = Vec::new();
            for (records, (token, key, peers)) in found.into_iter().zip(read) {
                let differs =
                    |entry: &ScannedRecord| entry.key == *key && Some(entry.record.digest()) != *peers;
                let Some(entry) = records.into_iter().find(differs) else { continue };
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
        self.reader.throttle(&entries).await;
        // If this process was paused, the records may since have been deleted and their tombstones purged.
        if self.reader.runtime.mono().since(read_at) > READ_AGE_MAX {
            return Err(RepairError::Unreachable(
                "the records to send were read too long ago and could resurrect deleted data".to_owned(),
            ));
        }
        let tokens: Vec<Token> = entries.iter().map(|entry| entry.token).collect();
        match self.peer.request(RepairRequest::Store { table: self.table, entries }).await? {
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

/// Records that differ between this node and the peer in some token sub-ranges. A record that is deleted and
/// old enough to be purged is left out if the other replica has no record for its key, or also such a record.
#[derive(Debug, Default, PartialEq, Eq)]
struct RecordListDiff {
    /// Records of the peer that this node lacks or has in a different version.
    theirs: Vec<RecordSummary>,
    /// Local records that the peer lacks or has in a different version (then with the peer's digest).
    mine: Vec<(Token, Key, Option<RepairDigest>)>,
}

impl RecordListDiff {
    /// Adds the differences between a local list and the peer's list.
    fn add(&mut self, mine: Vec<(RecordSummary, Key)>, theirs: &[RecordSummary]) {
        let mut unmatched: BTreeMap<(Token, RepairDigest), RecordSummary> =
            theirs.iter().map(|&l| ((l.token, l.key_hash), l)).collect();
        for (listed, key) in mine {
            match unmatched.remove(&(listed.token, listed.key_hash)) {
                // The peer may have purged this record already. Sending it would undo that purge.
                None if listed.purgeable => {}
                None => self.mine.push((listed.token, key, None)),
                Some(other) if other.purgeable && listed.purgeable => {}
                Some(other) if other.digest != listed.digest => {
                    self.mine.push((listed.token, key, Some(other.digest)));
                    self.theirs.push(other);
                }
                Some(_) => {}
            }
        }
        self.theirs.extend(unmatched.into_values().filter(|listed| !listed.purgeable));
    }
}
