//! One run of a copy: fetches the blocks of ascending vnodes of a table, and ingests them as SSTables.
//!
//! A vnode is cut into pieces of about one page, so that many pages are in flight although each request needs the
//! start of its page. A piece counts as pulled once the file that has it is ingested (invariant L12).

use super::labels::LabelCopy;
use super::progress::Transfer;
use super::state::is_active;
use crate::exchange::initiator::{ExchangePeer, RepairError};
use crate::exchange::repairer::Repairer;
use dunlin_peers::message::repair::ROOTS_MAX;
use dunlin_peers::message::stream::{PulledTokens, StreamAction, StreamRequest, StreamResponse};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_peers::store::StoreError;
use dunlin_storage::{BlockPage, Ingestion};
use dunlin_types::{HostId, Micros, Position, ScannedRecord, TableId, Token, TokenRange, TokenRanges};
use futures::future::{join_all, try_join};
use futures::stream::{FuturesOrdered, StreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;

/// Number of pages that a run has in flight. As many may wait to be appended.
const WINDOW: usize = 8;
/// Size of the vnodes that their sources compare in one step, unless a single one is larger.
const GROUP_BYTES: u64 = 256 << 20;
/// Maximum number of pieces into which a range is cut at a time.
const PIECES_MAX: u64 = 1 << 16;
/// Divisor of the page size that gives the smallest vnode whose Merkle labels are copied too. A smaller one costs less to
/// hash than two more calls.
const LABELS_PAGE_DIVISOR: u64 = 16;
/// Maximum number of attempts at a step while the source or the local store is overloaded.
const TRIES_MAX: u32 = 200;

/// A vnode of which some part is still to be copied.
pub(super) struct VnodeCopy {
    pub(super) range: TokenRange,
    pub(super) missing: TokenRanges,
    /// Estimated size of the whole vnode in bytes.
    pub(super) size: u64,
    pub(super) source: HostId,
    /// Old owners that the source is to pull from first.
    pub(super) with: Vec<HostId>,
    /// Whether the source is a new owner too.
    pub(super) is_relayed: bool,
}

/// The vnodes that their sources can send.
#[derive(Default)]
pub(super) struct GatheredRanges {
    /// Size of each vnode, by its first token.
    pub(super) sizes: BTreeMap<Token, u64>,
    pulled: PulledTokens,
}

/// A piece of a vnode with its first page.
struct FetchedPiece<'v> {
    vnode: &'v VnodeCopy,
    tokens: TokenRange,
    requested: Micros,
    page: BlockPage,
    /// The records that this node had in the piece before the request, if the labels of the vnode are copied.
    own: Vec<ScannedRecord>,
}

/// The pages that were received since the last ingestion.
#[derive(Default)]
struct PendingFile {
    /// `None` while there are no records.
    ingestion: Option<Ingestion>,
    /// The pieces that are complete.
    pulled: PulledTokens,
    /// Time of the first request for each vnode, by its first token.
    requested: BTreeMap<Token, Micros>,
    /// The vnodes whose last pieces are complete, each with its source.
    finished: Vec<(TokenRange, HostId)>,
}

/// The copy of one table.
#[derive(Clone, Copy)]
pub(super) struct TableCopy<'a> {
    pub(super) transfer: &'a Transfer<'a>,
    pub(super) table: TableId,
    /// Sources that have failed in this pass. No run calls them again, so that the next pass soon replaces them.
    pub(super) failed: &'a Mutex<BTreeSet<HostId>>,
    pub(super) labels: LabelCopy<'a>,
}

/// Returns the share of `part` in the `bytes` of the range `whole`.
pub(super) fn share(bytes: u64, part: TokenRange, whole: TokenRange) -> u64 {
    let width = |range: TokenRange| u128::from(range.last.0 - range.first.0) + 1;
    u64::try_from(u128::from(bytes) * width(part) / width(whole)).unwrap_or(u64::MAX)
}

/// Returns the number of leading vnodes that are compared in one step; at least one.
fn group_length(vnodes: &[VnodeCopy]) -> usize {
    let mut length = 0;
    let mut bytes = 0u64;
    while length < vnodes.len().min(ROOTS_MAX) && bytes < GROUP_BYTES {
        bytes = bytes.saturating_add(vnodes[length].size);
        length += 1;
    }
    length
}

