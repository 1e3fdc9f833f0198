//! Counted hints: those that acknowledge a write in a sloppy keyspace (`design/decisions/counted-hints.md`).
//!
//! Invariant R16: such a hint stays on its node until it is delivered. The node reports how far it has come, and the
//! replicas purge nothing beyond that, so they never have to discard one.

use super::pending::CountedHints;
use super::queue::HintQueue;
use super::{HintOrigin, HintStore};
use crate::core::ReplicationCore;
use crate::handed_off::HandoffReport;
use crate::message::hints::{Hint, HintOutcome};
use crate::view::{TableView, View};
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::consistency::majority;
use dunlin_types::{ConflictMode, Hlc, HostId, Micros, Token};
use std::sync::Arc;

impl HintStore {
    /// Like [`HintStore::store_counted`]. Also returns the latest timestamp that earlier hints have for the same rows of
    /// `last_write_wins` tables (invariant V12).
    pub(crate) async fn compare_and_store(
        self: &Arc<Self>,
        core: &ReplicationCore,
        target: HostId,
        hints: Vec<Hint>,
    ) -> (Vec<HintOutcome>, Option<Hlc>) {
        let view = core.views.load();
        let is_latest = |table: &&TableView| table.def.conflicts == ConflictMode::LastWriteWins;
        if !hints.iter().any(|hint| view.table(hint.at.table).as_ref().is_some_and(is_latest)) {
            return (self.store_counted(core, target, hints).await, None);
        }

        // Looked up first: afterwards a write would find its own timestamp.
        let count = hints.len();
        let look_up = move |store: &HintStore| {
            let times = hints.iter().filter_map(|hint| {
                let table = view.table(hint.at.table).filter(is_latest)?;
                store.index.written_max(hint, table.def.is_clustered())
            });
            (times.max(), hints)
        };
        let permit = Arc::clone(&self.lookups).acquire_owned().await;
        match self.off_worker_holding(permit, look_up).await {
            Some((written_max, hints)) => (self.store_counted(core, target, hints).await, written_max),
            None => (vec![HintOutcome::Rejected; count], None),
        }
    }

    /// Stores hints as a fallback replica for `target`, with the outcomes of [`HintStore::store_synced`]. Rejects them
    /// if the replicas might not wait for them: this node is joining or leaving, or one is older than a request can be.
    pub(crate) async fn store_counted(
        self: &Arc<Self>,
        core: &ReplicationCore,
        target: HostId,
        hints: Vec<Hint>,
    ) -> Vec<HintOutcome> {
        let Some(date) = hints.iter().map(Hint::earliest_date).min() else { return Vec::new() };
        let may_count = || is_full_member(&core.views.peek()) && date >= self.counts_from(self.time.marks());
        // A coordinator that has missed a TRUNCATE writes to a table whose hints are discarded.
        let has_table = |hint: &Hint| core.views.peek().table(hint.at.table).is_some();
        if !may_count() || !hints.iter().all(has_table) {
            return vec![HintOutcome::Rejected; hints.len()];
        }

        core.runtime.preemption_point("counted_hint_admitted");
        let hints = hints.into_iter().map(|hint| Hint { is_counted: true, ..hint }).collect();
        let mut outcomes = self.store_synced(target.into(), hints, HintOrigin::Write).await;

        // A report or a decommission may have read the queues between the first check and the write.
        if !may_count() {
            outcomes.fill(HintOutcome::Failed);
        }
        outcomes
    }

    /// Returns the report to gossip. The marks must have been `saved` to disk, so that it
    /// stays true after a restart.
    pub fn handoff_report(&self, saved: TimeMarks, restored: Micros) -> HandoffReport {
        let counted = self.counted_total();
        let handed_off = counted.earliest.into_iter().fold(self.counts_from(saved), Micros::min);
        HandoffReport { handed_off, resets: saved.resets, counted: counted.count, restored }
    }

    /// Returns the number of counted hints for all targets.
    pub fn counted(&self) -> u64 {
        self.counted_total().count
    }

    fn counted_total(&self) -> CountedHints {
        self.targets.lock().values().map(HintQueue::counted).fold(CountedHints::default(), CountedHints::plus)
    }

    /// Returns the earliest date of a new counted hint. Like the marks, it falls only in a reset.
    fn counts_from(&self, marks: TimeMarks) -> Micros {
        marks.highest.before(self.time.bounds.timeout)
    }
}

/// Returns whether this node is in every active ring layout. Some replicas may not know a joining node, and its join may
/// be aborted.
fn is_full_member(view: &View) -> bool {
    !view.layouts.is_empty() && view.layouts.iter().all(|layout| layout.contains(view.me))
}

/// Returns whether a counted hint that was sent to the owners of its token, instead of its target, may be deleted.
///
/// That takes a majority in every active ring layout. The hints of one write could otherwise all go to the same owner,
/// and leave a QUORUM write with one copy.
pub(super) fn is_handed_off(
    view: &View,
    table: &TableView,
    token: Token,
    is_done: impl Fn(HostId) -> bool,
) -> bool {
    let is_removed = |host: &HostId| view.newest_layout().is_some_and(|newest| newest.removed.contains(host));
    let counts = table.keyspace.placements.iter().map(|placed| {
        let owners = placed.replicas(token).iter().filter(|host| !is_removed(host));
        (owners.clone().filter(|host| is_done(**host)).count(), owners.count())
    });

    // A layout whose owners were all removed needs no copy.
    let mut counts = counts.filter(|(_, owners)| *owners > 0).peekable();
    counts.peek().is_some() && counts.all(|(done, owners)| done >= majority(owners))
}
