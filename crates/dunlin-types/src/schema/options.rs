//! Values of table options.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Policy of a table for resolving concurrent writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ConflictMode {
    /// Keep all concurrent writes as siblings (`'siblings'`).
    #[default]
    Siblings,
    /// Keep only the write with the highest timestamp (`'last_write_wins'`).
    LastWriteWins,
}

impl ConflictMode {
    /// Returns the mode's name as used in `WITH conflicts = '...'`.
    pub fn name(self) -> &'static str {
        match self {
            ConflictMode::Siblings => "siblings",
            ConflictMode::LastWriteWins => "last_write_wins",
        }
    }
}

/// Compression of SSTable blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Compression {
    /// LZ4 block format.
    #[default]
    Lz4,
    /// Zstandard.
    Zstd,
    /// No compression.
    None,
}

impl Compression {
    /// Returns the algorithm's name as used in `WITH compression = '...'`.
    pub fn name(self) -> &'static str {
        match self {
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
            Compression::None => "none",
        }
    }
}

/// Compaction strategy for a table's SSTables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Compaction {
    /// Leveled compaction: levels of non-overlapping SSTables, with low read and space amplification.
    #[default]
    Leveled,
    /// Size-tiered compaction: merges SSTables of similar size. Has lower write amplification and suits
    /// write-heavy tables.
    Tiered,
}

impl Compaction {
    /// Returns the strategy's name as used in `WITH compaction = '...'`.
    pub fn name(self) -> &'static str {
        match self {
            Compaction::Leveled => "leveled",
            Compaction::Tiered => "tiered",
        }
    }
}

/// Value of a table option in Cassandra's spelling.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeptOption {
    /// A number, boolean or string, as text without quotes.
    Scalar(String),
    /// A map of sub-options.
    Map(BTreeMap<String, String>),
}

/// Returns `to` if an `ALTER` changes the option from `from`, and otherwise its `present` value.
pub(super) fn merge_option<T: PartialEq + Clone>(present: &T, from: &T, to: &T) -> T {
    if from == to { present.clone() } else { to.clone() }
}

/// Default of `gc_grace_seconds`: ten days.
pub const GC_GRACE_DEFAULT_S: u32 = 864_000;
