//! Fuzzing entry points for the SSTable decoders. They accept arbitrary bytes and must not panic, and
//! different ways of reading the same data must agree.

use super::block::Block;
use super::boundaries::Boundaries;
use super::cache::Cache;
use super::filter::{Filter, FilterHash};
use super::footer::{FOOTER_BYTES, Footer};
use super::index::{Index, IndexPartition};
use super::page::{BlockPage, PAGE_SALT};
use super::part::{SstPart, TRAILER_BYTES, seal_plain};
use super::partition_filter::PartitionFilter;
use super::segment::{SegmentSummary, SummaryPartition, decode_directory, for_each_posting};
use super::verify::SstVerifier;
use super::{
    BlockReadMode, SECONDARY_INDEX, SsTable, SstCursor, SstPostingCursor, SstShared, UnreadableSstRanges,
    pack,
};
use crate::checksum::{checksum, u32_at};
use crate::cursor::{Cursor, SeekPosition};
use crate::document::HEADER_BYTES;
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode};
use crate::options::ReadMode;
use dunlin_types::codec::{ByteReader, stable};
use dunlin_types::{TableId, Token};
use std::sync::Arc;

/// Maximum output buffer size for decompressing a fuzzed block, index or filter.
const RAW_BYTES_MAX: usize = 1 << 20;

/// Fuzzes the decoder of an uncompressed data block or term block.
pub fn block(data: &[u8]) {
    for_each_posting(data, b"a", None, |_, _| ());
    let checked = Block::check(data).is_some();
    let Some(block) = Block::parse(data) else { return };
    for i in 0..block.count().min(1000) {
        let Some(place) = block.entry(i) else {
            assert!(!checked, "every entry of a validated block must decode");
            continue;
        };
        let key = [block.prefix(), data.get(place.suffix..place.record).unwrap_or_default()].concat();
        block.changed(i);
        let found = block.find(place.token, &key);
        assert!(
            !checked || found == Some(data.get(place.record..place.end)),
            "every key of a validated block must be found"
        );
    }
    block.first_at(Token(u64::MAX / 3));
}

/// Fuzzes the decoders of the index. The first four bytes give the length of the top-level index, which its first
/// partition follows.
pub fn index(data: &[u8]) {
    let Some((length, rest)) = data.split_first_chunk::<4>() else { return };
    let Some((top, raw)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize) else { return };
    let cache = Cache::new(0, 1);
    let Some(index) = Index::decode(top, u64::MAX, &cache) else { return };
    for number in 0..index.handles.len() {
        let (first, separator) = index.boundaries.start(number).expect("a token for each partition");
        assert_eq!(index.boundaries.find(first, Some(separator)), Some(number));
        assert_eq!(index.partition_of(index.blocks_of(number).start), number);
    }
    index.offset_at(u64::MAX);

    let Some(partition) = IndexPartition::decode(raw, &index, 0, &cache) else { return };
    for block in partition.blocks.clone() {
        let (first, separator) = partition.start(block).expect("a token for each block");
        assert_eq!(partition.find(first, Some(separator)), block);
        assert_eq!(partition.block_at(partition.offset(block)), block);
    }
    partition.find(Token(u64::MAX), Some(raw));
}

/// Fuzzes the decoders of Bloom filters.
pub fn filter(data: &[u8]) {
    if let Some(filter) = PartitionFilter::decode(data) {
        filter.may_contain(Token(0), Some(data));
    }
    let Some(filter) = Filter::decode(data) else { return };
    assert_eq!(filter.encode(), data);
    filter.may_contain(FilterHash::new(Token(data.len() as u64)));
}

/// Fuzzes the decoder of a stored block, index or filter, with `data` both as is and with a valid checksum.
pub fn part(data: &[u8]) {
    let unpack = |part: &SstPart<'_>| {
        let mut raw = vec![0; part.raw_bytes().min(RAW_BYTES_MAX)];
        let _ = part.unpack(&mut raw);
    };
    if let Some(part) = SstPart::check(data, 1, 2) {
        unpack(&part);
    }
    if let Some(part) = SstPart::parse(data) {
        unpack(&part);
    }

    let mut sealed = Vec::new();
    seal_plain(&mut sealed, data, 1, 2);
    assert_eq!(
        SstPart::check(&sealed, 1, 2).and_then(|part| part.plain()),
        Some(data),
        "a sealed part must round-trip"
    );

    let _ = BlockPage { blocks: data.to_vec().into(), resume: None }.visit(&mut |_, _, _| Ok(()));
    let _ = pack::unpack(data, &mut vec![0; data.len() * 2]);
}

