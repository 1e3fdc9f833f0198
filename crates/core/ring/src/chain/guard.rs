//! Safety checks that hold back topology and replication changes that would lose data, and a preview of the layout
//! that the other staged changes will produce.
//!
//! [`crate::data_loss`] is applied at three points. An operator command is rejected when it is staged
//! ([`LayoutChain::stage_checked`]). Changes staged on different nodes, or by a node's configuration, are
//! first combined when a change begins, which leaves out those that would lose data; they stay staged as
//! [`BlockedChange`]s. A keyspace may be created while the data is streamed, so the check is repeated before the
//! switch.

use super::LayoutChain;
use crate::data_loss::{ChangeTarget, DataLoss, LossCause, data_loss};
use crate::layout::Layout;
use crate::staging::{BlockedChange, ChangeSubject, StageError, StagedChange};
use dunlin_types::HostId;
use dunlin_types::schema::KeyspaceDef;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Preview of a topology change: the ring layouts before and after it, which determine all data movement.
#[derive(Clone, Debug)]
pub struct LayoutPreview {
    /// Ring layout to start from: the target of the topology change in progress, unless that is obsolete or
    /// there is none; otherwise the last completed layout.
    pub before: Arc<Layout>,
    /// Ring layout that results from the staged topology changes; equal to `before` if there are none.
    pub after: Arc<Layout>,
    /// The staged changes that `after` leaves out because they would lose data.
    pub blocked: Vec<BlockedChange>,
}

impl LayoutChain {
    /// Stages a topology or replication change for `subject` (a host or keyspace) by calling `stage`, unless
    /// the change would lose data in `keyspaces`.
    ///
    /// For a host's change, data loss in the keyspaces listed in `accepted` is allowed and is recorded on
    /// behalf of node `by`. The acceptance expires with that change.
    ///
    /// # Errors
    ///
    /// [`StageError::DataLoss`] if the change would be blocked, or would block one that is staged already; or
    /// the error of `stage`. The chain is unchanged after an error.
    pub fn stage_checked<T>(
        &mut self,
        by: HostId,
        subject: &ChangeSubject,
        keyspaces: &[KeyspaceDef],
        accepted: &[String],
        stage: impl FnOnce(&mut LayoutChain) -> Result<T, StageError>,
    ) -> Result<T, StageError> {
        let earlier = self.blocked_changes(keyspaces);
        let is_new = |blocked: &BlockedChange| {
            blocked.subject == *subject || earlier.iter().all(|other| other.subject != blocked.subject)
        };
        let caused = |chain: &LayoutChain| -> Vec<DataLoss> {
            let blocked = chain.blocked_changes(keyspaces);
            blocked.into_iter().filter(is_new).flat_map(|blocked| blocked.losses).collect()
        };

        // Work on a copy, so that a rejected change leaves the chain untouched.
        let mut next = self.clone();
        let staged = stage(&mut next)?;
        let mut losses = caused(&next);

        if let ChangeSubject::Host(host) = subject
            && !losses.is_empty()
        {
            for def in keyspaces.iter().filter(|def| accepted.contains(&def.name)) {
                for loss in losses.iter().filter(|loss| loss.keyspace == def.name) {
                    next.staging_mut().accept(by, *host, def, loss.cause);
                }
            }
            losses = caused(&next);
        }

        if !losses.is_empty() {
            return Err(StageError::DataLoss(losses));
        }
        *self = next;
        Ok(staged)
    }

    /// Returns whether the staged removals of dead nodes would leave a range with only incomplete replicas to
    /// stream from, and no operator has accepted that. `holders` are the range's replicas, and `resyncing`
    /// the nodes that are still refetching data they lost.
    pub fn has_stale_source(&self, def: &KeyspaceDef, holders: &[HostId], resyncing: &[HostId]) -> bool {
        let (dead, left): (Vec<HostId>, Vec<HostId>) =
            holders.iter().partition(|host| self.staging.is_declared_dead(**host));
        !dead.is_empty()
            && !left.is_empty()
            && left.iter().all(|host| resyncing.contains(host))
            && !self.staging.accepts(self.completed(), def, LossCause::StaleSource, holders)
    }

    /// Returns the names of the `keyspaces` in which an operator has accepted that the ranges of a removed node are
    /// streamed from whichever owners are up, although these may lack acknowledged writes.
    pub fn keyspaces_without_quorum(&self, keyspaces: &[KeyspaceDef]) -> BTreeSet<String> {
        let dead: Vec<HostId> = self.voters().filter(|host| self.staging.is_declared_dead(*host)).collect();
        let is_accepted =
            |def: &&KeyspaceDef| self.staging.accepts(self.completed(), def, LossCause::StaleSource, &dead);
        keyspaces.iter().filter(is_accepted).map(|def| def.name.clone()).collect()
    }

    /// Returns the data that the change to `layout` would lose, excluding losses that an operator has accepted.
    pub(super) fn unaccepted_loss(&self, layout: &Layout, keyspaces: &[KeyspaceDef]) -> Vec<DataLoss> {
        self.staging.unaccepted_loss(self.completed(), &ChangeTarget::of(layout), keyspaces)
    }

