//! The voters on a schema change and their quorums.

use dunlin_paxos::Quorum;
use dunlin_replication::view::View;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, ErrorCode, HostId, ReplicaOutcome};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

/// Voters on a schema change. A quorum is a majority of the members of each ring layout in effect (old and
/// new during a topology change). Members that are being removed count: they may be alive across a partition,
/// and one of them may have cast the deciding vote on a change.
pub(crate) struct Electorate {
    pub(crate) newest: LayoutStamp,
    pub(crate) layouts: Vec<BTreeSet<HostId>>,
    /// Live voters and their addresses, excluding this node.
    pub(crate) live: Vec<(HostId, SocketAddr)>,
}

impl Quorum<HostId> for Electorate {
    fn has_quorum(&self, votes: impl Fn(&HostId) -> bool) -> bool {
        self.layouts.iter().all(|layout| layout.iter().filter(|host| votes(host)).count() > layout.len() / 2)
    }
}

impl Electorate {
    pub(crate) fn of(view: &View) -> Electorate {
        let voters = |layout: &Arc<Layout>| layout.members.iter().map(|member| member.host).collect();
        let layouts: Vec<BTreeSet<HostId>> = view.layouts.iter().map(voters).collect();
        let others: BTreeSet<HostId> = layouts.iter().flatten().copied().filter(|h| *h != view.me).collect();
        let live = others.into_iter().filter(|host| view.is_alive(*host));
        let live = live.filter_map(|host| Some((host, view.peers.get(&host)?.address))).collect();
        Electorate { newest: view.fence.newest, layouts, live }
    }

    /// Checks that enough voters are up to form a quorum.
    #[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
    pub(crate) fn check(&self, view: &View) -> Result<(), Box<ClusterError>> {
        if self.layouts.is_empty() {
            return Err(schema_error(ErrorCode::NotReady, "this node is not part of a cluster yet"));
        }
        let up = |host: &HostId| view.is_alive(*host);
        if self.has_quorum(up) {
            return Ok(());
        }

        let short = self.layouts.iter().find(|l| l.iter().filter(|h| up(h)).count() <= l.len() / 2);
        let voters = short.into_iter().flatten();
        let mut down: Vec<String> = voters.clone().filter(|h| !up(h)).map(|h| view.name_of(*h)).collect();
        down.sort_unstable();
        let message = format!(
            "a schema change needs a majority of the cluster's nodes; down: {}. Start them, or remove \
             permanently lost nodes (nodetool removenode) and wait for the removal to finish",
            down.join(", ")
        );

        let mut error = schema_error(ErrorCode::Unavailable, message);
        error.alive = voters.clone().filter(|h| up(h)).count() as u32;
        error.required = voters.clone().count() as u32 / 2 + 1;
        let outcome = |h: &HostId| if up(h) { ReplicaOutcome::NotAsked } else { ReplicaOutcome::Down };
        error.replicas = voters.map(|h| (view.name_of(*h), outcome(h))).collect();
        Err(error)
    }
}

/// Returns the error for a schema change that was certainly not applied.
pub(crate) fn schema_error(code: ErrorCode, message: impl Into<String>) -> Box<ClusterError> {
    let mut error = ClusterError::new(code, message);
    error.applied = Some(WriteApplied::No);
    Box::new(error)
}
