//! Tests of the QUIC transport over loopback.

// The real transport needs real time, files and sockets.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, missing_docs)]

mod certificates;
mod handshakes;
mod traffic;
mod workers;

use bytes::Bytes;
use dunlin_testkit::conformance::transport::{self, Sleeper, TransportHarness};
use dunlin_transport::quic::{QuicOptions, QuicTransport, TransportObservers};
use dunlin_transport::{
    CallObserver, CallOutcome, Handler, Incoming, Lane, PendingResponse, TlsIdentity, Transport,
    TransportError, certs,
};
use dunlin_types::runtime::{BoxFuture, TaskObserver};
use futures::future::join_all;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(10);

fn ca() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    certs::init_ca(dir.path()).unwrap();
    dir
}

fn identity(ca: &Path, name: &str) -> TlsIdentity {
    let files = certs::issue(ca, name, &["127.0.0.1".into()]).unwrap();
    TlsIdentity::from_files(&files.ca, &files.cert, &files.key).unwrap()
}

fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

struct NoObserver;

impl TaskObserver for NoObserver {
    fn on_start(&self) {}
    fn on_exit(&self) {}
    fn before_poll(&self) {}
    fn after_poll(&self) {}
}

fn no_observers() -> TransportObservers {
    TransportObservers { packets: Arc::new(NoObserver), calls: Arc::new(NoObserver) }
}

fn start_at(tls: TlsIdentity, listen: SocketAddr) -> Arc<QuicTransport> {
    Arc::new(
        QuicTransport::bind(QuicOptions { listen, advertise: None, tls, observers: no_observers() }).unwrap(),
    )
}

fn start(ca: &Path, name: &str) -> Arc<QuicTransport> {
    start_at(identity(ca, name), any_port())
}

fn on_one_thread(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

struct Echo;

impl Handler for Echo {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move { incoming.body })
    }
}

/// Handler that counts incoming calls and never responds.
#[derive(Default)]
struct BlackHole(AtomicUsize);

impl Handler for BlackHole {
    fn handle(self: Arc<Self>, _: Incoming) -> BoxFuture<'static, Bytes> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }
}

async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for: {what}");
}

struct Loopback {
    ca: TempDir,
    /// Whether the nodes are in different data centres.
    is_remote: bool,
}

impl TransportHarness for Loopback {
    fn start(&self, name: &str, at: Option<SocketAddr>) -> BoxFuture<'_, Arc<dyn Transport>> {
        let tls = identity(self.ca.path(), name);
        Box::pin(async move {
            let listen = at.unwrap_or(any_port());
            for _ in 0..500 {
                let tls = TlsIdentity::from_files(
                    &self.ca.path().join("ca.crt"),
                    &self.ca.path().join(format!("{}.crt", tls.name)),
                    &self.ca.path().join(format!("{}.key", tls.name)),
                )
                .unwrap();
                match QuicTransport::bind(QuicOptions {
                    listen,
                    advertise: None,
                    tls,
                    observers: no_observers(),
                }) {
                    Ok(transport) => {
                        for peer in ["a", "b"] {
                            transport.set_remote(peer, self.is_remote);
                        }
                        return Arc::new(transport) as Arc<dyn Transport>;
                    }
                    // The stopped transport has not released its socket yet.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
            panic!("{listen} is still in use");
        })
    }

    fn stop(&self, node: Arc<dyn Transport>) -> BoxFuture<'_, ()> {
        node.close();
        drop(node);
        Box::pin(async {})
    }

    fn unused_address(&self) -> SocketAddr {
        // Bound but never read: nothing responds, and no other process can take the port.
        let socket = Box::leak(Box::new(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()));
        socket.local_addr().unwrap()
    }

    fn sleeper(&self) -> Sleeper {
        Arc::new(|duration| Box::pin(tokio::time::sleep(duration)))
    }
}

#[test]
fn conforms() {
    on_one_thread(async { transport::run(&Loopback { ca: ca(), is_remote: false }).await });
}

