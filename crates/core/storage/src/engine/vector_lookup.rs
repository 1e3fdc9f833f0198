//! Searches in vector indexes; see `design/decisions/vector-index.md`.
//!
//! The codes of all sources give estimates. Rows are read and scored in the order of these, until the next is below
//! the score that a row needs to enter the result.

use super::Engine;
use super::read::lookup;
use super::state::LsmState;
use crate::LogPosition;
use crate::codes::{BlockEstimates, CodeQuery, CodeSource, EstimateQueue};
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::schema::IndexId;
use dunlin_types::{TableId, Token, TokenRange};

/// Number of codes up to which all rows are scored, whatever their estimates.
const EXACT_CODES_MAX: usize = 512;
/// Ratio of the size of a memtable to that of the estimates from which their rows are scored. That raises the
/// threshold, which most later ones miss. The more are compared first, the fewer rows are read.
const MEMTABLE_TO_PENDING: u64 = 64;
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
            ranking,
            pending: EstimateQueue::new(),
            pending_bytes_max: self.options.memtable_bytes / MEMTABLE_TO_PENDING,
            codes: 0,
            bytes: 0,
            position: LogPosition::default(),
            stale: 0,
            found: 0,
        };

        let outcome = search.run(memtables.chain(sstables), request.tokens);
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
    ranking: &'a mut dyn VectorRanking,
    /// Rows that are still to be scored, each with its source and the part of that.
    pending: EstimateQueue<(&'a dyn CodeSource, u64)>,
    pending_bytes_max: u64,
    /// Number of codes so far, and size of the rows that were scored.
    codes: usize,
    bytes: usize,
    position: LogPosition,
    /// Numbers of promising rows that another source had changed, and had not.
    stale: u64,
    found: u64,
}

impl<'a> CodeSearch<'a> {
    /// Returns whether the search has covered all sources.
    fn run(
        &mut self,
        sources: impl Iterator<Item = &'a dyn CodeSource>,
        tokens: TokenRange,
    ) -> Result<bool, EngineError> {
        for source in sources {
            if !source
                .estimate(self.query, tokens, &mut |part, block| self.add_estimates(source, part, block))?
            {
                return Ok(false);
            }
        }
        self.score_pending()?;
        Ok(self.bytes <= SCORED_BYTES_MAX)
    }

    fn add_estimates(
        &mut self,
        source: &'a dyn CodeSource,
        part: u64,
        block: BlockEstimates,
    ) -> Result<(), EngineError> {
        self.codes += block.codes;
        self.pending.push((source, part), block);
        let is_full = self.pending.bytes() as u64 >= self.pending_bytes_max && self.codes > EXACT_CODES_MAX;
        if is_full { self.score_pending() } else { Ok(()) }
    }

    #[expect(clippy::cast_possible_truncation, reason = "rounds to the nearest float")]
    fn score_pending(&mut self) -> Result<(), EngineError> {
        let mut pending = std::mem::replace(&mut self.pending, EstimateQueue::new());
        let mut key = Vec::new();
        let mut listed = Vec::new();
        while let Some((estimate, (source, part), row)) = pending.pop() {
            let is_hopeless = f64::from(estimate) < self.ranking.threshold() && self.codes > EXACT_CODES_MAX;
            if is_hopeless || self.bytes > SCORED_BYTES_MAX {
                break;
            }

            let token = source.copy_row(self.query, part, row, &mut key, &mut listed)?;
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
