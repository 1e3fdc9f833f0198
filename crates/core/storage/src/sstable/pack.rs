//! Block packing, applied before compression: removes bytes that all entries share, and data that can be
//! recomputed.
//!
//! Records of one table are similar: the kind, the host, the high bytes of the timestamp and often the start
//! of the value are at the same offsets in each. A compressor finds these too, but spends three or more bytes
//! per match; packing stores a constant byte column once per block. Slots are not stored but rebuilt from
//! tokens and lengths.
//!
//! Invariant: unpacking reproduces the original block byte for byte.

use super::block::{Block, HEADER_BYTES, header, put_slot, slot_bytes};
use crate::checksum::u64_at;
use dunlin_types::Token;
use dunlin_types::codec::{ByteReader, put_varint, write_varint};

/// Size of an entry's fixed fields: token delta from the previous entry (8 bytes), key suffix length (2) and
/// record length (4).
const NUMBERS_BYTES: usize = 14;
/// Maximum length of the record prefix that is compared column by column. It covers the metadata before most
/// values, and fits in a byte.
const FRONT_BYTES_MAX: usize = u8::MAX as usize;
/// Minimum number of consecutive constant columns worth omitting. Shorter runs do not justify an extra copy
/// per entry.
const SAME_MIN: usize = 3;
/// Maximum number of runs of varying columns.
const RUNS_MAX: usize = FRONT_BYTES_MAX / (SAME_MIN + 1) + 1;

/// Result of comparing equal-length byte strings (rows) position by position: the bytes that all share, and
/// the ranges of positions in which they differ.
struct PackedColumns {
    width: usize,
    /// Bytes of one row, used as the template for the constant columns.
    bytes: [u8; FRONT_BYTES_MAX],
    /// Start and end of each range in which rows differ. Only `runs[..count]` is used.
    runs: [(u8, u8); RUNS_MAX],
    count: usize,
}

impl PackedColumns {
    /// Finds the positions, among the first `width` bytes, at which the rows differ.
    #[expect(clippy::cast_possible_truncation, reason = "at most FRONT_BYTES_MAX")]
    fn compare<'a>(width: usize, mut rows: impl Iterator<Item = &'a [u8]>) -> PackedColumns {
        let mut columns =
            PackedColumns { width, bytes: [0; FRONT_BYTES_MAX], runs: [(0, 0); RUNS_MAX], count: 0 };
        columns.bytes[..width].copy_from_slice(&rows.next().unwrap_or_default()[..width]);
        let mut differences = [0; FRONT_BYTES_MAX];
        for row in rows {
            let pairs = columns.bytes[..width].iter().zip(&row[..width]);
            for (d, (a, b)) in differences.iter_mut().zip(pairs) {
                *d |= a ^ b;
            }
        }

        for at in (0..width).filter(|&at| differences[at] != 0) {
            match columns.runs[..columns.count].last_mut() {
                Some((_, end)) if at - usize::from(*end) < SAME_MIN => *end = at as u8 + 1,
                _ => {
                    columns.runs[columns.count] = (at as u8, at as u8 + 1);
                    columns.count += 1;
                }
            }
        }
        columns
    }

    /// Encodes the width, the number of runs, their bounds, and the constant bytes outside them.
    #[expect(clippy::cast_possible_truncation, reason = "at most FRONT_BYTES_MAX")]
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.width as u8, self.count as u8]);
        let mut same = 0;
        for &(start, end) in &self.runs[..self.count] {
            out.extend_from_slice(&[start, end]);
        }
        for &(start, end) in &self.runs[..self.count] {
            out.extend_from_slice(&self.bytes[same..usize::from(start)]);
            same = usize::from(end);
        }
        out.extend_from_slice(&self.bytes[same..self.width]);
    }

    fn decode(input: &mut &[u8]) -> Option<PackedColumns> {
        let &[width, count] = input.split_off(..2)? else { return None };
        let (width, count) = (usize::from(width), usize::from(count));

        let mut bytes = [0; FRONT_BYTES_MAX];
        let mut runs = [(0, 0); RUNS_MAX];
        let places = input.split_off(..2 * count)?.as_chunks().0;
        let mut same = 0;
        for (run, &[start, end]) in runs.get_mut(..count)?.iter_mut().zip(places) {
            let gap = bytes.get_mut(same..usize::from(start))?;
            gap.copy_from_slice(input.split_off(..gap.len())?);
            *run = (start, end);
            same = usize::from(end);
            if start >= end || same > width {
                return None;
            }
        }

        let rest = bytes.get_mut(same..width)?;
        rest.copy_from_slice(input.split_off(..rest.len())?);
        Some(PackedColumns { width, bytes, runs, count })
    }

    /// Appends a row's varying bytes to `out`.
    fn pick(&self, row: &[u8], out: &mut Vec<u8>) {
        for &(start, end) in &self.runs[..self.count] {
            out.extend_from_slice(&row[usize::from(start)..usize::from(end)]);
        }
    }

    /// Reconstructs a row of `width` bytes from the template and its varying bytes in `input`.
    #[inline]
    fn fill(&self, row: &mut [u8], input: &mut &[u8]) -> Option<()> {
        row.copy_from_slice(self.bytes.get(..row.len())?);
        for &(start, end) in self.runs.get(..self.count)? {
            let own = row.get_mut(usize::from(start)..usize::from(end))?;
            own.copy_from_slice(input.split_off(..own.len())?);
        }
        Some(())
    }
}

