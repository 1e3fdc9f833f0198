//! Who has to hold a token, under one layout or several.

use crate::quorum::{Mask, REPLICAS_MAX};
use dunlin_types::HostId;
use smallvec::SmallVec;

/// The replicas of one token over all active layouts, each once, those of the oldest layout first.
#[derive(Clone, Debug)]
pub struct ReplicaSet {
    /// Their ids; masks speak of their places here.
    pub hosts: SmallVec<[HostId; 6]>,
    /// Owners under each active layout, oldest first.
    pub layouts: SmallVec<[Mask; 2]>,
    /// Which of the layouts reads use.
    pub read: usize,
    /// Those believed to be up.
    pub alive: Mask,
}

impl ReplicaSet {
    /// Of the owners under each layout, oldest first. A layout whose owners find no room among [`REPLICAS_MAX`] has none
    /// here: what a level needs of it cannot be had, so requests that count it are UNAVAILABLE until fewer layouts
    /// are active. For requests only: see [`crate::view::View::other_owners`].
    pub(crate) fn of<'a>(
        layouts: impl IntoIterator<Item = &'a [HostId]>,
        read: usize,
        is_alive: impl Fn(HostId) -> bool,
    ) -> ReplicaSet {
        let mut set = ReplicaSet { hosts: SmallVec::new(), layouts: SmallVec::new(), read, alive: 0 };
        for owners in layouts {
            let before = set.hosts.len();
            let mask = owners.iter().try_fold(0, |mask: Mask, host| Some(mask | 1 << set.add(*host)?));
            if mask.is_none() {
                set.hosts.truncate(before);
            }
            set.layouts.push(mask.unwrap_or_default());
        }
        let alive = set.hosts.iter().enumerate().filter(|(_, host)| is_alive(**host));
        set.alive = alive.fold(0, |mask, (index, _)| mask | 1 << index);
        set
    }

    /// Its place; `None` if there is no room.
    fn add(&mut self, host: HostId) -> Option<usize> {
        self.index_of(host).or_else(|| {
            self.hosts.push(host);
            Some(self.hosts.len() - 1).filter(|index| *index < REPLICAS_MAX)
        })
    }

    /// A node's place in the list.
    pub fn index_of(&self, host: HostId) -> Option<usize> {
        self.hosts.iter().position(|h| *h == host)
    }

    /// Those that are up, in the order of what `preference` says of each.
    pub fn live_by<K: Ord>(&self, preference: impl Fn(usize, HostId) -> K) -> SmallVec<[usize; 6]> {
        let live = self.hosts.iter().enumerate().filter(|(index, _)| self.alive & 1 << index != 0);
        let mut order: SmallVec<[(K, usize); 6]> =
            live.map(|(index, host)| (preference(index, *host), index)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, index)| index).collect()
    }

    /// Owners under the layout that reads use.
    pub fn read_mask(&self) -> Mask {
        self.layouts.get(self.read).copied().unwrap_or(0)
    }

    /// All of them.
    pub fn all(&self) -> Mask {
        self.layouts.iter().fold(0, |all, mask| all | mask)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gossip can bring together more candidates than any proposer would have made.
    #[test]
    fn a_layout_for_whose_owners_there_is_no_room_has_none() {
        let hosts: Vec<HostId> = (0..=140).map(|number| HostId([number; 16])).collect();
        let layouts = [&hosts[..64], &hosts[64..120], &hosts[110..129], &hosts[120..128]];
        let set = ReplicaSet::of(layouts, 0, |host| host != hosts[1]);
        assert_eq!(set.hosts[..], hosts[..128]);
        assert_eq!(set.layouts.iter().map(|mask| mask.count_ones()).collect::<Vec<_>>(), [64, 56, 0, 8]);
        assert_eq!((set.all(), set.alive), (Mask::MAX, !2));
    }
}
