//! How any part of an SSTable lies in the file: stored bytes, then a trailer of codec, raw length, checksum.
//!
//! The trailer stands behind, so that a part that is not compressed can be used where it was read to. The
//! checksum is seeded with the file's salt and the offset: a part that was read from another place or file
//! does not pass. It is verified before anything is decompressed.

use super::pack::{pack, unpack};
use crate::checksum::{checksum, u32_at, u64_at};
use dunlin_types::schema::Compression;
use std::cell::{Cell, RefCell};
use zstd::bulk::{Compressor, Decompressor};

/// Length behind the stored bytes: codec 1, raw length 4, checksum 8.
pub(crate) const TRAILER_BYTES: usize = 13;
const CODEC_NONE: u8 = 0;
/// As version 2 of the format wrote blocks.
const CODEC_LZ4: u8 = 1;
const CODEC_ZSTD: u8 = 2;
/// Blocks that were packed before.
const CODEC_PACKED_LZ4: u8 = 3;
const CODEC_PACKED_ZSTD: u8 = 4;
/// Longest raw part that is decompressed: far above the longest record, below what would exhaust memory.
const RAW_BYTES_MAX: usize = 1 << 30;
/// A thread keeps memory for packed blocks up to this size.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// Most raw bytes that so many stored ones are believed to stand for: a reader makes room before it decompresses.
fn raw_bytes_max(codec: u8, stored: usize) -> usize {
    /// What packing saves of a block, and more.
    const PACKED_AWAY: usize = 1 << 20;
    // A byte of LZ4 lengthens a match by 255; four of Zstandard repeat one byte for 128 KiB (RFC 8878, 3.1.1.2).
    let ratio = if matches!(codec, CODEC_LZ4 | CODEC_PACKED_LZ4) { 255 } else { 32 << 10 };
    RAW_BYTES_MAX.min(stored.saturating_mul(ratio).saturating_add(PACKED_AWAY))
}

fn seed(salt: u64, offset: u64) -> u64 {
    salt ^ offset.rotate_left(32)
}

/// Appends `raw` as it is, with its trailer, to `out`, for a place at `offset` of the file.
pub(crate) fn seal_plain(out: &mut Vec<u8>, raw: &[u8], salt: u64, offset: u64) {
    let start = out.len();
    out.extend_from_slice(raw);
    put_trailer(out, start, CODEC_NONE, raw.len(), seed(salt, offset));
}

/// Behind the stored bytes, which begin at `start`.
fn put_trailer(out: &mut Vec<u8>, start: usize, codec: u8, raw_bytes: usize, seed: u64) {
    out.push(codec);
    out.extend_from_slice(&u32::try_from(raw_bytes).expect("parts are cut before 4 GiB").to_le_bytes());
    let sum = checksum(seed, &out[start..]);
    out.extend_from_slice(&sum.to_le_bytes());
}

/// Compresses blocks; keeps what it needs between them.
pub(crate) struct Sealer {
    compression: Compression,
    zstd: Option<Compressor<'static>>,
    packed: Vec<u8>,
}

impl Sealer {
    /// `level` is Zstandard's; the other codecs have none.
    pub(crate) fn new(compression: Compression, level: i32) -> Sealer {
        // Without a compressor (out of memory) blocks are stored plain.
        let zstd = (compression == Compression::Zstd).then(|| Compressor::new(level).ok()).flatten();
        Sealer { compression, zstd, packed: Vec::new() }
    }

    /// As [`seal_plain`], of a raw data block, which is packed and compressed if that saves an eighth: less is not
    /// worth the work of every reader.
    pub(crate) fn seal_block(&mut self, out: &mut Vec<u8>, raw: &[u8], salt: u64, offset: u64) {
        let start = out.len();
        let most = raw.len() - raw.len().div_ceil(8);
        let serves =
            |&(codec, length): &(u8, usize)| length <= most && raw.len() <= raw_bytes_max(codec, length);
        match self.compress(out, raw).filter(serves) {
            Some((codec, length)) => {
                out.truncate(start + length);
                put_trailer(out, start, codec, raw.len(), seed(salt, offset));
            }
            None => {
                out.truncate(start);
                seal_plain(out, raw, salt, offset);
            }
        }
    }

