//! Tests of the endpoints of a node's workers.

use super::{Echo, TIMEOUT, any_port, ca, identity, no_observers, on_one_thread, start};
use bytes::Bytes;
use dunlin_transport::{Lane, Transport};
use std::sync::Arc;

#[test]
fn connected_call_reaches_only_the_named_node_and_never_connects() {
    on_one_thread(async {
        let ca = ca();
        let (a, b) = (start(ca.path(), "a"), start(ca.path(), "b"));
        b.listen(Arc::new(Echo));
        let (to, body) = (b.local_addr(), Bytes::from("body"));
        let call = |name: &str| a.call_connected(to, name, Lane::Request, body.clone(), TIMEOUT);
        assert_eq!(call("b").err(), Some(body.clone()), "there is no connection yet");
        a.call(to, Lane::Gossip, Bytes::new(), TIMEOUT).await.unwrap();
        assert_eq!(call("c").err(), Some(body.clone()), "the address belongs to another node");
        assert_eq!(call("b").ok().unwrap().await, Ok(body.clone()));
        assert_eq!(b.stats().handled, 2);
    });
}

#[test]
fn reload_covers_the_endpoints_of_all_workers() {
    on_one_thread(async {
        let (old, new) = (ca(), ca());
        let (main, peer) = (start(old.path(), "a"), start(new.path(), "b"));
        let worker = main.bind_worker(1, any_port(), no_observers()).unwrap();
        worker.listen(Arc::new(Echo));
        main.reload(identity(new.path(), "a")).unwrap();
        let body = Bytes::from("body");
        assert_eq!(peer.call(worker.local_addr(), Lane::Request, body.clone(), TIMEOUT).await, Ok(body));
    });
}
