//! [`SimTransport`]: the transport trait implemented on the simulated network.

use super::link::{IDLE_TIMEOUT, LinkState};
use super::{Network, SimCall, unreachable};
use crate::executor::{MachineId, SimWorld};
use bytes::Bytes;
use dunlin_transport::{
    CallOutcome, Handler, Incoming, Lane, PendingResponse, ResponseSlots, TaggedObserver, Transport,
    TransportError,
};
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::time::{MILLISECOND, Nanos};
use futures::future::{Either, FutureExt, select};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum number of calls in flight per peer and lane (traffic class).
const CALLS_MAX: usize = 4096;

/// Transport of one worker of a node on the simulated network.
pub struct SimTransport {
    shared: Arc<SimTransportState>,
}

struct SimTransportState {
    world: Arc<SimWorld>,
    network: Arc<Network>,
    host: MachineId,
    process: u32,
    worker: usize,
    name: Arc<str>,
    addr: SocketAddr,
    closed: AtomicBool,
    closing: Notify,
    in_flight: Mutex<BTreeMap<(SocketAddr, Lane), usize>>,
}

impl SimTransport {
    /// Binds the transport of a process's main worker to an address; `None` if the address is in use.
    pub fn bind(
        world: &Arc<SimWorld>,
        network: &Arc<Network>,
        host: MachineId,
        process: u32,
        name: &str,
        addr: SocketAddr,
    ) -> Option<Arc<SimTransport>> {
        SimTransport::bind_port(world, network, host, process, 0, name, addr)
    }

    /// Binds the transport of another worker of the same process, to the port that is `worker` above this
    /// transport's; `None` if the address is in use.
    pub fn bind_worker(&self, worker: usize) -> Option<Arc<SimTransport>> {
        let SimTransportState { world, network, host, process, name, addr, .. } = &*self.shared;
        let addr = SocketAddr::new(addr.ip(), addr.port().checked_add(u16::try_from(worker).ok()?)?);
        SimTransport::bind_port(world, network, *host, *process, worker, name, addr)
    }

    fn bind_port(
        world: &Arc<SimWorld>,
        network: &Arc<Network>,
        host: MachineId,
        process: u32,
        worker: usize,
        name: &str,
        addr: SocketAddr,
    ) -> Option<Arc<SimTransport>> {
        network.bind(addr, host, process, worker)?;
        let shared = SimTransportState {
            world: world.clone(),
            network: network.clone(),
            host,
            process,
            worker,
            name: Arc::from(name),
            addr,
            closed: AtomicBool::new(false),
            closing: Notify::new(),
            in_flight: Mutex::default(),
        };
        Some(Arc::new(SimTransport { shared: Arc::new(shared) }))
    }
}

impl Transport for SimTransport {
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        let shared = self.shared.clone();
        let call = Mutex::new(Some(boxed(shared.clone().call(to, lane, body, timeout))));
        PendingResponse::in_slot(Arc::new(SimSlot { shared, call }), 0)
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        self.shared.network.listen(self.shared.addr, handler);
    }

    fn local_addr(&self) -> SocketAddr {
        self.shared.addr
    }

    fn close(&self) {
        self.shared.closed.store(true, Ordering::Relaxed);
        self.shared.network.unbind(self.shared.addr, self.shared.process);
        self.shared.closing.notify_waiters();
    }
}

/// The slot of one call. As with QUIC, its outcome can be passed to an observer.
struct SimSlot {
    shared: Arc<SimTransportState>,
    /// `None` once the caller has abandoned it.
    call: Mutex<Option<BoxFuture<'static, CallOutcome>>>,
}

impl ResponseSlots for SimSlot {
    fn poll_outcome(&self, _: u64, context: &mut Context<'_>) -> Poll<CallOutcome> {
        self.call.lock().as_mut().expect("an abandoned call has no caller").as_mut().poll(context)
    }

    fn abandon(&self, _: u64, observer: Option<TaggedObserver>) {
        let call = self.call.lock().take();
        let Some((mut call, (observer, tag))) = call.zip(observer) else { return };
        if let Some(outcome) = call.as_mut().now_or_never() {
            return observer.call_ended(tag, outcome);
        }

        let SimTransportState { world, host, process, worker, .. } = &*self.shared;
        if world.is_running(*host, *process) {
            let observe = async move { observer.call_ended(tag, call.await) };
            world.spawn_on_worker(*host, *worker, "call observer", boxed(observe));
        }
    }
}

impl SimTransportState {
    async fn call(
        self: Arc<Self>,
        to: SocketAddr,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(TransportError::TooLarge { bytes: body.len() });
        }
        // Subscribe before checking `closed`, so that a close cannot be missed.
        let closing = self.closing.notified();
        // A process that is about to exit at the end of this poll must not send anything.
        if self.closed.load(Ordering::Relaxed) || !self.world.is_running(self.host, self.process) {
            return Err(unreachable("closed"));
        }
        let _in_flight = InFlight::enter(&self, (to, lane))?;
        let incoming = Incoming { peer_name: self.name.clone(), peer_addr: self.addr, lane, timeout, body };
        let link = self.network.link_state(to, &incoming);
        let delay_min = if let LinkState::Slow(ms) = link { ms * MILLISECOND } else { 0 };
        let call = SimCall { from: self.host, from_worker: self.worker, to, incoming, delay_min };
        let response = match link {
            LinkState::Up | LinkState::Slow(_) => Either::Left(self.network.call(call)),
            LinkState::RequestLost => Either::Right(std::future::pending()),
            LinkState::ResponseLost => {
                drop(self.network.call(call));
                Either::Right(std::future::pending())
            }
            LinkState::Unreachable => return Err(unreachable("the link is cut")),
        };
        let nanos = Nanos::try_from(timeout.as_nanos()).unwrap_or(Nanos::MAX);
        // QUIC loses a message only together with its connection, and bulk calls rely on that instead of a timeout.
        let is_lost = matches!(response, Either::Right(_));
        let nanos = if is_lost && lane == Lane::Bulk { nanos.min(IDLE_TIMEOUT) } else { nanos };
        let deadline = self.world.sleep_on(self.host, nanos);
        match select(select(response, deadline), std::pin::pin!(closing)).await {
            Either::Left((Either::Left((response, _)), _)) => response.unwrap_or(Err(TransportError::Broken)),
            Either::Left((Either::Right(_), _)) => Err(TransportError::Timeout),
            Either::Right(_) => Err(TransportError::Broken),
        }
    }
}

/// Guard that counts a call as in flight until it is dropped.
struct InFlight {
    shared: Arc<SimTransportState>,
    lane: (SocketAddr, Lane),
}

impl InFlight {
    fn enter(shared: &Arc<SimTransportState>, lane: (SocketAddr, Lane)) -> Result<InFlight, TransportError> {
        let mut counts = shared.in_flight.lock();
        let count = counts.entry(lane).or_default();
        if *count >= CALLS_MAX {
            return Err(TransportError::Overloaded);
        }
        *count += 1;
        drop(counts);
        Ok(InFlight { shared: shared.clone(), lane })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(count) = self.shared.in_flight.lock().get_mut(&self.lane) {
            *count -= 1;
        }
    }
}