    /// Returns whether the layout of the change in progress is obsolete: it includes an aborted change, depends on a
    /// host that an operator is removing, has a replication setting that is no longer wanted, or would lose data.
    pub(super) fn is_superseded(&self, new: &Layout, keyspaces: &[KeyspaceDef]) -> bool {
        let old = self.completed();
        let is_to_join = |host| match self.staging.change(host) {
            Some(StagedChange::Join(_)) => true,
            Some(change) if change.ends_membership() => false,
            _ => self.replacement_target(host).is_some(),
        };
        let mut joined = new.members.iter().filter(|m| !old.contains(m.host));
        let aborted_join = joined.any(|m| !is_to_join(m.host));

        let mut departing = old.members.iter().filter(|m| !new.contains(m.host));
        let aborted_leave =
            departing.any(|m| !self.staging.change(m.host).is_some_and(StagedChange::ends_membership));

        let removed =
            self.voters().any(|host| self.staging.is_declared_dead(host) && !new.removed.contains(&host));

        let mut altered = new.altered.iter().filter(|(name, now)| old.altered.get(*name) != Some(now));
        let replication_changed = altered.any(|(name, now)| self.staging.keyspace(name) != Some(now));

        aborted_join
            || aborted_leave
            || removed
            || replication_changed
            || !self.unaccepted_loss(new, keyspaces).is_empty()
    }

    /// Checks that the staged removal or replacement of `host` leaves every range a complete replica to
    /// stream from; `resyncing` lists the nodes that are still refetching data they lost. Records on behalf
    /// of node `by` that data loss in the `accepted` keyspaces is allowed. Does nothing for other kinds of
    /// change.
    ///
    /// # Errors
    ///
    /// [`StageError::DataLoss`] with the keyspaces that were not accepted.
    pub fn check_sources(
        &mut self,
        (by, host): (HostId, HostId),
        resyncing: &[HostId],
        keyspaces: &[KeyspaceDef],
        accepted: &[String],
    ) -> Result<(), StageError> {
        if !self.staging.is_declared_dead(host) {
            return Ok(());
        }
        // Record the acceptance even if no node is known to be resynchronising: a node that is down may turn
        // out to be.
        for def in keyspaces.iter().filter(|def| accepted.contains(&def.name)) {
            self.staging_mut().accept(by, host, def, LossCause::StaleSource);
        }
        // Marking every member as removed makes `data_loss` call the filter for every range.
        let members: Vec<HostId> = self.completed().members.iter().map(|member| member.host).collect();
        let after = ChangeTarget { removed: &members, ..ChangeTarget::of(self.completed()) };
        let mut losses = data_loss(self.completed(), &after, keyspaces, |def, _, holders| {
            !holders.contains(&host) || !self.has_stale_source(def, holders, resyncing)
        });
        for loss in &mut losses {
            loss.cause = LossCause::StaleSource;
        }
        if losses.is_empty() { Ok(()) } else { Err(StageError::DataLoss(losses)) }
    }

    /// Returns the ring layout that [`Self::next_decision`] will build from the staged changes if the hosts in
    /// `live` are up. It uses the same code as that, so the preview is exact.
    pub fn preview(&self, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> LayoutPreview {
        let before = self.preview_start(keyspaces);
        let (after, blocked) =
            self.staging.apply_safe_changes(before, self.newest().version + 1, live, keyspaces);
        let after = after.map_or_else(|| Arc::clone(before), Arc::new);
        LayoutPreview { before: Arc::clone(before), after, blocked }
    }

    /// Previews the eventual result of the staged topology changes. Assumes that every node is up, except
    /// those being replaced, because a node that is down only delays a change.
    pub fn forecast(&self, keyspaces: &[KeyspaceDef]) -> LayoutPreview {
        self.preview(&self.eventually_live(), keyspaces)
    }

    /// Returns the blocked changes of [`Self::forecast`], without its costly search for the vnodes to move.
    pub fn blocked_changes(&self, keyspaces: &[KeyspaceDef]) -> Vec<BlockedChange> {
        self.staging.blocked(self.preview_start(keyspaces), &self.eventually_live(), keyspaces)
    }

    fn preview_start(&self, keyspaces: &[KeyspaceDef]) -> &Arc<Layout> {
        let newest = self.newest();
        let is_dropped = self.layout_to_stream().is_some() && self.is_superseded(newest, keyspaces);
        if is_dropped { self.completed() } else { newest }
    }

    pub(super) fn eventually_live(&self) -> BTreeSet<HostId> {
        let members = self.write_layouts().iter().flat_map(|layout| &layout.members);
        let mut live: BTreeSet<HostId> = members.map(|member| member.host).collect();
        for (host, change) in self.pending_changes() {
            match change {
                StagedChange::Replace(by) => {
                    live.remove(&host);
                    live.insert(by.host);
                }
                _ => drop(live.insert(host)),
            }
        }
        live
    }
}
