//! Selection of the fallback replicas of a sloppy quorum.

use crate::quorum::levels::Mask;
use crate::view::{ReplicaSet, TableView, View};
use dunlin_types::{HostId, Token};
use smallvec::SmallVec;

/// Fallback replicas of one write, each with the index of the replica it substitutes for. Empty without
/// sloppy quorums.
#[derive(Clone, Debug, Default)]
pub(crate) struct FallbackReplicas(Vec<(usize, HostId)>);

impl FallbackReplicas {
    /// Chooses a live fallback for each down replica, as long as candidates remain.
    pub(crate) fn choose(
        view: &View,
        table: &TableView,
        replicas: &ReplicaSet,
        token: Token,
    ) -> FallbackReplicas {
        let mut chosen = FallbackReplicas::default();
        let mut down: SmallVec<[usize; 2]> =
            (0..replicas.hosts.len()).filter(|index| replicas.alive & 1 << index == 0).collect();
        let Some(layout) = view.newest_layout().filter(|_| table.keyspace.def.sloppy_quorum) else {
            return chosen;
        };
        let center = |host: &HostId| view.peers.get(host).map(|peer| peer.data_center.as_str());
        let mut walk =
            layout.walk(token).filter(|host| view.is_alive(*host) && replicas.index_of(*host).is_none());
        while !down.is_empty()
            && let Some(host) = walk.next()
        {
            let same_center = |index: &usize| center(&replicas.hosts[*index]) == center(&host);
            // Each node substitutes for at most one replica, so it counts only once towards the quorum.
            if let Some(place) = down.iter().position(same_center) {
                chosen.0.push((down.remove(place), host));
            }
        }
        chosen
    }

    /// Returns the down replicas for which a fallback replica was chosen, as a bit set of replica indexes.
    pub(crate) fn mask(&self) -> Mask {
        self.0.iter().fold(0, |mask, (index, _)| mask | 1 << index)
    }

    /// Returns the fallback for replica `index`, if any.
    pub(crate) fn of(&self, index: usize) -> Option<HostId> {
        self.0.iter().find(|(replica, _)| *replica == index).map(|(_, host)| *host)
    }
}