#[test]
fn conforms_with_compression() {
    on_one_thread(async { transport::run(&Loopback { ca: ca(), is_remote: true }).await });
}

#[test]
fn conforms_on_several_threads() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { transport::run(&Loopback { ca: ca(), is_remote: false }).await });
}

#[test]
fn load_is_batched() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        let to = b.local_addr();
        a.call(to, Lane::Request, Bytes::new(), TIMEOUT).await.unwrap();
        let (before_a, before_b, packets) = (a.stats(), b.stats(), a.peers()[0].packets_sent);
        let clients = (0..64).map(|_| {
            let a = a.clone();
            tokio::spawn(async move {
                for _ in 0..100 {
                    a.call(to, Lane::Request, Bytes::from_static(&[7; 150]), TIMEOUT).await.unwrap();
                }
            })
        });
        join_all(clients).await;
        for (before, after) in [(before_a, a.stats()), (before_b, b.stats())] {
            let (frames, writes) = (after.frames - before.frames, after.writes - before.writes);
            assert_eq!(frames, 6400);
            assert!(frames / writes >= 8, "{frames} frames in {writes} writes");
        }
        let packets = a.peers()[0].packets_sent - packets;
        assert!(packets <= 6400 / 5, "{packets} packets for 6400 requests");
        assert_eq!(b.stats().handled_later, 0);
    });
}

#[test]
fn garbage_is_ignored() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        let noise = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        for length in 0..400usize {
            let packet: Vec<u8> = (0..length * 3).map(|i| (i * 31 + length * 7) as u8).collect();
            noise.send_to(&packet, b.local_addr()).unwrap();
        }
        let response = a.call(b.local_addr(), Lane::Request, Bytes::from("still there"), TIMEOUT).await;
        assert_eq!(response, Ok(Bytes::from("still there")));
        assert_eq!(b.stats().accepted, 1);
    });
}

#[test]
fn large_requests_wait_for_their_turn_and_displace_no_small_one() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        let large = Bytes::from(vec![7; 1 << 20]);
        let bodies: Vec<_> = std::iter::repeat_n(large, 20).chain([Bytes::from("small")]).collect();
        let calls = bodies.iter().map(|body| a.call(b.local_addr(), Lane::Request, body.clone(), TIMEOUT));
        for (response, body) in join_all(calls).await.into_iter().zip(&bodies) {
            assert_eq!(response.map(|echo| echo.len()), Ok(body.len()));
        }
    });
}

#[test]
fn calls_in_flight_are_bounded() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        let hole = Arc::new(BlackHole::default());
        b.listen(hole.clone());
        let to = b.local_addr();
        let calls: Vec<_> = (0..4096).map(|_| a.call(to, Lane::Request, Bytes::new(), TIMEOUT)).collect();
        let over = a.call(to, Lane::Request, Bytes::new(), TIMEOUT).await;
        assert_eq!(over, Err(TransportError::Overloaded));
        // Each lane has its own limit, which covers bytes as well as calls.
        let bulk: Vec<_> =
            (0..8).map(|_| a.call(to, Lane::Bulk, Bytes::from(vec![0; 1 << 20]), TIMEOUT)).collect();
        let over = a.call(to, Lane::Bulk, Bytes::from("one more"), TIMEOUT).await;
        assert_eq!(over, Err(TransportError::Overloaded));
        eventually("every call arrives", || hole.0.load(Ordering::Relaxed) == 4096 + 8).await;
        assert_eq!(a.peers()[0].calls_in_flight, 4096 + 8);
        b.close();
        for response in join_all(calls.into_iter().chain(bulk)).await {
            assert_eq!(response, Err(TransportError::Broken));
        }
        assert_eq!(a.peers()[0].calls_in_flight, 0);
    });
}

