//! Conformance suite for implementations of [`Transport`]. It works with any executor and clock: the QUIC
//! transport runs it over loopback, the simulated one on virtual time.
//!
//! A failing case panics.

use bytes::Bytes;
use dunlin_transport::{Handler, Incoming, Lane, Transport, TransportError};
use dunlin_types::limits::{MESSAGE_BYTES_MAX, SIBLINGS_BYTES_MAX};
use dunlin_types::runtime::BoxFuture;
use futures::future::{Either, join, join_all, select};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Function that sleeps on the test environment's clock.
pub type Sleeper = Arc<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>;

/// Test environment that creates the transports under test.
pub trait TransportHarness: Send + Sync {
    /// Starts a node with the given name, at the address `at` or at a free one.
    fn start(&self, name: &str, at: Option<SocketAddr>) -> BoxFuture<'_, Arc<dyn Transport>>;

    /// Stops a node. Once this completes, a new node may be started at its address.
    fn stop(&self, node: Arc<dyn Transport>) -> BoxFuture<'_, ()>;

    /// Returns an address at which no node is listening.
    fn unused_address(&self) -> SocketAddr;

    /// Returns the sleep function of the environment's clock.
    fn sleeper(&self) -> Sleeper;
}

const LANES: [Lane; 3] = [Lane::Gossip, Lane::Request, Lane::Bulk];
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs all conformance cases in sequence.
pub async fn run(harness: &dyn TransportHarness) {
    let (a, b) = (harness.start("a", None).await, harness.start("b", None).await);
    calls_before_listen_are_rejected(&*a, b.local_addr()).await;
    let echo_a = listen(harness, &*a);
    let echo_b = listen(harness, &*b);
    let to_b = b.local_addr();

    every_lane_echoes(&*a, to_b).await;
    handler_sees_the_callers_identity(&*a, to_b, &echo_b).await;
    messages_up_to_the_limit_pass(&*a, to_b).await;
    concurrent_calls_get_matching_responses(&*a, to_b).await;
    slow_calls_do_not_block_others(&*a, to_b).await;
    call_without_a_response_times_out(&*a, to_b).await;
    both_directions_at_once(&*a, &*b).await;
    call_to_an_unused_address_fails(&*a, harness.unused_address()).await;
    let b = restarted_peer_is_reachable_again(harness, &*a, b).await;
    a_closed_transport_fails_calls(&*a, to_b).await;
    drop(echo_a);
    harness.stop(a).await;
    harness.stop(b).await;
}

/// Handler that echoes the request body, with three special requests: `sleep:MS` responds after a delay,
/// `never` does not respond, and `large:BYTES` responds with that many bytes.
struct Echo {
    sleeper: Sleeper,
    seen: Mutex<Vec<Incoming>>,
}

impl Handler for Echo {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        let body = incoming.body.clone();
        if body.len() < 1024 {
            self.seen.lock().push(incoming);
        }
        Box::pin(async move {
            let text = std::str::from_utf8(&body[..body.len().min(32)]).unwrap_or("");
            if let Some(ms) = number_after("sleep:", text) {
                (self.sleeper)(Duration::from_millis(ms)).await;
            } else if text == "never" {
                std::future::pending::<()>().await;
            } else if let Some(bytes) = number_after("large:", text) {
                return patterned(bytes as usize);
            }
            body
        })
    }
}

fn number_after(prefix: &str, text: &str) -> Option<u64> {
    text.strip_prefix(prefix)?.parse().ok()
}

/// Returns a byte pattern in which lost or reordered bytes are detectable.
fn patterned(length: usize) -> Bytes {
    (0..length).map(|i| (i % 251) as u8).collect()
}

fn listen(harness: &dyn TransportHarness, node: &dyn Transport) -> Arc<Echo> {
    let handler = Arc::new(Echo { sleeper: harness.sleeper(), seen: Mutex::new(Vec::new()) });
    node.listen(handler.clone());
    handler
}

async fn send_call(
    from: &dyn Transport,
    to: SocketAddr,
    lane: Lane,
    body: impl Into<Bytes>,
) -> Result<Bytes, TransportError> {
    from.call(to, lane, body.into(), TIMEOUT).await
}

async fn calls_before_listen_are_rejected(a: &dyn Transport, to_b: SocketAddr) {
    let response = send_call(a, to_b, Lane::Request, "early").await;
    assert!(matches!(response, Err(TransportError::Unreachable(_))), "{response:?}");
}

async fn every_lane_echoes(a: &dyn Transport, to_b: SocketAddr) {
    for lane in LANES {
        for body in ["hello", ""] {
            assert_eq!(send_call(a, to_b, lane, body).await, Ok(Bytes::from(body)), "{lane:?}");
        }
    }
}

async fn handler_sees_the_callers_identity(a: &dyn Transport, to_b: SocketAddr, at_b: &Echo) {
    at_b.seen.lock().clear();
    send_call(a, to_b, Lane::Bulk, "who").await.expect("call to b succeeds");
    let seen = at_b.seen.lock().clone();
    let [incoming] = &seen[..] else { panic!("expected exactly one delivery, got {seen:?}") };
    assert_eq!(&*incoming.peer_name, "a");
    assert_eq!(incoming.peer_addr, a.local_addr());
    assert_eq!(incoming.lane, Lane::Bulk);
    assert!(incoming.timeout <= TIMEOUT && incoming.timeout > TIMEOUT / 2, "{:?}", incoming.timeout);
}

