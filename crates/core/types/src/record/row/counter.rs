//! The elements of a counter column, and its value.
//!
//! In a `last_write_wins` table the elements are *shards*, whose paths start with 0 or 1. In a `siblings` table, a *run* is
//! a series of increments by one actor. It is named by that actor and by the dot counter of its first increment.
//!
//! | element | path | data |
//! |---|---|---|
//! | share | 2, and the run | the total of the run |
//! | offset | 3, the run, and the dot counter and total of a share that was deleted | none |
//! | increment, only in a request | 4 | the amount |
//!
//! Numbers have 8 bytes, big-endian. Totals wrap around, so only the value of the counter has to be in range.

use crate::ids::Actor;
use crate::mutation::ElementOperation;
use crate::version::Dot;
use bytes::Bytes;
use smallvec::SmallVec;

const SHARE: u8 = 2;
const OFFSET: u8 = 3;
/// Path of an increment.
pub const INCREMENT: &[u8] = &[4];

/// Size of an actor in a path: its host id and its generation.
const ACTOR_BYTES: usize = 24;
/// Size of a run in a path.
const RUN_BYTES: usize = ACTOR_BYTES + 8;

/// Returns the operation that adds `amount` to a counter of a `siblings` table.
pub fn increment(amount: i64) -> ElementOperation {
    ElementOperation::Set { path: Bytes::from_static(INCREMENT), data: Some(encode_number(amount)) }
}

/// Encodes a total or an amount.
pub fn encode_number(number: i64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Decodes a total or an amount; `None` unless it has 8 bytes.
#[inline]
pub fn decode_number(data: &[u8]) -> Option<i64> {
    data.try_into().ok().map(i64::from_be_bytes)
}

/// Returns the value of a counter; `None` if it has neither a shard nor a share. `elements` are its paths in ascending
/// order, each with its data if that is live.
pub fn value<'a>(elements: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Option<i64> {
    let mut sum = None::<i64>;
    // The run of each share, and the total to subtract from it.
    let mut runs = SmallVec::<(&[u8], i64), 8>::new();
    for (path, data) in elements {
        if let Some(total) = data.and_then(decode_number) {
            sum = Some(total.wrapping_add(sum.unwrap_or(0)));
            runs.extend(path.strip_prefix(&[SHARE]).map(|run| (run, 0)));
        } else if let Some((run, total)) = split_offset(path)
            && let Ok(at) = runs.binary_search_by_key(&run, |(run, _)| run)
        {
            // The offsets of a run are sorted by dot counter, and the last includes the others.
            runs[at].1 = total;
        }
    }
    Some(runs.iter().fold(sum?, |sum, (_, deleted)| sum.wrapping_sub(*deleted)))
}

/// Returns the run and the total of an offset; `None` for any other path.
fn split_offset(path: &[u8]) -> Option<(&[u8], i64)> {
    let (run, rest) = path.strip_prefix(&[OFFSET])?.split_at_checked(RUN_BYTES)?;
    Some((run, decode_number(rest.get(8..)?)?))
}

/// Returns whether an element of a counter column is an offset.
pub fn is_offset(path: &[u8]) -> bool {
    path.first() == Some(&OFFSET)
}

/// Returns the encoded actor of a share or an offset.
pub(in crate::record) fn actor_of(path: &[u8]) -> Option<&[u8]> {
    path.get(1..=ACTOR_BYTES)
}

/// Returns the path of the share of a run that begins with the write `first`.
pub(in crate::record) fn share_path(first: Dot) -> Bytes {
    let Dot { actor: Actor { host, generation }, counter } = first;
    [&[SHARE][..], &host.0, &generation.0.to_be_bytes(), &counter.to_be_bytes()].concat().into()
}

/// Returns the path of the offset that deletes a share, given the share's path, dot and data.
pub(in crate::record) fn offset_path(share: &[u8], dot: Dot, total: &[u8]) -> Bytes {
    let run = share.get(1..).unwrap_or_default();
    [&[OFFSET][..], run, &dot.counter.to_be_bytes(), total].concat().into()
}
