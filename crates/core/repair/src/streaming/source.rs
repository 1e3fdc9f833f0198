//! The source's side of a copy: it pulls what the other old owners have in addition, and exports pages of blocks.
//!
//! A source keeps nothing for a receiver. It remembers what it has pulled, so that a repeated request, or that of
//! another receiver, needs no further comparison.

use super::state::is_active;
use crate::exchange::initiator::{RangeRepairResult, RepairError};
use crate::exchange::repairer::{ExchangeParams, Repairer};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::repair::{ROOTS_MAX, RepairPurpose};
use dunlin_peers::message::stream::{PulledTokens, StreamAction, StreamRequest, StreamResponse, TreeLabels};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_types::runtime::timeout;
use dunlin_types::{HostId, MonoTime, Position, TableId, TokenRange, TokenRanges};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum size of a page in bytes, apart from its last block.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum time for which a request waits for the pulls of other requests.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Multiple of the duration of a failed pull for which its owner is left out. One that never responds must not make
/// every request time out.
const AVOID_FACTOR: u32 = 4;

/// Serves the request of a new owner.
///
/// # Errors
///
/// Fails unless the layout is active here, and this node owns the ranges and may serve its data in them.
pub async fn serve(repairer: &Repairer, request: StreamRequest) -> Result<ReplicaResponse, ReplicaRejection> {
    let StreamRequest { layout, table, action } = request;
    let source = StreamSource { repairer, core: &repairer.core, layout, table };
    let response = match action {
        StreamAction::Gather { ranges, with } => source.gather(&ranges, with).await?,
        StreamAction::Blocks { range, after, bytes } => source.blocks(range, after, bytes as usize).await?,
        StreamAction::Labels { range } => source.labels(range).await?,
    };
    Ok(ReplicaResponse::Stream(Box::new(response)))
}

struct StreamSource<'a> {
    repairer: &'a Repairer,
    core: &'a ReplicationCore,
    layout: LayoutStamp,
    table: TableId,
}

