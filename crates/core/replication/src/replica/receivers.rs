//! The receivers of the requests that the crates above this one serve.

use super::Replica;
use super::started::StartedRequest;
use dunlin_peers::message::paxos::{PaxosRequest, ProposeRequest};
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::reset::ResetStep;
use dunlin_peers::message::restore::RestoreRequest;
use dunlin_peers::message::stream::StreamRequest;
use dunlin_peers::message::watch::WatchMessage;
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_ring::Fence;
use dunlin_types::HostId;
use dunlin_types::runtime::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The circumstances of a request, for its receiver.
#[derive(Clone, Copy)]
pub struct ReceivedCall<'a> {
    /// The replica of the worker at which the request has arrived.
    pub replica: &'a Replica,
    /// Host id of the sender, and the ring layouts that it uses.
    pub sender: (HostId, Fence),
    /// Time for which the sender waits.
    pub timeout: Duration,
}

/// The execution of a request.
pub type Serving<'a> = BoxFuture<'a, Result<ReplicaResponse, ReplicaRejection>>;

/// Serves one kind of request.
pub trait RequestReceiver<Request>: Send + Sync {
    /// Executes a request whose tables are resolved.
    fn receive(self: Arc<Self>, call: ReceivedCall<'_>, request: Request) -> Serving<'_>;
}

/// Starts a step of Paxos, given the current view, the sender and its timeout.
pub type StartVote = fn(&Replica, &View, (HostId, Fence), PaxosRequest, Duration) -> StartedRequest;

/// One worker's receivers. Cheap to clone.
#[derive(Clone)]
pub struct Receivers {
    /// The acceptor's vote.
    pub vote: StartVote,
    /// The acceptor's closing of ballots.
    pub close_ballots: fn(ReceivedCall<'_>, Vec<PaxosRequest>) -> Serving<'_>,
    /// The proposer.
    pub propose: Arc<dyn RequestReceiver<Arc<ProposeRequest>>>,
    /// The replica's side of `WATCH`.
    pub watch: Arc<dyn RequestReceiver<WatchMessage>>,
    /// The responder of anti-entropy exchanges.
    pub repair: Arc<dyn RequestReceiver<RepairRequest>>,
    /// The source of streamed ranges.
    pub stream: Arc<dyn RequestReceiver<StreamRequest>>,
    /// The reader of this node's snapshots.
    pub restore: Arc<dyn RequestReceiver<RestoreRequest>>,
    /// This node's part in a reset of the purge horizons.
    pub reset: Arc<dyn RequestReceiver<ResetStep>>,
}
