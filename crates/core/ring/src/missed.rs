//! The transfers that members have missed, because a topology change went on without them.

use dunlin_types::schema::KeyspaceDef;
use dunlin_types::{HostId, Token, TokenRange, TokenRanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Ranges that one member has not transferred, in any number of changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MissedRanges {
    /// The [epoch](crate::LayoutChain::epoch) in which the last of them were added.
    pub epoch: u64,
    /// The ranges of each keyspace, by its name. They consist of whole vnodes.
    keyspaces: BTreeMap<String, TokenRanges>,
}

impl MissedRanges {
    /// Returns the ranges of a keyspace.
    pub fn of(&self, keyspace: &KeyspaceDef) -> &[TokenRange] {
        self.keyspaces.get(&keyspace.name).map_or(&[], |ranges| ranges)
    }

    /// Returns whether a token of a keyspace is among the ranges.
    pub fn contains(&self, keyspace: &KeyspaceDef, token: Token) -> bool {
        self.keyspaces.get(&keyspace.name).is_some_and(|ranges| ranges.overlaps(TokenRange::single(token)))
    }

    /// Adds ranges of a keyspace, which were missed in `epoch`.
    pub fn add(&mut self, epoch: u64, keyspace: &KeyspaceDef, added: Vec<TokenRange>) {
        self.epoch = epoch;
        let ranges = self.keyspaces.entry(keyspace.name.clone()).or_default();
        *ranges = ranges.iter().copied().chain(added).collect();
    }
}

/// The transfers that members have missed, and not yet made up for. A member without any has no entry.
///
/// Each change adds to the entries, so a member that returns needs none of the layouts in between, and the size does
/// not grow with their number.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MissedTransfers {
    /// Ranges that a member has gained without pulling them. It must resynchronise them before it serves them
    /// (invariant L13).
    pub gains: BTreeMap<HostId, MissedRanges>,
    /// Ranges that a member has lost without handing them over, or without learning of the switch. Until it has handed
    /// them over, it keeps their data, their tombstones are not purged, and no request meets ALL (invariant L3).
    pub handovers: BTreeMap<HostId, MissedRanges>,
}

impl MissedTransfers {
    /// Returns whether no member has missed anything.
    pub fn is_empty(&self) -> bool {
        self.gains.is_empty() && self.handovers.is_empty()
    }

    /// Returns the former owners of a token that have yet to hand it over.
    pub fn former_owners(&self, keyspace: &KeyspaceDef, token: Token) -> impl Iterator<Item = HostId> {
        self.handovers
            .iter()
            .filter(move |(_, missed)| missed.contains(keyspace, token))
            .map(|(host, _)| *host)
    }

    /// Removes the ranges of dropped keyspaces, and the entries of the hosts that are not members.
    pub(crate) fn prune(&mut self, keyspaces: &[KeyspaceDef], is_member: impl Fn(HostId) -> bool) {
        for entries in [&mut self.gains, &mut self.handovers] {
            entries.retain(|host, missed| {
                missed.keyspaces.retain(|name, _| keyspaces.iter().any(|def| def.name == *name));
                is_member(*host) && !missed.keyspaces.is_empty()
            });
        }
    }
}
