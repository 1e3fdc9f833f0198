//! The batches in which restores and bulk loads write their records, and the level at which they do.

use dunlin_types::codec::put_bytes;
use dunlin_types::{Consistency, Token};

/// Size in bytes at which a batch ends. Each owner ingests its share of a batch as one SSTable.
pub const LOAD_BATCH_BYTES: usize = 32 << 20;
/// Number of records at which a batch ends.
const LOAD_BATCH_RECORDS: u64 = 200_000;

/// Builder of the body of `load`, from records in the order of their tokens.
#[derive(Default)]
pub struct LoadBatch {
    /// Alternating keys and encoded records, each prefixed with its length as a varint.
    pub body: Vec<u8>,
    /// Number of records.
    pub count: u64,
    /// Token of the last record, or zero.
    pub token: u64,
}

impl LoadBatch {
    /// Returns whether a record with the token `next` belongs to the next batch. SSTables that share a token overlap,
    /// so a partition is cut only if it would double the batch.
    #[inline]
    pub fn is_full(&self, next: Token) -> bool {
        let factor = 1 + u8::from(next.0 == self.token);
        self.body.len() >= LOAD_BATCH_BYTES * usize::from(factor)
            || self.count >= LOAD_BATCH_RECORDS * u64::from(factor)
    }

    /// Appends an encoded record.
    #[inline]
    pub fn push(&mut self, token: Token, key: &[u8], record: &[u8]) {
        if self.body.is_empty() {
            // Includes room for the record that ends the batch, because growing would copy it all.
            self.body.reserve(LOAD_BATCH_BYTES + LOAD_BATCH_BYTES / 16);
        }
        put_bytes(&mut self.body, key);
        put_bytes(&mut self.body, record);
        (self.count, self.token) = (self.count + 1, token.0);
    }
}

/// Parses the consistency level of a restore or bulk load.
///
/// # Errors
///
/// Fails unless the level counts replicas that have stored a write.
pub fn parse_load_level(text: &str) -> Result<Consistency, String> {
    let level = text.parse().ok().filter(|level: &Consistency| level.serial().is_none());
    level.filter(|level| *level != Consistency::Any).ok_or_else(|| {
        format!(
            "{text} is not a consistency level of a restore or load: use ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, \
             LOCAL_QUORUM or EACH_QUORUM"
        )
    })
}

/// Returns the warning that an owner has missed restored or loaded rows for `reason`, with the remedy.
pub fn missed_rows_warning(reason: &str) -> String {
    format!(
        "not every replica got the rows ({reason}). Repair brings them there, and until then a read at ONE may miss \
         them: to do that at once, run `nodetool repair` on that node when it is healthy"
    )
}
