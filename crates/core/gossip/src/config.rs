//! Gossip configuration.

use dunlin_types::ClusterId;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum [`GossipConfig::interval`]. A dead node is detected after about ten intervals.
pub const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Gossip settings of one node. They may differ between nodes.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// Cluster name; messages from nodes with a different cluster name are rejected.
    pub cluster_name: String,
    /// Id of this node's cluster; `None` until the node has discovered or bootstrapped one.
    pub cluster: Option<ClusterId>,
    /// This node's advertised internode address, which is never selected as a peer.
    pub address: SocketAddr,
    /// Seed addresses, contacted at startup and occasionally afterwards so that partitions heal.
    pub seeds: Vec<SocketAddr>,
    /// Time between gossip rounds, at most [`INTERVAL_MAX`]. It is advertised, so that peers do not expect
    /// heartbeats more often.
    pub interval: Duration,
    /// Number of live peers contacted per round.
    pub fanout: usize,
    /// Phi value at which a peer is marked down. 8 means one false positive in 10^8 under the detector's
    /// model.
    pub phi_threshold: f64,
    /// Maximum number of peers listed in one digest, at least 4. In larger clusters, digests list a rotating
    /// subset.
    pub digest_nodes_max: usize,
    /// Approximate maximum size of the values in one message, in bytes.
    pub delta_bytes_max: usize,
}

impl GossipConfig {
    /// Creates the default configuration: an exchange with up to three peers every 200 ms, and a silent peer
    /// marked down after about four seconds.
    pub fn new(cluster_name: impl Into<String>, address: SocketAddr, seeds: Vec<SocketAddr>) -> GossipConfig {
        GossipConfig {
            cluster_name: cluster_name.into(),
            cluster: None,
            address,
            seeds,
            interval: Duration::from_millis(200),
            fanout: 3,
            phi_threshold: 8.0,
            digest_nodes_max: 64,
            delta_bytes_max: 64 << 10,
        }
    }

    /// Returns the time between heartbeats to expect from a peer that advertises the gossip interval `advertised`.
    pub(crate) fn expected_interval(&self, advertised: Duration) -> Duration {
        advertised.clamp(self.interval, INTERVAL_MAX.max(self.interval))
    }
}
