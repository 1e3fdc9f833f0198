//! The identifiers of repair exchanges, and the repair times that they establish.

use dunlin_types::{HostId, Micros};

/// Role of this node in a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ExchangeRole {
    /// This node started the exchange.
    Initiator,
    /// The peer started the exchange.
    Responder,
}

/// Identifier of a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ExchangeId {
    /// The other node in the exchange.
    pub peer: HostId,
    /// Role of this node.
    pub side: ExchangeRole,
    /// Exchange number chosen by the initiator.
    pub number: u64,
}

/// The repair times of one vnode, ordered by peer. A node has up to a million of these, and the smallest `BTreeMap`
/// takes six times the memory of two entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct RepairTimes(Vec<(HostId, Micros)>);

impl RepairTimes {
    pub(super) fn get(&self, peer: HostId) -> Option<Micros> {
        self.0.iter().find(|(other, _)| *other == peer).map(|(_, time)| *time)
    }

    /// Sets the time with `peer`, unless it is later already.
    pub(super) fn raise(&mut self, peer: HostId, time: Micros) {
        match self.0.binary_search_by_key(&peer, |(other, _)| *other) {
            Ok(at) => self.0[at].1 = self.0[at].1.max(time),
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (peer, time));
            }
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&HostId, Micros) -> bool) {
        self.0.retain(|(peer, time)| is_kept(peer, *time));
    }

    pub(super) fn times_mut(&mut self) -> impl Iterator<Item = &mut Micros> {
        self.0.iter_mut().map(|(_, time)| time)
    }

    pub(super) fn to_vec(&self) -> Vec<(HostId, Micros)> {
        self.0.clone()
    }
}
