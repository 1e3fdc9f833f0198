//! What went into the log between two moments. The bytes are described in `docs/formats.md`.

use crate::LogPosition;
use crate::document;
use crate::error::OpenError;
use crate::fs::Fs;
use crate::log::frame::LogRecordRef;
use crate::manifest::malformed;
use dunlin_types::codec::{DecodeError, Reader, put_bytes, put_varint};
use dunlin_types::{Micros, TableId, Token};
use std::io;

/// Folder of the chunks that wait to be fetched.
pub const DIR: &str = "archive";
const MAGIC: [u8; 4] = *b"DARC";
const VERSION: u32 = 1;
/// LZ4 compresses no better.
const RATIO_MAX: u64 = 255;

/// See the module's comment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// The `until` of the chunk that it continues; its own if it continues none.
    pub since: Micros,
    /// Nothing in it was written later. Grows from chunk to chunk.
    pub until: Micros,
    /// What the engine's owner said of that moment, if it differs from before or a chunk was dropped; else empty.
    pub about: Vec<u8>,
    /// Where the next one begins.
    pub(super) position: LogPosition,
    pub(super) records: Vec<u8>,
}

/// The chunks in a data directory, oldest first: [`Chunk::until`], path and length of each.
pub fn waiting(fs: &dyn Fs) -> io::Result<Vec<(Micros, String, u64)>> {
    let found = fs.list(DIR)?.into_iter().filter_map(|entry| {
        let until = Micros(entry.name.strip_suffix(".chunk")?.parse().ok()?);
        Some((until, path(until), entry.bytes))
    });
    Ok(found.collect())
}

/// Where in a data directory the chunk is that ends at this time.
pub fn path(until: Micros) -> String {
    format!("{DIR}/{:020}.chunk", until.0)
}

impl Chunk {
    /// The chunks of a file: files of chunks may be joined end to end.
    pub fn all<'a>(path: &'a str, file: &'a [u8]) -> impl Iterator<Item = Result<Chunk, OpenError>> + 'a {
        let mut reader = Some(Reader::of_slice(file));
        std::iter::from_fn(move || {
            match reader.as_mut().filter(|rest| rest.remaining() > 0)?.slice("chunk") {
                Ok(bytes) => {
                    let body = document::decode(path, bytes.to_vec(), MAGIC, VERSION);
                    Some(body.and_then(|body| Chunk::decode(&body).map_err(|error| malformed(path, error))))
                }
                Err(error) => {
                    reader = None;
                    Some(Err(malformed(path, error)))
                }
            }
        })
    }

    fn decode(body: &[u8]) -> Result<Chunk, DecodeError> {
        let mut reader = Reader::of_slice(body);
        let (since, until) = (Micros(reader.varint("time")?), Micros(reader.varint("time")?));
        let position = LogPosition(reader.varint("position")?);
        let about = reader.slice("description")?.to_vec();
        let (length, packed) = (reader.varint("length")?, reader.slice("records")?);
        let length = length.min(packed.len() as u64 * RATIO_MAX) as usize;
        let records = lz4_flex::block::decompress(packed, length).map_err(|_| reader.error("records"))?;
        reader.finish("end of chunk")?;
        Ok(Chunk { since, until, about, position, records })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (mut body, mut file) = (Vec::new(), Vec::new());
        for number in [self.since.0, self.until.0, self.position.0] {
            put_varint(&mut body, number);
        }
        put_bytes(&mut body, &self.about);
        put_varint(&mut body, self.records.len() as u64);
        put_bytes(&mut body, &lz4_flex::block::compress(&self.records));
        put_bytes(&mut file, &document::encode(MAGIC, VERSION, &body));
        file
    }
}

pub(super) fn put_record(records: &mut Vec<u8>, record: &LogRecordRef<'_>) {
    records.extend_from_slice(&record.table.0.to_le_bytes());
    records.extend_from_slice(&record.token.0.to_le_bytes());
    put_bytes(records, record.key);
    put_bytes(records, record.record);
}

/// Table, token, key and canonical record.
pub(super) fn read_record<'a>(
    records: &mut Reader<'a>,
) -> Result<(TableId, Token, &'a [u8], &'a [u8]), DecodeError> {
    let table = TableId(u64::from_le_bytes(records.array("table id")?));
    let token = Token(u64::from_le_bytes(records.array("token")?));
    Ok((table, token, records.slice("key")?, records.slice("record")?))
}
