//! Withdrawal of a change that makes QUORUM requests fail while a node is down (invariant L10).
//!
//! Requests need a quorum in every active layout. If a candidate leaves a range with one or two replicas, one node
//! that is down takes that quorum away. The candidate is then replaced as in an abort, but its changes stay staged.

use super::LayoutChain;
use crate::layout::{Layout, LayoutSpec};
use crate::placement::Placement;
use dunlin_types::HostId;
use dunlin_types::consistency::majority;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeSet;
use std::sync::Arc;

impl LayoutChain {
    /// Proposes a candidate without any change if the current one [lacks a quorum](Self::lacks_quorum), and returns
    /// whether it did. The parameters are those of [`Self::propose`], which later proposes the changes again.
    ///
    /// Nothing is withdrawn while a removal or replacement is pending, because that must not wait.
    pub fn withdraw(&mut self, me: HostId, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> bool {
        let top = self.newest();
        let changes_nothing = top.members == self.base.members && top.altered == self.base.altered;
        if changes_nothing || !self.may_propose(me, live) || !self.lacks_quorum(live, keyspaces) {
            return false;
        }
        let candidate = self.base.next_from_spec(self.next_version(), LayoutSpec::unchanged(&self.base));
        if self.is_blocked(&candidate) || self.is_superseded(&candidate, keyspaces) {
            return false;
        }
        self.candidates.push(Arc::new(candidate));
        self.refresh();
        true
    }

    /// Returns whether the `live` nodes are a quorum of some range, or of its replicas in one data centre, in the last
    /// completed layout but not in the newest, although all its owners there would be.
    ///
    /// Returns `false` once a node has committed to the newest. It must then complete, even without a node that has died.
    pub fn lacks_quorum(&self, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> bool {
        let (before, after) = (&*self.base, &**self.newest());
        let digest = after.digest();
        let is_binding = self.watermarks.values().any(|marks| marks.committed(&digest));
        if is_binding || after.members.iter().all(|member| live.contains(&member.host)) {
            return false;
        }

        // Placements are costly, so keyspaces with the same replication are checked once.
        let settings: BTreeSet<_> =
            keyspaces.iter().map(|def| (before.replication_of(def), after.replication_of(def))).collect();
        settings.into_iter().any(|(old, new)| {
            let (sources, owners) = (Placement::new(before, old), Placement::new(after, new));
            let named = match old {
                Replication::Simple(_) => None,
                Replication::NetworkTopology(factors) => Some(factors.keys()),
            };
            let mut centers = named.into_iter().flatten().map(|name| Some(name.as_str())).chain([None]);
            centers.any(|center| {
                before.vnodes.iter().any(|vnode| {
                    let (sources, owners) = (sources.replicas(vnode), owners.replicas(vnode));
                    let is_live = |host: &HostId| live.contains(host);
                    has_quorum(before, old, center, sources.iter().copied().filter(is_live))
                        && has_quorum(after, new, center, owners.iter().copied())
                        && !has_quorum(after, new, center, owners.iter().copied().filter(is_live))
                })
            })
        })
    }
}

/// Returns whether `replicas` are a majority of the replication factor: that of one data centre, or else the total.
fn has_quorum(
    layout: &Layout,
    replication: &Replication,
    center: Option<&str>,
    replicas: impl Iterator<Item = HostId>,
) -> bool {
    let counts = |name: &str| center.is_none_or(|center| center == name);
    let factor: u32 = match replication {
        Replication::Simple(factor) => *factor,
        Replication::NetworkTopology(factors) => {
            factors.iter().filter(|(name, _)| counts(name.as_str())).map(|(_, factor)| *factor).sum()
        }
    };
    let members = replicas.filter_map(|host| layout.member(host));
    members.filter(|member| counts(member.data_center.as_str())).count() >= majority(factor as usize)
}
