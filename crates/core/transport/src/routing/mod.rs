//! Choice of the port to which each worker of a node sends its requests, over any [`Transport`].
//!
//! Each worker has a transport with a port of its own, and worker 0 has the node's main address. Callers name
//! a peer by its main address. A call on [`Lane::Request`] from worker `i` goes to
//! worker `(i + offset) mod M` of a peer that has `M` workers, so it changes threads on neither node. The
//! offset differs among nodes, so that callers with few workers do not all load the same workers of a peer.
//!
//! Such a direct route is used only while it is known to answer (`route`). Until then, on the other lanes, and to
//! a peer that announces no ports, a call goes from worker 0's transport to the peer's main address, which is
//! the only path that a firewall must allow.

mod route;

use crate::batch::{CallBatch, Incoming, Lane, serve_each};
use crate::interface::{Handler, Transport};
use crate::response::PendingResponse;
use bytes::Bytes;
use dunlin_types::runtime::{BoxFuture, SharedRuntime, TaskHandle};
use futures::channel::oneshot;
use parking_lot::RwLock;
use route::{Route, is_probe};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The routes of all workers of a node to the workers of its peers.
pub struct WorkerRoutes {
    workers: Vec<Arc<WorkerTransport>>,
}

impl WorkerRoutes {
    /// Creates the routes, initially none, over each worker's runtime and transport, starting with worker 0.
    pub fn new(workers: &[(SharedRuntime, Arc<dyn Transport>)]) -> WorkerRoutes {
        let worker = |index: usize| {
            let (runtime, own) = workers[index].clone();
            let (main_runtime, main) = workers[0].clone();
            Arc::new(WorkerTransport { index, runtime, own, main_runtime, main, routes: RwLock::default() })
        };
        WorkerRoutes { workers: (0..workers.len()).map(worker).collect() }
    }

    /// Returns for each worker the transport to use in place of its own.
    pub fn transports(&self) -> impl Iterator<Item = Arc<dyn Transport>> {
        self.workers.iter().map(|worker| Arc::clone(worker) as Arc<dyn Transport>)
    }

    /// Returns the port of each of this node's workers, for announcement to its peers.
    pub fn ports(&self) -> Vec<u16> {
        self.workers.iter().map(|worker| worker.local_addr().port()).collect()
    }

    /// Sets the peers that have direct routes. New routes start to probe, and unchanged ones keep their state.
    /// `offset` is a hash of this node's host id. Also tells each worker's transport which peers are remote.
    pub fn set_peers(&self, peers: &[PeerPorts], offset: u64) {
        for worker in &self.workers {
            worker.set_peers(peers, offset);
        }
    }

    /// Returns, by peer name, the addresses that workers of this node cannot call although the peer answers
    /// at its main address, one for each such worker.
    pub fn blocked(&self) -> BTreeMap<String, Vec<SocketAddr>> {
        let mut blocked: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
        for worker in &self.workers {
            let routes = worker.routes.read();
            for route in routes.values().map(|probed| &probed.route).filter(|route| route.is_blocked()) {
                blocked.entry(route.name.clone()).or_default().push(route.target);
            }
        }
        blocked
    }
}

/// The ports that a live peer has announced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerPorts {
    /// Node name in the peer's certificate.
    pub name: String,
    /// Main address of the peer.
    pub address: SocketAddr,
    /// Port of each of the peer's workers, on the IP address of `address`, starting with worker 0.
    pub ports: Vec<u16>,
    /// Whether the peer is in another data centre.
    pub is_remote: bool,
}

/// Transport that takes a peer's main address and chooses the endpoint and port of each call.
struct WorkerTransport {
    index: usize,
    runtime: SharedRuntime,
    own: Arc<dyn Transport>,
    main_runtime: SharedRuntime,
    main: Arc<dyn Transport>,
    /// Direct routes by the peer's main address.
    routes: RwLock<BTreeMap<SocketAddr, ProbedRoute>>,
}

/// A route with the task that monitors it, which ends when this is dropped.
struct ProbedRoute {
    route: Arc<Route>,
    task: TaskHandle,
}

