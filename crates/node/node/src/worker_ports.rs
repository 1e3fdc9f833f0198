//! Keeps the workers' routes in step with the ports that peers announce, and reports the blocked ones.

use dunlin_cluster::Membership;
use dunlin_transport::routing::WorkerRoutes;
use dunlin_types::runtime::SharedRuntime;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the ports that peers announce are read.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Announces this node's worker ports, and then updates the routes until the task is aborted. Logs each peer
/// whose routes become blocked, or work again.
pub(crate) async fn run(routes: Arc<WorkerRoutes>, membership: Arc<Membership>, runtime: SharedRuntime) {
    membership.gossiper().announce_worker_ports(&routes.ports());
    let mut logged = BTreeSet::new();
    loop {
        let peers = membership.gossiper().worker_ports();
        routes.set_peers(&peers, membership.me().short());

        let blocked = routes.blocked();
        for peer in
            peers.iter().filter(|peer| logged.contains(&peer.name) != blocked.contains_key(&peer.name))
        {
            if blocked.contains_key(&peer.name) {
                tracing::warn!(
                    peer = peer.name,
                    peer_ports = ranges(&peer.ports),
                    own_ports = ranges(&routes.ports()),
                    "worker ports are blocked: requests to this peer take the slower main port; allow UDP \
                     between these ports of the two nodes"
                );
            } else {
                tracing::info!(peer = peer.name, "worker ports are no longer blocked");
            }
        }

        logged = blocked.into_keys().collect();
        runtime.sleep(UPDATE_INTERVAL).await;
    }
}

/// Returns a warning for each peer to which routes are blocked, naming the ports to open.
pub fn warnings(routes: &WorkerRoutes, membership: &Membership) -> Vec<String> {
    let blocked = routes.blocked();
    let own = routes.ports();
    let peers = membership.gossiper().worker_ports().into_iter();
    peers
        .filter_map(|peer| {
            let targets: Vec<u16> = blocked.get(&peer.name)?.iter().map(SocketAddr::port).collect();
            Some(format!(
                "worker ports are blocked: {name} does not answer {} of this node's {} workers (at UDP {}), so \
                 their requests take the slower main port: open UDP ports {} on {name} ({}) and {} on this node",
                targets.len(),
                own.len(),
                ranges(&targets),
                ranges(&peer.ports),
                peer.address.ip(),
                ranges(&own),
                name = peer.name,
            ))
        })
        .collect()
}

/// Formats ports in ascending order, with consecutive ones as a range: `7000, 11000-11006`.
pub fn ranges(ports: &[u16]) -> String {
    let ports: Vec<u16> = ports.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
    let runs = ports.chunk_by(|one, next| next - one == 1).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u16::to_string).collect(),
    });
    runs.collect::<Vec<String>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ports_are_formatted_as_a_range() {
        assert_eq!(ranges(&[11_002, 7000, 11_000, 11_001, 7000, 65_535]), "7000, 11000-11002, 65535");
    }
}