/// Fuzzes the footer decoder, with `data` both as is and with a corrected checksum.
pub fn footer(data: &[u8]) {
    let offset = unverified_footer(data).and_then(|footer| footer.directory.end()).unwrap_or_default();
    for bytes in [data.to_vec(), with_valid_checksum(data)] {
        if let Ok(footer) = Footer::decode(&bytes, "f", offset) {
            assert_eq!(footer.encode().len(), FOOTER_BYTES);
        }
    }
}

/// Fuzzes reading a whole SSTable, with `data` both as is and with the checksums of all its parts corrected.
/// The file is written to `fs`.
pub fn file(fs: &dyn Fs, data: &[u8]) {
    read(fs, data);
    read(fs, &resealed(data));
}

/// Returns the fields of the footer at the end of `data`, whatever its checksum.
fn unverified_footer(data: &[u8]) -> Option<Footer> {
    ByteReader::from_slice(&data.last_chunk::<FOOTER_BYTES>()?[HEADER_BYTES..]).value("footer").ok()
}

/// Returns a copy of the footer with a corrected checksum.
fn with_valid_checksum(footer: &[u8]) -> Vec<u8> {
    let mut bytes = footer.to_vec();
    if let Some((sum, rest)) = bytes.split_first_chunk_mut::<8>() {
        *sum = checksum(0, rest).to_le_bytes();
    }
    bytes
}

/// Corrects the checksum of the part at `offset`, if `bytes` contain it.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn reseal_part(bytes: &mut [u8], salt: u64, offset: u64, length: u64) {
    let (start, end) = (offset as usize, (offset + length) as usize);
    if let Some(part) = bytes.get_mut(start..end).filter(|part| part.len() >= TRAILER_BYTES) {
        let sum_at = part.len() - 8;
        let sum = checksum(salt ^ offset.rotate_left(32), &part[..sum_at]);
        part[sum_at..].copy_from_slice(&sum.to_le_bytes());
    }
}

/// Returns `data` as a page of blocks, with the checksums of all its parts corrected.
pub fn resealed_page(data: &[u8]) -> BlockPage {
    let mut blocks = data.to_vec();
    let mut at = 0;
    while let Some(length) = u32_at(data, at) {
        at += size_of::<u32>();
        reseal_part(&mut blocks, PAGE_SALT, at as u64, length.into());
        at += length as usize;
    }
    BlockPage { blocks: blocks.into(), resume: None }
}

fn resealed(data: &[u8]) -> Vec<u8> {
    let mut bytes = data.to_vec();
    let Some(footer_at) = data.len().checked_sub(FOOTER_BYTES) else { return bytes };
    let footer = with_valid_checksum(&data[footer_at..]);
    bytes[footer_at..].copy_from_slice(&footer);
    let Ok(footer) = Footer::decode(&footer, "f", footer_at as u64) else { return bytes };

    let mut reseal = |offset: u64, length: u64| reseal_part(&mut bytes, footer.salt, offset, length);
    let raw = |handle: super::BlockHandle| {
        let part = data.get(usize::try_from(handle.offset).ok()?..usize::try_from(handle.end()?).ok()?)?;
        part.get(..part.len().checked_sub(TRAILER_BYTES)?)
    };

    let cache = Cache::new(0, 1);
    reseal(footer.directory.offset, footer.directory.bytes);
    let directory = raw(footer.directory).and_then(|raw| decode_directory(raw, footer.index.offset));
    for segment in directory.iter().flatten().flat_map(|index| &index.segments) {
        reseal(segment.summary.offset, segment.summary.bytes);
        let extent = segment.offset..segment.summary.offset;
        let summary = raw(segment.summary).and_then(|raw| SegmentSummary::decode(raw, extent, &cache));
        let Some(summary) = summary else { continue };
        for (number, listed) in summary.partitions.iter().enumerate() {
            reseal(listed.handle.offset, listed.handle.bytes);
            let partition =
                raw(listed.handle).and_then(|raw| SummaryPartition::decode(raw, &summary, number, &cache));
            for block in partition.iter().flat_map(|partition| &partition.blocks) {
                reseal(block.handle.offset, block.handle.bytes);
            }
        }
    }

    reseal(footer.index.offset, footer.index.bytes);
    let index = raw(footer.index).and_then(|raw| Index::decode(raw, footer.index.offset, &cache));
    let Some(index) = index else { return bytes };
    for (number, handle) in index.handles.iter().enumerate() {
        reseal(handle.part.offset, handle.part.bytes);
        let partition = raw(handle.part).and_then(|raw| IndexPartition::decode(raw, &index, number, &cache));
        let Some(partition) = partition else { continue };
        for block in partition.blocks.clone().take(1000) {
            let (offset, length) = partition.location(block..block + 1);
            reseal(offset, length as u64);
        }
    }
    bytes
}

