//! A direct route from one worker to one worker of a peer, and the probes that decide whether it is used.
//!
//! A route is used from the moment that it answers a probe. Responses to calls keep it in use without further
//! probes. It is left as soon as a whole check interval has calls but no response, until it answers again.

use crate::batch::{Incoming, Lane};
use crate::interface::Transport;
use crate::response::PendingResponse;
use bytes::Bytes;
use dunlin_types::Backoff;
use dunlin_types::runtime::SharedRuntime;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Interval between checks for responses. A route that starts to drop packets is left within two of them.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of intervals without calls after which a route is probed, which also keeps its connection open.
const IDLE_CHECKS: u32 = 20;
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed probe.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(4) };
/// Number of probes that must fail in a row, while the peer's main address answers, for a route to be
/// reported as blocked. Fewer can fail because the peer restarts or is busy.
const FAILURES_UNTIL_BLOCKED: u32 = 4;

/// Returns whether a call is a probe: an empty message on the gossip lane, which gets an empty response.
pub(super) fn is_probe(incoming: &Incoming) -> bool {
    incoming.lane == Lane::Gossip && incoming.body.is_empty()
}

/// A worker's direct route to one peer. The flags only select among paths that are all correct, so they need
/// no ordering.
pub(super) struct Route {
    /// Node name of the peer.
    pub(super) name: String,
    /// Address of the peer's worker.
    pub(super) target: SocketAddr,
    is_in_use: AtomicBool,
    is_blocked: AtomicBool,
    /// Whether a call was sent since the last check.
    has_call: AtomicBool,
    /// Whether a response arrived since the last check.
    has_response: AtomicBool,
}

impl Route {
    /// Creates a route that is not used until it has answered a probe.
    pub(super) fn new(name: String, target: SocketAddr) -> Route {
        let [is_in_use, is_blocked, has_call, has_response] = [false; 4].map(AtomicBool::new);
        Route { name, target, is_in_use, is_blocked, has_call, has_response }
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    /// Sends a request from `own` over this route.
    ///
    /// # Errors
    ///
    /// Returns `body`, unsent, if the route is not in use or has lost its connection.
    pub(super) fn call(
        self: &Arc<Self>,
        own: &dyn Transport,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PendingResponse, Bytes> {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return Err(body);
        }
        self.has_call.store(true, Ordering::Relaxed);
        let response = own.call_connected(self.target, &self.name, Lane::Request, body, timeout)?;
        // One response in each interval is proof enough, so most calls need no second future.
        if self.has_response.load(Ordering::Relaxed) {
            return Ok(response);
        }
        let route = self.clone();
        Ok(PendingResponse::new(async move {
            response.await.inspect(|_| route.has_response.store(true, Ordering::Relaxed))
        }))
    }

    /// Decides whether the route from `own` is used, until the task is aborted. After a failed probe it also
    /// probes the peer's main `address` from `main`, to tell a blocked port from an unreachable peer.
    pub(super) async fn monitor(
        self: Arc<Self>,
        runtime: SharedRuntime,
        own: Arc<dyn Transport>,
        main: Arc<dyn Transport>,
        address: SocketAddr,
    ) {
        let event = |kind| runtime.event(kind, own.local_addr().port().into(), self.target.port().into());
        // Failed probes in a row, and the last ones among them after which the main address answered.
        let mut failures = 0_u32;
        let mut failures_of_port = 0_u32;
        loop {
            let answers = self.probe(&*own).await;
            self.is_in_use.store(answers, Ordering::Relaxed);
            if answers {
                event("worker_port_up");
                failures = 0;
                failures_of_port = 0;
                self.is_blocked.store(false, Ordering::Relaxed);
                self.wait_until_probe_is_due(&runtime).await;
                continue;
            }

            event("worker_port_down");
            let is_up = main.call(address, Lane::Gossip, Bytes::new(), PROBE_TIMEOUT).await.is_ok();
            failures_of_port = if is_up { failures_of_port.saturating_add(1) } else { 0 };
            self.is_blocked.fetch_or(failures_of_port >= FAILURES_UNTIL_BLOCKED, Ordering::Relaxed);
            runtime.sleep(RETRY.delay(failures)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Waits until the route has been idle for long, or until its calls get no response; it is then left.
    async fn wait_until_probe_is_due(&self, runtime: &SharedRuntime) {
        let mut idle = 0;
        while idle < IDLE_CHECKS {
            runtime.sleep(CHECK_INTERVAL).await;
            let has_call = self.has_call.swap(false, Ordering::Relaxed);
            match (has_call, self.has_response.swap(false, Ordering::Relaxed)) {
                (_, true) => idle = 0,
                (false, false) => idle += 1,
                (true, false) => return self.is_in_use.store(false, Ordering::Relaxed),
            }
        }
    }

    /// Returns whether the peer, and no other node, answers at the target address.
    async fn probe(&self, own: &dyn Transport) -> bool {
        let send = || own.call_connected(self.target, &self.name, Lane::Gossip, Bytes::new(), PROBE_TIMEOUT);
        if let Ok(response) = send() {
            return response.await.is_ok();
        }
        // This call connects, but to whichever node has the address.
        if own.call(self.target, Lane::Gossip, Bytes::new(), PROBE_TIMEOUT).await.is_err() {
            return false;
        }
        let Ok(response) = send() else { return false };
        response.await.is_ok()
    }
}
