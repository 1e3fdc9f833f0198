//! The Paxos table of a table: the call to its acceptors, and the conditions under which its state may be used.
//!
//! Paxos state consists of ordinary records, so transfer, handover, repair and resynchronisation move it like any
//! other data (`design/decisions/paxos.md`).

use crate::core::ReplicationCore;
use crate::message::paxos::{PaxosAction, PaxosRequest, PaxosResponse};
use crate::message::{ReplicaResponse, RequestRef};
use crate::quorum::calls::{Call, CallResult};
use crate::replica::store::StoreError;
use crate::view::View;
use bytes::Bytes;
use dunlin_types::{Micros, TableId, Token, TokenRange};
use std::future::Ready;

impl Call for PaxosRequest {
    type Reply = PaxosResponse;
    /// Unused: a proposer stores its own vote before it sends the request (invariant P3).
    type Local = Ready<CallResult<PaxosResponse>>;

    fn encode(&self, view: &View) -> Bytes {
        RequestRef::Paxos(self).encode(view.me, view.fence)
    }

    fn decode(response: ReplicaResponse) -> Option<PaxosResponse> {
        if let ReplicaResponse::Paxos(response) = response { Some(*response) } else { None }
    }

    fn is_relayed(&self) -> bool {
        matches!(&self.action, PaxosAction::Accept { proposal, .. } if proposal.summary().has_changes())
    }
}

/// Checks that the local replica may act as an acceptor for a token.
///
/// # Errors
///
/// Fails if it has lost rows or Paxos state there, and has not been resynchronised yet.
pub fn check_may_vote(core: &ReplicationCore, base: TableId, token: Token) -> Result<(), StoreError> {
    let range = TokenRange::single(token);
    [base, base.paxos()].into_iter().try_for_each(|table| core.local.store.check_readable(table, range))
}

/// Returns the time up to which ballots must be rejected for a token, because higher promises may have been
/// purged. It rises before anything is purged, so it must be read after the register.
pub fn ballot_floor(core: &ReplicationCore, base: TableId, token: Token) -> Micros {
    purge_floor(core, base.paxos(), token)
}

/// Returns the highest purge horizon that this replica has ever had for a token.
pub fn purge_floor(core: &ReplicationCore, table: TableId, token: Token) -> Micros {
    let view = core.views.peek();
    let vnode = view.newest_layout().map(|layout| layout.range_of(layout.vnode_of(token)));
    vnode.map_or(Micros(0), |vnode| core.ranges.floor(table, vnode))
}