impl TableCopy<'_> {
    /// Copies ascending vnodes, except those that a relay lacks yet. Keeps what it has received before a failure.
    pub(super) async fn run(self, vnodes: &[VnodeCopy]) -> Result<(), RepairError> {
        let mut file = PendingFile::default();
        let copied = self.copy_groups(vnodes, &mut file).await;
        self.commit(&mut file).await.and(copied)
    }

    async fn copy_groups(self, mut vnodes: &[VnodeCopy], file: &mut PendingFile) -> Result<(), RepairError> {
        while !vnodes.is_empty() {
            let (group, later) = vnodes.split_at(group_length(vnodes));
            let gathered = self.gather_group(group).await?;
            self.labels.begin(self.with_labels(group, &gathered)).await;
            let stretches: Vec<&[VnodeCopy]> =
                group.split(|vnode| !gathered.sizes.contains_key(&vnode.range.first)).collect();
            for (index, stretch) in stretches.into_iter().enumerate() {
                // A file that spanned a gap would overlap the one that fills it later.
                if index > 0 {
                    self.commit(file).await?;
                }
                let (sender, receiver) = mpsc::channel(WINDOW);
                let fetched = self.fetch_pieces(stretch, &gathered, sender);
                try_join(fetched, self.append_pieces(receiver, &gathered, file)).await?;
            }
            vnodes = later;
        }
        Ok(())
    }

    /// Returns the vnodes whose labels are to be copied, each with its source: those of which it sends all pages.
    fn with_labels(self, group: &[VnodeCopy], gathered: &GatheredRanges) -> Vec<(TokenRange, HostId)> {
        let bytes_min = self.transfer.core.node.config.repair.stream_page_bytes as u64 / LABELS_PAGE_DIVISOR;
        let has_labels = |vnode: &&VnodeCopy| {
            vnode.missing.first() == Some(&vnode.range)
                && gathered.sizes.get(&vnode.range.first).is_some_and(|size| *size > bytes_min)
        };
        group.iter().filter(has_labels).map(|vnode| (vnode.range, vnode.source)).collect()
    }

    async fn gather_group(self, group: &[VnodeCopy]) -> Result<GatheredRanges, RepairError> {
        let is_skipped = self.transfer.core.runtime.buggify("stream_no_gather");
        let mut sources: BTreeMap<HostId, (Vec<TokenRange>, BTreeSet<HostId>)> = BTreeMap::new();
        for vnode in group {
            let (ranges, with) = sources.entry(vnode.source).or_default();
            ranges.push(vnode.range);
            if !is_skipped {
                with.extend(vnode.with.iter().copied());
            }
        }

        let mut calls = Vec::new();
        for (source, (ranges, with)) in sources {
            calls.push(self.gather(source, ranges, Vec::from_iter(with)));
        }

        let mut all = GatheredRanges::default();
        // All calls are awaited, so that every source that fails is counted.
        let responses = join_all(calls).await;
        for response in responses {
            let GatheredRanges { sizes, pulled } = response?;
            all.sizes.extend(sizes);
            all.pulled.add(&pulled, TokenRange::ALL);
        }
        Ok(all)
    }

    /// Has a source pull at most [`ROOTS_MAX`] vnodes from the owners `with`, and returns those that it can send.
    pub(super) async fn gather(
        self,
        source: HostId,
        ranges: Vec<TokenRange>,
        with: Vec<HostId>,
    ) -> Result<GatheredRanges, RepairError> {
        let invalid = || self.blame(source, RepairError::Protocol("invalid response to Gather"));
        let response = self.call(source, StreamAction::Gather { ranges: ranges.clone(), with }).await?;
        let StreamResponse::Gathered { sizes, pulled } = response else { return Err(invalid()) };
        if sizes.len() != ranges.len() {
            return Err(invalid());
        }
        let mut gathered = GatheredRanges::default();
        for (range, size) in ranges.into_iter().zip(sizes) {
            let Some(size) = size else { continue };
            if !pulled.missing(range).is_empty() {
                return Err(invalid());
            }
            gathered.sizes.insert(range.first, size);
            gathered.pulled.add(&pulled, range);
        }
        Ok(gathered)
    }

    /// Returns the size in bytes for a page from `source`. Each waits behind the others in flight, so they all shrink
    /// until a whole window passes in the time of a batch.
    fn page_bytes(self, source: HostId) -> u64 {
        let configured = self.transfer.core.node.config.repair.stream_page_bytes as u64;
        configured.min(self.transfer.repairer.peer(source).batch_bytes())
    }

    /// Passes the pieces on in order. A failure is passed on too, so that the pieces before it are still appended.
    async fn fetch_pieces<'v>(
        self,
        vnodes: &'v [VnodeCopy],
        gathered: &GatheredRanges,
        sender: mpsc::Sender<Result<FetchedPiece<'v>, RepairError>>,
    ) -> Result<(), RepairError> {
        let configured = self.transfer.core.node.config.repair.stream_page_bytes as u64;
        let mut calls = FuturesOrdered::new();
        for vnode in vnodes {
            let size = gathered.sizes[&vnode.range.first];
            let split = |part: TokenRange, bytes: u64| {
                part.split(share(size, part, vnode.range).div_ceil(bytes).min(PIECES_MAX))
            };
            let pieces: Vec<TokenRange> =
                vnode.missing.iter().flat_map(|part| split(*part, configured)).collect();
            for piece in pieces {
                for tokens in split(piece, self.page_bytes(vnode.source)) {
                    calls.push_back(self.fetch_piece(vnode, tokens, size == 0));
                    if calls.len() == WINDOW
                        && let Some(piece) = calls.next().await
                    {
                        let _ = sender.send(piece).await;
                    }
                }
            }
        }

        while let Some(piece) = calls.next().await {
            let _ = sender.send(piece).await;
        }
        Ok(())
    }

    async fn fetch_piece(
        self,
        vnode: &VnodeCopy,
        tokens: TokenRange,
        is_empty: bool,
    ) -> Result<FetchedPiece<'_>, RepairError> {
        let own = self.labels.own_records(vnode.range, tokens).await;
        let requested = self.transfer.core.runtime.wall();
        let page =
            if is_empty { BlockPage::default() } else { self.fetch(vnode.source, tokens, None).await? };
        Ok(FetchedPiece { vnode, tokens, requested, page, own })
    }

    async fn fetch(
        self,
        source: HostId,
        range: TokenRange,
        after: Option<Position>,
    ) -> Result<BlockPage, RepairError> {
        // Pieces vary in size. Further pages of one are fetched one at a time, and so are larger.
        let bytes = self.page_bytes(source) * if after.is_none() { 2 } else { 4 };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let response = self.call(source, StreamAction::Blocks { range, after: after.clone(), bytes }).await?;
        let advances = |resume: &Position| range.contains(resume.0) && Some(resume) > after.as_ref();
        match response {
            StreamResponse::Blocks(page) if page.resume.as_ref().is_none_or(advances) => Ok(page),
            _ => Err(self.blame(source, RepairError::Protocol("invalid response to Blocks"))),
        }
    }

    async fn append_pieces(
        self,
        mut receiver: mpsc::Receiver<Result<FetchedPiece<'_>, RepairError>>,
        gathered: &GatheredRanges,
        file: &mut PendingFile,
    ) -> Result<(), RepairError> {
        let runtime = &self.transfer.core.runtime;
        while let Some(piece) = receiver.recv().await {
            let FetchedPiece { vnode, tokens, requested, mut page, mut own } = piece?;
            file.requested.entry(vnode.range.first).or_insert(requested);
            loop {
                let resume = page.resume.take();
                own = self.labels.not_in(&page, own).await;
                self.append(vnode.source, page, file).await?;
                if resume.is_none() {
                    break;
                }
                page = self.fetch(vnode.source, tokens, resume).await?;
            }

            self.labels.invalidate(&own);
            file.pulled.add(&gathered.pulled, tokens);
            let estimated = share(vnode.size, tokens, vnode.range);
            self.transfer
                .report(|progress| progress.bytes_left = progress.bytes_left.saturating_sub(estimated));
            if vnode.missing.last().is_some_and(|part| part.last == tokens.last) {
                self.transfer.range_copied(self.table, vnode.range);
                file.finished.push((vnode.range, vnode.source));
                if vnode.is_relayed {
                    runtime.event("stream_relayed", self.table.0, 1);
                }
            }

            if file.ingestion.as_ref().is_some_and(Ingestion::is_full) || runtime.buggify("stream_short_file")
            {
                self.commit(file).await?;
            }
        }
        Ok(())
    }

    /// Verifies a page and appends it. A failure abandons the file, together with its pieces.
    async fn append(
        self,
        source: HostId,
        page: BlockPage,
        file: &mut PendingFile,
    ) -> Result<(), RepairError> {
        let core = self.transfer.core;
        let bytes = page.blocks.len();
        if bytes == 0 {
            return Ok(());
        }
        self.transfer.repairer.streams.pace(core, bytes).await;

        let mut pending = std::mem::take(file);
        let records_before = pending.ingestion.as_ref().map_or(0, Ingestion::records);
        // A failure consumes the open file, so only its first page can be tried again.
        let tries = if pending.ingestion.is_none() { TRIES_MAX } else { 1 };
        for attempt in 1.. {
            let appended =
                core.local.store.append_blocks(self.table, pending.ingestion.take(), page.clone()).await;
            match appended {
                Ok(ingestion) => {
                    *file = PendingFile { ingestion: Some(ingestion), ..pending };
                    break;
                }
                Err(error @ StoreError::Overloaded) if attempt < tries => self.transfer.failed(None, &error),
                Err(StoreError::Corrupt(_)) => {
                    return Err(self.blame(source, RepairError::Protocol("corrupt page of blocks")));
                }
                Err(error) => return Err(error.into()),
            }
            core.runtime.sleep(core.node.config.repair.retry_pause).await;
        }

        self.transfer.repairer.stats.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let records = file.ingestion.as_ref().map_or(0, Ingestion::records) - records_before;
        self.transfer.report(|progress| {
            progress.outcome.bytes += bytes as u64;
            progress.outcome.records_received += records;
        });
        Ok(())
    }

    /// Ingests the file, and then records its pieces as pulled and confirms the labels of its finished vnodes.
    async fn commit(self, file: &mut PendingFile) -> Result<(), RepairError> {
        let PendingFile { ingestion, pulled, requested, mut finished } = std::mem::take(file);
        let Transfer { repairer: Repairer { core, streams, .. }, layout, .. } = *self.transfer;
        let table = self.table;
        if let Some(ingestion) = ingestion {
            let shared = Arc::clone(core);
            // Invariant R14: no page may be so old that its values can have been deleted and purged.
            let check = move || {
                let fresh_from = shared.runtime.wall().before(shared.node.time.bounds.copy_age);
                is_active(&shared.views.load(), layout)
                    && !requested.iter().any(|(first, at)| {
                        *at < fresh_from && shared.node.ranges.is_before_horizon(table, *first, *at)
                    })
            };
            let bytes = ingestion.bytes();
            let pages = ingestion.ranges().to_vec();
            let note = streams.note(core, layout, table, &pulled);
            core.local.store.ingest(ingestion, note, Box::new(check)).await?;
            self.labels.ingested(&pages);
            core.runtime.event("stream_file_ingested", table.0, bytes);
        }

        streams.record(core, layout, table, &pulled);
        finished.retain(|(_, source)| !self.has_failed(*source));
        self.labels.confirm(finished).await;
        Ok(())
    }

    /// Calls a source, again while it is overloaded.
    async fn call(self, source: HostId, action: StreamAction) -> Result<StreamResponse, RepairError> {
        let Transfer { repairer, core, layout, .. } = *self.transfer;
        let request = Box::new(StreamRequest { layout, table: self.table, action });

        let mut attempt = 0;
        while !self.has_failed(source) {
            attempt += 1;
            let response = repairer.peer(source).call(ReplicaRequest::Stream(request.clone())).await;
            match response {
                Ok(ReplicaResponse::Stream(response)) => return Ok(*response),
                Ok(_) => {
                    return Err(self.blame(source, RepairError::Protocol("wrong response type for Stream")));
                }
                Err(error) if error.is_transient() && attempt < TRIES_MAX => {
                    self.transfer.failed(Some(source), &error)
                }
                Err(error) => return Err(self.blame(source, error)),
            }
            core.runtime.sleep(core.node.config.repair.retry_pause).await;
        }
        Err(RepairError::Unreachable("another request to it has just failed".to_owned()))
    }

    fn has_failed(self, source: HostId) -> bool {
        self.failed.lock().contains(&source)
    }

    /// Records that a source has caused `error`, and returns the error.
    fn blame(self, source: HostId, error: RepairError) -> RepairError {
        self.transfer.failed(Some(source), &error);
        self.failed.lock().insert(source);
        error
    }
}
