//! Tracks the protocol revision that the cluster requires; see [`crate::revision`].

use super::MembershipState;
use crate::message::gossiped_value;
use crate::revision::PARTITIONS_REVISION;
use crate::revision::{BUILD_TOO_OLD, DATA_REVISIONS, announced, required_by};
use dunlin_gossip::{Delta, key};
use dunlin_types::HostId;
use dunlin_types::schema::Schema;
use std::collections::BTreeSet;

impl MembershipState {
    /// Returns the members, up or down, and the joining nodes that have not announced `revision`.
    fn outdated_nodes(&self, revision: u32) -> BTreeSet<HostId> {
        let nodes = self.members().map(|member| member.host).chain(self.gossip.live());
        nodes.filter(|host| announced(self.gossip.text(*host, key::REVISION).as_deref()) < revision).collect()
    }

    /// Raises the required revision if all nodes support a later one, and returns whether it did. A schema that
    /// older builds cannot represent proves that another node has seen this already.
    pub(super) fn notice_upgrade(&mut self) -> bool {
        let reached = DATA_REVISIONS.into_iter().rfind(|revision| {
            *revision > self.required_revision
                && self.chain.is_some()
                && (self.outdated_nodes(*revision).is_empty() || required_by(&self.schema) >= *revision)
        });
        self.required_revision = reached.unwrap_or(self.required_revision);
        reached.is_some()
    }

    /// Checks that every node can represent `schema`.
    pub(crate) fn check_representable(&self, schema: &Schema) -> Result<(), String> {
        let revision = required_by(schema);
        if revision <= self.required_revision {
            return Ok(());
        }
        let names: Vec<String> =
            self.outdated_nodes(revision).into_iter().map(|host| self.name(host)).collect();
        Err(format!(
            "this definition needs protocol revision {revision} on every node: upgrade or start {} first",
            names.join(", ")
        ))
    }

    /// Checks that a node with this protocol revision may be part of the cluster.
    pub(crate) fn admit_revision(&self, revision: u32) -> Result<(), String> {
        match self.required_revision {
            required if revision >= required => Ok(()),
            _ if revision < PARTITIONS_REVISION => Err(BUILD_TOO_OLD.to_owned()),
            required => {
                Err(format!("this cluster requires protocol revision {required} or later: upgrade the node"))
            }
        }
    }

    /// Checks the protocol revision that node `from` announces in `delta`, if it announces one.
    pub(crate) fn admit_gossip(&self, from: HostId, delta: &Delta) -> Result<(), String> {
        let value = gossiped_value(delta, from, key::REVISION);
        value.map_or(Ok(()), |value| self.admit_revision(announced(Some(&value))))
    }
}
