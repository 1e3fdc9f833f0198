//! The decisions that change the ring, and their preconditions.

use super::{EPOCH_MAX, LayoutChain};
use crate::layout::Layout;
use crate::missed::{MissedRanges, MissedTransfers};
use crate::progress::MemberProgress;
use crate::staging::StagedChange;
use crate::transition::{LayoutTransition, OwnerChange, missing_from_majority};
use dunlin_types::schema::{KeyspaceDef, SchemaStamp};
use dunlin_types::{HostId, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A step from one epoch to the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Adds a layout with the staged changes. Writes also go to its owners, and the nodes stream their data.
    Begin,
    /// Moves reads to the new layout, and records what the absent members have missed.
    Switch,
    /// Retires the old layout. The members of the new one become the voters.
    Finish,
    /// Drops the new layout, because its changes were cancelled or superseded by a removal, or would lose data.
    Abort,
    /// Drops the new layout, because it has no quorum while a node is down. Its changes stay staged.
    Withdraw,
    /// Records that members have made up for the transfers that they had missed.
    CatchUp,
}

/// The state of the cluster as a node knows it when it proposes a decision.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ClusterFacts {
    /// The nodes that are up, including those that want to join.
    pub live: BTreeSet<HostId>,
    /// The last known report of each node, whether or not it is up.
    pub progress: BTreeMap<HostId, MemberProgress>,
    /// The keyspaces that have tables.
    pub keyspaces: Vec<KeyspaceDef>,
    /// Version of the schema that has them. The decision must be made on this version.
    pub schema: SchemaStamp,
    /// Whether the live nodes have had enough time to learn of the present epoch. Those that have not are left behind.
    pub is_overdue: bool,
    /// Whether no change is to begin yet.
    pub delays_begin: bool,
}

impl ClusterFacts {
    fn progress_of(&self, host: HostId) -> MemberProgress {
        self.progress.get(&host).copied().unwrap_or_default()
    }
}

impl LayoutChain {
    /// Returns the decision that is due, if any, with the chain that results from it. That chain is a proposal, and may
    /// be merged only when a quorum of the [voters](Self::voters) has agreed on it.
    pub fn next_decision(&self, facts: &ClusterFacts) -> Option<(Decision, LayoutChain)> {
        if self.epoch() == EPOCH_MAX {
            return None;
        }
        let mut next = self.next_epoch(facts.schema);

        let decision = match self.write_layouts() {
            // Members report the epoch of the switch, so no other decision may come between it and the finish.
            [old, new] if self.is_switched() => {
                self.end_switch(&mut next, LayoutTransition::new(old, new, &facts.keyspaces), facts)?
            }
            _ if next.catch_up(facts) => Decision::CatchUp,
            [old, new] => {
                self.end_streaming(&mut next, LayoutTransition::new(old, new, &facts.keyspaces), facts)?
            }
            _ => self.layout_to_begin(facts).map(|layout| next.begin(layout))?,
        };

        let newest = Arc::clone(next.newest());
        let old = Arc::clone(next.completed());
        Arc::make_mut(&mut next.decided.missed)
            .prune(&facts.keyspaces, |host| old.contains(host) || newest.contains(host));
        Some((decision, next))
    }

    /// Returns the proposal that [doubles the vnodes](Layout::with_doubled_vnodes), on this version of the schema. No data
    /// moves, so one decision suffices. Returns `None` during a change, or if the vnodes cannot be doubled again.
    pub fn with_doubled_vnodes(&self, schema: SchemaStamp) -> Option<LayoutChain> {
        if self.in_transition() || self.epoch() == EPOCH_MAX {
            return None;
        }
        let mut next = self.next_epoch(schema);
        next.decided.layouts = vec![Arc::new(self.completed().with_doubled_vnodes().ok()?)];
        Some(next)
    }

    fn next_epoch(&self, schema: SchemaStamp) -> LayoutChain {
        let mut next = self.clone();
        next.encoded.take();
        next.decided.epoch += 1;
        next.decided.schema = schema;
        next
    }

    /// Returns the layout with the staged changes that can take effect now.
    fn planned_layout(&self, facts: &ClusterFacts) -> Option<Layout> {
        // Invariant L3: a member leaves only when it has handed over all its former ranges.
        let must_hand_over = |host: &HostId| {
            self.staging.change(*host) == Some(&StagedChange::Leave)
                && self.missed().handovers.contains_key(host)
        };
        let live = facts.live.iter().filter(|host| !must_hand_over(host)).copied().collect();
        self.staging
            .apply_safe_changes(self.completed(), self.newest().version + 1, &live, &facts.keyspaces)
            .0
    }

