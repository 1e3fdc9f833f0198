//! Parallel, resumable scans by token range, with a rate limit and progress.

use crate::args::SourceScanArgs;
use crate::part::RowVersions;
use crate::reader::PartReader;
use anyhow::Result;
use dunlin_terminal::ProgressReporter;
use dunlin_types::display::format_count;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// The ring is scanned in this many equal ranges, whatever its nodes. Checkpoints depend on the number.
const RANGES: u8 = 64;
const PAGE_ROWS_MAX: usize = 1000;
/// Maximum number of rows of one page that have a request in flight.
const CONCURRENT_ROWS: usize = 64;

/// How far a scan has come. It covers only pages that have been processed completely.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct RingPosition {
    pub rows: u64,
    finished: BTreeSet<u8>,
    /// The server's paging state in each started range, which may lie within a partition.
    started: BTreeMap<u8, Vec<u8>>,
}

pub(crate) struct RingScanner {
    jobs: usize,
    /// Rows per second.
    rate: Option<NonZeroU32>,
    /// The time from which the rate permits another page.
    next_page: Cell<Instant>,
}

impl RingScanner {
    pub fn new(args: &SourceScanArgs) -> RingScanner {
        RingScanner { jobs: args.jobs.into(), rate: args.rate, next_page: Cell::new(Instant::now()) }
    }

    /// Passes each page after `start` to `process`, and then its result and the new position to `advanced`. Returns
    /// the number of rows, including those before `start`.
    pub async fn scan<T>(
        &self,
        activity: &str,
        reader: &PartReader<'_>,
        start: RingPosition,
        process: impl AsyncFn(Vec<RowVersions>) -> Result<T>,
        advanced: impl Fn(T, &RingPosition) -> Result<()>,
    ) -> Result<u64> {
        let position = RefCell::new(start);
        let progress = RefCell::new(ProgressReporter::start());
        // All jobs together read at most a quarter of a second's rows at once.
        let burst = self.rate.map_or(usize::MAX, |rate| rate.get() as usize / 4);
        let page_rows = (burst / self.jobs).clamp(1, PAGE_ROWS_MAX);

        let scan_range = async |range: u8| -> Result<()> {
            while !position.borrow().finished.contains(&range) {
                let paging_state = position.borrow().started.get(&range).cloned();
                let page = reader.page(tokens(range), paging_state, page_rows).await?;
                let rows = page.rows.len() as u64;
                let pause_until = self.charge(page.scanned);
                let result = process(page.rows).await?;

                {
                    let mut position = position.borrow_mut();
                    position.advance(range, rows, page.paging_state);
                    advanced(result, &position)?;
                    let part = reader.part;
                    let rows = position.rows;
                    let ranges = position.finished.len();
                    let text =
                        format!("{activity} {part}: {}, {ranges} of {RANGES} token ranges", count_rows(rows));
                    progress.borrow_mut().show(&text, Some(ranges as f64 / f64::from(RANGES)));
                }
                if let Some(time) = pause_until {
                    tokio::time::sleep_until(time.into()).await;
                }
            }
            Ok(())
        };

        stream::iter(0..RANGES).map(&scan_range).buffer_unordered(self.jobs).try_collect::<()>().await?;
        Ok(position.into_inner().rows)
    }

    /// Counts rows against the rate, and returns when their job may read again.
    fn charge(&self, rows: usize) -> Option<Instant> {
        let cost = Duration::from_secs(rows as u64) / self.rate?.get();
        self.next_page.update(|time| time.max(Instant::now()) + cost);
        Some(self.next_page.get())
    }
}

impl RingPosition {
    fn advance(&mut self, range: u8, rows: u64, paging_state: Option<Vec<u8>>) {
        self.rows = self.rows.saturating_add(rows);
        if let Some(state) = paging_state {
            self.started.insert(range, state);
        } else {
            self.started.remove(&range);
            self.finished.insert(range);
        }
    }
}

/// Returns the first and the last token of a range.
fn tokens(range: u8) -> (i64, i64) {
    let width = u64::MAX / u64::from(RANGES) + 1;
    let first = i64::MIN.wrapping_add_unsigned(width * u64::from(range));
    (first, first.wrapping_add_unsigned(width - 1))
}

/// Runs the requests for the rows of a page, and returns their results in any order.
pub(crate) async fn concurrently<T>(
    requests: impl Iterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(requests).buffer_unordered(CONCURRENT_ROWS).try_collect().await
}

pub(crate) fn count_rows(rows: u64) -> String {
    format_count(rows, "row")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_cover_every_token_once() {
        assert_eq!((tokens(0).0, tokens(RANGES - 1).1), (i64::MIN, i64::MAX));
        assert!((1..RANGES).all(|range| tokens(range - 1).1 + 1 == tokens(range).0));
    }
}
