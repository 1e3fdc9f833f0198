//! The target of a hint queue: one node, or the replicas in a data centre. Free of I/O.

use dunlin_peers::view::View;
use dunlin_types::HostId;
use std::fmt;

/// Id of a data centre: a hash of its name, which may itself be too long for a file name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CenterId(u64);

impl CenterId {
    /// Returns the id of the data centre with this name. It is stored on disk, so the hash must not change.
    pub fn of(name: &str) -> CenterId {
        CenterId(xxhash_rust::xxh3::xxh3_64(name.as_bytes()))
    }

    /// Returns whether `host` is a member in this data centre.
    pub(super) fn contains(self, view: &View, host: HostId) -> bool {
        view.peers.get(&host).is_some_and(|peer| CenterId::of(&peer.data_center) == self)
    }

    /// Returns the data centre's name, or its id if it has no member.
    fn name(self, view: &View) -> String {
        let member = view.peers.values().find(|peer| CenterId::of(&peer.data_center) == self);
        member.map_or_else(|| format!("{:016x}", self.0), |peer| peer.data_center.clone())
    }
}

/// The receivers of the hints in one queue. It is displayed as the name of the queue's directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum QueueTarget {
    /// One node.
    Node(HostId),
    /// The current owners of each hint in a data centre.
    Center {
        /// The data centre.
        center: CenterId,
        /// The first replica that missed the writes. It only divides the hints among queues, and may have left.
        first: HostId,
    },
}

impl QueueTarget {
    /// Returns the target for the replicas of which `first` is the first, if it is a member of another data centre.
    pub fn shared_by(view: &View, first: HostId) -> Option<QueueTarget> {
        view.far_center(first).map(|name| QueueTarget::Center { center: CenterId::of(name), first })
    }

    /// Parses the name of a queue's directory.
    pub(super) fn parse(text: &str) -> Option<QueueTarget> {
        let Some((first, center)) = text.split_once('.') else {
            return text.parse().ok().map(QueueTarget::Node);
        };
        let center = CenterId(u64::from_str_radix(center, 16).ok()?);
        Some(QueueTarget::Center { center, first: first.parse().ok()? })
    }

    /// Returns the node after which the queue is named.
    pub(super) fn host(self) -> HostId {
        match self {
            QueueTarget::Node(host) | QueueTarget::Center { first: host, .. } => host,
        }
    }

    /// Returns whether the hints are for `host`, alone or with others in its data centre.
    pub fn includes(self, view: &View, host: HostId) -> bool {
        match self {
            QueueTarget::Node(node) => node == host,
            QueueTarget::Center { center, .. } => center.contains(view, host),
        }
    }

    /// Returns whether the hints have a receiver: one of the target's nodes is up, or none is a member any more (the
    /// hints then go to the current owners).
    pub fn is_up(self, view: &View) -> bool {
        let mut members = view.peers.keys().filter(|host| self.includes(view, **host)).peekable();
        members.peek().is_none() || members.any(|host| view.is_alive(*host))
    }

    /// Returns the name of the data centre, if the target is one.
    pub fn data_center(self, view: &View) -> Option<String> {
        match self {
            QueueTarget::Node(_) => None,
            QueueTarget::Center { center, .. } => Some(center.name(view)),
        }
    }

    /// Returns the name for operators: `n4` for a node, and `n4+` for its data centre. If the node is no longer in that
    /// data centre, the latter's name follows.
    pub fn name(self, view: &View) -> String {
        let node = view.name_of(self.host());
        match self {
            QueueTarget::Node(_) => node,
            QueueTarget::Center { center, first } if center.contains(view, first) => format!("{node}+"),
            QueueTarget::Center { center, .. } => format!("{node}+{}", center.name(view)),
        }
    }
}

impl From<HostId> for QueueTarget {
    fn from(host: HostId) -> QueueTarget {
        QueueTarget::Node(host)
    }
}

impl fmt::Display for QueueTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QueueTarget::Node(host) => write!(f, "{host}"),
            QueueTarget::Center { center, first } => write!(f, "{first}.{:016x}", center.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_name_yields_the_target() {
        let first = HostId([7; 16]);
        for target in [QueueTarget::Node(first), QueueTarget::Center { center: CenterId::of("a/b.c"), first }]
        {
            assert_eq!(QueueTarget::parse(&target.to_string()), Some(target));
        }
    }

    #[test]
    fn stored_id_of_a_data_center_does_not_change() {
        assert_eq!(CenterId::of(""), CenterId(0x2d06_8005_38d3_94c2));
    }
}
