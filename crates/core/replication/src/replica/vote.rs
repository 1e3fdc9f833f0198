//! The checks by which a replica admits a step of Paxos, and repeats before its vote may count (invariant P2).

use crate::checks::{check_read, check_write, is_witness};
use crate::paxos_table::check_may_vote;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::paxos::{PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_ring::Fence;
use dunlin_types::paxos::Ballot;
use dunlin_types::{HostId, NotReadyReason, TableId, Token};

/// The conditions under which a step of an acceptor was admitted.
#[derive(Clone, Copy)]
pub struct VoteAdmission {
    sender: (HostId, Fence),
    /// Base table.
    table: TableId,
    token: Token,
    /// This node's layouts at that time.
    checked: Fence,
    is_withheld: bool,
}

impl VoteAdmission {
    /// Admits a request. `view` must be the current one.
    ///
    /// # Errors
    ///
    /// Fails if the request is malformed or outdated, or this replica may not vote on the token.
    #[inline]
    pub fn new(
        core: &ReplicationCore,
        view: &View,
        sender: (HostId, Fence),
        PaxosRequest { at, reads, .. }: &PaxosRequest,
    ) -> Result<VoteAdmission, ReplicaRejection> {
        // Invariant L8: a lone node may have been rolled back, and have forgotten its votes.
        if view.is_lone {
            return Err(ReplicaRejection::NotServing(NotReadyReason::Starting));
        }
        if !reads.is_valid() {
            return Err(ReplicaRejection::Malformed);
        }
        let mut admission = VoteAdmission {
            sender,
            table: at.table,
            token: at.token,
            checked: view.fence,
            is_withheld: false,
        };
        admission.check_layouts(core, view)?;
        admission.check_data(core)?;
        Ok(admission)
    }

    /// Repeats the checks after a wait. `view` must have been loaded after it.
    ///
    /// # Errors
    ///
    /// Fails if the layouts or the lost ranges no longer allow the vote.
    #[inline]
    pub fn renew(&mut self, core: &ReplicationCore, view: &View) -> Result<(), ReplicaRejection> {
        if view.fence != self.checked {
            self.check_layouts(core, view)?;
        }
        self.check_data(core)
    }

    /// Returns whether this node is a witness whose state, rows and receipts must not be used (invariant L9).
    #[inline]
    pub fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    /// Checks the step as both a write and a read.
    fn check_layouts(&self, core: &ReplicationCore, view: &View) -> Result<(), ReplicaRejection> {
        check_write(core, view, self.sender, self.table.paxos(), self.token)?;
        check_read(core, view, self.sender, self.table, &[self.token])
    }

    /// Fails if this node may not serve its data, unless it is a witness in a newer layout, which then votes without
    /// that. An older one may still serve reads elsewhere.
    fn check_data(&mut self, core: &ReplicationCore) -> Result<(), ReplicaRejection> {
        let VoteAdmission { sender: (_, sender), table, token, .. } = *self;
        let Err(error) = check_may_vote(core, table, token) else { return Ok(()) };
        let view = core.views.peek();
        if sender.read >= view.fence.newest.version || !is_witness(&view, sender, table, token) {
            return Err(error.into());
        }
        self.is_withheld = true;
        Ok(())
    }
}

/// The vote on a proposal without reads, whose writes are applied but may not be durable.
pub struct AppliedVote {
    /// The conditions under which the step was admitted.
    pub admission: VoteAdmission,
    /// The ballot that the proposer must exceed, if the proposal was not accepted.
    pub preempted_by: Option<Ballot>,
}

impl AppliedVote {
    /// Returns the response, once the writes are durable. `view` must have been loaded after them.
    pub(super) fn response(
        &self,
        core: &ReplicationCore,
        view: &View,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        let AppliedVote { mut admission, preempted_by } = *self;
        admission.renew(core, view)?;
        let granted = || PaxosResponse::Granted(PaxosVote::default());
        Ok(ReplicaResponse::Paxos(Box::new(preempted_by.map_or_else(granted, PaxosResponse::Preempted))))
    }
}
