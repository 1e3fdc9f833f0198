//! Tests of the bytes that travel between two nodes.

use super::{Echo, TIMEOUT, ca, eventually, on_one_thread, start};
use bytes::Bytes;
use dunlin_transport::quic::TrafficStats;
use dunlin_transport::{Handler, Incoming, Lane, Transport};
use dunlin_types::runtime::BoxFuture;
use std::sync::Arc;

#[test]
fn bytes_of_both_connections_are_counted_and_outlast_them() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        a.listen(Arc::new(Echo));
        b.listen(Arc::new(Echo));
        for (from, to) in [(&a, &b), (&b, &a)] {
            from.call(to.local_addr(), Lane::Request, Bytes::from(vec![0; 50_000]), TIMEOUT).await.unwrap();
        }
        let open = a.traffic("b");
        assert!(open.sent_bytes > 100_000 && open.received_bytes > 100_000, "{open:?}");
        b.close();
        eventually("the connection closes", || !a.peers()[0].connected).await;
        let closed = a.traffic("b");
        assert!((open.sent_bytes..open.sent_bytes + 50_000).contains(&closed.sent_bytes), "{closed:?}");
        assert_eq!(a.traffic("c"), TrafficStats::default());
    });
}

#[test]
fn first_bulk_message_does_not_wait_for_later_ones() {
    struct Discard;
    impl Handler for Discard {
        fn handle(self: Arc<Self>, _: Incoming) -> BoxFuture<'static, Bytes> {
            Box::pin(async { Bytes::new() })
        }
    }
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Discard));
        let body = Bytes::from(vec![0; 256 << 10]);
        let mut calls: Vec<_> =
            (0..28).map(|_| a.call(b.local_addr(), Lane::Bulk, body.clone(), TIMEOUT)).collect();
        calls.swap_remove(0).await.unwrap();
        let sent = a.traffic("b").sent_bytes;
        assert!(sent < 6 << 20, "{sent} bytes of 7 MiB were sent before the first response");
    });
}

#[test]
fn each_side_compresses_what_it_sends_to_a_remote_node() {
    const TOTAL: u64 = 400_000;
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        for is_caller_compressing in [true, false] {
            a.set_remote("b", is_caller_compressing);
            b.set_remote("a", !is_caller_compressing);
            for length in [2_000, 200_000] {
                let (before, body) = (a.traffic("b"), Bytes::from(vec![7; length]));
                for _ in 0..TOTAL / length as u64 {
                    let response = a.call(b.local_addr(), Lane::Request, body.clone(), TIMEOUT).await;
                    assert_eq!(response.as_ref(), Ok(&body));
                }
                let after = a.traffic("b");
                let (sent, received) =
                    (after.sent_bytes - before.sent_bytes, after.received_bytes - before.received_bytes);
                let (compressed, plain) =
                    if is_caller_compressing { (sent, received) } else { (received, sent) };
                assert!(
                    compressed < TOTAL / 2 && plain > TOTAL,
                    "{compressed} and {plain} bytes for {length}"
                );
            }
        }
    });
}
