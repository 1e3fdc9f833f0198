//! Memory of the backdated writes that reached a range while it was not trusted.
//!
//! A resynchronisation deletes the old values that the other owners lack. A write with an old client timestamp that
//! is still on its way to them looks the same, and must be kept.

use super::trust::UntrustedRanges;
use dunlin_types::{Micros, TableId, Token, TokenRange};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Number of writes that are remembered at least. A resynchronisation must wait for earlier ones.
pub(super) const WRITES_MIN: usize = 1 << 17;

/// The storage key and the timestamp of a write to one row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BackdatedWrite {
    token: Token,
    hash: u64,
}

impl BackdatedWrite {
    /// Identifies the cells of a row that have the timestamp `written`.
    pub fn new(token: Token, key: &[u8], written: Micros) -> BackdatedWrite {
        let mut hasher = DefaultHasher::new();
        (key, written.0).hash(&mut hasher);
        BackdatedWrite { token, hash: hasher.finish() }
    }
}

/// The remembered writes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct BackdatedWrites {
    /// The newer and the older half.
    halves: [BTreeSet<(TableId, BackdatedWrite)>; 2],
    /// Number of times that the newer half has replaced the older.
    pub(super) rotations: u64,
}

impl BackdatedWrites {
    pub(super) fn add(&mut self, table: TableId, write: BackdatedWrite) {
        if self.halves[0].len() >= WRITES_MIN {
            self.halves[1] = std::mem::take(&mut self.halves[0]);
            self.rotations += 1;
        }
        self.halves[0].insert((table, write));
    }

    pub(super) fn contains(&self, table: TableId, write: BackdatedWrite) -> bool {
        self.halves.iter().any(|writes| writes.contains(&(table, write)))
    }

    /// Forgets the writes to ranges that are trusted again. From now on they may be deleted and purged.
    pub(super) fn keep_only(&mut self, untrusted: &UntrustedRanges) {
        for writes in &mut self.halves {
            writes.retain(|(table, BackdatedWrite { token, .. })| {
                !untrusted.may_serve(*table, TokenRange::single(*token))
            });
        }
    }
}
