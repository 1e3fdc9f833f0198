//! Detection of the data that a change from one ring layout to another would lose.
//!
//! This is the one check behind every change of ownership (invariant L4). It compares placements, not commands, so
//! it covers any change and any combination of changes that a layout can carry.

use crate::altered::{AlteredKeyspaces, effective_replication};
use crate::assignment::shares;
use crate::layout::{Layout, LayoutSpec};
use crate::placement::Placement;
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Reason why a range would lose its data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LossCause {
    /// The new ring layout gives the range no replica.
    NoOwner,
    /// Every current replica is being removed as dead, so the new replicas have no source to stream from.
    NoSource,
    /// Every current replica is being removed as dead or is still refetching data that it lost, so the
    /// remaining sources lack writes and tombstones.
    StaleSource,
}

/// Data of one keyspace that a topology change would lose for one cause: the number of vnodes and the nodes
/// that hold them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataLoss {
    /// The keyspace's name.
    pub keyspace: String,
    /// Reason for the loss.
    pub cause: LossCause,
    /// Number of vnodes that lose their data; at least 1.
    pub vnodes: u32,
    /// Total number of vnodes in the ring.
    pub vnodes_total: u32,
    /// Names of the nodes that hold the data now.
    pub holders: BTreeSet<String>,
    /// Data centres in which the new ring layout should place the keyspace; empty for `SimpleStrategy`.
    pub data_centers: Vec<String>,
}

/// The parts of a ring layout that decide whether a change to it loses data. Which vnodes a member owns does not.
pub struct ChangeTarget<'a> {
    pub(crate) removed: &'a [HostId],
    pub(crate) altered: &'a AlteredKeyspaces,
    /// Data centres of the members that own vnodes.
    pub(crate) data_centers: BTreeSet<&'a str>,
}

impl<'a> ChangeTarget<'a> {
    /// Returns those parts of `layout`.
    pub fn of(layout: &'a Layout) -> ChangeTarget<'a> {
        let owners = layout.owners().iter().map(|owner| &layout.members[usize::from(*owner)]);
        let data_centers = owners.map(|member| member.data_center.as_str()).collect();
        ChangeTarget { removed: &layout.removed, altered: &layout.altered, data_centers }
    }

    /// Returns those parts of the layout that would follow `before`. The members of `spec` must be sorted by host id.
    pub(crate) fn planned(before: &Layout, spec: &'a LayoutSpec) -> ChangeTarget<'a> {
        let shares = shares(&before.inherited_owners(&spec.replaced), &spec.members, before.vnodes);
        let owners = spec.members.iter().zip(shares).filter(|(_, share)| *share > 0);
        let data_centers = owners.map(|(member, _)| member.data_center.as_str()).collect();
        ChangeTarget { removed: &spec.removed, altered: &spec.altered, data_centers }
    }

    fn has_owner(&self, replication: &Replication) -> bool {
        match replication {
            Replication::Simple(factor) => *factor > 0,
            Replication::NetworkTopology(factors) => {
                factors.iter().any(|(name, factor)| *factor > 0 && self.data_centers.contains(name.as_str()))
            }
        }
    }
}

/// Returns the data that `keyspaces` would lose if the ring changed from `before` to `after`, grouped by
/// keyspace and cause.
///
/// A range is left out if `is_accepted` holds for its keyspace, the cause and its replicas under `before`. A
/// range that has no replica under `before` has nothing to lose.
pub fn data_loss(
    before: &Layout,
    after: &ChangeTarget<'_>,
    keyspaces: &[KeyspaceDef],
    is_accepted: impl Fn(&KeyspaceDef, LossCause, &[HostId]) -> bool,
) -> Vec<DataLoss> {
    // Cache placements, because most keyspaces share the same replication settings.
    let mut placements = BTreeMap::new();
    let mut losses = Vec::new();
    for def in keyspaces {
        let (old, new) = (before.replication_of(def), effective_replication(after.altered, def));
        let has_owner = after.has_owner(new);
        if has_owner && after.removed.is_empty() {
            continue;
        }

        let sources = placements.entry(old).or_insert_with(|| Placement::new(before, old));
        let mut by_cause: BTreeMap<LossCause, (u32, BTreeSet<HostId>)> = BTreeMap::new();
        for vnode in before.vnodes.iter() {
            let holders = sources.replicas(vnode);
            let cause = cause(holders, has_owner, after.removed);
            if let Some(cause) = cause.filter(|cause| !is_accepted(def, *cause, holders)) {
                let (vnodes, hosts) = by_cause.entry(cause).or_default();
                *vnodes += 1;
                hosts.extend(holders);
            }
        }

        losses.extend(by_cause.into_iter().map(|(cause, (vnodes, hosts))| DataLoss {
            keyspace: def.name.clone(),
            cause,
            vnodes,
            vnodes_total: before.vnodes.get(),
            holders: hosts.iter().filter_map(|host| Some(before.member(*host)?.name.clone())).collect(),
            data_centers: match new {
                Replication::Simple(_) => Vec::new(),
                Replication::NetworkTopology(factors) => factors.keys().cloned().collect(),
            },
        }));
    }
    losses
}

fn cause(holders: &[HostId], has_owner: bool, removed: &[HostId]) -> Option<LossCause> {
    if holders.is_empty() {
        None
    } else if !has_owner {
        Some(LossCause::NoOwner)
    } else {
        holders.iter().all(|host| removed.contains(host)).then_some(LossCause::NoSource)
    }
}

/// Describes the keyspace, the share of its ranges that is lost, the cause and the remedy.
impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DataLoss { keyspace, vnodes, vnodes_total, .. } = self;
        let percent = (vnodes * 100).div_ceil(*vnodes_total);
        write!(f, "keyspace {keyspace} would lose {percent}% of its ranges ({vnodes} of {vnodes_total}): ")?;

        let holders = self.holders.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        match self.cause {
            LossCause::NoOwner => write!(
                f,
                "no node in data center {} would own a vnode (keep a node with a large enough node.weight there, \
                 or replicate the keyspace to another data center first)",
                self.data_centers.join(" or ")
            ),
            LossCause::StaleSource => write!(
                f,
                "their replicas are on {holders}, and those that remain are still resynchronising data that they lost, so \
                 writes would be missing and deleted rows could return (start the dead node and let that finish first)"
            ),
            LossCause::NoSource => write!(
                f,
                "their only replicas are on {holders} (if a disk is intact, start that node again and decommission it \
                 instead)"
            ),
        }
    }
}

/// Joins the descriptions of several losses into one sentence.
pub fn describe_losses(losses: &[DataLoss]) -> String {
    losses.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
