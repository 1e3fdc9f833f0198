//! Record of the writes that nodes forward to a coordinating replica, for the checker of liveness.

use super::{RecordedForward, SimCluster};
use crate::oracle::ForwardedWrite;
use bytes::Bytes;
use dunlin_peers::message::{Envelope, ReplicaRequest};
use dunlin_transport::{Handler, Lane, PendingResponse, Transport};
use dunlin_types::Key;
use dunlin_types::time::Nanos;
use futures::FutureExt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

impl SimCluster {
    /// Wraps a transport of machine `sender` to record its forwarded writes, if the run checks liveness.
    pub(super) fn record_forwards(
        self: &Arc<Self>,
        sender: u32,
        inner: Arc<dyn Transport>,
    ) -> Arc<dyn Transport> {
        if !self.options.checks_liveness {
            return inner;
        }
        Arc::new(RecordingTransport { cluster: Arc::downgrade(self), sender, inner })
    }

    /// Returns the writes of `key` that machine `sender` has forwarded at or after `since`, for any client.
    pub(crate) fn forwards_since(&self, since: Nanos, sender: u32, key: &Key) -> Vec<ForwardedWrite> {
        let forwards = self.forwards.lock();
        forwards
            .iter()
            .filter(|forward| forward.write.sent >= since && forward.sender == sender && forward.key == *key)
            .map(|forward| forward.write)
            .collect()
    }
}

struct RecordingTransport {
    cluster: Weak<SimCluster>,
    sender: u32,
    inner: Arc<dyn Transport>,
}

impl RecordingTransport {
    /// Records a request if it is a forwarded write, and returns its position in the record.
    fn record(&self, to: SocketAddr, body: &Bytes) -> Option<usize> {
        let ReplicaRequest::Coordinate(write, ..) = Envelope::decode(body).ok()?.request else { return None };
        let key = write.rows.first()?.key.clone();
        let cluster = self.cluster.upgrade()?;
        let replica = (0..cluster.len()).find(|machine| cluster.address(*machine).ip() == to.ip())?;
        let write = ForwardedWrite { replica, sent: cluster.world.now(), took: None };

        let mut forwards = cluster.forwards.lock();
        forwards.push(RecordedForward { sender: self.sender, key, write });
        Some(forwards.len() - 1)
    }
}

impl Transport for RecordingTransport {
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        let position = if lane == Lane::Request { self.record(to, &body) } else { None };
        let call = self.inner.call(to, lane, body, timeout);
        let Some(position) = position else { return call };

        let cluster = self.cluster.clone();
        PendingResponse::new(call.inspect(move |_| {
            let Some(cluster) = cluster.upgrade() else { return };
            let write = &mut cluster.forwards.lock()[position].write;
            write.took = Some(cluster.world.now() - write.sent);
        }))
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        self.inner.listen(handler);
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn close(&self) {
        self.inner.close();
    }
}
