//! The difference between two replicas' lists of record summaries.

use crate::merkle::tree::key_hash;
use dunlin_replication::message::repair::{
    KEYS_BYTES_MAX, KeySummary, LISTED_MAX, OldRow, RecordSummary, RepairDigest, RepairPurpose, RepairRequest,
};
use dunlin_types::{Hlc, Key, Position, TableId, Token};
use std::collections::BTreeMap;

/// How the messages of an exchange identify a record among those of its token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordNaming {
    /// By the hash of its key. That is short, but the record can only be found by reading the whole token.
    ByKeyHash,
    /// By its key: for tables with clustering columns.
    ByKey,
}

impl RecordNaming {
    pub(crate) fn name(self, token: Token, key: &Key) -> RecordName {
        match self {
            RecordNaming::ByKeyHash => RecordName::Hashed(token, key_hash(key)),
            RecordNaming::ByKey => RecordName::Keyed(token, key.clone()),
        }
    }
}

/// Identifier of a record on the peer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RecordName {
    Hashed(Token, RepairDigest),
    Keyed(Token, Key),
}

impl RecordName {
    pub(crate) fn token(&self) -> Token {
        let (RecordName::Hashed(token, _) | RecordName::Keyed(token, _)) = self;
        *token
    }

    /// Returns whether the record may be at or before `position`.
    pub(crate) fn is_upto(&self, position: &Position) -> bool {
        match self {
            RecordName::Hashed(token, _) => *token <= position.0,
            RecordName::Keyed(token, key) => (*token, key) <= (position.0, &position.1),
        }
    }
}

/// Returns the request for the records with the given names, which must be of one kind.
pub(crate) fn fetch_request(table: TableId, purpose: RepairPurpose, names: &[RecordName]) -> RepairRequest {
    let (mut hashed, mut keyed) = (Vec::new(), Vec::new());
    for name in names.iter().cloned() {
        match name {
            RecordName::Hashed(token, hash) => hashed.push((token, hash)),
            RecordName::Keyed(token, key) => keyed.push((token, key)),
        }
    }
    debug_assert!(hashed.is_empty() || keyed.is_empty(), "one request cannot name records in both ways");
    match keyed.is_empty() {
        true => RepairRequest::Fetch { table, purpose, wanted: hashed },
        false => RepairRequest::FetchKeys { table, purpose, wanted: keyed },
    }
}

/// Entry of the peer's list: a [`RecordSummary`] or a [`KeySummary`].
#[derive(Debug)]
pub(crate) struct PeerSummary {
    pub(crate) name: RecordName,
    digest: RepairDigest,
    purgeable: bool,
    old_write: Option<Hlc>,
}

impl From<RecordSummary> for PeerSummary {
    fn from(RecordSummary { token, key_hash, digest, purgeable }: RecordSummary) -> PeerSummary {
        PeerSummary { name: RecordName::Hashed(token, key_hash), digest, purgeable, old_write: None }
    }
}

impl From<KeySummary> for PeerSummary {
    fn from(KeySummary { token, key, digest, purgeable, old_write }: KeySummary) -> PeerSummary {
        PeerSummary { name: RecordName::Keyed(token, key), digest, purgeable, old_write }
    }
}

/// Records that differ between this node and the peer. A record that is deleted and old enough to be purged is
/// left out if the other replica has no record for its key, or also such a record.
#[derive(Debug, Default)]
pub(crate) struct RecordListDiff {
    /// Records of the peer that this node lacks or has in a different version.
    pub(crate) theirs: Vec<RecordName>,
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
    pub(crate) fn add(&mut self, naming: RecordNaming, mine: Vec<KeySummary>, theirs: &[PeerSummary]) {
        let mut unmatched: BTreeMap<&RecordName, &PeerSummary> =
            theirs.iter().map(|l| (&l.name, l)).collect();
        for KeySummary { token, key, digest, purgeable, old_write } in mine {
            let other = unmatched.remove(&naming.name(token, &key));
            match other {
                // The peer may have purged this record already. Sending it would undo that purge.
                None if purgeable => continue,
                None => {}
                Some(other) if other.digest == digest || (other.purgeable && purgeable) => continue,
                Some(other) => self.add_theirs(other),
            }
            if let (RecordNaming::ByKey, Some(written_min)) = (naming, old_write) {
                self.my_old_rows.push(OldRow { token, key: key.clone(), written_min });
            }
            self.my_keys_bytes += key.as_bytes().len();
            self.mine.push((token, key, other.map(|other| other.digest)));
        }
        unmatched.into_values().filter(|other| !other.purgeable).for_each(|other| self.add_theirs(other));
    }

    fn add_theirs(&mut self, other: &PeerSummary) {
        if let (RecordName::Keyed(token, key), Some(written_min)) = (&other.name, other.old_write) {
            self.their_old_rows.push(OldRow { token: *token, key: key.clone(), written_min });
        }
        self.theirs.push(other.name.clone());
    }

    /// Returns whether the differences should be transferred before more are added, to bound their memory.
    pub(crate) fn is_full(&self) -> bool {
        self.theirs.len() + self.mine.len() >= LISTED_MAX || self.my_keys_bytes >= KEYS_BYTES_MAX
    }
}