    /// Codec, and length of what was appended to `out`.
    fn compress(&mut self, out: &mut Vec<u8>, raw: &[u8]) -> Option<(u8, usize)> {
        let start = out.len();
        if self.compression == Compression::None || raw.len() > RAW_BYTES_MAX {
            // A reader would not trust the length.
            return None;
        }
        pack(raw, &mut self.packed)?;
        if self.packed.len() > raw.len() {
            // Readers have no room for it.
            return None;
        }
        match &mut self.zstd {
            None if self.compression == Compression::Lz4 => {
                out.resize(start + lz4_flex::block::get_maximum_output_size(self.packed.len()), 0);
                let length = lz4_flex::block::compress_into(&self.packed, &mut out[start..]).ok()?;
                Some((CODEC_PACKED_LZ4, length))
            }
            None => None,
            Some(zstd) => {
                out.resize(start + zstd::zstd_safe::compress_bound(self.packed.len()), 0);
                let length = zstd.compress_to_buffer(&self.packed, &mut out[start..]).ok()?;
                Some((CODEC_PACKED_ZSTD, length))
            }
        }
    }
}

/// A part whose checksum is right.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    codec: u8,
    raw_bytes: usize,
    stored: &'a [u8],
}

impl<'a> Part<'a> {
    /// Checks a part; `None` if anything is wrong.
    pub(crate) fn check(part: &'a [u8], salt: u64, offset: u64) -> Option<Part<'a>> {
        let sum_at = part.len().checked_sub(8)?;
        if checksum(seed(salt, offset), &part[..sum_at]) != u64_at(part, sum_at)? {
            return None;
        }
        Part::parse(part)
    }

    /// [`Part::check`] without the checksum.
    pub(crate) fn parse(part: &'a [u8]) -> Option<Part<'a>> {
        let (stored, trailer) = part.split_at(part.len().checked_sub(TRAILER_BYTES)?);
        let (codec, raw_bytes) = (trailer[0], u32_at(trailer, 1)? as usize);
        let fits = match codec {
            CODEC_NONE => raw_bytes == stored.len(),
            CODEC_LZ4..=CODEC_PACKED_ZSTD => raw_bytes <= raw_bytes_max(codec, stored.len()),
            _ => false,
        };
        fits.then_some(Part { codec, raw_bytes, stored })
    }

    /// The raw bytes, if they are stored as they are.
    pub(crate) fn plain(&self) -> Option<&'a [u8]> {
        (self.codec == CODEC_NONE).then_some(self.stored)
    }

    pub(crate) fn raw_bytes(&self) -> usize {
        self.raw_bytes
    }

    /// Writes the raw bytes to `out`, which is [`Part::raw_bytes`] long; `None` if they are not that many.
    pub(crate) fn unpack(&self, out: &mut [u8]) -> Option<()> {
        if matches!(self.codec, CODEC_PACKED_LZ4 | CODEC_PACKED_ZSTD) {
            return with_scratch(out.len(), |packed| {
                let length = self.decompress(packed)?;
                unpack(packed.get(..length)?, out)
            });
        }
        (self.decompress(out)? == out.len()).then_some(())
    }

    /// Returns the length.
    fn decompress(&self, out: &mut [u8]) -> Option<usize> {
        match self.codec {
            CODEC_NONE => {
                out.get_mut(..self.stored.len())?.copy_from_slice(self.stored);
                Some(self.stored.len())
            }
            CODEC_LZ4 | CODEC_PACKED_LZ4 => lz4_flex::block::decompress_into(self.stored, out).ok(),
            CODEC_ZSTD | CODEC_PACKED_ZSTD => decompress_zstd(self.stored, out),
            _ => None,
        }
    }
}

/// Lends memory that the thread's next block uses again.
fn with_scratch<R>(length: usize, work: impl FnOnce(&mut [u8]) -> R) -> R {
    thread_local!(static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });
    let mut scratch = SCRATCH.take();
    if scratch.len() < length {
        scratch.resize(length, 0);
    }
    let result = work(&mut scratch[..length]);
    if scratch.len() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(scratch);
    }
    result
}

