//! Last-write-wins records, and the order that decides which write wins.

use super::value::RecordValue;
use crate::host::HostId;
use crate::time::{Hlc, Micros};

/// The record of a `conflicts = 'last_write_wins'` table. Conflicts are resolved by comparing write time,
/// then tombstone over value, then host id, then expiry, then value bytes; the largest wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LwwRecord {
    /// Node that assigned the timestamp, or [`HostId::NONE`] if the client did; breaks timestamp ties. A
    /// backdated tombstone has its [local deletion time](HostId::from_local_deletion_time) here.
    pub host: HostId,
    /// The value or tombstone, with its write time.
    pub value: RecordValue,
    /// Whether the value is a [`Row`](crate::row::Row), in which case replicas are merged cell by cell.
    pub is_row: bool,
}

impl LwwRecord {
    /// Creates a record for a plain (non-row) value written through `host`.
    pub fn new(host: HostId, value: RecordValue) -> LwwRecord {
        LwwRecord { host, value, is_row: false }
    }

    pub(super) fn rank(&self) -> impl Ord + '_ {
        let RecordValue { written, expires, data } = &self.value;
        rank(*written, self.host, data.as_deref(), *expires)
    }
}

/// Returns the ordering key that decides between two last_write_wins records. At equal timestamps a tombstone
/// beats every value, regardless of host, so `DELETE USING TIMESTAMP t` deletes data written at `t`.
/// Between clients' timestamps the host is equal, which leaves Cassandra's rule: a value with a TTL, then the
/// later expiry, then the greater unsigned bytes.
pub(crate) fn rank(
    written: Hlc,
    host: HostId,
    data: Option<&[u8]>,
    expires: Option<Micros>,
) -> impl Ord + '_ {
    (written, data.is_none(), host, expires, data)
}
