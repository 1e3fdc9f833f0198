//! Mergeable map of staged changes by subject (a host or a keyspace). An update or cancellation overrides
//! exactly the changes that it has observed.
//!
//! This is an observed-remove map without tombstones, after Bieniusa et al., "An Optimized Conflict-free
//! Replicated Set" (2012).

use dunlin_types::HostId;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::collections::BTreeMap;

/// Id of a staged change: a Lamport timestamp and the node that staged it. Unique unless that node's data
/// directory was rolled back.
type ChangeStamp = (u64, HostId);

/// Precedence of a staged change over concurrent changes for the same host or keyspace.
pub(super) trait Ranked {
    /// Returns the change's priority. Among concurrent changes the highest rank wins, and ties go to the
    /// highest Lamport timestamp, then host id.
    fn rank(&self) -> u8 {
        0
    }
}

/// Observed-remove map from a host or keyspace `K` to its staged changes `C` that have not been overridden or
/// cancelled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Changes<K: Ord, C> {
    /// Highest Lamport timestamp seen from each node. A change at or below it that is absent from `staged`
    /// was overridden or cancelled.
    observed: BTreeMap<HostId, u64>,
    /// Current changes of each host or keyspace. Each inner map is never empty, and holds several changes if
    /// they were staged concurrently.
    staged: BTreeMap<K, BTreeMap<ChangeStamp, C>>,
}

impl<K: Ord, C> Default for Changes<K, C> {
    fn default() -> Self {
        Changes { observed: BTreeMap::new(), staged: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, C: Ranked + Ord + Clone> Changes<K, C> {
    /// Returns the staged change of a host or keyspace; of concurrent ones, that with the highest rank.
    pub(super) fn get<Q: Ord + ?Sized>(&self, subject: &Q) -> Option<&C>
    where
        K: Borrow<Q>,
    {
        self.staged.get(subject).and_then(winning_change)
    }

    /// Returns each host or keyspace with its staged change; of concurrent ones, that with the highest rank.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &C)> {
        self.staged.iter().filter_map(|(subject, changes)| Some((subject, winning_change(changes)?)))
    }

    /// Stages a change for a host or keyspace on behalf of node `by`, overriding all its changes seen so far.
    pub(super) fn set(&mut self, by: HostId, subject: K, change: C) {
        let stamp = 1 + self.observed.values().max().copied().unwrap_or(0);
        self.observed.insert(by, stamp);
        self.staged.insert(subject, BTreeMap::from([((stamp, by), change)]));
    }

    /// Cancels the changes that this node has seen of every subject that matches; concurrent ones survive a merge.
    pub(super) fn cancel(&mut self, matches: impl Fn(&K) -> bool) {
        self.staged.retain(|subject, _| !matches(subject));
    }

    fn has(&self, subject: &K, stamp: &ChangeStamp) -> bool {
        self.staged.get(subject).is_some_and(|changes| changes.contains_key(stamp))
    }

    /// Merges a peer's map and returns whether anything changed. Commutative, associative and idempotent.
    pub(super) fn merge(&mut self, other: &Changes<K, C>) -> bool {
        let mut changed = false;
        self.staged.retain(|subject, changes| {
            let before = changes.len();
            // A change that the peer has observed but no longer holds was overridden or cancelled there.
            changes.retain(|stamp, _| !has_observed(&other.observed, stamp) || other.has(subject, stamp));
            changed |= changes.len() != before;
            !changes.is_empty()
        });

        for (subject, theirs) in &other.staged {
            for (stamp, change) in theirs {
                if !has_observed(&self.observed, stamp) {
                    self.staged.entry(subject.clone()).or_default().insert(*stamp, change.clone());
                } else if let Some(mine) = self.staged.get_mut(subject).and_then(|all| all.get_mut(stamp))
                    && (mine.rank(), &*mine) < (change.rank(), change)
                {
                    // A node that was rolled back has reused the stamp. All nodes must keep the same change.
                    *mine = change.clone();
                    changed = true;
                }
            }
        }

        // Update `observed` last: the loop above needs the old values to tell new changes from cancelled
        // ones.
        for (by, theirs) in &other.observed {
            let mine = self.observed.entry(*by).or_default();
            changed |= *mine < *theirs;
            *mine = (*mine).max(*theirs);
        }
        debug_assert!(
            self.staged.values().flat_map(BTreeMap::keys).all(|stamp| has_observed(&self.observed, stamp)),
            "a change that is not marked as observed could return after it was cancelled"
        );
        changed
    }

    /// Returns whether a decoded map has its invariants, and the next timestamp cannot overflow.
    pub(super) fn is_valid(&self) -> bool {
        let is_observed = |stamp: &ChangeStamp| stamp.0 > 0 && has_observed(&self.observed, stamp);
        self.observed.values().all(|last| (1..u64::MAX).contains(last))
            && self.staged.values().all(|changes| !changes.is_empty() && changes.keys().all(is_observed))
    }

    /// Returns whether `holds` is true of every change and its subject, including concurrent changes that lost.
    pub(super) fn all(&self, holds: impl Fn(&K, &C) -> bool) -> bool {
        self.staged.iter().all(|(subject, changes)| changes.values().all(|change| holds(subject, change)))
    }
}

fn has_observed(observed: &BTreeMap<HostId, u64>, (stamp, by): &ChangeStamp) -> bool {
    observed.get(by).is_some_and(|last| stamp <= last)
}

fn winning_change<C: Ranked>(changes: &BTreeMap<ChangeStamp, C>) -> Option<&C> {
    changes.iter().max_by_key(|(stamp, change)| (change.rank(), **stamp)).map(|(_, change)| change)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Change whose derived order ignores its rank unless the values are equal.
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
    struct Change {
        value: u8,
        rank: u8,
    }

    impl Ranked for Change {
        fn rank(&self) -> u8 {
            self.rank
        }
    }

    fn staged(change: &Change) -> Changes<u8, Change> {
        let mut changes = Changes::default();
        changes.set(HostId([1; 16]), 7, change.clone());
        changes
    }

    /// Regression: a rolled-back node reused a timestamp, and the layout chains never converged.
    #[test]
    fn different_changes_with_a_reused_stamp_converge() {
        let loser = Change { value: 1, rank: 0 };
        for winner in [Change { value: 2, rank: 0 }, Change { value: 0, rank: 1 }] {
            let (mut first, mut second) = (staged(&loser), staged(&winner));
            assert!(!second.merge(&first));
            assert!(first.merge(&second));
            assert_eq!(first, second);
            assert_eq!(first.get(&7), Some(&winner));
        }
    }
}