fn read(fs: &dyn Fs, data: &[u8]) {
    let file = fs.open("f.sst", OpenMode::Truncate).expect("create an in-memory file");
    file.write_at(0, data).expect("write an in-memory file");
    let (table, sequence) = unverified_footer(data).map_or((TableId(0), 0), |f| (f.table, f.sequence));
    let shared = Arc::new(SstShared::new(1 << 20, 4096));
    let Ok(table) = SsTable::open(fs, "f.sst", table, sequence, &shared) else {
        return;
    };
    let table = Arc::new(table);

    let all = |blocks| {
        let from = SeekPosition::start_of(Token(0));
        collect(&mut SstCursor::new(table.clone(), from, Token(u64::MAX), blocks))
    };
    let entries = all(BlockReadMode::Cached(ReadMode::Blocking));
    assert_eq!(entries, all(BlockReadMode::Streamed), "cached and streamed reads must agree");
    for (token, key, _) in entries.iter().flatten().take(100) {
        if table.may_contain(*token, Some(key), ReadMode::Blocking) {
            let _ = table.get_with(*token, key, ReadMode::Blocking, <[u8]>::to_vec);
        }
    }

    for index in table.secondary_indexes() {
        for terms in [vec![1]..=vec![1], vec![0]..=vec![1], vec![0]..=vec![u8::MAX]] {
            let from = SeekPosition::start_of(Token(1));
            let _ = collect(&mut SstPostingCursor::new(
                &table,
                index.id,
                &terms,
                from,
                Token(u64::MAX),
                u32::MAX,
                ReadMode::Blocking,
            ));
        }
    }

    let from = SeekPosition::start_of(Token(0));
    let lost = UnreadableSstRanges::default();
    let mut salvage =
        SstCursor::new(table.clone(), from, Token(u64::MAX), BlockReadMode::Streamed).skip_corruption(&lost);
    let saved = collect(&mut salvage).expect("a salvage cursor must not fail");
    let whole = entries == Ok(saved) && lost.lock().is_empty();
    assert!(entries.is_err() || whole, "salvage must not lose entries of a readable SSTable");

    let mut verifier = SstVerifier::new(table.clone());
    while verifier.step(1 << 16) > 0 {}
    assert!(verifier.corruptions.iter().all(|found| found.what == SECONDARY_INDEX) || table.is_corrupt());
}

type Entries = Vec<(Token, Vec<u8>, Vec<u8>)>;

fn collect(cursor: &mut impl Cursor) -> Result<Entries, EngineError> {
    let mut entries = Vec::new();
    while cursor.advance()? {
        entries.push((cursor.token(), cursor.key().to_vec(), cursor.record().to_vec()));
    }
    Ok(entries)
}

/// Extracts valid inputs for [`block`], [`index`], [`filter`], [`part`] and [`footer`] from a valid,
/// uncompressed SSTable.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
pub fn pieces(file: &[u8]) -> Option<[Vec<u8>; 5]> {
    let footer_at = file.len().checked_sub(FOOTER_BYTES)?;
    let footer = Footer::decode(&file[footer_at..], "f", footer_at as u64).ok()?;
    let raw = |handle: super::BlockHandle| {
        file.get(handle.offset as usize..(handle.offset + handle.bytes) as usize - TRAILER_BYTES)
    };
    let top = raw(footer.index)?;
    let partition = raw(Index::decode(top, footer.index.offset, &Cache::new(0, 1))?.handles[0].part)?;
    let (_, lengths, filter): (Boundaries, Vec<usize>, &[u8]) = stable::decode(partition, "index").ok()?;
    let length = lengths[0];
    Some([
        file[..length - TRAILER_BYTES].to_vec(),
        [&(top.len() as u32).to_le_bytes(), top, partition].concat(),
        filter.to_vec(),
        file[..length].to_vec(),
        file[footer_at..].to_vec(),
    ])
}