/// The bulk lane is given more data than its stream can buffer before the first gossip call, which must
/// complete while most of that data is still queued.
#[test]
fn bulk_does_not_block_gossip() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        let to = b.local_addr();
        a.call(to, Lane::Gossip, Bytes::new(), TIMEOUT).await.unwrap();
        let done = Arc::new(AtomicUsize::new(0));
        let bulk: Vec<_> = (0..100)
            .map(|_| {
                let call = a.call(to, Lane::Bulk, Bytes::from(vec![1; 64 << 10]), TIMEOUT);
                let done = done.clone();
                tokio::spawn(async move {
                    call.await.unwrap();
                    done.fetch_add(1, Ordering::Relaxed);
                })
            })
            .collect();
        let mut completed_before = Vec::new();
        for _ in 0..3 {
            a.call(to, Lane::Gossip, Bytes::from("beat"), TIMEOUT).await.unwrap();
            completed_before.push(done.load(Ordering::Relaxed));
        }
        assert!(
            completed_before[0] < 50,
            "bulk calls completed before each gossip call: {completed_before:?}"
        );
        join_all(bulk).await;
        assert_eq!(done.load(Ordering::Relaxed), 100);
    });
}

/// A peer grants new stream credits in batches, so only 224 of the 256 streams are guaranteed, and the lanes
/// use three of them.
#[test]
fn pending_large_calls_leave_streams_for_others() {
    struct Slow;
    impl Handler for Slow {
        fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
            Box::pin(async move {
                if incoming.body.starts_with(b"slow") {
                    std::future::pending::<()>().await;
                }
                incoming.body
            })
        }
    }
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Slow));
        let to = b.local_addr();
        let call = |lane, what: &str| a.call(to, lane, Bytes::from(what.repeat(17_000)), TIMEOUT);
        for _ in 0..40 {
            call(Lane::Request, "quick").await.unwrap();
        }
        let slow: Vec<_> = (0..100).map(|_| tokio::spawn(call(Lane::Bulk, "slow"))).collect();
        for _ in 0..20 {
            call(Lane::Request, "quick").await.unwrap();
        }
        assert!(slow.iter().all(|call| !call.is_finished()));
        for call in &slow {
            call.abort();
        }
    });
}

/// When a peer crashes and restarts immediately, the new process resets the old connections without waiting
/// for the idle timeout.
#[test]
fn crashed_peer_is_detected_immediately_after_restart() {
    on_one_thread(async {
        let ca = ca();
        let a = start(ca.path(), "a");
        let tls = || {
            let file = |name: &str| ca.path().join(name);
            TlsIdentity::from_files(&file("ca.crt"), &file("b.crt"), &file("b.key")).unwrap()
        };
        certs::issue(ca.path(), "b", &[]).unwrap();
        // b runs on its own runtime, which is dropped before b can close its connections.
        let crash = Arc::new(tokio::sync::Notify::new());
        let (crashing, tls_of_b, (sender, address)) = (crash.clone(), tls(), tokio::sync::oneshot::channel());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let b = runtime.block_on(async {
                let b = start_at(tls_of_b, any_port());
                b.listen(Arc::new(Echo));
                sender.send(b.local_addr()).unwrap();
                crashing.notified().await;
                b
            });
            drop(runtime);
            drop(b);
        });
        let to = address.await.unwrap();
        a.call(to, Lane::Request, Bytes::from("1"), TIMEOUT).await.unwrap();
        crash.notify_one();
        thread.join().unwrap();
        let b = loop {
            match QuicTransport::bind(QuicOptions {
                listen: to,
                advertise: None,
                tls: tls(),
                observers: no_observers(),
            }) {
                Ok(b) => break b,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        b.listen(Arc::new(Echo));
        let lost = a.call(to, Lane::Request, Bytes::from("2"), Duration::from_secs(8)).await;
        assert_eq!(lost, Err(TransportError::Broken));
        assert_eq!(a.call(to, Lane::Request, Bytes::from("3"), TIMEOUT).await, Ok(Bytes::from("3")));
    });
}