/// Packs the block `raw` into `out`, reversibly by [`unpack`]. Returns `None` if `raw` is not a valid block.
pub(crate) fn pack(raw: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let block = Block::parse(raw)?;
    let count = block.count();
    let mut entries = Vec::with_capacity(count);
    let first = block.entry(0)?.token;
    let mut before = first;
    for i in 0..count {
        let place = block.entry(i)?;
        let suffix = raw.get(place.suffix..place.record)?;
        let record = raw.get(place.record..place.end)?;
        let mut numbers = [0; NUMBERS_BYTES];
        numbers[..8].copy_from_slice(&place.token.0.checked_sub(before.0)?.to_le_bytes());
        numbers[8..10].copy_from_slice(&u16::try_from(suffix.len()).ok()?.to_le_bytes());
        numbers[10..].copy_from_slice(&u32::try_from(record.len()).ok()?.to_le_bytes());
        before = place.token;
        entries.push((numbers, suffix, record));
    }

    let numbers = PackedColumns::compare(NUMBERS_BYTES, entries.iter().map(|e| &e.0[..]));
    let front = entries.iter().map(|e| e.2.len()).min()?.min(FRONT_BYTES_MAX);
    let fronts = PackedColumns::compare(front, entries.iter().map(|e| e.2));

    out.clear();
    out.push(block.offset_bits());
    put_varint(out, count as u64);
    put_varint(out, block.prefix().len() as u64);
    out.extend_from_slice(&first.0.to_le_bytes());
    numbers.encode(out);
    fronts.encode(out);
    out.extend_from_slice(block.prefix());

    for (own, suffix, record) in &entries {
        numbers.pick(own, out);
        out.extend_from_slice(suffix);
        fronts.pick(record, out);
        out.extend_from_slice(&record[front..]);
    }
    out.extend_from_slice(block.positions()?);
    Some(())
}

