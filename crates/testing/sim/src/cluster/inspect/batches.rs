//! Passes internode calls to a node in batches, as QUIC does with those of one read, and checks the node's concurrency
//! limit. The simulated network delivers each call by itself, so one is sometimes held back for others to join it.

use crate::cluster::SimCluster;
use bytes::Bytes;
use dunlin_transport::batch::{BatchedCall, CallBatch, CallId, CallResponses, Caller};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Longest time for which a call waits for others to join its batch, in microseconds.
const GATHER_US: u64 = 10_000;
/// Odds that a call waits for others, in a run that forces rare paths.
const GATHER_ONE_IN: u64 = 8;

/// A call with the channel for its response.
type HeldCall = (Incoming, oneshot::Sender<Bytes>);
/// The channels for the responses of a batch, by call id.
type Responders = Arc<Mutex<BTreeMap<CallId, oneshot::Sender<Bytes>>>>;

/// A worker's handler that passes calls on in batches.
pub(in crate::cluster) struct BatchingHandler {
    cluster: Weak<SimCluster>,
    machine: u32,
    runtime: SharedRuntime,
    inner: Arc<dyn Handler>,
    /// Number of calls that did not end at once, on all workers of the node. They are cancelled only when the
    /// process ends.
    in_progress: Arc<AtomicUsize>,
    /// The batches that are being gathered on the request lane, by sender.
    open: Mutex<BTreeMap<SocketAddr, Vec<HeldCall>>>,
}

impl BatchingHandler {
    /// Wraps the handler of the worker that has this runtime.
    pub fn wrap(
        (cluster, machine): (Weak<SimCluster>, u32),
        runtime: SharedRuntime,
        in_progress: Arc<AtomicUsize>,
        inner: Arc<dyn Handler>,
    ) -> Arc<dyn Handler> {
        Arc::new(BatchingHandler { cluster, machine, runtime, inner, in_progress, open: Mutex::default() })
    }

    /// Adds a call to its sender's batch, which it serves unless that is being gathered.
    async fn add(&self, call: HeldCall) {
        let sender = call.0.peer_addr;
        if call.0.lane != Lane::Request {
            return self.serve(vec![call]);
        }
        if let Some(batch) = self.open.lock().get_mut(&sender) {
            return batch.push(call);
        }
        let may_wait = self.cluster.upgrade().is_some_and(|cluster| cluster.options.buggify);
        if !may_wait || self.runtime.below(GATHER_ONE_IN) > 0 {
            return self.serve(vec![call]);
        }

        self.open.lock().insert(sender, vec![call]);
        self.runtime.sleep(Duration::from_micros(self.runtime.below(GATHER_US))).await;
        let batch = self.open.lock().remove(&sender).expect("only its first call ends a batch");
        if batch.len() > 1 {
            self.runtime.event("batch_of_calls", batch.len() as u64, 0);
        }
        self.serve(batch);
    }

    fn serve(&self, held: Vec<HeldCall>) {
        let caller = held[0].0.clone().into_batched(0).0;
        let mut batch =
            SimBatch { handler: self, caller, calls: VecDeque::new(), responders: Arc::default() };
        for ((call, responder), id) in held.into_iter().zip(0..) {
            batch.calls.push_back(call.into_batched(id).1);
            batch.responders.lock().insert(id, responder);
        }
        self.inner.clone().handle_batch(&mut batch);
        assert!(batch.calls.is_empty(), "a handler takes all calls of a batch");
    }
}

impl Handler for BatchingHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        if incoming.lane == Lane::Gossip {
            return self.inner.clone().handle(incoming);
        }
        Box::pin(async move {
            let (responder, response) = oneshot::channel();
            self.add((incoming, responder)).await;
            match response.await {
                Ok(response) => response,
                // The process is ending.
                Err(oneshot::Canceled) => std::future::pending().await,
            }
        })
    }
}

struct SimBatch<'a> {
    handler: &'a BatchingHandler,
    caller: Caller,
    calls: VecDeque<BatchedCall>,
    responders: Responders,
}

fn send_response(responders: &Responders, id: CallId, body: Bytes) {
    let responder = responders.lock().remove(&id).expect("a handler responds once to each call");
    drop(responder.send(body));
}

impl CallBatch for SimBatch<'_> {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn next_call(&mut self) -> Option<BatchedCall> {
        self.calls.pop_front()
    }

    fn respond(&mut self, id: CallId, body: Bytes) {
        send_response(&self.responders, id, body);
    }

    fn respond_later(&mut self, calls: usize, responses: BoxFuture<'static, CallResponses>) {
        let BatchingHandler { cluster, machine, runtime, in_progress, .. } = self.handler;
        let count = in_progress.fetch_add(calls, Ordering::Relaxed) + calls;
        if let Some(cluster) = cluster.upgrade()
            && let Some(running) = cluster.running(*machine)
        {
            let max = cluster.options.internode_requests;
            cluster.check_limit(&running.node, "internode requests in progress", count, max);
        }

        let (in_progress, responders) = (in_progress.clone(), self.responders.clone());
        let finish = async move {
            let responses = responses.await;
            assert_eq!(responses.len(), calls, "a handler responds to as many calls as it has announced");
            in_progress.fetch_sub(calls, Ordering::Relaxed);
            for (id, body) in responses {
                send_response(&responders, id, body);
            }
        };
        drop(runtime.spawn("call handler", Box::pin(finish)));
    }
}
