//! Handshakes of a node that has many peers and little CPU time, as after a restart on a busy machine.

use super::*;

/// Delays every poll, like a thread that rarely gets a core.
struct Starved;

impl TaskObserver for Starved {
    fn on_start(&self) {}
    fn on_exit(&self) {}
    fn before_poll(&self) {}
    fn after_poll(&self) {
        std::thread::sleep(Duration::from_millis(7));
    }
}

/// Calls until there is a response, as gossip does.
async fn reach(from: &QuicTransport, to: &QuicTransport) {
    while from.call(to.local_addr(), Lane::Gossip, Bytes::new(), TIMEOUT).await.is_err() {
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[test]
fn starved_node_and_all_its_peers_reach_each_other() {
    let ca = ca();
    let (tls, (started, starved)) = (identity(ca.path(), "starved"), std::sync::mpsc::channel());
    let (_running, stopped) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        on_one_thread(async {
            let observers = TransportObservers { packets: Arc::new(Starved), ..no_observers() };
            let options = QuicOptions { listen: any_port(), advertise: None, tls, observers };
            started.send(QuicTransport::bind(options).unwrap()).unwrap();
            let _ = stopped.await;
        });
    });
    let starved = starved.recv().unwrap();
    starved.listen(Arc::new(Echo));

    on_one_thread(async {
        let peers: Vec<_> = (0..29).map(|number| start(ca.path(), &format!("n{number}"))).collect();
        let all = join_all(peers.iter().map(async |peer| {
            peer.listen(Arc::new(Echo));
            futures::join!(reach(&starved, peer), reach(peer, &starved));
        }));
        let reached = tokio::time::timeout(10 * TIMEOUT, all).await;
        assert!(reached.is_ok(), "{:?}", starved.stats());
    });
}