/// Unpacks a block into `out`. Returns `None` if the input is malformed or the block's size differs from that
/// of `out`.
pub(crate) fn unpack(mut packed: &[u8], out: &mut [u8]) -> Option<()> {
    let input = &mut packed;
    let offset_bits = *input.split_off_first()?;
    let count = length(input)?;
    let prefix = length(input)?;
    let first = u64_at(input.split_off(..8)?, 0)?;
    let numbers = PackedColumns::decode(input)?;
    let fronts = PackedColumns::decode(input)?;
    let width = slot_bytes(offset_bits);
    if numbers.width != NUMBERS_BYTES || offset_bits >= 64 {
        return None;
    }

    let (head, rest) = out.split_first_chunk_mut::<HEADER_BYTES>()?;
    let (slots, rest) = rest.split_at_mut_checked(count.checked_add(1)?.checked_mul(width)?)?;
    let (shared, data) = rest.split_at_mut_checked(prefix)?;
    shared.copy_from_slice(input.split_off(..prefix)?);

    let mut slots = slots.chunks_exact_mut(width);
    let mut delta = 0u64;
    let mut at = 0;
    for slot in slots.by_ref().take(count) {
        let mut own = [0; NUMBERS_BYTES];
        numbers.fill(&mut own, input)?;
        delta = delta.checked_add(u64_at(&own, 0)?)?;
        put_slot(slot, offset_bits, delta, at);

        let suffix = usize::from(u16::from_le_bytes([own[8], own[9]]));
        let record = u32::from_le_bytes([own[10], own[11], own[12], own[13]]) as usize;
        at += write_varint(data.get_mut(at..)?, suffix as u64)?;
        let (key, record) =
            data.get_mut(at..at.checked_add(suffix)?.checked_add(record)?)?.split_at_mut(suffix);
        key.copy_from_slice(input.split_off(..suffix)?);
        let (front, tail) = record.split_at_mut_checked(fronts.width)?;
        fronts.fill(front, input)?;
        tail.copy_from_slice(input.split_off(..tail.len())?);
        at += suffix + front.len() + tail.len();
    }

    put_slot(slots.next()?, offset_bits, delta, at);
    // What remains of the input are the log positions.
    data.get_mut(at..).filter(|positions| positions.len() == input.len())?.copy_from_slice(input);
    *head = header(count, prefix, offset_bits, input.len().checked_div(count)?, Token(first), delta)?;
    input.len().is_multiple_of(count).then_some(())
}

/// Consumes a varint length from the start of `input`.
fn length(input: &mut &[u8]) -> Option<usize> {
    let mut reader = ByteReader::from_slice(input);
    let length = reader.varint("length").ok()?;
    *input = &input[input.len() - reader.remaining()..];
    usize::try_from(length).ok()
}

#[cfg(test)]
mod tests {
    use super::super::block::tests::{build, entries};
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn packed_block_round_trips(mut entries in entries(), front in prop::collection::vec(any::<u8>(), 0..200), change: prop::sample::Index) {
            for (n, (_, _, record)) in entries.iter_mut().enumerate() {
                let mut front = front.clone();
                if let Some(byte) = front.get_mut(change.index(200) + n % 3) {
                    *byte = n as u8;
                }
                record.splice(..0, front);
            }
            let (raw, mut packed) = (build(&entries), b"old".to_vec());
            pack(&raw, &mut packed).unwrap();
            let mut out = vec![0xff; raw.len()];
            prop_assert_eq!(unpack(&packed, &mut out), Some(()));
            prop_assert_eq!(&out, &raw);
            out.push(0);
            prop_assert_eq!(unpack(&packed, &mut out), None, "a wrong output length must be rejected");
            // The common prefix is stored once, except for the changed bytes and runs too short to omit.
            let alike = front.len().saturating_sub(3 + 2 * SAME_MIN);
            let most = raw.len() + 2 * entries.len() + 80 - (entries.len() - 1) * alike;
            prop_assert!(packed.len() <= most, "{} of {}, more than {}", packed.len(), raw.len(), most);
        }

        /// A malformed packed block that passes its checksum must not cause a panic.
        #[test]
        fn malformed_packed_block_does_not_panic(entries in entries(), changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4), more in -9isize..9) {
            let (raw, mut packed) = (build(&entries), Vec::new());
            pack(&raw, &mut packed).unwrap();
            for (at, byte) in changes {
                let at = at.index(packed.len().min(80));
                packed[at] = byte;
            }
            let _ = unpack(&packed, &mut vec![0; raw.len().saturating_add_signed(more)]);
            let _ = pack(&packed, &mut Vec::new());
        }
    }
}