#[test]
fn observer_gets_the_outcome_of_a_call_whenever_and_however_it_ends() {
    #[derive(Default)]
    struct Outcomes(parking_lot::Mutex<Vec<(u32, CallOutcome)>>);
    impl CallObserver for Outcomes {
        fn call_ended(&self, tag: u32, outcome: CallOutcome) {
            self.0.lock().push((tag, outcome));
        }
    }

    on_one_thread(async {
        let ca = ca();
        let (a, echo, silent) = (start(ca.path(), "a"), start(ca.path(), "b"), start(ca.path(), "c"));
        echo.listen(Arc::new(Echo));
        silent.listen(Arc::new(BlackHole(AtomicUsize::new(0))));
        let call = |to: &QuicTransport, timeout| a.call(to.local_addr(), Lane::Request, "x".into(), timeout);
        let outcomes = Arc::new(Outcomes::default());
        let observe =
            |response: PendingResponse, tag| assert!(response.pass_to(outcomes.clone(), tag).is_ok());

        // Responses arrive in order, so this call has ended before it is observed.
        let early = call(&echo, TIMEOUT);
        call(&echo, TIMEOUT).await.unwrap();
        observe(early, 0);
        observe(call(&echo, TIMEOUT), 1);
        call(&echo, TIMEOUT).await.unwrap();
        observe(call(&silent, Duration::from_millis(20)), 2);
        eventually("the call times out", || outcomes.0.lock().len() == 3).await;
        observe(call(&silent, TIMEOUT), 3);
        a.close();

        let expected =
            [Ok("x".into()), Ok("x".into()), Err(TransportError::Timeout), Err(TransportError::Broken)];
        assert_eq!(*outcomes.0.lock(), (0..).zip(expected).collect::<Vec<_>>());
        assert_eq!(Arc::strong_count(&outcomes), 1);
    });
}

/// The caller's runtime stops after it has sent its calls, so it reads no response.
#[test]
fn closing_ends_a_lane_whose_send_queue_is_full() {
    /// Responds to each byte with the largest body that a lane's stream carries.
    struct Amplifier;
    impl Handler for Amplifier {
        fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
            Box::pin(async move { Bytes::from(vec![0; incoming.body.len() << 16]) })
        }
    }

    let ca = ca();
    let [at_a, at_b] =
        [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let pause = || async { tokio::time::sleep(Duration::from_millis(10)).await };
    let a = at_a.block_on(async { start(ca.path(), "a") });
    let b = at_b.block_on(async { start(ca.path(), "b") });
    let handler = Arc::new(Amplifier);
    b.listen(handler.clone());
    let (to, caller) = (b.local_addr(), a.clone());
    let first = at_a.spawn(async move { caller.call(to, Lane::Request, Bytes::new(), TIMEOUT).await });
    while !first.is_finished() {
        at_b.block_on(pause());
        at_a.block_on(pause());
    }
    assert_eq!(at_a.block_on(first).unwrap(), Ok(Bytes::new()));

    at_a.block_on(async {
        for _ in 0..400 {
            drop(a.call(to, Lane::Request, "x".into(), TIMEOUT));
        }
        for _ in 0..20 {
            pause().await;
        }
    });
    at_b.block_on(async {
        // The stream's window takes 32 responses, and the queue 128.
        eventually("the queue is full", || b.stats().handled > 32 + 128).await;
        for _ in 0..10 {
            pause().await;
        }
        assert!(b.stats().handled < 300, "a lane reads no calls while its queue is full");
        drop(b);
        eventually("no task refers to the transport", || Arc::strong_count(&handler) == 1).await;
    });
}

#[test]
fn closing_ends_a_lane_that_has_too_many_unfinished_calls() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        let hole = Arc::new(BlackHole::default());
        b.listen(hole.clone());
        for _ in 0..4096 {
            drop(a.call(b.local_addr(), Lane::Request, Bytes::new(), TIMEOUT));
        }
        eventually("every call arrives", || hole.0.load(Ordering::Relaxed) == 4096).await;
        drop(b);
        eventually("no task refers to the transport", || Arc::strong_count(&hole) == 1).await;
    });
}
