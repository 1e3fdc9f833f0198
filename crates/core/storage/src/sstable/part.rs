//! On-disk framing of an SSTable part (data block, index or filter): the stored bytes, then a trailer with
//! codec, uncompressed length and checksum.
//!
//! The trailer comes last so that an uncompressed part can be used directly from the read buffer. The
//! checksum is seeded with the file's salt and the offset, so a part from another offset or file fails
//! verification. It is verified before decompression.

use super::block::Block;
use super::footer::BlockHandle;
use super::pack::{pack, unpack};
use crate::checksum::{checksum, u32_at, u64_at};
use dunlin_types::schema::Compression;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use std::cell::{Cell, RefCell};
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::compress_bound;

/// Size of the trailer: codec (1 byte), uncompressed length (4) and checksum (8).
pub(crate) const TRAILER_BYTES: usize = 13;
const CODEC_NONE: u8 = 0;
/// Codec id for LZ4 applied after the bytes that all entries share were removed from the block (`pack.rs`).
const CODEC_LZ4: u8 = 1;
const CODEC_ZSTD: u8 = 2;
/// Flag in the codec id of a block that was compressed without being packed.
const UNPACKED: u8 = 4;
/// Mean size of a block's entries from which it is not packed. Packing copies every record, both when the block is
/// written and when it is read, and removes at most a few hundred bytes of each.
const UNPACKED_ENTRY_BYTES_MIN: usize = 16 << 10;
/// Zstandard level that compresses as fast as LZ4 and slightly better. Level 1 takes two to three times as
/// long and saves a tenth more space.
const ZSTD_LEVEL: i32 = -5;
/// Maximum uncompressed size of a compressed part: far above the largest record, but too small to exhaust
/// memory.
const RAW_BYTES_MAX: usize = 1 << 30;
/// Maximum size of the unpacking buffer that a thread retains.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// Returns the largest plausible uncompressed size for `stored` bytes. Limits the allocation that a reader
/// makes before decompressing.
fn raw_bytes_max(codec: u8, stored: usize) -> usize {
    /// Upper bound on the bytes that packing (omitting bytes that all entries share) removes from a block.
    const PACKING_SAVINGS_MAX: usize = 1 << 20;
    // One LZ4 byte extends a match by 255 bytes; four Zstandard bytes repeat one byte for 128 KiB (RFC 8878,
    // 3.1.1.2).
    let ratio = if codec & !UNPACKED == CODEC_LZ4 { 255 } else { 32 << 10 };
    RAW_BYTES_MAX.min(stored.saturating_mul(ratio).saturating_add(PACKING_SAVINGS_MAX))
}

fn seed(salt: u64, offset: u64) -> u64 {
    salt ^ offset.rotate_left(32)
}

/// Appends `raw` uncompressed, with its trailer, to `out`. `offset` is the file offset at which the part will
/// be stored.
pub(crate) fn seal_plain(out: &mut Vec<u8>, raw: &[u8], salt: u64, offset: u64) {
    let start = out.len();
    out.extend_from_slice(raw);
    put_trailer(out, start, CODEC_NONE, raw.len(), seed(salt, offset));
}

/// Appends the trailer for the stored bytes in `out[start..]`.
fn put_trailer(out: &mut Vec<u8>, start: usize, codec: u8, raw_bytes: usize, seed: u64) {
    out.push(codec);
    out.extend_from_slice(
        &u32::try_from(raw_bytes).expect("an SSTable part must be smaller than 4 GiB").to_le_bytes(),
    );
    let sum = checksum(seed, &out[start..]);
    out.extend_from_slice(&sum.to_le_bytes());
}

/// Block compressor that reuses its context and buffers between blocks.
pub(crate) struct BlockCompressor {
    compression: Compression,
    zstd: Option<Compressor<'static>>,
    packed: Vec<u8>,
    /// Output of the codec, which must be initialised. It never shrinks, so it is zeroed only once.
    compressed: Vec<u8>,
}

