//! The receivers of the requests of repair, streaming, restores and resets.

use crate::maintenance::reset::ResetMember;
use crate::maintenance::restore::{self, RestoreCalls};
use dunlin_peers::message::ReplicaResponse;
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::reset::ResetStep;
use dunlin_peers::message::restore::RestoreRequest;
use dunlin_peers::message::stream::StreamRequest;
use dunlin_repair::streaming::source;
use dunlin_repair::{Repairer, Responder};
use dunlin_replication::replica::receivers::{ReceivedCall, RequestReceiver, Serving};
use dunlin_types::runtime::boxed;
use std::sync::Arc;

/// This node's side of the repairs and streams of its peers. All workers share it.
pub(crate) struct RepairReceiver {
    responder: Responder,
    repairer: Arc<Repairer>,
}

impl RepairReceiver {
    pub(crate) fn of(repairer: &Arc<Repairer>) -> RepairReceiver {
        RepairReceiver { responder: Responder::of(repairer), repairer: repairer.clone() }
    }
}

impl RequestReceiver<RepairRequest> for RepairReceiver {
    fn receive(self: Arc<Self>, call: ReceivedCall<'_>, request: RepairRequest) -> Serving<'_> {
        let core = call.replica.coordinator().core();
        boxed(async move { self.responder.serve(core, call.sender, request).await })
    }
}

impl RequestReceiver<StreamRequest> for RepairReceiver {
    fn receive(self: Arc<Self>, _: ReceivedCall<'_>, request: StreamRequest) -> Serving<'_> {
        boxed(async move { source::serve(&self.repairer, request).await })
    }
}

impl RequestReceiver<RestoreRequest> for RestoreCalls {
    fn receive(self: Arc<Self>, _: ReceivedCall<'_>, request: RestoreRequest) -> Serving<'_> {
        boxed(async move { Ok(ReplicaResponse::Restore(restore::serve(&self, request).await.map(Box::new))) })
    }
}

impl RequestReceiver<ResetStep> for ResetMember {
    fn receive(self: Arc<Self>, _: ReceivedCall<'_>, step: ResetStep) -> Serving<'_> {
        boxed(async move { Ok(ReplicaResponse::Reset(self.take(step).await)) })
    }
}
