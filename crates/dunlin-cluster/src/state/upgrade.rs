//! Tracks whether all members support partitions; see [`crate::revision`].

use super::MembershipState;
use crate::message::gossiped_value;
use crate::revision::{BUILD_TOO_OLD, announced};
use dunlin_gossip::{Delta, key};
use dunlin_replication::message::PARTITIONS_REVISION;
use dunlin_types::HostId;
use dunlin_types::schema::Schema;
use std::collections::BTreeSet;

impl MembershipState {
    /// Returns the members, up or down, and the joining nodes that have not announced [`PARTITIONS_REVISION`].
    fn outdated_nodes(&self) -> BTreeSet<HostId> {
        let nodes = self.members().map(|member| member.host).chain(self.gossip.live());
        nodes
            .filter(|host| announced(self.gossip.text(*host, key::REVISION).as_deref()) < PARTITIONS_REVISION)
            .collect()
    }

    /// Marks the cluster as upgraded if it has just become so, and returns whether it has. A table that
    /// older builds cannot represent proves that another node has seen this already.
    pub(super) fn notice_upgrade(&mut self) -> bool {
        let is_new = !self.is_upgraded
            && self.chain.is_some()
            && (self.outdated_nodes().is_empty() || !self.schema.has_legacy_form());
        self.is_upgraded |= is_new;
        is_new
    }

    /// Checks that every node can represent `schema`.
    pub(crate) fn check_representable(&self, schema: &Schema) -> Result<(), String> {
        if self.is_upgraded || schema.has_legacy_form() {
            return Ok(());
        }
        let names: Vec<String> = self.outdated_nodes().into_iter().map(|host| self.name(host)).collect();
        Err(format!(
            "this table definition needs protocol revision {PARTITIONS_REVISION} on every node: upgrade or \
             start {} first",
            names.join(", ")
        ))
    }

    /// Checks that a node with this protocol revision may be part of the cluster.
    pub(crate) fn admit_revision(&self, revision: u32) -> Result<(), String> {
        if self.is_upgraded && revision < PARTITIONS_REVISION {
            Err(BUILD_TOO_OLD.to_owned())
        } else {
            Ok(())
        }
    }

    /// Checks the protocol revision that node `from` announces in `delta`, if it announces one.
    pub(crate) fn admit_gossip(&self, from: HostId, delta: &Delta) -> Result<(), String> {
        let value = gossiped_value(delta, from, key::REVISION);
        value.map_or(Ok(()), |value| self.admit_revision(announced(Some(&value))))
    }
}
