//! Archive chunks: the commit log records written in one time interval. The file format is described in
//! `docs/formats.md`.

use crate::LogPosition;
use crate::commit_log::frame::LogRecordRef;
use crate::document::{DocumentFormat, malformed};
use crate::error::EngineError;
use crate::fs::Fs;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::{Micros, TableId, Token};
use std::io;

/// Directory in which archive chunks wait until the backup uploader picks them up.
pub const DIR: &str = "archive";
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DARC", version: 1 };
/// Maximum compression ratio of LZ4. Limits the allocation for a corrupt length field.
const RATIO_MAX: u64 = 255;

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
                Ok(bytes) => Some(FORMAT.decode(path, bytes, ArchiveChunk::decode)),
                Err(error) => {
                    // Without a valid length prefix the next chunk cannot be located, so iteration ends.
                    reader = None;
                    Some(Err(malformed(path, error)))
                }
            }
        })
    }

    fn decode(mut reader: ByteReader<'_>) -> Result<ArchiveChunk, DecodeError> {
        let (since, until) = (Micros(reader.varint("time")?), Micros(reader.varint("time")?));
        let wall = Micros(reader.varint("time")?);
        let position = LogPosition(reader.varint("position")?);
        let metadata = reader.slice("description")?.to_vec();
        let length = reader.varint("length")?;
        let packed = reader.slice("records")?;
        let length = length.min(packed.len() as u64 * RATIO_MAX) as usize;
        let records = lz4_flex::block::decompress(packed, length).map_err(|_| reader.error("records"))?;
        reader.finish("end of chunk")?;
        Ok(ArchiveChunk { since, until, wall, metadata, position, records })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (mut body, mut file) = (Vec::new(), Vec::new());
        for number in [self.since.0, self.until.0, self.wall.0, self.position.0] {
            put_varint(&mut body, number);
        }
        put_bytes(&mut body, &self.metadata);
        put_varint(&mut body, self.records.len() as u64);
        put_bytes(&mut body, &lz4_flex::block::compress(&self.records));
        put_bytes(&mut file, &FORMAT.encode(&body));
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
