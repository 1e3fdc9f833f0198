//! The voters of an epoch and their quorums.

use dunlin_paxos::Quorum;
use dunlin_peers::view::View;
use dunlin_ring::LayoutChain;
use dunlin_types::consistency::majority;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, ErrorCode, HostId, ReplicaOutcome};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Voters on a change of the schema or the ring: the members of the last completed ring layout. Members that are being
/// removed count: they may be alive across a partition, and one of them may have cast the deciding vote on a change.
pub(crate) struct Electorate {
    pub(crate) chain: LayoutChain,
    /// Live voters and their addresses, excluding this node.
    pub(crate) live: Vec<(HostId, SocketAddr)>,
}

/// The quorums of an electorate in one phase of Paxos.
pub(crate) struct PhaseQuorum<'a> {
    pub(crate) electorate: &'a Electorate,
    /// The voters that have responded that they were rolled back.
    pub(crate) rolled_back: BTreeSet<HostId>,
}

impl Quorum<HostId> for PhaseQuorum<'_> {
    fn has_quorum(&self, votes: impl Fn(&HostId) -> bool) -> bool {
        self.electorate.chain.is_quorum(|host| votes(&host), |host| self.rolled_back.contains(&host))
    }
}

impl Electorate {
    /// Returns the voters in the epoch of `chain`.
    ///
    /// # Errors
    ///
    /// Fails if this node has no cluster, or the voters that are up in `view` are no quorum.
    pub(crate) fn of(chain: Option<LayoutChain>, view: &View) -> Result<Electorate, Box<ClusterError>> {
        let Some(chain) = chain else {
            return Err(schema_error(ErrorCode::NotReady, "this node is not part of a cluster yet"));
        };
        if !chain.is_quorum(|host| view.is_alive(host), |_| false) {
            return Err(no_quorum(&chain, view));
        }
        let live = chain.voters().filter(|host| *host != view.me && view.is_alive(*host));
        let live = live.filter_map(|host| Some((host, view.peers.get(&host)?.address))).collect();
        Ok(Electorate { chain, live })
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
fn no_quorum(chain: &LayoutChain, view: &View) -> Box<ClusterError> {
    let mut down: Vec<String> =
        chain.voters().filter(|h| !view.is_alive(*h)).map(|h| view.name_of(h)).collect();
    down.sort_unstable();
    let message = format!(
        "a schema change needs a majority of the cluster's nodes; down: {}. Start them, or remove \
         permanently lost nodes (nodetool removenode) and wait for the removal to finish",
        down.join(", ")
    );

    let mut error = schema_error(ErrorCode::Unavailable, message);
    error.alive = (chain.voters().count() - down.len()) as u32;
    error.required = majority(chain.voters().count()) as u32;
    let outcome = |host| if view.is_alive(host) { ReplicaOutcome::NotAsked } else { ReplicaOutcome::Down };
    error.replicas = chain.voters().map(|host| (view.name_of(host), outcome(host))).collect();
    error
}

/// Returns the error for a schema change that was certainly not applied.
pub(crate) fn schema_error(code: ErrorCode, message: impl Into<String>) -> Box<ClusterError> {
    let mut error = ClusterError::new(code, message);
    error.applied = Some(WriteApplied::No);
    Box::new(error)
}
