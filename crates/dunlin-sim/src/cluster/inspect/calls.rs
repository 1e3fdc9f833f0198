//! What a node does with the calls of others: it serves none under a retired layout, and only so many at a time.

use crate::cluster::Cluster;
use crate::oracle::Rule;
use bytes::Bytes;
use dunlin_replication::message::{Envelope, MergeReason, Request, Response};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::BoxFuture;
use futures::future::poll_immediate;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The handler of the node on a machine, looked over its shoulder.
pub(in crate::cluster) fn watched(
    cluster: Weak<Cluster>,
    machine: u32,
    inner: Arc<dyn Handler>,
) -> Arc<dyn Handler> {
    Arc::new(Watched { cluster, machine, inner, at_work: AtomicUsize::new(0) })
}

struct Watched {
    cluster: Weak<Cluster>,
    machine: u32,
    inner: Arc<dyn Handler>,
    /// Calls that were taken up and not answered at once. They end early only with the process.
    at_work: AtomicUsize,
}

impl Handler for Watched {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        match self.cluster.upgrade().filter(|_| incoming.lane != Lane::Gossip) {
            Some(cluster) => Box::pin(async move { self.serve(&cluster, incoming).await }),
            None => self.inner.clone().handle(incoming),
        }
    }
}

impl Watched {
    async fn serve(&self, cluster: &Cluster, incoming: Incoming) -> Bytes {
        let Some(running) = cluster.running(self.machine) else {
            return self.inner.clone().handle(incoming).await;
        };
        let complete = cluster.layouts.lock().complete_at(running.node.host());
        let retired = made_under(&incoming.body).filter(|version| Some(*version) < complete);
        let mut answer = self.inner.clone().handle(incoming);
        let answer = match poll_immediate(&mut answer).await {
            Some(answer) => answer,
            None => {
                let at_work = self.at_work.fetch_add(1, Ordering::Relaxed) + 1;
                cluster.bound(
                    &running.node,
                    "requests of other nodes",
                    at_work,
                    cluster.options.internode_requests,
                );
                let answer = answer.await;
                self.at_work.fetch_sub(1, Ordering::Relaxed);
                answer
            }
        };
        if let Some(version) = retired {
            cluster.world.note("request under a retired layout", &[]);
            if !matches!(Response::decode(&answer), Ok(Response::Refused(_))) {
                let name = &running.node.config.node.name;
                cluster.violate(
                    Rule::ServedRetired,
                    format!("{name} serves under the retired layout {version}"),
                );
            }
        }
        answer
    }
}

/// The version of the layout that a client's read goes by, or of the newest that its write goes to.
fn made_under(body: &Bytes) -> Option<u64> {
    let Envelope { fence, request, .. } = Envelope::decode(body).ok()?;
    match request {
        Request::Read(_) | Request::Scan(_) => Some(fence.read),
        Request::Merge(merge) if merge.reason == MergeReason::Write => Some(fence.newest.version),
        Request::Coordinate(_) => Some(fence.newest.version),
        _ => None,
    }
}
