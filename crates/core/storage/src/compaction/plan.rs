//! Input and output of the compaction picker: candidate SSTables, and the plan chosen from them.

use dunlin_types::{Token, TokenRange};

/// Number of the bottommost level. Levels fill from the bottom up, so a small table uses only this level and
/// level 0.
pub(crate) const LEVEL_MAX: u8 = 6;

/// Compaction picker's summary of an SSTable, or of the future output of a running compaction (marked
/// `busy`). To the picker, the intact SSTables of a sorted run in level 0 are one SSTable, with the first one's
/// sequence number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CompactionCandidate {
    pub(crate) sequence: u64,
    pub(crate) level: u8,
    pub(crate) bytes: u64,
    pub(crate) first: Token,
    pub(crate) last: Token,
    pub(crate) entries: u64,
    /// Estimated number of tombstones and expired entries that are old enough to be purged and that no
    /// compaction has tried to drop yet.
    pub(crate) purgeable: u64,
    /// Number of the time window of the latest write; zero if the table has no windows.
    pub(crate) window: u64,
    pub(crate) expiry: SstExpiry,
    /// Whether a block failed verification. Such an SSTable is not compacted until it has been scrubbed.
    pub(crate) corrupt: bool,
    /// Whether the SSTable is an input or output of a running compaction.
    pub(crate) busy: bool,
}

/// State of an SSTable with respect to the purge horizon, in a table with time windows. A sorted run has the least
/// state of its SSTables.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum SstExpiry {
    /// Some entry may not be purged yet, or the table has no windows.
    #[default]
    Live,
    /// All entries are old enough to be purged.
    Expired,
    /// All entries are old enough, but a compaction kept them for data elsewhere in the table.
    Retained,
}

impl CompactionCandidate {
    /// Returns the summary of this SSTable and the next of its sorted run.
    pub(crate) fn followed_by(self, next: CompactionCandidate) -> CompactionCandidate {
        CompactionCandidate {
            bytes: self.bytes + next.bytes,
            last: next.last,
            entries: self.entries + next.entries,
            purgeable: self.purgeable + next.purgeable,
            window: self.window.max(next.window),
            expiry: self.expiry.min(next.expiry),
            busy: self.busy || next.busy,
            ..self
        }
    }

    pub(super) fn is_available(&self) -> bool {
        !self.corrupt && !self.busy
    }

    pub(super) fn overlaps(&self, first: Token, last: Token) -> bool {
        TokenRange { first: self.first, last: self.last }.overlaps(TokenRange { first, last })
    }
}

/// Reason for a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionReason {
    /// Level 0 has reached its compaction trigger.
    Level0,
    /// Level 0 has many SSTables but little data, so they are compacted within level 0.
    IntraLevel0,
    /// The given level exceeds its target size.
    LevelFull(u8),
    /// A size tier has enough SSTables of similar size.
    Tier,
    /// All entries of the SSTables are old enough to be purged, so usually nothing is written.
    Expired,
    /// SSTables that were ingested, or written by leveled compaction, are divided into time windows.
    SplitByWindow,
    /// The table has too many time windows, so two adjacent ones are merged.
    TooManyWindows,
    /// Many entries of an SSTable are purgeable tombstones or expired values.
    Purge,
    /// Sampling found that a large share of an SSTable is deleted or expired.
    GarbageCollection,
    /// An SSTable lacks a secondary index, or has one that is dropped or corrupt.
    Reindex,
    /// Index lookups have read many postings of overwritten or deleted values.
    StalePostings,
    /// A corrupt SSTable is moved to level 0, where it does not block other compactions.
    Corrupt,
    /// The operator requested a full compaction.
    Manual,
    /// A token range is being deleted.
    RangeDelete,
    /// A corrupt SSTable is being rewritten by scrub.
    Scrub,
}

impl CompactionReason {
    /// Returns whether a caller waits for the compaction.
    pub(crate) fn is_requested(self) -> bool {
        matches!(self, CompactionReason::Manual | CompactionReason::RangeDelete | CompactionReason::Scrub)
    }

    /// Returns whether the compaction is of one SSTable, without the rest of its sorted run.
    pub(crate) fn takes_one_sstable(self) -> bool {
        matches!(self, CompactionReason::GarbageCollection | CompactionReason::Reindex)
    }
}

/// Compaction selected by the picker: its inputs, output level and reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CompactionPlan {
    /// Sequence numbers of the [candidates](CompactionCandidate) to compact, ascending.
    pub(crate) inputs: Vec<u64>,
    pub(crate) output_level: u8,
    pub(crate) reason: CompactionReason,
    /// Whether the inputs only change level without being rewritten, because they overlap neither each other
    /// nor the output level.
    pub(crate) trivial_move: bool,
}

impl CompactionPlan {
    /// Plans to rewrite the SSTables with these sequence numbers, which may be in any order.
    pub(crate) fn rewrite(
        inputs: impl IntoIterator<Item = u64>,
        output_level: u8,
        reason: CompactionReason,
    ) -> CompactionPlan {
        let mut inputs = Vec::from_iter(inputs);
        inputs.sort_unstable();
        CompactionPlan { inputs, output_level, reason, trivial_move: false }
    }
}
