//! Quorum requirements: each consistency level expressed as sets of replicas and the number that must respond
//! from each.

use crate::mask::Mask;
use dunlin_types::Consistency;
use dunlin_types::consistency::majority;
use dunlin_types::schema::Replication;
use smallvec::SmallVec;

/// Requirement that a number of replicas from a given set respond.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumRequirement {
    /// Replicas that count towards this requirement.
    pub members: Mask,
    /// Number of `members` that must respond.
    pub required: u32,
}

impl QuorumRequirement {
    /// Returns whether `replicas` meet the requirement.
    #[inline]
    pub fn is_met_by(&self, replicas: Mask) -> bool {
        (self.members & replicas).has_at_least(self.required)
    }
}

/// Quorum requirements of a request, all of which must be met.
pub type QuorumRequirements = SmallVec<QuorumRequirement, 2>;

/// Replica placement from which the requirements of a consistency level are computed.
pub struct CandidateReplicas<'a> {
    /// Owners and replication strategy of the keyspace in one ring layout.
    pub layout: (Mask, &'a Replication),
    /// Data centre of each replica, by index.
    pub data_centers: &'a [&'a str],
    /// The coordinator's own data centre.
    pub local: &'a str,
}

impl CandidateReplicas<'_> {
    /// Adds the requirements of `level` in the ring layout: one, or one per data centre.
    ///
    /// A requirement may exceed the size of its set, for example in a cluster with fewer nodes than replicas,
    /// or a data centre without replicas. It can then never be met, and the request fails with UNAVAILABLE.
    #[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
    #[inline]
    pub fn add_needs(&self, level: Consistency, needs: &mut QuorumRequirements) {
        let (members, replication) = self.layout;
        let of_all = |required: usize| QuorumRequirement { members, required: required as u32 };
        match level {
            Consistency::Any | Consistency::One => needs.push(of_all(1)),
            Consistency::Two => needs.push(of_all(2)),
            Consistency::Three => needs.push(of_all(3)),
            Consistency::Quorum | Consistency::Serial => {
                needs.push(of_all(majority(factor_sum(replication))))
            }
            Consistency::All => needs.push(of_all(factor_sum(replication))),
            Consistency::LocalOne => {
                needs.push(QuorumRequirement { members: members & self.within(self.local), required: 1 });
            }
            Consistency::LocalQuorum | Consistency::LocalSerial => {
                needs.push(self.quorum_within(members, replication, self.local));
            }
            Consistency::EachQuorum => self.each_quorum(members, replication, needs),
        }
    }

    fn within(&self, data_center: &str) -> Mask {
        let indexed = self.data_centers.iter().enumerate();
        indexed.filter(|(_, name)| **name == data_center).map(|(index, _)| index).collect()
    }

    #[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
    fn quorum_within(
        &self,
        members: Mask,
        replication: &Replication,
        data_center: &str,
    ) -> QuorumRequirement {
        let members = members & self.within(data_center);
        let factor = match replication {
            Replication::Simple(_) => members.count() as usize,
            Replication::NetworkTopology(factors) => factors.get(data_center).map_or(0, |n| *n as usize),
        };
        QuorumRequirement { members, required: majority(factor) as u32 }
    }

    fn each_quorum(&self, members: Mask, replication: &Replication, needs: &mut QuorumRequirements) {
        let before = needs.len();
        match replication {
            Replication::NetworkTopology(factors) => {
                for (name, _) in factors.iter().filter(|(_, factor)| **factor > 0) {
                    needs.push(self.quorum_within(members, replication, name));
                }
            }
            Replication::Simple(_) => {
                let mut names: SmallVec<&str, 4> = SmallVec::new();
                for (i, name) in self.data_centers.iter().enumerate() {
                    if members.contains(i) && !names.contains(name) {
                        names.push(name);
                        needs.push(self.quorum_within(members, replication, name));
                    }
                }
            }
        }

        // An empty list would be met trivially, so require at least one replica.
        if needs.len() == before {
            needs.push(QuorumRequirement { members, required: 1 });
        }
    }
}

/// Returns a keyspace's total replication factor over all data centres.
pub fn factor_sum(replication: &Replication) -> usize {
    match replication {
        Replication::Simple(factor) => *factor as usize,
        Replication::NetworkTopology(factors) => factors.values().map(|n| *n as usize).sum(),
    }
}

