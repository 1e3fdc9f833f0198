//! Steps of a query that uses an index; see `docs/decisions/indexes.md`.
//!
//! One round of calls collects the candidates of all token ranges. `index_merge` then compares them.

use super::index_merge::{CandidateMerge, ReplicaCandidates};
use super::scan_calls::{ScanAssignment, StepCall, gather};
use crate::coordinator::{Coordinator, IndexScanRequest, check_read_level};
use crate::core::count;
use crate::message::index::IndexStepRequest;
use crate::message::scan::{ScanBatch, ScanSource, ScanStepRequest};
use crate::quorum::failure::Failure;
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::view::View;
use dunlin_types::{ClusterError, MonoTime, TokenRange, TokenRanges};
use std::sync::Arc;

/// Number of candidates that a node is asked for beyond its share of a step. The step ends where the first node
/// stops, and candidates are not spread evenly.
const EXTRA_CANDIDATES: u32 = 8;

impl Coordinator {
    /// Like [`Coordinator::scan`], but examines only the rows that meet the leading predicate on some replica. Also
    /// returns whether all replicas that responded have built the index. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, or too few replicas of
    /// any remaining token are up or respond in time.
    pub async fn scan_index(
        &self,
        request: &IndexScanRequest,
    ) -> Result<(ScanBatch, bool), Box<ClusterError>> {
        check_read_level(request.consistency)?;
        let core = &*self.core;
        let deadline = self.core.runtime.mono().after(request.timeout);
        let mut view = core.views.load();
        let mut layout_retry = LayoutRetry::new(core, deadline);
        count(&core.stats.index_steps);
        let replies = loop {
            match self.read_candidates(&view, request, deadline).await {
                Ok(Some(replies)) => break replies,
                Ok(None) => view = core.views.load(),
                Err(failure) => {
                    view = layout_retry.after(&view, failure).await.map_err(|last| last.into_read_error())?;
                }
            }
        };
        let batch = CandidateMerge { coordinator: self, request, deadline }.run(&replies).await?;
        self.count_records(&batch);
        Ok((batch, replies.iter().all(|replica| replica.reply.is_built)))
    }

    /// Returns responses that meet the level for every token, or `None` if the ring layout has changed meanwhile.
    async fn read_candidates(
        &self,
        view: &Arc<View>,
        request: &IndexScanRequest,
        deadline: MonoTime,
    ) -> Result<Option<Vec<ReplicaCandidates>>, Box<Failure>> {
        let core = &self.core;
        let table = &self.table_view(view, &request.table)?;
        let mut range = request.source.tokens();
        if let ScanSource::Tokens { after: Some((token, _)), .. } = request.source {
            range.first = token.max(range.first).min(range.last);
        }
        let groups = table.keyspace.replica_groups().iter().map(|group| group.within(range));
        let groups: Vec<_> = groups.filter(|group| !group.is_empty()).collect();
        let targets = Vec::from_iter(groups.iter().map(|group| {
            RequestTarget::of_read(Arc::clone(view), table.clone(), group[0].first, request.consistency)
        }));
        let max = if core.runtime.buggify("scan_short_step") { 2 } else { IndexStepRequest::CANDIDATES_MAX };
        let limit = request.limit.clamp(1, max);
        let bytes = core.config.scan_page_bytes.min(ScanStepRequest::BYTES_MAX);
        let tokens_of =
            |targets: &[usize]| targets.iter().flat_map(|at| groups[*at].iter().copied()).collect();
        let call = |assignment: &ScanAssignment| {
            let tokens: TokenRanges = tokens_of(&assignment.targets);
            let request = IndexStepRequest {
                table: table.def.id,
                source: request.source.clone(),
                data_tokens: tokens_of(&assignment.with_data),
                predicate: request.predicate.clone(),
                filter: Arc::clone(&request.filter),
                candidates: limit.min(share_of(limit, &tokens, range) + EXTRA_CANDIDATES),
                bytes: share_of(bytes, &tokens, range),
                tokens,
            };
            StepCall { table: Arc::clone(&table.def), request }
        };
        let replies = gather(core, &targets, deadline, call).await?.into_iter();
        let replies =
            replies.map(|(_, targets, reply)| ReplicaCandidates { tokens: tokens_of(&targets), reply });
        let is_stale = targets.first().is_some_and(|target| target.is_read_stale(core));
        Ok((!is_stale).then(|| replies.collect()))
    }
}

/// Returns the part of `total` that corresponds to the share of `tokens` in `whole`.
fn share_of(total: u32, tokens: &TokenRanges, whole: TokenRange) -> u32 {
    let width = |range: &TokenRange| u128::from(range.last.0.saturating_sub(range.first.0)) + 1;
    u32::try_from(u128::from(total) * tokens.iter().map(width).sum::<u128>() / width(&whole)).unwrap_or(total)
}
