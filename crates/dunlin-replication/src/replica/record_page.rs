//! Records in (token, key) order, as a replica reads and sends them.

use dunlin_types::{Key, Position, RecordBytes, Token};

/// A record with its token and key, as returned by scans.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct ScannedRecord {
    /// Token of the key.
    pub token: Token,
    /// Key of the record.
    pub key: Key,
    /// Encoded record as stored, including tombstones.
    pub record: RecordBytes,
}

/// Returns whether all records received from a peer can be decoded.
pub fn all_decodable(entries: &[ScannedRecord]) -> bool {
    entries.iter().all(|entry| entry.record.view().is_ok())
}

/// One page of records from a range scan.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct RecordPage {
    /// Records in (token, key) order.
    pub entries: Vec<ScannedRecord>,
    /// Whether more records may follow [`RecordPage::last_position`].
    pub more: bool,
    /// Last position examined, if that is beyond the last entry because range tombstones cover the rows in
    /// between. The page may then have no entries.
    pub resume: Option<Position>,
}

impl RecordPage {
    /// Returns the position after which the next page starts.
    pub fn last_position(&self) -> Option<Position> {
        self.resume.clone().or_else(|| self.entries.last().map(|last| (last.token, last.key.clone())))
    }
}