/// Returns whether reads at a consistency level are monotonic (a later read never returns older data). Such
/// reads wait for the read repair they need, and must meet the level in every active ring layout.
#[inline]
pub fn is_strong(level: Consistency) -> bool {
    !matches!(level, Consistency::Any | Consistency::One | Consistency::LocalOne)
}

/// Returns the requirements of `level` in several ring layouts, for a coordinator in the data centre `local`.
#[cfg(any(test, feature = "testing"))]
pub fn needs_in(
    layouts: &[(Mask, &Replication)],
    data_centers: &[&str],
    local: &str,
    level: Consistency,
) -> QuorumRequirements {
    let mut needs = QuorumRequirements::new();
    for &layout in layouts {
        CandidateReplicas { layout, data_centers, local }.add_needs(level, &mut needs);
    }
    needs
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn check(
        replication: &Replication,
        data_centers: &[&str],
        layouts: &[u64],
        level: Consistency,
        expected: &[(u64, u32)],
    ) {
        let layouts: Vec<_> = layouts.iter().map(|owners| (Mask::from_bits(*owners), replication)).collect();
        let needs = needs_in(&layouts, data_centers, "a", level);
        let found: Vec<(Mask, u32)> = needs.iter().map(|n| (n.members, n.required)).collect();
        let expected: Vec<_> = expected.iter().map(|&(bits, count)| (Mask::from_bits(bits), count)).collect();
        assert_eq!(found, expected, "{level} of {replication:?} over {data_centers:?}");
    }

    #[test]
    fn requirements_match_the_consistency_level_table() {
        let simple = Replication::Simple(3);
        let one = &[0b111];
        check(&simple, &["a"; 3], one, Consistency::Any, &[(0b111, 1)]);
        check(&simple, &["a"; 3], one, Consistency::One, &[(0b111, 1)]);
        check(&simple, &["a"; 3], one, Consistency::Two, &[(0b111, 2)]);
        check(&simple, &["a"; 3], one, Consistency::Three, &[(0b111, 3)]);
        check(&simple, &["a"; 3], one, Consistency::Quorum, &[(0b111, 2)]);
        check(&simple, &["a"; 3], one, Consistency::All, &[(0b111, 3)]);
        check(&simple, &["a"; 4], &[0b0111, 0b1110], Consistency::Quorum, &[(0b0111, 2), (0b1110, 2)]);
        check(&Replication::Simple(5), &["a"; 2], &[0b11], Consistency::Quorum, &[(0b11, 3)]);
    }

    #[test]
    fn local_levels_count_one_data_center() {
        let topology =
            Replication::NetworkTopology(BTreeMap::from([("a".into(), 3), ("b".into(), 2), ("c".into(), 0)]));
        let names = &["a", "a", "a", "b", "b"];
        let all = &[0b11111];
        check(&topology, names, all, Consistency::Quorum, &[(0b11111, 3)]);
        check(&topology, names, all, Consistency::All, &[(0b11111, 5)]);
        check(&topology, names, all, Consistency::LocalOne, &[(0b111, 1)]);
        check(&topology, names, all, Consistency::LocalQuorum, &[(0b111, 2)]);
        check(&topology, names, all, Consistency::EachQuorum, &[(0b111, 2), (0b11000, 2)]);
        check(&topology, &["b", "b"], &[0b11], Consistency::LocalOne, &[(0, 1)]);
        check(
            &Replication::Simple(3),
            &["b", "a", "b"],
            &[0b111],
            Consistency::EachQuorum,
            &[(0b101, 2), (0b010, 1)],
        );
    }

    #[test]
    fn each_quorum_skips_data_centers_without_an_owner_in_a_layout() {
        check(
            &Replication::Simple(1),
            &["a", "b"],
            &[0b01, 0b10],
            Consistency::EachQuorum,
            &[(0b01, 1), (0b10, 1)],
        );
    }

    #[test]
    fn single_replica_levels_are_not_strong() {
        assert!(
            is_strong(Consistency::Two) && !is_strong(Consistency::One) && !is_strong(Consistency::LocalOne)
        );
    }
}
