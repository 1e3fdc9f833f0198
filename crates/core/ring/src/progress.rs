//! The progress in topology changes that each node gossips.

use std::fmt;
use std::str::FromStr;

/// A node's report on its part in topology changes. It reports only what is durable. The report itself is not saved:
/// after a restart, the node establishes each part of it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberProgress {
    /// The [epoch](crate::LayoutChain::epoch) that the node has saved, together with the schema of its decision.
    pub epoch: u64,
    /// Version of the layout for which the node has pulled and handed over its ranges; zero if there is none.
    pub streamed: u64,
    /// Whether the node has been unable to do so for some time, so that a change should not wait for it.
    pub is_failing: bool,
    /// Whether it has no room for the ranges that it gains. A change waits for it all the same.
    pub is_out_of_space: bool,
    /// Epoch up to which the node has marked its [missed gains](crate::MissedTransfers::gains) as lost.
    pub gains_marked: u64,
    /// Epoch up to which the node has made up for its [missed handovers](crate::MissedTransfers::handovers).
    pub handed_over: u64,
}

/// Formats the fields as space-separated decimals.
impl fmt::Display for MemberProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MemberProgress { epoch, streamed, is_failing, is_out_of_space, gains_marked, handed_over } =
            *self;
        let [failing, full] = [is_failing, is_out_of_space].map(u8::from);
        write!(f, "{epoch} {streamed} {failing} {full} {gains_marked} {handed_over}")
    }
}

impl FromStr for MemberProgress {
    type Err = ();

    fn from_str(text: &str) -> Result<MemberProgress, ()> {
        let numbers: Vec<u64> = text.split(' ').map_while(|number| number.parse().ok()).collect();
        let [epoch, streamed, failing, full, gains_marked, handed_over] = numbers[..] else { return Err(()) };
        Ok(MemberProgress {
            epoch,
            streamed,
            is_failing: failing != 0,
            is_out_of_space: full != 0,
            gains_marked,
            handed_over,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_and_a_short_text_is_rejected() {
        let progress = MemberProgress {
            epoch: 9,
            streamed: 4,
            is_failing: true,
            is_out_of_space: false,
            gains_marked: 7,
            handed_over: 2,
        };
        assert_eq!(progress.to_string().parse(), Ok(progress));
        assert_eq!("9 4 1 0 7".parse::<MemberProgress>(), Err(()));
    }
}
