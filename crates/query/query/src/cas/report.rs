//! The version in which an applied conditional write has left its row.
//!
//! The proposer encodes it, and receipts store that encoding (`design/formats.md`), so that a retry does not learn the
//! version of a later write.

use super::stored::StoredRows;
use crate::error::QueryError;
use crate::row_state::RowDigest;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::{Context, Micros};

/// What a read of a row would put in its context token, and when the row was written.
pub(super) struct RowReport {
    /// Latest write time of the live cells; zero if there are none.
    pub written: Micros,
    pub digest: RowDigest,
    pub context: Context,
}

impl RowReport {
    pub fn new(stored: &StoredRows<'_>, suffix: &[u8]) -> Result<RowReport, QueryError> {
        let row = stored.combined(suffix)?;
        let live = row.cells().iter().filter(|cell| cell.value.visible(stored.now).is_some());
        let written = live.map(|cell| cell.value.written).max().unwrap_or_default();
        Ok(RowReport { written, digest: stored.digest(suffix)?, context: stored.context(suffix) })
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_varint(&mut out, self.written.0);
        out.extend_from_slice(&self.digest.0.to_le_bytes());
        self.context.encode(&mut out);
        out.into()
    }

    pub fn decode(encoded: &Bytes) -> Result<RowReport, DecodeError> {
        let mut reader = ByteReader::new(encoded);
        let written = Micros(reader.varint("write time")?);
        let digest = RowDigest(u64::from_le_bytes(reader.array("digest")?));
        let context = Context::decode(&mut reader)?;
        reader.finish("report")?;
        Ok(RowReport { written, digest, context })
    }
}
