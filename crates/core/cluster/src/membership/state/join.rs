//! Join requests: a node asks to become a member, either as an additional node or as the replacement of a
//! dead one.
//!
//! Existing members check the request first, when they admit the new node, because they know which nodes are
//! up. The request is then part of the first layout chain that the new node persists, so it resumes after any
//! restart.

use super::MembershipState;
use super::join_request::{JoinMode, LEFT};
use crate::error::ExchangeError;
use dunlin_ring::{LayoutChain, StageError, StagedChange};
use dunlin_types::HostId;
use std::net::SocketAddr;

impl MembershipState {
    /// Checks that a new node at address `at` may replace the member `named`, and returns that member's host
    /// id, or `None` if this node has no cluster or the newcomer is already a member. The error is a message
    /// for the operator.
    pub(crate) fn check_replacement(
        &self,
        named: &str,
        newcomer: HostId,
        at: SocketAddr,
    ) -> Result<Option<HostId>, ExchangeError> {
        let Some(chain) = &self.chain else { return Ok(None) };
        // The replacement is complete, and the node was then rolled back.
        if chain.completed().contains(newcomer) {
            return Ok(None);
        }
        let dead = find_member(chain, named)?;
        chain.check_replacement(newcomer, dead)?;
        // If the new node has the old node's address, the old node cannot still be running there.
        if self.gossip.is_up(dead) && self.address(dead) != Some(at) {
            let name = self.name(dead);
            return ExchangeError::conflict(format!(
                "{name} is up, and only a dead node can be replaced: stop it first, or run `nodetool \
                 decommission` on it"
            ));
        }
        Ok(Some(dead))
    }

    /// If this node was started to replace a dead member, stages that replacement in `chain`, the first ring
    /// state that it receives from the cluster.
    pub(crate) fn stage_replacement(&self, chain: &mut LayoutChain) -> Result<(), StageError> {
        if let Some(named) =
            self.join_request.mode.replaces().filter(|_| !chain.completed().contains(self.me()))
        {
            let dead = find_member(chain, named)?;
            chain.stage(self.me(), dead, StagedChange::Replace(self.member.clone()))?;
        }
        Ok(())
    }

    /// Requests this node's join, its replacement of a dead member, or an update of its addresses, location
    /// or weight, unless the ring already matches. An aborted request is not repeated until the next startup.
    pub(crate) fn stage_join_request(&mut self) {
        let me = self.me();
        let Some(chain) = &mut self.draft else { return };
        let change = chain.staging().change(me);

        if chain.completed().member(me) == Some(&self.member) {
            self.join_request.error = None;
            // The configuration was reverted before the change that it had requested took effect.
            if matches!(change, Some(StagedChange::Join(staged)) if *staged != self.member) {
                let _ = chain.abort(me);
            }
            return;
        }

        if change.is_some_and(StagedChange::ends_membership) {
            // A node that left or was removed can rejoin only under a new host id.
            if !chain.newest().contains(me) && !chain.completed().contains(me) && !self.join_request.has_left
            {
                self.join_request.has_left = true;
                tracing::warn!("this node is no longer a member: {LEFT}");
            }
            return;
        }

        let staged = member_to_replace(chain, me, &self.join_request.mode).and_then(|replaced| {
            let request = match replaced {
                Some(_) => StagedChange::Replace(self.member.clone()),
                None => StagedChange::Join(self.member.clone()),
            };
            let host = replaced.unwrap_or(me);
            match chain.staging().change(host) {
                None if self.join_request.staged_for == Some(host) => Err(StageError::Aborted),
                _ => chain.stage(me, host, request).map(|_| host),
            }
        });

        // Count the request as staged only after syncing layouts with a peer: an abort from before this
        // startup may not have arrived yet.
        if let Ok(host) = staged
            && !(self.startup_sync.layouts.is_empty() && self.startup_sync.layouts_unsaved.is_empty())
        {
            self.join_request.staged_for = Some(host);
        }

        // The request is repeated at every change of the state, so only a new reason is logged.
        let error = staged.err();
        if let Some(reason) = &error
            && self.join_request.error != error
        {
            tracing::error!(%reason, "this node cannot join the cluster");
        }
        self.join_request.error = error;
    }
}

/// Finds a member of the last completed ring layout by name or host id.
fn find_member(chain: &LayoutChain, named: &str) -> Result<HostId, StageError> {
    let mut members = chain.completed().members.iter();
    let found = members.find(|member| member.name == named || member.host.to_string() == named);
    found.map(|member| member.host).ok_or_else(|| StageError::NoSuchMember(named.to_owned()))
}

/// Returns the dead member that node `me` is to replace, or `None` if it joins normally or is already a
/// member.
fn member_to_replace(chain: &LayoutChain, me: HostId, mode: &JoinMode) -> Result<Option<HostId>, StageError> {
    match (chain.replacement_target(me), mode.replaces()) {
        _ if chain.completed().contains(me) => Ok(None),
        (None, Some(named)) => find_member(chain, named).map(Some),
        (place, _) => Ok(place),
    }
}
