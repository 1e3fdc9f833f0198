//! Use of the vector index in a search with `ANN OF`; see `design/decisions/vector-index.md`.
//!
//! Replicas list their best rows, down to a *floor*. Invariant F4: the result is returned only if all its rows reach
//! the highest floor. Otherwise the search is repeated with more candidates, and at last as an exact scan.

use dunlin_planner::operation::SelectOperation;
use dunlin_replication::message::scan::{IndexStepRequest, ScanSource};
use dunlin_types::filter::{ColumnFilter, IndexPredicate, ValueTest};
use dunlin_types::schema::IndexKind;

/// Number of candidates for each row of the `LIMIT`, in each attempt that uses the vector index.
const CANDIDATES_PER_ROW: [u64; EXACT_ATTEMPT as usize] = [1, 8];
/// Number of the attempt that scans.
const EXACT_ATTEMPT: u8 = 2;
/// Estimated number of remaining rows up to which those that another index selects are all scored.
const EXACT_ROWS_MAX: u128 = 2048;

/// State of one attempt at a vector search.
#[derive(Default)]
pub(super) struct NearestAttempt {
    /// Number of earlier attempts.
    pub number: u8,
    /// Number of rows that the steps have examined.
    examined: u32,
    /// Highest score below which a replica has left out rows.
    floor: Option<f64>,
}

impl NearestAttempt {
    /// Returns the predicate and the number of candidates with which the next step reads the vector index, unless it
    /// should be exact. `threshold` is the lowest score of a full result.
    pub fn leading(
        &self,
        request: &SelectOperation,
        source: &ScanSource,
        has_other_index: bool,
        threshold: Option<f64>,
    ) -> Option<(IndexPredicate, u32)> {
        let ColumnFilter { column, test: ValueTest::Similar { similarity, vector, .. } } =
            request.filters.last()?
        else {
            return None;
        };
        let index =
            request.table.indexes_on(*column).find(|index| index.kind == IndexKind::Vector(*similarity))?;
        let candidates = CANDIDATES_PER_ROW.get(usize::from(self.number))? * request.limit?;

        // Once there is a floor, exact steps would read rows that cannot be used.
        if has_other_index && self.floor.is_none() && self.remaining_rows(source) <= EXACT_ROWS_MAX {
            return None;
        }

        let threshold = threshold.into_iter().chain(self.floor.map(f64::next_down)).reduce(f64::max);
        let test = ValueTest::Similar {
            similarity: *similarity,
            vector: vector.clone(),
            threshold: threshold.map(f64::to_bits),
        };
        let predicate = IndexPredicate { index: index.id, column: *column, tests: vec![test] };
        Some((predicate, u32::try_from(candidates).unwrap_or(IndexStepRequest::CANDIDATES_MAX)))
    }

    /// Extrapolates the number of rows that remain from those so far. A partition is taken to be half read.
    fn remaining_rows(&self, source: &ScanSource) -> u128 {
        let examined = u128::from(self.examined);
        match source {
            ScanSource::Tokens { range, after: Some((token, _)) } => {
                let (before, after) =
                    (token.0.saturating_sub(range.first.0), range.last.0.saturating_sub(token.0));
                examined * u128::from(after) / (u128::from(before) + 1)
            }
            _ => examined,
        }
    }

    /// Records the result of a step that has used any index.
    pub fn record(&mut self, examined: u32, floor: Option<f64>) {
        self.examined = self.examined.saturating_add(examined);
        self.floor = self.floor.into_iter().chain(floor).reduce(f64::max);
    }

    /// Returns the number of the attempt that must follow if rows may be missing from the result, whose lowest score is
    /// `threshold` if it is full.
    pub fn next(&self, threshold: Option<f64>) -> Option<u8> {
        match self.floor? {
            floor if threshold.is_some_and(|lowest| lowest >= floor) => None,
            floor if floor.is_finite() => Some(self.number + 1),
            _ => Some(EXACT_ATTEMPT),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{Key, Token, TokenRange};

    #[test]
    fn search_is_repeated_unless_its_result_reaches_the_highest_floor() {
        let mut attempt = NearestAttempt::default();
        assert_eq!(attempt.next(None), None);
        for floor in [Some(0.5), None, Some(0.25)] {
            attempt.record(1, floor);
        }
        assert_eq!([None, Some(0.4), Some(0.5)].map(|lowest| attempt.next(lowest)), [Some(1), Some(1), None]);
        attempt.record(0, Some(f64::INFINITY));
        assert_eq!(attempt.next(Some(1.0)), Some(EXACT_ATTEMPT));
    }

    #[test]
    fn remaining_rows_follow_from_the_share_of_tokens_read() {
        let attempt = NearestAttempt { examined: 100, ..NearestAttempt::default() };
        let after = Some((Token(99), Key::new("k").unwrap()));
        let source = ScanSource::Tokens { range: TokenRange { first: Token(0), last: Token(999) }, after };
        assert_eq!(attempt.remaining_rows(&source), 900);
    }
}
