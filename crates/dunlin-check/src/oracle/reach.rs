//! Which of a key's replicas a level is sure to reach.

use dunlin_types::Consistency;
use dunlin_types::consistency::majority;

/// Copies of each key, by data centre. Without any in the second one there is only the first.
pub type Copies = [usize; 2];

/// A set of replicas of which only this is known: there are so many in all, and so many of each data centre among them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Reach {
    pub all: usize,
    each: Copies,
}

impl Reach {
    /// So many, whichever they are.
    pub fn any(all: usize) -> Reach {
        Reach { all, each: [0, 0] }
    }

    fn each(each: Copies) -> Reach {
        Reach { all: each.iter().sum(), each }
    }

    /// Those that a request waits for, at a node in that data centre.
    pub fn of(level: Consistency, center: usize, copies: Copies) -> Reach {
        let factor: usize = copies.iter().sum();
        let local = |wanted: usize| {
            let mut each = [0, 0];
            each[center] = wanted.min(copies[center]);
            Reach::each(each)
        };
        match level {
            Consistency::Any => Reach::any(0),
            Consistency::One => Reach::any(1.min(factor)),
            Consistency::Two => Reach::any(2.min(factor)),
            Consistency::Three => Reach::any(3.min(factor)),
            Consistency::Quorum => Reach::any(majority(factor)),
            Consistency::All => Reach::any(factor),
            Consistency::LocalOne => local(1),
            Consistency::LocalQuorum => local(majority(copies[center])),
            Consistency::EachQuorum => {
                Reach::each(copies.map(|copies| if copies == 0 { 0 } else { majority(copies) }))
            }
        }
    }

    /// Whether any two such sets have a replica in common.
    pub fn meets(self, other: Reach, copies: Copies) -> bool {
        let is_crowded = |center: usize| self.each[center] + other.each[center] > copies[center];
        self.all + other.all > copies.iter().sum() || (0..copies.len()).any(is_crowded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Consistency::{All, EachQuorum, LocalOne, LocalQuorum, One, Quorum, Two};

    #[test]
    fn which_levels_see_one_another() {
        let both = |a: (Consistency, usize), b: (Consistency, usize), copies: Copies| {
            Reach::of(a.0, a.1, copies).meets(Reach::of(b.0, b.1, copies), copies)
        };
        for (a, b, copies, meet) in [
            ((Quorum, 0), (Quorum, 0), [3, 0], true),
            ((Two, 0), (One, 0), [3, 0], false),
            ((LocalQuorum, 0), (Quorum, 0), [3, 0], true),
            ((Quorum, 0), (Quorum, 1), [3, 3], true),
            ((LocalQuorum, 0), (LocalQuorum, 0), [3, 3], true),
            ((LocalQuorum, 0), (LocalQuorum, 1), [3, 3], false),
            ((LocalQuorum, 0), (Quorum, 0), [3, 3], false),
            ((EachQuorum, 0), (LocalQuorum, 1), [3, 3], true),
            ((EachQuorum, 0), (Quorum, 1), [3, 3], true),
            ((EachQuorum, 0), (LocalOne, 1), [3, 3], false),
            ((EachQuorum, 0), (LocalOne, 1), [3, 1], true),
            ((EachQuorum, 0), (Quorum, 0), [3, 2], true),
            ((All, 0), (LocalOne, 1), [3, 2], true),
        ] {
            assert_eq!(both(a, b, copies), meet, "{a:?} {b:?} {copies:?}");
            assert_eq!(both(b, a, copies), meet, "{b:?} {a:?} {copies:?}");
        }
    }
}
