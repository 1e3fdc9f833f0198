//! One cleanup of one table: which ranges it may delete, and their deletion.

use crate::exchange::repairer::Repairer;
use crate::maintenance::Maintenance;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::NodeCore;
use dunlin_peers::view::current::Views;
use dunlin_peers::view::{TableView, View};
use dunlin_ranges::{RangeEvent, Ranges};
use dunlin_storage::{Engine, EngineError, EngineProgressCallback};
use dunlin_types::runtime::blocking;
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Ranges of one table that cleanup may delete: those that this node does not own, except where the owners
/// have not confirmed that they store them.
pub struct CleanupPlan {
    /// The view in which the owners confirmed that they store the ranges.
    view: Arc<View>,
    table: TableId,
    ranges: TokenRanges,
    /// Number of vnodes that this node no longer owns but keeps, because their owners have not confirmed that
    /// they store them.
    pub unconfirmed: usize,
    views: Arc<Views>,
    states: Arc<Ranges>,
}

/// The result of [`CleanupPlan::run`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CleanupOutcome {
    /// The ranges had data, which is deleted.
    Deleted,
    /// The ranges had no data.
    NothingStored,
    /// The layouts have changed since the plan was made, or the node has gained one of the ranges. Data may be left.
    Outdated,
}

impl CleanupPlan {
    /// Returns whether this node may clean up. One that is not a member of the ring keeps its data.
    pub fn is_allowed(view: &View) -> bool {
        view.read_layout().is_some_and(|layout| layout.contains(view.me))
    }

    /// Plans the cleanup of a table: for every vnode that this node stores but no longer owns, asks the
    /// owners to confirm that they store it. Returns `None` if `view` has no ring yet or there is no such table.
    pub async fn prepare(node: &Maintenance, view: &Arc<View>, table: TableId) -> Option<CleanupPlan> {
        let layout = Arc::clone(view.newest_layout()?);
        let owned = owned_ranges(view, view.table(table)?);
        let unowned = owned.complement();

        let contents = node.store.engine().contents(table).ok()?;
        let runs = unowned.clone();
        let find_stored = move || -> Vec<TokenRange> {
            let with_data: TokenRanges = runs.into_iter().filter(|run| contents.has_records(*run)).collect();
            let vnodes = layout.vnodes.iter().map(|vnode| layout.range_of(vnode));
            vnodes.filter(|range| with_data.overlaps(*range) && contents.has_records(*range)).collect()
        };
        let stored = blocking(&*node.core().runtime, find_stored).await?;

        let unconfirmed = node.repairer.unconfirmed_ranges(view, table, &stored).await;
        let ranges = unowned.without(&unconfirmed.iter().copied().collect());
        assert!(
            !unconfirmed.iter().chain(owned.iter()).any(|range| ranges.overlaps(*range)),
            "invariant L5: cleanup must keep the owned and the unconfirmed ranges"
        );

        if unconfirmed.len() < stored.len() {
            node.repairer.invalidate(table, &ranges);
        }
        let ReplicationCore { views, node: NodeCore { ranges: states, .. }, .. } = node.core();
        Some(CleanupPlan {
            view: Arc::clone(view),
            table,
            ranges,
            unconfirmed: unconfirmed.len(),
            views: Arc::clone(views),
            states: Arc::clone(states),
        })
    }

    /// Durably deletes the ranges. Must be a long job of the store, so that no two overlap, and be followed by
    /// [`CleanupPlan::finish`].
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::cleanup`].
    pub fn run(
        &self,
        engine: &Engine,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<CleanupOutcome, EngineError> {
        if self.keep().is_none() {
            return Ok(CleanupOutcome::Outdated);
        }
        let contents = engine.contents(self.table)?;
        if !self.ranges.iter().any(|range| contents.has_records(*range)) {
            return Ok(CleanupOutcome::NothingStored);
        }
        drop(contents);

        // Invariant R3: a range that is gained from now on is resynchronised only after this cleanup, which therefore ends early.
        self.states.apply(self.table, RangeEvent::Deleting(&self.ranges));
        let mut checked = Arc::clone(&self.view);
        let mut has_gained = false;
        let result = engine.cleanup(self.table, &|| self.keep(), &mut |step| {
            let view = self.views.load();
            has_gained = view.supersedes(&checked) && self.deletes_owned_range(&view);
            checked = view;
            if has_gained { ControlFlow::Break(()) } else { on_progress(step) }
        });
        self.states.apply(self.table, RangeEvent::DeletionEnded);

        Ok(if !has_gained && result? { CleanupOutcome::Deleted } else { CleanupOutcome::Outdated })
    }

    /// Discards the Merkle trees and repair times of the ranges, if [`CleanupPlan::run`] has deleted them. The caller must
    /// hold no lock.
    pub fn finish(&self, repairer: &Repairer, outcome: CleanupOutcome) {
        if outcome == CleanupOutcome::Deleted {
            repairer.invalidate(self.table, &self.ranges);
            repairer.core().runtime.event("unowned_data_removed", self.table.0, 0);
            tracing::info!(
                table = self.view.name_of_table(self.table),
                "removed data of ranges that this node no longer owns"
            );
        }
    }

    fn deletes_owned_range(&self, view: &View) -> bool {
        let owned = view.table(self.table).map(|table| owned_ranges(view, table)).unwrap_or_default();
        owned.iter().any(|range| self.ranges.overlaps(*range))
    }

    /// Returns the token ranges that cleanup must not delete; `None` if ownership may have changed since this
    /// plan was made.
    fn keep(&self) -> Option<TokenRanges> {
        (!self.views.is_behind() && !self.views.load().supersedes(&self.view))
            .then(|| self.ranges.complement())
    }
}

/// Returns the ranges of a table that this node owns in any active layout, or has yet to hand over.
pub(super) fn owned_ranges(view: &View, table: &TableView) -> TokenRanges {
    view.owned(table).iter().map(|vnode| vnode.range).collect()
}