    fn layout_to_begin(&self, facts: &ClusterFacts) -> Option<Layout> {
        if facts.delays_begin {
            return None;
        }
        let layout = self.planned_layout(facts)?;
        debug_assert!(
            self.unaccepted_loss(&layout, &facts.keyspaces).is_empty(),
            "invariant L4: a new layout loses no data that an operator has not accepted"
        );
        let transition = LayoutTransition::new(self.completed(), &layout, &facts.keyspaces);
        (!lacks_quorum(&transition, facts)).then_some(layout)
    }

    /// Makes `next` the abort, the withdrawal or the switch of the change in progress, if one of them is due.
    fn end_streaming(
        &self,
        next: &mut LayoutChain,
        transition: LayoutTransition<'_>,
        facts: &ClusterFacts,
    ) -> Option<Decision> {
        let new = transition.new;
        // A removal that cannot take effect must not abort the same change again and again.
        let is_same = |planned: Layout| {
            planned.members == new.members && planned.removed == new.removed && planned.altered == new.altered
        };
        if self.is_superseded(new, &facts.keyspaces) && !self.planned_layout(facts).is_some_and(is_same) {
            next.abort_change();
            return Some(Decision::Abort);
        }
        if lacks_quorum(&transition, facts) {
            next.abort_change();
            return Some(Decision::Withdraw);
        }

        // Invariant L1.
        let has_streamed = |host| facts.progress_of(host).streamed == new.version;
        let may_switch = !self.awaits_healthy_node(facts, has_streamed)
            && transition.subjects().all(has_streamed)
            && transition.missing_owners(|_| false, has_streamed).is_empty();
        may_switch.then(|| next.switch(&transition, &facts.keyspaces, has_streamed))
    }

    /// Makes `next` the finish of the change in progress, if that is due.
    fn end_switch(
        &self,
        next: &mut LayoutChain,
        transition: LayoutTransition<'_>,
        facts: &ClusterFacts,
    ) -> Option<Decision> {
        // Invariant L2: a coordinator that still reads from the old layout must meet a new owner that knows better.
        let knows_switch = |host| facts.progress_of(host).epoch >= self.epoch();
        let is_dead = |host| self.staging.is_declared_dead(host);
        if self.awaits_healthy_node(facts, knows_switch)
            || !transition.missing_owners(is_dead, knows_switch).is_empty()
        {
            return None;
        }

        // Invariant L3: a member that has streamed but missed the switch still serves reads at ONE from its former ranges.
        let handovers = &mut Arc::make_mut(&mut next.decided.missed).handovers;
        add_missed(handovers, self.epoch(), &transition, &facts.keyspaces, knows_switch, is_lost);
        Some(next.finish())
    }

    /// Returns whether a node of the change is not done yet, although it is up and can be expected to get there. Going
    /// on without it would be safe, but it would then have to resynchronise.
    fn awaits_healthy_node(&self, facts: &ClusterFacts, is_done: impl Fn(HostId) -> bool) -> bool {
        let is_healthy = |host: HostId| {
            let progress = facts.progress_of(host);
            facts.live.contains(&host)
                && !self.staging.is_declared_dead(host)
                && !progress.is_failing()
                && (progress.epoch >= self.epoch() || !facts.is_overdue)
        };
        let members = self.write_layouts().iter().flat_map(|layout| &layout.members);
        members.map(|member| member.host).any(|host| !is_done(host) && is_healthy(host))
    }

    fn begin(&mut self, layout: Layout) -> Decision {
        self.decided.layouts.push(Arc::new(layout));
        Decision::Begin
    }

    /// Returns to the owners of the old layout, under a new version, so that versions never fall.
    fn abort_change(&mut self) {
        assert!(!self.is_switched(), "invariant L1: former owners may lack writes after the switch");
        self.decided.layouts = vec![Arc::new(self.completed().with_version(self.newest().version + 1))];
    }

