//! Terms: the byte strings under which a secondary index lists records. See `design/decisions/indexes.md`.

use dunlin_types::schema::{IndexId, Similarity};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Computes the terms of one secondary index. The engine knows no columns or types.
pub trait TermExtractor: Send + Sync {
    /// Returns the id of the index. Extractors with the same id must compute the same terms, also after a restart.
    fn id(&self) -> IndexId;

    /// Calls `emit` with each term of a stored record, in any order and possibly more than once. A term has 1 to 255
    /// bytes. Each term of a merged record must be a term of one of the records that were merged.
    ///
    /// The record is not a bundle. This may run under a memtable's lock, and must not call the engine.
    fn terms(&self, key: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8]));

    /// Returns the similarity function if this is a vector index, which only [`crate::Engine::vector_lookup`] can read.
    /// Its terms are vectors of big-endian floats. They may exceed 255 bytes, and must all have the same length.
    fn similarity(&self) -> Option<Similarity> {
        None
    }
}

/// The secondary indexes of a table, sorted by id.
pub(crate) type TermExtractors = Arc<[Arc<dyn TermExtractor>]>;

/// The terms that a lookup searches for.
pub(crate) type TermRange = RangeInclusive<Vec<u8>>;

/// Returns the first 16 bytes of a term, padded with zeros. If these differ for two terms, they sort as the terms do.
pub(crate) fn term_prefix(term: &[u8]) -> u128 {
    let mut prefix = [0; 16];
    let length = term.len().min(16);
    prefix[..length].copy_from_slice(&term[..length]);
    u128::from_be_bytes(prefix)
}
