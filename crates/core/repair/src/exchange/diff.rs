//! The difference between two replicas' lists of record summaries.

use dunlin_peers::message::repair::{KEYS_BYTES_MAX, KeySummary, LISTED_MAX, OldRow, RepairDigest};
use dunlin_types::{Key, Position, Token};
use std::collections::BTreeMap;

/// Records that differ between this node and the peer. A record that is deleted and old enough to be purged is
/// left out if the other replica has no record for its key, or also such a record.
#[derive(Debug, Default)]
pub(crate) struct RecordListDiff {
    /// Records of the peer that this node lacks or has in a different version.
    pub(crate) theirs: Vec<Position>,
    /// Local records that the peer lacks or has in a different version (then with the peer's digest).
    pub(crate) mine: Vec<(Token, Key, Option<RepairDigest>)>,
    /// Those of `theirs` that a range tombstone from before the purge horizon could cover.
    pub(crate) their_old_rows: Vec<OldRow>,
    /// Those of `mine` that a range tombstone from before the purge horizon could cover.
    pub(crate) my_old_rows: Vec<OldRow>,
    my_keys_bytes: usize,
}

impl RecordListDiff {
    /// Adds the differences between a local list and the peer's list.
    pub(crate) fn add(&mut self, mine: Vec<KeySummary>, theirs: &[KeySummary]) {
        let mut unmatched: BTreeMap<Position, &KeySummary> =
            theirs.iter().map(|other| ((other.token, other.key.clone()), other)).collect();
        for KeySummary { token, key, digest, purgeable, old_write } in mine {
            let other = unmatched.remove(&(token, key.clone()));
            match other {
                // The peer may have purged this record already. Sending it would undo that purge.
                None if purgeable => continue,
                None => {}
                Some(other) if other.digest == digest || (other.purgeable && purgeable) => continue,
                Some(other) => self.add_theirs(other),
            }

            if let Some(written_min) = old_write {
                self.my_old_rows.push(OldRow { token, key: key.clone(), written_min });
            }
            self.my_keys_bytes += key.as_bytes().len();
            self.mine.push((token, key, other.map(|other| other.digest)));
        }

        for other in unmatched.into_values().filter(|other| !other.purgeable) {
            self.add_theirs(other);
        }
    }

    fn add_theirs(&mut self, other: &KeySummary) {
        if let Some(written_min) = other.old_write {
            self.their_old_rows.push(OldRow { token: other.token, key: other.key.clone(), written_min });
        }
        self.theirs.push((other.token, other.key.clone()));
    }

    /// Returns whether the differences should be transferred before more are added, to bound their memory.
    pub(crate) fn is_full(&self) -> bool {
        self.theirs.len() + self.mine.len() >= LISTED_MAX || self.my_keys_bytes >= KEYS_BYTES_MAX
    }
}