impl Drop for ProbedRoute {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WorkerTransport {
    /// Returns the address of the peer's worker that this worker calls, or `None` if it needs no direct route.
    fn target(&self, peer: &PeerPorts, offset: u64) -> Option<SocketAddr> {
        let worker = offset.wrapping_add(self.index as u64).checked_rem(peer.ports.len() as u64)?;
        let mut target = peer.address;
        target.set_port(*peer.ports.get(usize::try_from(worker).ok()?)?);
        (self.index > 0 || target != peer.address).then_some(target)
    }

    /// Replaces the routes that differ from those to `peers`. Only one task may call this.
    fn set_peers(&self, peers: &[PeerPorts], offset: u64) {
        for peer in peers {
            self.own.set_remote(&peer.name, peer.is_remote);
        }
        let wanted =
            peers.iter().filter_map(|peer| Some((peer.address, (&*peer.name, self.target(peer, offset)?))));
        let wanted: BTreeMap<SocketAddr, (&str, SocketAddr)> = wanted.collect();
        let is_wanted = |address: &SocketAddr, route: &Route| {
            wanted.get(address).is_some_and(|(name, target)| *name == route.name && *target == route.target)
        };

        let mut routes = self.routes.write();
        let obsolete: Vec<_> =
            routes.extract_if(.., |address, old| !is_wanted(address, &old.route)).collect();
        let missing: Vec<_> = wanted.iter().filter(|(address, _)| !routes.contains_key(*address)).collect();
        // Tasks are aborted and spawned outside the lock, which every request takes.
        drop(routes);
        drop(obsolete);

        for (&address, &(name, target)) in missing {
            let route = Arc::new(Route::new(name.to_owned(), target));
            let probes =
                route.clone().monitor(self.runtime.clone(), self.own.clone(), self.main.clone(), address);
            let task = self.runtime.spawn("worker-port-probe", Box::pin(probes));
            self.routes.write().insert(address, ProbedRoute { route, task });
        }
    }
}

impl Transport for WorkerTransport {
    fn call(&self, to: SocketAddr, lane: Lane, mut body: Bytes, timeout: Duration) -> PendingResponse {
        if lane == Lane::Request
            && let Some(ProbedRoute { route, .. }) = self.routes.read().get(&to)
        {
            match route.call(&*self.own, body, timeout) {
                Ok(response) => return response,
                Err(unsent) => body = unsent,
            }
        }
        self.main.call(to, lane, body, timeout)
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        let main_runtime = (self.index > 0).then(|| self.main_runtime.clone());
        self.own.listen(Arc::new(WorkerPortHandler { handler, main_runtime }));
    }

    fn local_addr(&self) -> SocketAddr {
        self.own.local_addr()
    }

    fn close(&self) {
        let routes = std::mem::take(&mut *self.routes.write());
        drop(routes);
        self.own.close();
    }
}

/// Handler that answers probes, and passes all other calls on.
struct WorkerPortHandler {
    handler: Arc<dyn Handler>,
    /// Runtime of worker 0, unless this is worker 0.
    main_runtime: Option<SharedRuntime>,
}

impl Handler for WorkerPortHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        if is_probe(&incoming) {
            return Box::pin(std::future::ready(Bytes::new()));
        }
        let handler = self.handler.clone();
        let Some(main_runtime) = self.main_runtime.as_ref().filter(|_| incoming.lane != Lane::Request) else {
            return handler.handle(incoming);
        };
        // A peer that does not know the sender of a request gossips with the request's source address, which
        // can be this port. Membership and bulk transfers run on worker 0 all the same.
        let (sender, response) = oneshot::channel();
        let task = async move { drop(sender.send(handler.handle(incoming).await)) };
        drop(main_runtime.spawn("worker-port-gossip", Box::pin(task)));
        Box::pin(async move { response.await.unwrap_or_default() })
    }

    fn handle_batch(self: Arc<Self>, batch: &mut dyn CallBatch) {
        if batch.caller().lane == Lane::Request {
            self.handler.clone().handle_batch(batch);
        } else {
            serve_each(batch, |incoming| Arc::clone(&self).handle(incoming));
        }
    }
}
