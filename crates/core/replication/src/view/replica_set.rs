//! Replica sets: the owners of a token in one or more ring layouts.

use crate::quorum::mask::{Mask, REPLICAS_MAX};
use dunlin_types::HostId;
use smallvec::SmallVec;

/// The distinct replicas of one token over all active ring layouts, with those of the oldest layout first.
#[derive(Clone, Debug)]
pub struct ReplicaSet {
    /// Host ids of the replicas. Index `i` of a [`Mask`] stands for `hosts[i]`.
    pub hosts: SmallVec<[HostId; 6]>,
    /// Owners under each active ring layout, oldest first.
    pub layouts: SmallVec<[Mask; 2]>,
    /// Index into `layouts` of the ring layout that serves reads.
    pub read: usize,
    /// Replicas that are believed to be up.
    pub alive: Mask,
}

impl ReplicaSet {
    /// Builds the set from the owners in each ring layout, oldest first.
    ///
    /// A layout whose owners do not fit within [`REPLICAS_MAX`] gets an empty mask, so requests that depend
    /// on it are UNAVAILABLE until fewer layouts are active. Use this only for requests;
    /// [`crate::view::View::other_owners`] never omits an owner.
    pub(crate) fn of<'a>(
        layouts: impl IntoIterator<Item = &'a [HostId]>,
        read: usize,
        is_alive: impl Fn(HostId) -> bool,
    ) -> ReplicaSet {
        let mut set =
            ReplicaSet { hosts: SmallVec::new(), layouts: SmallVec::new(), read, alive: Mask::EMPTY };
        for owners in layouts {
            let before = set.hosts.len();
            let mask: Option<Mask> = owners.iter().map(|host| set.add(*host)).collect();
            if mask.is_none() {
                set.hosts.truncate(before);
            }
            set.layouts.push(mask.unwrap_or_default());
        }

        let alive = set.hosts.iter().enumerate().filter(|(_, host)| is_alive(**host));
        set.alive = alive.map(|(index, _)| index).collect();
        debug_assert_eq!(set.all().count() as usize, set.hosts.len(), "every replica counts in some layout");
        set
    }

    /// Adds a host if it is new and returns its index, or `None` if the set is full.
    fn add(&mut self, host: HostId) -> Option<usize> {
        self.index_of(host).or_else(|| {
            self.hosts.push(host);
            Some(self.hosts.len() - 1).filter(|index| *index < REPLICAS_MAX)
        })
    }

    /// Returns the index of `host` in the replica list.
    #[inline]
    pub fn index_of(&self, host: HostId) -> Option<usize> {
        self.hosts.iter().position(|h| *h == host)
    }

    /// Returns the indexes of the live replicas, sorted by the key that `preference` gives each.
    pub fn live_by<K: Ord>(&self, mut preference: impl FnMut(usize, HostId) -> K) -> SmallVec<[usize; 6]> {
        let live = self.hosts.iter().enumerate().filter(|(index, _)| self.alive.contains(*index));
        let mut order: SmallVec<[(K, usize); 6]> =
            live.map(|(index, host)| (preference(index, *host), index)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, index)| index).collect()
    }

    /// Returns the owners in the ring layout that serves reads.
    pub fn read_mask(&self) -> Mask {
        self.layouts.get(self.read).copied().unwrap_or_default()
    }

    /// Returns the owners in all ring layouts.
    #[inline]
    pub fn all(&self) -> Mask {
        self.layouts.iter().fold(Mask::EMPTY, |all, owners| all | *owners)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_whose_owners_do_not_fit_gets_an_empty_mask() {
        let hosts: Vec<HostId> = (0..=140).map(|number| HostId([number; 16])).collect();
        let layouts = [&hosts[..64], &hosts[64..120], &hosts[110..129], &hosts[120..128]];
        let set = ReplicaSet::of(layouts, 0, |host| host != hosts[1]);
        assert_eq!(set.hosts[..], hosts[..128]);
        assert_eq!(set.layouts.iter().map(|mask| mask.count()).collect::<Vec<_>>(), [64, 56, 0, 8]);
        assert_eq!((set.all(), set.alive), (Mask::ALL, Mask::ALL.without(1)));
    }
}