impl BlockCompressor {
    /// Creates a compressor. `level` applies only to Zstandard.
    pub(crate) fn new(compression: Compression, level: i32) -> BlockCompressor {
        // If the context cannot be created (out of memory), blocks are stored uncompressed.
        let zstd = (compression == Compression::Zstd).then(|| Compressor::new(level).ok()).flatten();
        BlockCompressor { compression, zstd, packed: Vec::new(), compressed: Vec::new() }
    }

    /// Like [`seal_plain`] for a data block, but compresses it if that saves at least an eighth. A
    /// smaller saving is not worth the decompression cost.
    pub(crate) fn seal_block(&mut self, out: &mut Vec<u8>, raw: &[u8], salt: u64, offset: u64) {
        let max_length = raw.len() - raw.len().div_ceil(8);
        let is_worthwhile = |&(codec, stored): &(u8, &[u8])| {
            stored.len() <= max_length && raw.len() <= raw_bytes_max(codec, stored.len())
        };
        let (codec, stored) = self.compress(raw).filter(is_worthwhile).unwrap_or((CODEC_NONE, raw));
        let start = out.len();
        out.extend_from_slice(stored);
        put_trailer(out, start, codec, raw.len(), seed(salt, offset));
    }

    /// Returns the codec and the compressed block, or `None` to store it uncompressed.
    fn compress(&mut self, raw: &[u8]) -> Option<(u8, &[u8])> {
        if self.compression == Compression::None || raw.len() > RAW_BYTES_MAX {
            // Readers reject a compressed part that claims more than `RAW_BYTES_MAX`.
            return None;
        }

        let (input, flag) = if raw.len() / Block::parse(raw)?.count() >= UNPACKED_ENTRY_BYTES_MIN {
            (raw, UNPACKED)
        } else {
            pack(raw, &mut self.packed)?;
            (&self.packed[..], 0)
        };
        if input.len() > raw.len() {
            // A reader's scratch buffer is only as large as the uncompressed block.
            return None;
        }

        let bound = get_maximum_output_size(input.len()).max(compress_bound(input.len()));
        self.compressed.resize(bound.max(self.compressed.len()), 0);
        let output = &mut self.compressed[..];
        let (codec, length) = match &mut self.zstd {
            None if self.compression == Compression::Lz4 => (CODEC_LZ4, compress_into(input, output).ok()?),
            None => return None,
            Some(zstd) => (CODEC_ZSTD, zstd.compress_to_buffer(input, output).ok()?),
        };
        Some((codec | flag, &self.compressed[..length]))
    }
}

/// The end of an SSTable that is being written: the parts that are not in the file yet.
pub(super) struct PartBuffer {
    pub(super) bytes: Vec<u8>,
    /// Number of bytes written to the file, which is the offset of the start of `bytes`.
    pub(super) written: u64,
    pub(super) salt: u64,
    compressor: BlockCompressor,
}

impl PartBuffer {
    pub(super) fn new(compression: Compression, salt: u64) -> PartBuffer {
        PartBuffer {
            bytes: Vec::new(),
            written: 0,
            salt,
            compressor: BlockCompressor::new(compression, ZSTD_LEVEL),
        }
    }

    /// Returns the file offset of the next part.
    pub(super) fn offset(&self) -> u64 {
        self.written + self.bytes.len() as u64
    }

    /// Appends a data block or term block, compressed if that is worthwhile.
    pub(super) fn append_block(&mut self, raw: &[u8]) -> BlockHandle {
        let offset = self.offset();
        self.compressor.seal_block(&mut self.bytes, raw, self.salt, offset);
        BlockHandle { offset, bytes: self.offset() - offset }
    }

    /// Appends a verified part from elsewhere as it is stored, with the checksum for its new place.
    pub(super) fn append_stored(&mut self, part: &SstPart<'_>) -> BlockHandle {
        let offset = self.offset();
        let start = self.bytes.len();
        self.bytes.extend_from_slice(part.stored);
        put_trailer(&mut self.bytes, start, part.codec, part.raw_bytes, seed(self.salt, offset));
        BlockHandle { offset, bytes: self.offset() - offset }
    }

