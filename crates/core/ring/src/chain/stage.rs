//! Staging and aborting changes on a layout chain, and the checks that a change must pass to be staged.

use super::LayoutChain;
use crate::altered::ReplicationOverride;
use crate::member::{Member, MemberConflict};
use crate::staging::{StageError, StagedChange, leaves_majority};
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeSet;

impl LayoutChain {
    /// Stages a membership change for `host` on behalf of node `by`: queues it for a later ring layout.
    ///
    /// Returns `Ok(false)` if a join or replacement is already staged or in effect. Leaves and removals are
    /// staged afresh each time, so that a concurrent abort that has not seen the new request does not cancel
    /// it. The change may later become void if this chain turns out to be out of date; that is not an error.
    ///
    /// # Errors
    ///
    /// Fails if a new node's name or address is taken, a leaving or replaced host is not a member, the
    /// replacement is a member already or another one is staged, no member would remain, or an unforced
    /// removal would leave no majority.
    pub fn stage(&mut self, by: HostId, host: HostId, change: StagedChange) -> Result<bool, StageError> {
        if let StagedChange::Join(member) = &change {
            self.check_joining_node(member, None)?;
        }
        let is_node_request = matches!(change, StagedChange::Join(_) | StagedChange::Replace(_));
        if is_node_request && self.staging.pending(self.completed()).any(|(h, c)| h == host && *c == change) {
            return Ok(false);
        }

        match &change {
            StagedChange::Join(member) => {
                if !self.in_transition() && self.completed().member(host) == Some(member) {
                    return Ok(false);
                }
            }
            StagedChange::Replace(newcomer) => {
                self.check_replacement(newcomer.host, host)?;
                self.check_joining_node(newcomer, Some(host))?;
            }
            StagedChange::Leave | StagedChange::Remove | StagedChange::ForceRemove => {
                if !self.write_layouts().iter().any(|l| l.contains(host)) {
                    if change == StagedChange::Leave {
                        return Err(StageError::NotMember(host));
                    }
                    // Not a member yet: stage the removal anyway, to stop the host from joining.
                    self.staging_mut().set(by, host, change);
                    return Ok(true);
                }
                self.check_member_remains_without(host)?;
            }
        }

        if change == StagedChange::Remove {
            self.check_majority_without(host)?;
        }
        self.staging_mut().set(by, host, change);
        Ok(true)
    }

    /// Checks that a member remains once `host`, and those that are already staged to depart, have gone.
    fn check_member_remains_without(&self, host: HostId) -> Result<(), StageError> {
        let departing: BTreeSet<HostId> = self
            .staging
            .pending(self.completed())
            .filter(|(_, c)| c.ends_membership())
            .map(|(h, _)| h)
            .chain([host])
            .collect();
        if self.completed().members.iter().all(|m| departing.contains(&m.host)) {
            return Err(StageError::LastMember(host));
        }
        Ok(())
    }

    /// Stages a new replication setting for a keyspace on behalf of node `by`. Requesting the current setting
    /// cancels any pending change instead. Returns `false` if nothing changed.
    pub fn stage_keyspace(&mut self, by: HostId, def: &KeyspaceDef, wanted: Replication) -> bool {
        if *self.completed().replication_of(def) == wanted {
            return self.abort_keyspace(&def.name);
        }
        let change = ReplicationOverride { id: def.id, replication: wanted };
        self.staging_mut().set_keyspace(by, &def.name, change);
        true
    }

    /// Cancels a keyspace's pending replication change, even if a proposed ring layout already includes it
    /// (see [`Self::abort`]). Returns `false` if none is pending.
    pub fn abort_keyspace(&mut self, name: &str) -> bool {
        let is_pending = self.pending_keyspaces().any(|(pending, _)| pending == name);
        if is_pending {
            self.staging_mut().cancel_keyspace(name);
        }
        is_pending
    }

    /// Checks that `newcomer` may replace the member `dead`, regardless of whether that member is currently
    /// down.
    ///
    /// # Errors
    ///
    /// Fails if `dead` is not a member, `newcomer` is already a member, another node is already replacing
    /// `dead`, or no majority would remain.
    pub fn check_replacement(&self, newcomer: HostId, dead: HostId) -> Result<(), StageError> {
        if !self.completed().contains(dead) {
            return Err(StageError::NotMember(dead));
        }
        if self.completed().contains(newcomer) {
            return Err(StageError::IsMember(newcomer));
        }
        match self.pending_changes().find(|(host, _)| *host == dead) {
            Some((_, StagedChange::Replace(Member { host, name, .. }))) if *host != newcomer => {
                Err(StageError::BeingReplaced { dead, name: name.clone(), by: *host })
            }
            _ => self.check_majority_without(dead),
        }
    }

    /// Checks that a majority of the current members remains if `host` is removed in addition to the pending
    /// removals.
    ///
    /// # Errors
    ///
    /// Returns [`StageError::NoMajority`] otherwise.
    pub fn check_majority_without(&self, host: HostId) -> Result<(), StageError> {
        let pending_removals =
            self.staging.pending(self.completed()).filter(|(h, c)| c.declares_dead() && *h != host);
        let removed: Vec<HostId> = pending_removals.map(|(h, _)| h).chain([host]).collect();
        if leaves_majority(self.completed(), &removed) {
            Ok(())
        } else {
            Err(StageError::NoMajority { removed: removed.len(), members: self.completed().members.len() })
        }
    }

    /// Fails if a new node's name or address is used by a member other than the one it replaces. A
    /// replacement's address is checked only when the candidate is built, because that check depends on which
    /// nodes are up.
    fn check_joining_node(&self, newcomer: &Member, replaced: Option<HostId>) -> Result<(), StageError> {
        if self.write_layouts().iter().any(|layout| layout.contains(newcomer.host)) {
            return Ok(());
        }
        let members = self.write_layouts().iter().flat_map(|layout| &layout.members);
        let mut others = members.filter(|member| Some(member.host) != replaced);
        let counts = |shared: &MemberConflict| *shared == MemberConflict::Name || replaced.is_none();
        let taken = others.find_map(|m| Some((self.staging.conflict(newcomer, m).filter(counts)?, m)));
        let Some((shared, Member { host, name, .. })) = taken else { return Ok(()) };
        let host = *host;
        let name = name.clone();
        Err(match shared {
            MemberConflict::Name => StageError::NameTaken { name, host },
            MemberConflict::Address => StageError::AddressTaken { address: newcomer.internode, name, host },
        })
    }

    /// Cancels every staged membership change for `host` that this node has seen, even if a proposed ring
    /// layout already includes it. That layout is then dropped, unless reads switch to it first.
    ///
    /// # Errors
    ///
    /// Returns [`StageError::NothingStaged`] if no change is pending for `host`.
    pub fn abort(&mut self, host: HostId) -> Result<(), StageError> {
        if !self.staging.pending(self.completed()).any(|(h, _)| h == host) {
            return Err(StageError::NothingStaged(host));
        }
        self.staging_mut().cancel(host);
        Ok(())
    }
}
