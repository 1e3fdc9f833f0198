//! Codes of a vector index: one bit for each dimension, from which a search estimates scores.
//!
//! The method is RaBitQ (Gao and Long, SIGMOD 2024). A vector is rotated, and a centre is subtracted. The code has the
//! signs of that *residual* and three factors. Memtables and SSTables store codes in the same blocks, each with its own
//! centre. See `design/decisions/vector-index.md` for the formulas, and `design/formats.md` for the layout.

mod block;
mod estimates;
mod products;
mod query;
mod rotation;
mod writer;

pub(crate) use block::CodeBlock;
pub(crate) use estimates::{BlockEstimates, EstimateQueue};
pub(crate) use query::{CodeFilter, CodeQuery};
pub(crate) use writer::CodeWriter;

use crate::error::EngineError;
use dunlin_types::{Token, TokenRange};

/// A memtable or an SSTable, as a vector search reads it.
pub(crate) trait CodeSource {
    /// Calls `visitor`, without a lock, with the estimates of one block after another, and a number that identifies
    /// the part of the source in which their rows are. They include all rows in `tokens` that reach the query's cutoff.
    /// Returns `false` if there may be such rows, but no index.
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(u64, BlockEstimates) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError>;

    /// Copies this source's key and record for a part and a row from [`CodeSource::estimate`], and returns its token.
    fn copy_row(
        &self,
        query: &CodeQuery,
        part: u64,
        row: u32,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError>;
}