    fn switch<'a>(
        &mut self,
        transition: &LayoutTransition<'a>,
        keyspaces: &'a [KeyspaceDef],
        has_streamed: impl Fn(HostId) -> bool,
    ) -> Decision {
        self.decided.is_switched = true;
        let epoch = self.epoch();
        let MissedTransfers { gains, handovers } = Arc::make_mut(&mut self.decided.missed);
        add_missed(gains, epoch, transition, keyspaces, &has_streamed, is_gained);
        add_missed(handovers, epoch, transition, keyspaces, &has_streamed, is_lost);
        Decision::Switch
    }

    fn finish(&mut self) -> Decision {
        self.decided.layouts.remove(0);
        self.decided.is_switched = false;

        // Accepted data loss applies to one change only and expires when that change completes.
        let pending: BTreeSet<HostId> = self.pending_changes().map(|(host, _)| host).collect();
        self.staging_mut().drop_acceptances(|host| !pending.contains(&host));
        Decision::Finish
    }

    /// Removes the missed transfers that members have made up for, and returns whether there were any.
    fn catch_up(&mut self, facts: &ClusterFacts) -> bool {
        let mut missed = MissedTransfers::clone(self.missed());
        missed.gains.retain(|host, ranges| facts.progress_of(*host).gains_marked < ranges.epoch);
        missed.handovers.retain(|host, ranges| facts.progress_of(*host).handed_over < ranges.epoch);
        let has_changed = missed != **self.missed();
        self.decided.missed = Arc::new(missed);
        has_changed
    }

    /// Returns the nodes that must come back, or be removed, before the pending changes can complete. `live` are those
    /// that can take part. Costly if a change is staged but has not begun, and a node is down.
    pub fn waits_for(&self, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> BTreeSet<HostId> {
        let is_up = |host| live.contains(&host);
        let is_dead = |host| self.staging.is_declared_dead(host);
        let eventual = self.eventually_live();
        let has_changes = self.pending_changes().count() + self.pending_keyspaces().count() > 0;
        if !(has_changes || self.in_transition())
            || eventual.iter().all(|host| is_up(*host) || is_dead(*host))
        {
            return BTreeSet::new();
        }

        let new =
            if self.in_transition() { Arc::clone(self.newest()) } else { self.forecast(keyspaces).after };
        let transition = LayoutTransition::new(self.completed(), &new, keyspaces);
        let mut missing = transition.missing_owners(is_dead, is_up);
        missing.extend(missing_from_majority(&Vec::from_iter(self.voters()), is_dead, is_up));

        if !self.is_switched() {
            let accepted = self.keyspaces_without_quorum(keyspaces);
            let is_exempt = |def: &KeyspaceDef, change: &OwnerChange<'_>| {
                accepted.contains(&def.name) && change.before.iter().any(|host| new.removed.contains(host))
            };
            missing.extend(transition.missing_sources(is_exempt, is_up));
            missing.extend(transition.subjects().filter(|host| !is_up(*host)));
            missing
                .extend(transition.missing_from_quorums(live).into_iter().filter(|_| new.removed.is_empty()));
        }
        missing.retain(|host| !is_dead(*host));
        missing
    }
}

/// Invariant L10: returns whether a change would make requests fail while a node is down. A removal goes on all the
/// same, because without it the dead node would stay an owner.
fn lacks_quorum(transition: &LayoutTransition<'_>, facts: &ClusterFacts) -> bool {
    let is_any_down = transition.new.members.iter().any(|member| !facts.live.contains(&member.host));
    is_any_down
        && transition.new.removed.is_empty()
        && !transition.missing_from_quorums(&facts.live).is_empty()
}

/// Adds to `entries` the ranges that `is_missed` selects for each member of the new layout that is not done.
fn add_missed<'a>(
    entries: &mut BTreeMap<HostId, MissedRanges>,
    epoch: u64,
    transition: &LayoutTransition<'a>,
    keyspaces: &'a [KeyspaceDef],
    is_done: impl Fn(HostId) -> bool,
    is_missed: fn(&OwnerChange<'_>, HostId) -> bool,
) {
    for host in transition.new.members.iter().map(|member| member.host).filter(|host| !is_done(*host)) {
        for def in keyspaces {
            let missed = transition.changes_of(def).filter(|change| is_missed(change, host));
            let ranges: Vec<TokenRange> = missed.map(|change| change.range).collect();
            if !ranges.is_empty() {
                entries.entry(host).or_default().add(epoch, def, ranges);
            }
        }
    }
}

fn is_gained(change: &OwnerChange<'_>, host: HostId) -> bool {
    !change.before.contains(&host) && change.after.contains(&host)
}

fn is_lost(change: &OwnerChange<'_>, host: HostId) -> bool {
    change.before.contains(&host) && !change.after.contains(&host)
}
