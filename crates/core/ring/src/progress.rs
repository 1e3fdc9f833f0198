//! The progress in topology changes that each node gossips.

use std::fmt;
use std::str::FromStr;

/// The reason why a node cannot stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Its disk, its data or its sources fail. A change goes on without the node, if the quorums allow that.
    Failure,
    /// It has no room for the ranges that it gains. A change waits, because it would leave those with one replica less
    /// indefinitely.
    NoSpace,
}

/// A node's report on its part in topology changes. It reports only what is durable. The report itself is not saved:
/// after a restart, the node establishes each part of it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberProgress {
    /// The [epoch](crate::LayoutChain::epoch) that the node has saved, together with the schema of its decision.
    pub epoch: u64,
    /// Version of the layout for which the node has pulled and handed over its ranges; zero if there is none.
    pub streamed: u64,
    /// What keeps the node from doing so for the newest layout.
    pub obstacle: Option<Obstacle>,
    /// Epoch up to which the node has marked its [missed gains](crate::MissedTransfers::gains) as lost.
    pub gains_marked: u64,
    /// Epoch up to which the node has made up for its [missed handovers](crate::MissedTransfers::handovers).
    pub handed_over: u64,
}

impl MemberProgress {
    /// Returns whether a change should not wait for the node.
    pub fn is_failing(&self) -> bool {
        self.obstacle == Some(Obstacle::Failure)
    }

    /// Returns whether the node has no room for the ranges that it gains.
    pub fn is_out_of_space(&self) -> bool {
        self.obstacle == Some(Obstacle::NoSpace)
    }
}

/// Formats the fields as space-separated decimals.
impl fmt::Display for MemberProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MemberProgress { epoch, streamed, obstacle, gains_marked, handed_over } = *self;
        let obstacle = match obstacle {
            None => 0,
            Some(Obstacle::Failure) => 1,
            Some(Obstacle::NoSpace) => 2,
        };
        write!(f, "{epoch} {streamed} {obstacle} {gains_marked} {handed_over}")
    }
}

impl FromStr for MemberProgress {
    type Err = ();

    fn from_str(text: &str) -> Result<MemberProgress, ()> {
        let numbers: Vec<u64> = text.split(' ').map_while(|number| number.parse().ok()).collect();
        let [epoch, streamed, obstacle, gains_marked, handed_over] = numbers[..] else { return Err(()) };
        let obstacle = match obstacle {
            0 => None,
            1 => Some(Obstacle::Failure),
            2 => Some(Obstacle::NoSpace),
            _ => return Err(()),
        };
        Ok(MemberProgress { epoch, streamed, obstacle, gains_marked, handed_over })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_and_a_malformed_text_is_rejected() {
        for obstacle in [None, Some(Obstacle::Failure), Some(Obstacle::NoSpace)] {
            let progress =
                MemberProgress { epoch: 9, streamed: 4, obstacle, gains_marked: 7, handed_over: 2 };
            assert_eq!(progress.to_string().parse(), Ok(progress));
        }
        for text in ["9 4 1 7", "9 4 3 7 2"] {
            assert_eq!(text.parse::<MemberProgress>(), Err(()), "{text}");
        }
    }

    #[test]
    fn only_a_node_without_room_is_out_of_space() {
        let is_out = |obstacle| MemberProgress { obstacle, ..MemberProgress::default() }.is_out_of_space();
        assert_eq!(
            [None, Some(Obstacle::Failure), Some(Obstacle::NoSpace)].map(is_out),
            [false, false, true]
        );
    }
}
