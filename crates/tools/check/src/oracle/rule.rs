//! The rules that this crate checks, and their violations.

use std::fmt;

/// A correctness rule that a run can violate. Each belongs to one of the numbered checks (oracles) in
/// `design/testing/simulation.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    oracle: u8,
    name: &'static str,
}

impl Rule {
    /// An acknowledged write is absent from the final state, and no write that could have seen it superseded
    /// it.
    pub const ACKNOWLEDGED_WRITE_LOST: Rule = Rule::new(1, "AcknowledgedWriteLost");
    /// A read returned a value that was never written, was written to another key or only later, or whose
    /// write was rejected.
    pub const UNWRITTEN_VALUE: Rule = Rule::new(2, "UnwrittenValue");
    /// An acknowledged write is absent from the final state, although it should be a sibling of the remaining
    /// values.
    pub const FALSE_SUPERSESSION: Rule = Rule::new(3, "FalseSupersession");
    /// A read returned two values as siblings, although one certainly superseded the other.
    pub const FALSE_SIBLINGS: Rule = Rule::new(4, "FalseSiblings");
    /// A read with W + R > RF missed a write that was acknowledged before the read began.
    pub const QUORUM_VISIBILITY: Rule = Rule::new(5, "QuorumVisibility");
    /// A quorum read missed a write that an earlier quorum read had returned.
    pub const MONOTONIC_READS: Rule = Rule::new(6, "MonotonicReads");
    /// A read with `USING AFTER` missed a write covered by the causal context that it passed.
    pub const SESSION_GUARANTEE: Rule = Rule::new(7, "SessionGuarantee");
    /// A read returned a value that was certainly superseded by a write that the read had to include.
    pub const RESURRECTION: Rule = Rule::new(8, "Resurrection");
    /// A read returned a value after its TTL had expired.
    pub const EXPIRED_VALUE_READ: Rule = Rule::new(8, "ExpiredValueRead");
    /// A key of a `last_write_wins` table returned several values.
    pub const SEVERAL_WINNERS: Rule = Rule::new(13, "SeveralWinners");
    /// The final value of a `last_write_wins` key is not the one with the largest timestamp.
    pub const WRONG_WINNER: Rule = Rule::new(13, "WrongWinner");
    /// The cluster did not recover in time after the injected faults ended.
    pub const NOT_HEALED: Rule = Rule::new(14, "NotHealed");
    /// A filtered query omitted a row whose acknowledged cells match.
    pub const FILTERED_ROW_MISSED: Rule = Rule::new(18, "FilteredRowMissed");
    /// A filtered query returned a row as it was before an acknowledged write.
    pub const FILTERED_ROW_STALE: Rule = Rule::new(18, "FilteredRowStale");

    pub(super) const fn new(oracle: u8, name: &'static str) -> Rule {
        Rule { oracle, name }
    }

    /// Returns the number under which `design/testing/simulation.md` lists the check (oracle) for this rule.
    pub fn oracle(self) -> u8 {
        self.oracle
    }
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// One violation of a rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The rule that was violated.
    pub rule: Rule,
    /// Human-readable description of the violation.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "oracle {} ({:?}): {}", self.rule.oracle(), self.rule, self.message)
    }
}
