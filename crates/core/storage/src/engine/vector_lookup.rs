//! Searches in vector indexes; see `docs/internals/decisions/vector-index.md`.
//!
//! The codes of all sources give estimates. Rows are read and scored in the order of these, until the next is below
//! the score that a row needs to enter the result.

use super::Engine;
use super::read::lookup;
use super::state::LsmState;
use crate::LogPosition;
use crate::codes::{CodeQuery, CodeSource, RowEstimate};
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::schema::IndexId;
use dunlin_types::{TableId, Token, TokenRange};
use std::collections::BinaryHeap;

/// Number of codes up to which all rows are scored, whatever their estimates.
const EXACT_CODES_MAX: usize = 512;
/// Number of estimates from which their rows are scored. That raises the threshold, which most later ones miss.
const PENDING_MAX: usize = 16 << 10;
/// Size of the rows in bytes after which a search gives up, because a scan would be cheaper.
const SCORED_BYTES_MAX: usize = 128 << 20;
/// Size in bytes that a row counts at least, since each may cost a random read.
const ROW_BYTES_MIN: usize = 2 << 10;

/// The best rows that a search has found so far. The caller knows their scores, and how many are needed.
pub trait VectorRanking {
    /// Returns a score below which no row can enter the ranking. It never falls.
    fn threshold(&self) -> f64;

    /// Returns the score of a record, unless it could not enter the ranking.
    fn score(&mut self, token: Token, key: &[u8], record: &[u8]) -> Option<f64>;

    /// Adds a record as [`Engine::read`] returns it, with its [`VectorRanking::score`]. A key may come more than once.
    fn add(&mut self, token: Token, key: &[u8], record: &[u8], score: f64);
}

/// Arguments of [`Engine::vector_lookup`].
#[derive(Clone, Copy, Debug)]
pub struct VectorLookup<'a> {
    /// The table to read.
    pub table: TableId,
    /// The vector index.
    pub index: IndexId,
    /// The vector to search for, as big-endian floats.
    pub vector: &'a [u8],
    /// The tokens to search. The ranking may be offered rows beside them too.
    pub tokens: TokenRange,
}

impl Engine {
    /// Adds the rows that are most similar to a vector to `ranking`. A row whose code underestimates it is missed.
    /// Waits for the disk, and takes time in proportion to the number of vectors in the token range.
    ///
    /// Returns the [`crate::EngineRead::visible_at`] position for the rows. Returns `None` if the caller must scan
    /// instead: a memtable or SSTable lacks the index or is corrupt, or the estimates rule out too few rows.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is unreadable.
    pub fn vector_lookup(
        &self,
        request: &VectorLookup<'_>,
        ranking: &mut dyn VectorRanking,
    ) -> Result<Option<LogPosition>, EngineError> {
        let table = self.table(request.table)?;
        let state = table.state();
        let similarity = state.extractor(request.index).and_then(|extractor| extractor.similarity());
        let Some(similarity) = similarity else { return Ok(None) };

        let memtables = state.memtables().map(|memtable| &**memtable as &dyn CodeSource);
        let sstables = state.sstables.all().map(|sstable| &**sstable as &dyn CodeSource);
        let mut search = CodeSearch {
            state: &state,
            query: &CodeQuery::new(request.index, similarity, request.vector),
            sources: &Vec::from_iter(memtables.chain(sstables)),
            ranking,
            pending: Vec::new(),
            codes: 0,
            bytes: 0,
            position: LogPosition::default(),
            stale: 0,
            found: 0,
        };

        let outcome = search.run(request.tokens);
        table.stale_postings.count(search.stale, search.found);
        match outcome {
            Ok(is_complete) => Ok(is_complete.then(|| self.visible_at(search.position))),
            Err(EngineError::Corrupt { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

struct CodeSearch<'a> {
    state: &'a LsmState,
    query: &'a CodeQuery,
    sources: &'a [&'a dyn CodeSource],
    ranking: &'a mut dyn VectorRanking,
    /// Rows that are still to be scored: the [`sortable`] estimate, the number of the source, and the place in it.
    pending: Vec<(i32, u32, u64)>,
    /// Number of estimates so far, and size of the rows that were scored.
    codes: usize,
    bytes: usize,
    position: LogPosition,
    /// Numbers of promising rows that another source had changed, and had not.
    stale: u64,
    found: u64,
}

impl CodeSearch<'_> {
    /// Returns whether the search has covered all sources.
    fn run(&mut self, tokens: TokenRange) -> Result<bool, EngineError> {
        let CodeSearch { sources, query, .. } = *self;
        for (number, source) in (0..).zip(sources) {
            if !source.estimate(query, tokens, &mut |estimates| self.add_estimates(number, estimates))? {
                return Ok(false);
            }
        }
        self.score_pending()?;
        Ok(self.bytes <= SCORED_BYTES_MAX)
    }

    fn add_estimates(&mut self, source: u32, estimates: &[RowEstimate]) -> Result<(), EngineError> {
        let pending =
            |&(place, estimate): &RowEstimate| (sortable(estimate.to_bits().cast_signed()), source, place);
        self.pending.extend(estimates.iter().map(pending));
        self.codes += estimates.len();
        if self.pending.len() >= PENDING_MAX { self.score_pending() } else { Ok(()) }
    }

    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn score_pending(&mut self) -> Result<(), EngineError> {
        let mut pending = BinaryHeap::from(std::mem::take(&mut self.pending));
        let mut key = Vec::new();
        let mut listed = Vec::new();
        while let Some((estimate, source, place)) = pending.pop() {
            let estimate = f64::from(f32::from_bits(sortable(estimate).cast_unsigned()));
            let is_hopeless = estimate < self.ranking.threshold() && self.codes > EXACT_CODES_MAX;
            if is_hopeless || self.bytes > SCORED_BYTES_MAX {
                break;
            }

            let token = self.sources[source as usize].copy_row(self.query, place, &mut key, &mut listed)?;
            self.bytes += listed.len().max(ROW_BYTES_MIN);
            let Some(token) = token else { continue };
            // Each vector of the merged record is in some source, so the source's own version can rule the row out.
            if self.ranking.score(token, &key, &listed).is_some() {
                self.add_merged(token, &key)?;
            }
        }

        self.query.cutoff.set(self.ranking.threshold() as f32);
        Ok(())
    }

    /// Invariant R6: a listed key is read from all sources.
    fn add_merged(&mut self, token: Token, key: &[u8]) -> Result<(), EngineError> {
        let (merged, visible_at) = lookup(self.state, token, key, ReadMode::Blocking)?;
        self.position = self.position.max(visible_at);
        match merged.and_then(|merged| Some((self.ranking.score(token, key, &merged)?, merged))) {
            Some((score, merged)) => {
                self.found += 1;
                self.ranking.add(token, key, &merged, score);
            }
            None => self.stale += 1,
        }
        Ok(())
    }
}

/// Converts the bits of a float to an integer with the order of [`f32::total_cmp`], and back.
fn sortable(bits: i32) -> i32 {
    if bits < 0 { bits ^ i32::MAX } else { bits }
}