impl StreamSource<'_> {
    /// Invariants R2 and S3: checks that this node may be the source of `ranges`, before and after it reads them.
    fn check(&self, ranges: &[TokenRange]) -> Result<(), ReplicaRejection> {
        let view = self.core.views.load();
        let Some(newest) = view.newest_layout().filter(|_| is_active(&view, self.layout)) else {
            return Err(ReplicaRejection::Behind(view.fence.newest));
        };
        let table = view.table(self.table).ok_or(ReplicaRejection::UnknownTable)?;

        let is_in_one_vnode = |range: &TokenRange| {
            range.first <= range.last && newest.range_of(newest.vnode_of(range.first)).contains(range.last)
        };
        if table.base.is_some() || ranges.len() > ROOTS_MAX || !ranges.iter().all(is_in_one_vnode) {
            return Err(ReplicaRejection::Malformed);
        }

        for range in ranges {
            if !view.owns(table, range.first, view.me) {
                return Err(ReplicaRejection::NotOwner(view.fence.newest));
            }
            self.core.local.store.check_readable(self.table, *range)?;
        }
        Ok(())
    }

    async fn blocks(
        &self,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
    ) -> Result<StreamResponse, ReplicaRejection> {
        let streams = &self.repairer.streams;
        self.check(&[range])?;
        // Invariant L12: a new owner can send only what it has pulled.
        if !self.core.views.peek().is_read_from(self.table, range.first, self.core.me())
            && !streams.pulled(self.core, self.layout, self.table).missing(range).is_empty()
        {
            return Err(ReplicaRejection::Failed("it has not streamed the range yet".to_owned()));
        }
        let _permit = streams.pages.try_acquire().map_err(|_| StoreError::Overloaded)?;
        let page =
            self.core.local.store.export(self.table, range, after, bytes.clamp(1, PAGE_BYTES_MAX)).await?;
        self.check(&[range])?;
        streams.pace(self.core, page.blocks.len()).await;
        Ok(StreamResponse::Blocks(page))
    }

    async fn labels(&self, range: TokenRange) -> Result<StreamResponse, ReplicaRejection> {
        let Repairer { reader, streams, .. } = self.repairer;
        self.check(&[range])?;
        // Invariant R18: a page can have a write that has yet to reach its label. This waits for such writes (S5).
        self.core.local.store.sync().await?;
        let plan = reader.plan_tree(self.table, range, self.core.node.ranges.horizon(self.table, range));
        self.check(&[range])?;
        let run = *streams.run.get_or_init(|| self.core.runtime.random());
        Ok(StreamResponse::Labels(plan.map(|plan| TreeLabels {
            tree: run.wrapping_add(plan.tree_number()),
            foldings: reader.trees.foldings(),
            leaves: plan.leaf_labels(),
        })))
    }

    async fn gather(
        &self,
        ranges: &[TokenRange],
        with: Vec<HostId>,
    ) -> Result<StreamResponse, ReplicaRejection> {
        self.check(ranges)?;
        let view = self.core.views.load();
        let streams = &self.repairer.streams;
        if with.len() > view.peers.len() {
            return Err(ReplicaRejection::Malformed);
        }

        // This node is an old owner of these. It can only relay the others.
        let own = self.owned_by(&view, view.me, ranges);
        if !own.is_empty() && !with.is_empty() {
            self.pull_from_all(&view, &own, with).await?;
        }

        let is_streaming = streams.is_running(self.layout);
        let all = streams.pulled(self.core, self.layout, self.table);
        let mut pulled = PulledTokens([(view.me, TokenRanges::from(own))].into());
        for range in ranges {
            pulled.add(&all, *range);
        }
        // Read last, because the receiver fetches nothing of an empty range.
        let stored = self.core.local.store.stored_bytes(self.table, ranges.to_vec()).await?;
        self.check(ranges)?;

        let sizes: Vec<Option<u64>> = ranges
            .iter()
            .zip(stored)
            .map(|(range, size)| pulled.missing(*range).is_empty().then_some(size))
            .collect();
        if sizes.contains(&None) && !is_streaming {
            return Err(ReplicaRejection::Failed(
                "it lacks the ranges, and is not streaming them".to_owned(),
            ));
        }
        Ok(StreamResponse::Gathered { sizes, pulled })
    }

    /// Returns the ranges that `host` owns in the layout that serves reads.
    fn owned_by(&self, view: &View, host: HostId, ranges: &[TokenRange]) -> Vec<TokenRange> {
        ranges.iter().copied().filter(|range| view.is_read_from(self.table, range.first, host)).collect()
    }

    /// Pulls the ranges from those of the hosts that own them. An owner that fails is left to the receiver.
    async fn pull_from_all(
        &self,
        view: &View,
        ranges: &[TokenRange],
        hosts: Vec<HostId>,
    ) -> Result<(), ReplicaRejection> {
        let streams = &self.repairer.streams;
        let avoided = timeout(&*self.core.runtime, WAIT_MAX, streams.avoided.lock()).await;
        let mut avoided = avoided.ok_or(StoreError::Overloaded)?;
        let now = self.core.runtime.mono();
        avoided.retain(|_, until| *until > now);
        let pulled = streams.pulled(self.core, self.layout, self.table);
        let mut pulls = Vec::new();
        for host in BTreeSet::from_iter(hosts) {
            let mut wanted = self.owned_by(view, host, ranges);
            wanted.retain(|range| !pulled.has(host, *range));
            if host != view.me && !wanted.is_empty() && !avoided.contains_key(&host) {
                pulls.push(self.pull(host, wanted));
            }
        }
        let failed = join_all(pulls).await;
        avoided.extend(failed.into_iter().flatten());
        Ok(())
    }

    /// Pulls ranges from one owner. After a failure, returns that owner with the time until which it is avoided.
    async fn pull(&self, host: HostId, ranges: Vec<TokenRange>) -> Option<(HostId, MonoTime)> {
        let table = self.table;
        let started = self.core.runtime.mono();
        let params =
            ExchangeParams { table, host, layout: self.layout.version, purpose: RepairPurpose::Transfer };
        let mut done = Vec::new();
        let mut finished = |result: RangeRepairResult| done.push(result.range);
        let compared = self.repairer.compare(params, &ranges, None, &mut finished).await;
        // Invariant L12: a range that was equal is reported before it is durable here.
        let synced = self.core.local.store.sync().await;
        if synced.is_ok() {
            let added = PulledTokens([(host, TokenRanges::from(done))].into());
            self.repairer.streams.record(self.core, self.layout, table, &added);
        }
        let error = compared.err().or(synced.err().map(RepairError::Store))?;
        tracing::debug!(peer = %host, %table, %error, "pulling ranges for a new owner failed");
        let now = self.core.runtime.mono();
        Some((host, now.after(now.since(started) * AVOID_FACTOR)))
    }
}
