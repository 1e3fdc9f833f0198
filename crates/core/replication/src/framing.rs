//! The frames of hint segments and of the batch log: a length, a checksum, and a value in the stable encoding.

use bytes::{Buf, Bytes};
use dunlin_types::codec::{stable, with_shared_input};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Size of the length and checksum that precede each value.
const PREFIX_BYTES: usize = 8;

/// Appends a frame with `value` to `out`.
pub fn put_frame(out: &mut Vec<u8>, value: &impl Serialize) {
    let start = out.len();
    // The length and checksum are filled in afterwards, so that the body needs no buffer of its own.
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    stable::append(out, value);
    let body = &out[start + PREFIX_BYTES..];
    let length = u32::try_from(body.len()).expect("size limits keep a hint or batch below 4 GiB");
    let sum = crc32fast::hash(body);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&sum.to_le_bytes());
}

/// Removes the first frame from `frames` and returns its value. Removes nothing if that frame is torn or corrupt.
pub(crate) fn take_frame<T: DeserializeOwned>(frames: &mut Bytes) -> Option<T> {
    let mut rest = &frames[..];
    let length = rest.try_get_u32_le().ok()? as usize;
    let sum = rest.try_get_u32_le().ok()?;
    let body = frames.slice_ref(rest.get(..length).filter(|body| crc32fast::hash(body) == sum)?);
    let value = with_shared_input(&body, || stable::decode(&body, "frame")).ok()?;
    frames.advance(PREFIX_BYTES + length);
    Some(value)
}

/// Removes a frame that [`take_frame`] has rejected, or all frames if its length is impossible.
///
/// The next frame is not searched for, because a client's value may contain bytes that look like one.
pub(crate) fn skip_frame(frames: &mut Bytes) {
    let length = (&frames[..]).try_get_u32_le().ok().filter(|length| *length > 0);
    let end = length.map_or(usize::MAX, |length| PREFIX_BYTES.saturating_add(length as usize));
    frames.advance(end.min(frames.len()));
}
