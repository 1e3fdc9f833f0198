//! Archive chunks: the commit log records written in one time interval. The file format is described in
//! `design/formats.md`.

use crate::LogPosition;
use crate::commit_log::frame::LogRecordRef;
use crate::document::{DocumentFormat, malformed};
use crate::error::EngineError;
use crate::fs::Fs;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes};
use dunlin_types::{Micros, TableId, Token};
use std::io;

/// Directory in which archive chunks wait until the backup uploader picks them up.
pub const DIR: &str = "archive";
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DARC", version: 1 };
/// Maximum compression ratio of LZ4. Limits the allocation for a corrupt length field.
const RATIO_MAX: usize = 255;

/// Archive file with the commit log records written between two points in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchiveChunk {
    /// Start of the interval: the `until` of the previous chunk, or this chunk's own `until` if it follows a
    /// gap or is the first.
    pub since: Micros,
    /// End of the interval: no record in the chunk was written later. Strictly increasing from chunk to
    /// chunk.
    pub until: Micros,
    /// Time by the clock when the chunk was written. It is before `until` if the clock has been set back.
    pub wall: Micros,
    /// Opaque metadata that the caller passed to [`crate::Engine::archive`]. Empty unless it has changed or
    /// an earlier chunk was deleted before upload.
    pub metadata: Vec<u8>,
    /// Log position at which the next chunk starts.
    pub(super) position: LogPosition,
    pub(super) records: Vec<u8>,
}

/// Lists the archive chunks in a data directory, oldest first, as ([`ArchiveChunk::until`], path, size in
/// bytes).
///
/// # Errors
///
/// Fails if the archive directory cannot be listed.
pub fn list_chunks(fs: &dyn Fs) -> io::Result<Vec<(Micros, String, u64)>> {
    let found = fs.list(DIR)?.into_iter().filter_map(|entry| {
        let until = Micros(entry.name.strip_suffix(".chunk")?.parse().ok()?);
        Some((until, path(until), entry.bytes))
    });
    Ok(found.collect())
}

/// Returns the path, relative to the data directory, of the chunk that ends at `until`.
pub fn path(until: Micros) -> String {
    format!("{DIR}/{:020}.chunk", until.0)
}

impl ArchiveChunk {
    /// Decodes every chunk in a file, which may be a concatenation of several chunk files.
    pub fn decode_all<'a>(
        path: &'a str,
        file: &'a [u8],
    ) -> impl Iterator<Item = Result<ArchiveChunk, EngineError>> + 'a {
        let mut reader = Some(ByteReader::from_slice(file));
        std::iter::from_fn(move || {
            match reader.as_mut().filter(|rest| rest.remaining() > 0)?.slice("chunk") {
                Ok(bytes) => Some(ArchiveChunk::decode(path, bytes)),
                Err(error) => {
                    // Without a valid length prefix the next chunk cannot be located, so iteration ends.
                    reader = None;
                    Some(Err(malformed(path, error)))
                }
            }
        })
    }

    fn decode(path: &str, bytes: &[u8]) -> Result<ArchiveChunk, EngineError> {
        let (since, until, wall, position, metadata, length, packed): (_, _, _, _, _, usize, &[u8]) =
            FORMAT.decode(path, bytes, "archive chunk")?;
        let records = lz4_flex::block::decompress(packed, length.min(packed.len() * RATIO_MAX))
            .map_err(|_| EngineError::corrupt(path, 0, "records"))?;
        Ok(ArchiveChunk { since, until, wall, metadata, position, records })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let ArchiveChunk { since, until, wall, metadata, position, records } = self;
        let packed = Bytes::from(lz4_flex::block::compress(records));
        let chunk = FORMAT.encode(&(since, until, wall, position, metadata, records.len(), packed));
        let mut file = Vec::new();
        put_bytes(&mut file, &chunk);
        file
    }
}

pub(super) fn put_record(records: &mut Vec<u8>, record: &LogRecordRef<'_>) {
    records.extend_from_slice(&record.table.0.to_le_bytes());
    records.extend_from_slice(&record.token.0.to_le_bytes());
    put_bytes(records, record.key);
    put_bytes(records, record.record);
}

/// Decodes one archived entry as (table, token, key, canonical record).
pub(super) fn read_record<'a>(
    records: &mut ByteReader<'a>,
) -> Result<(TableId, Token, &'a [u8], &'a [u8]), DecodeError> {
    let table = TableId(u64::from_le_bytes(records.array("table id")?));
    let token = Token(u64::from_le_bytes(records.array("token")?));
    Ok((table, token, records.slice("key")?, records.slice("record")?))
}