async fn messages_up_to_the_limit_pass(a: &dyn Transport, to_b: SocketAddr) {
    for lane in LANES {
        for bytes in [65_535, 65_536, 65_537, 1 << 20] {
            let body = patterned(bytes);
            assert!(send_call(a, to_b, lane, body.clone()).await == Ok(body), "{bytes} bytes on {lane:?}");
            let response = send_call(a, to_b, lane, format!("large:{bytes}")).await;
            assert!(response == Ok(patterned(bytes)), "response of {bytes} bytes on {lane:?}");
        }
    }
    let body = patterned(4 * SIBLINGS_BYTES_MAX);
    assert!(
        send_call(a, to_b, Lane::Bulk, body.clone()).await == Ok(body),
        "a message with the merged siblings of four coordinators must be delivered"
    );
    let over = send_call(a, to_b, Lane::Bulk, vec![0; MESSAGE_BYTES_MAX + 1]).await;
    assert_eq!(over, Err(TransportError::TooLarge { bytes: MESSAGE_BYTES_MAX + 1 }));
}

async fn concurrent_calls_get_matching_responses(a: &dyn Transport, to_b: SocketAddr) {
    let calls = (0..1000).map(|i| async move {
        // Mix in slow and large calls, so that responses arrive out of order.
        let body = match i % 50 {
            0 => format!("sleep:{}", i % 7),
            1 => "x".repeat(70_000 + i),
            _ => format!("call {i}"),
        };
        let lane = LANES[i % 3];
        assert!(
            send_call(a, to_b, lane, body.clone()).await == Ok(Bytes::from(body)),
            "call {i} on {lane:?}"
        );
    });
    join_all(calls).await;
}

async fn slow_calls_do_not_block_others(a: &dyn Transport, to_b: SocketAddr) {
    for lane in LANES {
        let slow = send_call(a, to_b, lane, "sleep:2000");
        let quick = send_call(a, to_b, lane, "quick");
        match select(Box::pin(slow), Box::pin(quick)).await {
            Either::Right((response, slow)) => {
                assert_eq!(response, Ok(Bytes::from("quick")));
                drop(slow);
            }
            Either::Left(_) => panic!("a slow call on {lane:?} completed before a quick one"),
        }
    }
}

async fn call_without_a_response_times_out(a: &dyn Transport, to_b: SocketAddr) {
    let response = a.call(to_b, Lane::Request, Bytes::from("never"), Duration::from_millis(50)).await;
    assert_eq!(response, Err(TransportError::Timeout));
    assert_eq!(send_call(a, to_b, Lane::Request, "next").await, Ok(Bytes::from("next")));
}

async fn both_directions_at_once(a: &dyn Transport, b: &dyn Transport) {
    let calls = (0..100).map(|i| {
        let (from, to) = if i % 2 == 0 { (a, b.local_addr()) } else { (b, a.local_addr()) };
        async move {
            assert_eq!(
                send_call(from, to, Lane::Request, format!("{i}")).await,
                Ok(Bytes::from(format!("{i}")))
            )
        }
    });
    join_all(calls).await;
}

async fn call_to_an_unused_address_fails(a: &dyn Transport, unused: SocketAddr) {
    for _ in 0..3 {
        let response = a.call(unused, Lane::Request, Bytes::from("?"), Duration::from_secs(5)).await;
        assert!(
            matches!(response, Err(TransportError::Unreachable(_) | TransportError::Timeout)),
            "expected a call to an unused address to fail, got {response:?}"
        );
    }
}

/// Runs `interrupt` while a call is in flight. The call's error must not claim that nothing was sent.
async fn interrupted_call_has_an_unknown_outcome(
    a: &dyn Transport,
    to_b: SocketAddr,
    interrupt: impl Future<Output = ()>,
) {
    let meanwhile = async {
        assert_eq!(send_call(a, to_b, Lane::Request, "before").await, Ok(Bytes::from("before")));
        interrupt.await;
    };
    let (lost, ()) = join(send_call(a, to_b, Lane::Request, "never"), meanwhile).await;
    assert!(matches!(lost, Err(TransportError::Broken | TransportError::Timeout)), "{lost:?}");
}

/// Restarts node `b`, checks that node `a` reconnects to it, and returns the restarted `b`.
async fn restarted_peer_is_reachable_again(
    harness: &dyn TransportHarness,
    a: &dyn Transport,
    b: Arc<dyn Transport>,
) -> Arc<dyn Transport> {
    let to_b = b.local_addr();
    interrupted_call_has_an_unknown_outcome(a, to_b, async { harness.stop(b).await }).await;

    let b = harness.start("b", Some(to_b)).await;
    listen(harness, &*b);
    // Reconnect backoff lasts at most a few seconds, and gossip may retry sooner.
    for lane in [Lane::Gossip, Lane::Request, Lane::Bulk] {
        let mut last = None;
        for _ in 0..100 {
            last = Some(a.call(to_b, lane, Bytes::from("back"), Duration::from_millis(500)).await);
            if last == Some(Ok(Bytes::from("back"))) {
                break;
            }
            (harness.sleeper())(Duration::from_millis(50)).await;
        }
        assert_eq!(last, Some(Ok(Bytes::from("back"))), "{lane:?}");
    }
    b
}

async fn a_closed_transport_fails_calls(a: &dyn Transport, to_b: SocketAddr) {
    interrupted_call_has_an_unknown_outcome(a, to_b, async { a.close() }).await;
    let rejected = send_call(a, to_b, Lane::Request, "late").await;
    assert!(matches!(rejected, Err(TransportError::Unreachable(_))), "{rejected:?}");
}
