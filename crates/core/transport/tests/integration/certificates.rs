//! Tests of certificate rejection and of the reported reasons.

use super::*;
use std::ops::Range;
use std::time::SystemTime;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn valid(ca: &Path, name: &str, valid: Range<SystemTime>) -> TlsIdentity {
    let files = certs::issue_valid(ca, name, &[], valid).unwrap();
    TlsIdentity::from_files(&files.ca, &files.cert, &files.key).unwrap()
}

async fn unreachable(from: &Arc<QuicTransport>, to: &Arc<QuicTransport>) -> String {
    match from.call(to.local_addr(), Lane::Gossip, Bytes::from("let me in"), TIMEOUT).await {
        Err(TransportError::Unreachable(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

/// In both dialling directions, the reason names the certificate and the attempt counts as a failure on the
/// dialling node.
#[test]
fn validity_errors_name_the_certificate_on_both_sides() {
    on_one_thread(async {
        let ca = ca();
        let good = start(ca.path(), "n1");
        good.listen(Arc::new(Echo));
        let now = SystemTime::now();
        for (name, dates, expected) in [
            ("old", now - 9 * DAY..now - DAY, "expired on"),
            ("new", now + DAY..now + 9 * DAY, "is not valid before"),
        ] {
            let bad = start_at(valid(ca.path(), name, dates), any_port());
            bad.listen(Arc::new(Echo));
            let (theirs, ours) = (unreachable(&good, &bad).await, unreachable(&bad, &good).await);
            assert!(theirs.contains(&format!("the certificate of {name} {expected}")), "{theirs}");
            assert!(ours.contains(&format!("{name}.crt {expected}")), "{ours}");
            let stats = bad.stats();
            assert_eq!((stats.connections, stats.connect_failures, stats.handled), (0, 1, 0));
        }
        assert_eq!((good.stats().connections, good.stats().connect_failures), (0, 2));
        assert_eq!((good.stats().accepted, good.stats().handled, good.stats().rejected), (0, 0, 2));
    });
}

/// Neither an established connection nor a resumed session outlives a certificate, in either dialling
/// direction.
#[test]
fn connection_closes_when_its_certificate_expires() {
    on_one_thread(async {
        let ca = ca();
        let now = SystemTime::now();
        let (a, b) =
            (start(ca.path(), "a"), start_at(valid(ca.path(), "b", now - DAY..now + 3 * SECOND), any_port()));
        for (from, to) in [(&a, &b), (&b, &a)] {
            to.listen(Arc::new(Echo));
            from.call(to.local_addr(), Lane::Gossip, Bytes::from("in time"), TIMEOUT).await.unwrap();
        }
        eventually("both connections close", || {
            [&a, &b].iter().all(|node| node.peers().iter().all(|peer| !peer.connected))
        })
        .await;
        assert!(SystemTime::now() > now + 3 * SECOND);
        let reason = unreachable(&a, &b).await;
        assert!(reason.contains("the certificate of b expired on"), "{reason}");
        let reason = unreachable(&b, &a).await;
        assert!(reason.contains("b.crt expired on"), "{reason}");
    });
}

/// Handler that responds after a delay, so that calls are always in flight.
struct DelayedEcho;

impl Handler for DelayedEcho {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            incoming.body
        })
    }
}

#[test]
fn certificate_reload_fails_no_call() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(DelayedEcho));
        let (to, done) = (b.local_addr(), Arc::new(AtomicUsize::new(0)));
        let clients: Vec<_> = (0..16)
            .map(|i| {
                let (a, done) = (a.clone(), done.clone());
                // Some messages are large enough to need a dedicated stream.
                let body = Bytes::from(vec![7; if i == 0 { 200_000 } else { 150 }]);
                tokio::spawn(async move {
                    while done.load(Ordering::Relaxed) == 0 {
                        assert_eq!(a.call(to, Lane::Request, body.clone(), TIMEOUT).await, Ok(body.clone()));
                    }
                })
            })
            .collect();
        eventually("calls are handled", || b.stats().handled > 100).await;
        a.reload(identity(ca.path(), "a")).unwrap();
        eventually("a second connection", || b.stats().accepted == 2).await;
        let before = b.stats().handled;
        eventually("calls are handled on the new connection", || b.stats().handled > before + 100).await;
        done.store(1, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        assert_eq!((a.stats().connections, a.stats().timeouts), (2, 0));
    });
}

/// An absent peer must not be reported as a certificate problem.
#[test]
fn silent_peer_is_reported_as_no_response() {
    on_one_thread(async {
        let ca = ca();
        let (a, gone) = (start(ca.path(), "a"), std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let response = a.call(gone.local_addr().unwrap(), Lane::Gossip, Bytes::new(), TIMEOUT).await;
        let Err(TransportError::Unreachable(reason)) = response else { panic!("{response:?}") };
        assert!(reason.contains("no response") && !reason.contains("certificate"), "{reason}");
    });
}

#[test]
fn peer_from_another_ca_is_rejected() {
    on_one_thread(async {
        let (ours, theirs) = (ca(), ca());
        let (server, stranger) = (start(ours.path(), "n1"), start(theirs.path(), "n1"));
        server.listen(Arc::new(Echo));
        stranger.listen(Arc::new(Echo));
        // In both directions, the dialling node does not trust the listener.
        for (from, to) in [(&stranger, &server), (&server, &stranger)] {
            let reason = unreachable(from, to).await;
            assert!(reason.contains("the certificate of n1 was issued by a CA that is not in"), "{reason}");
        }
        assert_eq!(server.stats().handled + stranger.stats().handled, 0);
    });
}

/// The dialling node trusts the cluster's CA, but its own certificate comes from another CA.
#[test]
fn caller_with_a_foreign_certificate_is_rejected() {
    on_one_thread(async {
        let (ours, theirs) = (ca(), ca());
        let server = start(ours.path(), "n1");
        server.listen(Arc::new(Echo));
        let foreign = certs::issue(theirs.path(), "n2", &[]).unwrap();
        let tls = TlsIdentity::from_files(&ours.path().join("ca.crt"), &foreign.cert, &foreign.key).unwrap();
        let stranger = start_at(tls, any_port());
        let response =
            stranger.call(server.local_addr(), Lane::Gossip, Bytes::from("let me in"), TIMEOUT).await;
        let Err(TransportError::Unreachable(reason)) = response else { panic!("{response:?}") };
        assert!(reason.contains("n2.crt was issued by a CA that the peer does not trust"), "{reason}");
        assert_eq!(server.stats().handled, 0);
        eventually("the rejection is counted", || server.stats().rejected > 0).await;
        // During backoff, the next call fails without sending a packet.
        let again = stranger.call(server.local_addr(), Lane::Request, Bytes::from("now?"), TIMEOUT).await;
        assert!(matches!(again, Err(TransportError::Unreachable(_))), "{again:?}");
        assert_eq!(stranger.stats().calls, 1);
    });
}

#[test]
fn certificates_can_be_replaced_at_runtime() {
    on_one_thread(async {
        let (old, new) = (ca(), ca());
        let (a, b) = (start(old.path(), "a"), start(old.path(), "b"));
        b.listen(Arc::new(Echo));
        a.reload(identity(new.path(), "a")).unwrap();
        let rejected = a.call(b.local_addr(), Lane::Request, Bytes::from("1"), TIMEOUT).await;
        assert!(rejected.is_err());
        b.reload(identity(new.path(), "b")).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(
            a.call(b.local_addr(), Lane::Gossip, Bytes::from("2"), TIMEOUT).await,
            Ok(Bytes::from("2"))
        );
    });
}
