//! Replica sets: the owners of a token in one or more ring layouts.

use crate::mask::{Mask, REPLICAS_MAX};
use dunlin_types::HostId;
use smallvec::SmallVec;

/// The distinct replicas of one token over all active ring layouts, with those of the oldest layout first.
#[derive(Clone, Debug)]
pub struct ReplicaSet {
    /// Host ids of the replicas. Index `i` of a [`Mask`] stands for `hosts[i]`.
    pub hosts: SmallVec<HostId, 6>,
    /// Owners under each active ring layout, oldest first.
    pub layouts: SmallVec<Mask, 2>,
    /// Index into `layouts` of the ring layout that serves reads.
    pub read: usize,
    /// Replicas that are believed to be up.
    pub alive: Mask,
    /// Number of [former owners](crate::view::View::former_owners) that have yet to hand over. They are not among the
    /// `hosts`, but may have the only copy of an acknowledged write, and may still serve reads at ONE.
    pub former_owners: u32,
}

impl ReplicaSet {
    /// Builds the set from the owners in each ring layout, oldest first.
    ///
    /// A layout whose owners do not fit within [`REPLICAS_MAX`] gets an empty mask, so requests that depend
    /// on it are UNAVAILABLE until fewer layouts are active. Use this only for requests;
    /// [`crate::view::View::other_owners`] never omits an owner.
    #[inline]
    pub fn of<'a>(
        layouts: impl IntoIterator<Item = &'a [HostId]>,
        read: usize,
        is_alive: impl Fn(HostId) -> bool,
    ) -> ReplicaSet {
        let mut set = ReplicaSet {
            hosts: SmallVec::new(),
            layouts: SmallVec::new(),
            read,
            alive: Mask::EMPTY,
            former_owners: 0,
        };
        for owners in layouts {
            let mask = set.add_layout(owners);
            set.layouts.push(mask);
        }

        let alive = set.hosts.iter().enumerate().filter(|(_, host)| is_alive(**host));
        set.alive = alive.map(|(index, _)| index).collect();
        debug_assert_eq!(set.all().count() as usize, set.hosts.len(), "every replica counts in some layout");
        set
    }

    /// Adds the distinct `owners` of a layout that are new, and returns the indexes of all. Adds and returns none if they
    /// do not fit.
    #[inline]
    fn add_layout(&mut self, owners: &[HostId]) -> Mask {
        let before = self.hosts.len();
        let mut mask = Mask::EMPTY;
        for host in owners {
            let index = self.hosts[..before].iter().position(|known| known == host).unwrap_or_else(|| {
                self.hosts.push(*host);
                self.hosts.len() - 1
            });
            if index >= REPLICAS_MAX {
                self.hosts.truncate(before);
                return Mask::EMPTY;
            }
            mask.insert(index);
        }
        mask
    }

    /// Returns the index of `host` in the replica list.
    #[inline]
    pub fn index_of(&self, host: HostId) -> Option<usize> {
        self.hosts.iter().position(|h| *h == host)
    }

    /// Returns the indexes of the live replicas, sorted by the key that `preference` gives each.
    #[inline]
    pub fn live_by<K: Ord>(&self, mut preference: impl FnMut(usize, HostId) -> K) -> SmallVec<usize, 6> {
        // An insertion sort, since there are few.
        let mut keys = SmallVec::<K, 6>::new();
        let mut order = SmallVec::new();
        for index in self.alive.indexes() {
            keys.push(preference(index, self.hosts[index]));
            order.push(index);
            let (keys, order) = (keys.as_mut_slice(), order.as_mut_slice());
            for at in (1..keys.len()).rev() {
                if keys[at - 1] <= keys[at] {
                    break;
                }
                keys.swap(at - 1, at);
                order.swap(at - 1, at);
            }
        }
        order
    }

    /// Returns the owners in the ring layout that serves reads.
    #[inline]
    pub fn read_mask(&self) -> Mask {
        self.layouts.get(self.read).copied().unwrap_or_default()
    }

    /// Returns the owners in all ring layouts.
    #[inline]
    pub fn all(&self) -> Mask {
        self.layouts.iter().fold(Mask::EMPTY, |all, owners| all | *owners)
    }

    /// Returns whether `replicas` are all the nodes whose data counts: every owner, with no former owner beside them.
    #[inline]
    pub fn are_all(&self, replicas: Mask) -> bool {
        replicas == self.all() && self.former_owners == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_whose_owners_do_not_fit_gets_an_empty_mask() {
        let hosts: Vec<HostId> = (0..=70).map(|number| HostId([number; 16])).collect();
        let layouts = [&hosts[..32], &hosts[32..60], &hosts[55..65], &hosts[60..64]];
        let set = ReplicaSet::of(layouts, 0, |host| host != hosts[1]);
        assert_eq!(set.hosts[..], hosts[..64]);
        assert_eq!(set.layouts.iter().map(|mask| mask.count()).collect::<Vec<_>>(), [32, 28, 0, 4]);
        assert_eq!((set.all(), set.alive), (Mask::ALL, Mask::ALL.without(1)));
    }

    #[test]
    fn live_replicas_with_equal_keys_keep_the_order_of_the_preference_list() {
        let hosts: Vec<HostId> = (0..6).map(|number| HostId([number; 16])).collect();
        let set = ReplicaSet::of([&hosts[..]], 0, |host| host != hosts[2]);
        assert_eq!(set.live_by(|index, _| index % 2)[..], [0, 4, 1, 3, 5]);
    }
}
