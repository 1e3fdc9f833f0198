//! The cells of a list that is not frozen.
//!
//! An element's path is its identity: the id of the write that added it, and its position in that write. Its data
//! is a sort key, derived from the timestamp of that write, followed by the value. The list is ordered by sort
//! key and then by path. A write that is repeated, even with a later timestamp, therefore sets the same cells.

use crate::time::Hlc;
use bytes::Bytes;

/// Place of an element in its list, compared as bytes.
pub type ListSortKey = [u8; 8];

/// Returns the path of an element. `position` is negative if the element is prepended.
pub fn path(write_id: u64, position: i32) -> Bytes {
    [&write_id.to_be_bytes()[..], &(position ^ i32::MIN).to_be_bytes()].concat().into()
}

/// Returns the sort key of the element at `path` that is added at `written`.
pub(crate) fn sort_key(path: &[u8], written: Hlc) -> ListSortKey {
    let is_appended = path.get(size_of::<u64>()).is_some_and(|byte| *byte >= 0x80);
    let key = written.0 | 1 << 63;
    if is_appended { key } else { !key }.to_be_bytes()
}

/// Returns the data of an element's cell.
pub fn join(sort_key: &ListSortKey, value: &[u8]) -> Bytes {
    [sort_key, value].concat().into()
}

/// Splits the data of an element's cell into sort key and value; `None` if it is malformed.
#[inline]
pub fn split(data: &[u8]) -> Option<(&ListSortKey, &[u8])> {
    data.split_first_chunk()
}
