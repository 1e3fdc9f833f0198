//! The native protocol's unsigned variable-length integers. The first byte starts with a 1 bit for each byte that
//! follows it; the remaining bits hold the number, big-endian.

/// Removes an integer from the front of `bytes`; `None` if it is truncated.
pub(crate) fn read(bytes: &mut &[u8]) -> Option<u64> {
    let first = *bytes.split_off_first()?;
    let extra = first.leading_ones();
    let tail = bytes.split_off(..usize::try_from(extra).ok()?)?;
    Some(tail.iter().fold(u64::from(first) & (0xff >> extra), |n, byte| (n << 8) | u64::from(*byte)))
}

/// Appends an integer in as few bytes as possible.
pub(crate) fn write(n: u64, out: &mut Vec<u8>) {
    let extra = (0..8_usize).find(|extra| n >> (7 * (extra + 1)) == 0).unwrap_or(8);
    let prefix = ((0xff00_u128 >> extra) & 0xff) << (8 * extra);
    out.extend_from_slice(&(prefix | u128::from(n)).to_be_bytes()[15 - extra..]);
}
