//! The protocol revision in use (`docs/operating/upgrade.md`).
//!
//! Invariant L14: it rises once every member has announced a later one, up or down, and never falls, because records may
//! then exist that an earlier revision cannot store. So it is saved and gossiped, and nodes that lack it are rejected.

use super::MembershipState;
use crate::error::ExchangeError;
use crate::message::{announced_revision, gossiped_value};
use dunlin_gossip::{Delta, key};
use dunlin_types::HostId;
use std::collections::BTreeSet;

impl MembershipState {
    fn announced(&self, host: HostId, key: &str) -> u32 {
        announced_revision(self.gossip.text(host, key).as_deref())
    }

    /// Returns this node, the members, and the live nodes that may be members in a later layout than this node knows.
    fn nodes_with_a_say(&self) -> BTreeSet<HostId> {
        let live = self.gossip.live().into_iter().filter(|host| self.status(*host) != "left");
        self.members().map(|member| member.host).chain(live).chain([self.me()]).collect()
    }

    /// Raises the revision in use as far as the nodes allow, or as a peer has. Returns whether it has risen.
    pub(super) fn raise_revision(&mut self) -> bool {
        let own = self.announced(self.me(), key::REVISION);
        if self.revision >= own || self.chain.is_none() {
            return false;
        }
        let nodes = self.nodes_with_a_say();
        let supported = nodes.iter().map(|host| self.announced(*host, key::REVISION)).min();
        let in_use = nodes.iter().map(|host| self.announced(*host, key::REVISION_IN_USE)).max();
        let reached = supported.max(in_use).unwrap_or(self.revision).min(own);
        let has_risen = reached > self.revision;
        if has_risen {
            self.revision = reached;
            self.gossip.set(key::REVISION_IN_USE, reached.to_string());
        }
        has_risen
    }

    /// Fails, with a remedy in the message, if a peer announces in `delta` that it lacks the revision in use.
    pub(crate) fn check_revision(
        &self,
        peer: HostId,
        name: &str,
        delta: &Delta,
    ) -> Result<(), ExchangeError> {
        match gossiped_value(delta, peer, key::REVISION).map(|text| announced_revision(Some(&text))) {
            Some(revision) if revision < self.revision => ExchangeError::conflict(format!(
                "node {name} supports protocol revision {revision}, but the cluster needs revision {}: upgrade that \
                 node (docs/operating/upgrade.md)",
                self.revision
            )),
            _ => Ok(()),
        }
    }
}