/// A decompressor is 100 KiB to make: each thread keeps one.
fn decompress_zstd(stored: &[u8], out: &mut [u8]) -> Option<usize> {
    thread_local!(static ZSTD: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) });
    ZSTD.with_borrow_mut(|kept| {
        if kept.is_none() {
            *kept = Decompressor::new().ok();
        }
        kept.as_mut()?.decompress_to_buffer(stored, out).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::super::block::tests::{build, entries};
    use super::*;
    use proptest::prelude::*;

    const CODECS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd];

    fn open(part: &[u8], salt: u64, offset: u64) -> Option<Vec<u8>> {
        let part = Part::check(part, salt, offset)?;
        let mut raw = vec![0; part.raw_bytes()];
        part.unpack(&mut raw)?;
        Some(raw)
    }

    fn seal(compression: Compression, raw: &[u8], salt: u64, offset: u64) -> Vec<u8> {
        let mut out = b"before".to_vec();
        Sealer::new(compression, -5).seal_block(&mut out, raw, salt, offset);
        out.split_off(6)
    }

    proptest! {
        #[test]
        fn opens_what_was_sealed(entries in entries(), like in 0usize..3000, salt: u64, offset: u64, flip: usize) {
            let alike = |(token, key, record): (u64, Vec<u8>, Vec<u8>)| (token, key, [vec![b'a'; like], record].concat());
            let raw = build(&entries.into_iter().map(alike).collect::<Vec<_>>());
            for compression in CODECS {
                let mut part = seal(compression, &raw, salt, offset);
                prop_assert_eq!(open(&part, salt, offset), Some(raw.clone()));
                prop_assert_eq!(open(&part, salt, offset.wrapping_add(1)), None, "another place");
                prop_assert_eq!(open(&part, !salt, offset), None, "another file");
                let at = flip % part.len();
                part[at] ^= 1 << (flip % 8);
                prop_assert_eq!(open(&part, salt, offset), None, "byte {}", at);
            }
        }

        /// Even a part that passes its checksum may be nonsense.
        #[test]
        fn unpacks_no_nonsense(mut part in prop::collection::vec(any::<u8>(), 13..200), codec in 0u8..6, raw_bytes in 0u32..400) {
            let trailer = part.len() - TRAILER_BYTES;
            part[trailer] = codec;
            part[trailer + 1..trailer + 5].copy_from_slice(&raw_bytes.to_le_bytes());
            if let Some(part) = Part::parse(&part) {
                let _ = part.unpack(&mut vec![0; part.raw_bytes()]);
            }
        }
    }

    #[test]
    fn compresses_what_shrinks_by_an_eighth() {
        let mut hash = 1u64;
        let noise = std::iter::repeat_with(|| {
            hash = checksum(hash, b"noise");
            hash as u8
        });
        let noise = build(&[(1, b"key".to_vec(), noise.take(1000).collect())]);
        let shrinks = build(&[(1, b"key".to_vec(), vec![b'x'; 1000])]);
        for compression in CODECS {
            let stored = |raw: &[u8]| seal(compression, raw, 1, 2).len() - TRAILER_BYTES;
            assert_eq!(stored(&noise), noise.len());
            assert_eq!(stored(&shrinks) < 200, compression != Compression::None);
        }
    }

    #[test]
    fn a_part_may_claim_no_more_than_its_codec_can_make_of_it() {
        let raw = build(&[(1, b"key".to_vec(), vec![0; 16 << 20])]);
        for compression in [Compression::Lz4, Compression::Zstd] {
            let mut part = seal(compression, &raw, 1, 2);
            assert!(part.len() < raw.len() / 200, "the best that there is to compress is compressed");
            assert!(open(&part, 1, 2) == Some(raw.clone()));
            let length = part.len() - TRAILER_BYTES + 1;
            part[length..length + 4].copy_from_slice(&(1u32 << 29).to_le_bytes());
            assert!(Part::parse(&part).is_none());
        }
    }
}