    /// Appends an index, filter, summary, directory or block of codes uncompressed, because they are close to random data.
    pub(super) fn append_plain(&mut self, raw: &[u8]) -> BlockHandle {
        let offset = self.offset();
        seal_plain(&mut self.bytes, raw, self.salt, offset);
        BlockHandle { offset, bytes: self.offset() - offset }
    }
}

/// Stored SSTable part (data block, index or filter) with a verified checksum.
#[derive(Debug)]
pub(crate) struct SstPart<'a> {
    codec: u8,
    raw_bytes: usize,
    stored: &'a [u8],
}

impl<'a> SstPart<'a> {
    /// Verifies and parses a part. Returns `None` if the checksum or trailer is invalid.
    pub(crate) fn check(part: &'a [u8], salt: u64, offset: u64) -> Option<SstPart<'a>> {
        let sum_at = part.len().checked_sub(8)?;
        if checksum(seed(salt, offset), &part[..sum_at]) != u64_at(part, sum_at)? {
            return None;
        }
        SstPart::parse(part)
    }

    /// Like [`SstPart::check`], but does not verify the checksum.
    pub(crate) fn parse(part: &'a [u8]) -> Option<SstPart<'a>> {
        let (stored, trailer) = part.split_at(part.len().checked_sub(TRAILER_BYTES)?);
        let codec = trailer[0];
        let raw_bytes = u32_at(trailer, 1)? as usize;
        let fits = match codec & !UNPACKED {
            CODEC_NONE => codec == CODEC_NONE && raw_bytes == stored.len(),
            CODEC_LZ4 | CODEC_ZSTD => raw_bytes <= raw_bytes_max(codec, stored.len()),
            _ => false,
        };
        fits.then_some(SstPart { codec, raw_bytes, stored })
    }

    /// Returns the part's bytes if it is stored uncompressed.
    pub(crate) fn plain(&self) -> Option<&'a [u8]> {
        (self.codec == CODEC_NONE).then_some(self.stored)
    }

    pub(crate) fn raw_bytes(&self) -> usize {
        self.raw_bytes
    }

    /// Decompresses the part into `out`, which must be [`SstPart::raw_bytes`] long. Returns `None` if the
    /// data is malformed or has a different length.
    pub(crate) fn unpack(&self, out: &mut [u8]) -> Option<()> {
        if let Some(raw) = self.plain() {
            return (raw.len() == out.len()).then(|| out.copy_from_slice(raw));
        }
        if self.codec & UNPACKED != 0 {
            return (self.decompress(out)? == out.len()).then_some(());
        }
        with_scratch(out.len(), |packed| {
            let length = self.decompress(packed)?;
            unpack(packed.get(..length)?, out)
        })
    }

    /// Decompresses the stored bytes into the start of `out`, and returns their length.
    fn decompress(&self, out: &mut [u8]) -> Option<usize> {
        match self.codec & !UNPACKED {
            CODEC_LZ4 => decompress_into(self.stored, out).ok(),
            _ => decompress_zstd(self.stored, out),
        }
    }
}

/// Runs `work` with a reusable thread-local buffer of `length` bytes.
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

/// Decompresses with a thread-local Zstandard context, because creating one allocates 100 KiB.
fn decompress_zstd(stored: &[u8], out: &mut [u8]) -> Option<usize> {
    thread_local!(static ZSTD: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) });
    ZSTD.with_borrow_mut(|context| {
        if context.is_none() {
            *context = Decompressor::new().ok();
        }
        context.as_mut()?.decompress_to_buffer(stored, out).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::super::block::tests::{build, entries};
    use super::*;
    use proptest::prelude::*;

    const CODECS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd];

    fn open(part: &[u8], salt: u64, offset: u64) -> Option<Vec<u8>> {
        let part = SstPart::check(part, salt, offset)?;
        let mut raw = vec![0; part.raw_bytes()];
        part.unpack(&mut raw)?;
        Some(raw)
    }

    fn seal(compression: Compression, raw: &[u8], salt: u64, offset: u64) -> Vec<u8> {
        let mut out = b"before".to_vec();
        BlockCompressor::new(compression, -5).seal_block(&mut out, raw, salt, offset);
        out.split_off(6)
    }

    proptest! {
        #[test]
        fn sealed_part_round_trips_and_detects_corruption(entries in entries(), like in 0usize..3000, salt: u64, offset: u64, flip: usize) {
            let alike = |(token, key, record): (u64, Vec<u8>, Vec<u8>)| (token, key, [vec![b'a'; like], record].concat());
            let raw = build(&entries.into_iter().map(alike).collect::<Vec<_>>());
            for compression in CODECS {
                let mut part = seal(compression, &raw, salt, offset);
                prop_assert_eq!(open(&part, salt, offset), Some(raw.clone()));
                prop_assert_eq!(open(&part, salt, offset.wrapping_add(1)), None, "a wrong offset must be rejected");
                prop_assert_eq!(open(&part, !salt, offset), None, "a wrong salt must be rejected");
                let at = flip % part.len();
                part[at] ^= 1 << (flip % 8);
                prop_assert_eq!(open(&part, salt, offset), None, "byte {}", at);
            }
        }

        /// A malformed part that passes its checksum must not cause a panic.
        #[test]
        fn malformed_part_does_not_panic(mut part in prop::collection::vec(any::<u8>(), 13..200), codec in 0u8..9, raw_bytes in 0u32..400) {
            let trailer = part.len() - TRAILER_BYTES;
            part[trailer] = codec;
            part[trailer + 1..trailer + 5].copy_from_slice(&raw_bytes.to_le_bytes());
            if let Some(part) = SstPart::parse(&part) {
                let _ = part.unpack(&mut vec![0; part.raw_bytes()]);
            }
        }
    }

    #[test]
    fn block_is_compressed_only_if_it_shrinks_by_an_eighth() {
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
    fn block_of_large_entries_is_not_packed() {
        for (bytes, flag) in [(UNPACKED_ENTRY_BYTES_MIN / 2, 0), (UNPACKED_ENTRY_BYTES_MIN, UNPACKED)] {
            let raw = build(&[(1, b"key".to_vec(), vec![b'x'; bytes])]);
            for (compression, codec) in [(Compression::Lz4, CODEC_LZ4), (Compression::Zstd, CODEC_ZSTD)] {
                let sealed = seal(compression, &raw, 1, 2);
                assert_eq!(open(&sealed, 1, 2).as_ref(), Some(&raw));
                let part = SstPart::parse(&sealed).unwrap();
                assert_eq!(part.codec, codec | flag);
                assert_eq!(part.unpack(&mut vec![0; raw.len() + 1]), None, "a wrong length must be rejected");
            }
        }
    }

    #[test]
    fn block_does_not_depend_on_those_compressed_before_it() {
        for compression in [Compression::Lz4, Compression::Zstd] {
            let mut compressor = BlockCompressor::new(compression, -5);
            for bytes in [100_000, 1000, 1, 200_000] {
                let record = (0..=u8::MAX).cycle().take(bytes).collect();
                let (raw, mut sealed) = (build(&[(1, b"key".to_vec(), record)]), Vec::new());
                compressor.seal_block(&mut sealed, &raw, 1, 2);
                assert!(sealed == seal(compression, &raw, 1, 2), "{bytes} bytes");
                assert!(open(&sealed, 1, 2) == Some(raw), "{bytes} bytes");
            }
        }
    }

    /// Regression: an SSTable block of a few bytes could declare a size of a gigabyte.
    #[test]
    fn implausible_uncompressed_length_is_rejected() {
        let raw = build(&[(1, b"key".to_vec(), vec![0; 16 << 20])]);
        for compression in [Compression::Lz4, Compression::Zstd] {
            let mut part = seal(compression, &raw, 1, 2);
            assert!(part.len() < raw.len() / 200, "a maximally compressible block must still be compressed");
            assert!(open(&part, 1, 2) == Some(raw.clone()));
            let length = part.len() - TRAILER_BYTES + 1;
            part[length..length + 4].copy_from_slice(&(1u32 << 29).to_le_bytes());
            assert!(SstPart::parse(&part).is_none());
        }
    }
}
