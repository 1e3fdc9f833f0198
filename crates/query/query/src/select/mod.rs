//! Execution of `SELECT` on user tables.
//!
//! [`scan`] goes through named partitions or a token range. It passes each [`partition`] to [`fill`], which reads it
//! until the [`page`] is full. [`slice`](mod@slice) adds the fetched rows, [`row`] decodes their records, and [`cursor`]
//! encodes the position at which the next page begins. [`step`] has the replicas filter rows, with an [`index`] if there
//! is one. [`nearest`] decides when that is a vector index.

mod buffer;
mod cursor;
mod fill;
mod index;
mod nearest;
mod page;
mod partition;
pub(crate) mod row;
mod scan;
mod slice;
pub(crate) mod source;
mod step;

#[cfg(feature = "testing")]
pub use cursor::fuzz_page;
pub(crate) use page::selector_failed;
pub(crate) use partition::{key_too_long, split};
pub(crate) use scan::token_of;

use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::replan::follow_truncation;
use crate::request_budget::Metering;
use crate::result::QueryRows;
use cursor::{PageCursor, invalid_page_token};
use dunlin_planner::PlanError;
use dunlin_planner::operation::{Partitions, SelectOperation};
use dunlin_replication::write::confirmed_time::wait_for_time;
use dunlin_types::runtime::boxed;
use dunlin_types::{ErrorCode, MonoTime};
use page::ResultPage;
use partition::PartitionReader;

/// Maximum number of times that a page is read at a serial level while its partitions change.
const SERIAL_ATTEMPTS_MAX: u8 = 32;

/// Reads one page of a `SELECT` that was admitted at `started`.
pub(crate) async fn select(
    metering: &Metering<'_>,
    request: &mut SelectOperation,
    started: MonoTime,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let services = metering.services;
    let mut attempts = 1;
    let mut is_contended = false;
    let mut has_waited_for_time = false;

    loop {
        let outcome = read_page(metering, request, started, is_contended, diagnostics).await;
        match outcome {
            Err(_) if follow_truncation(services, &mut request.table) => {}
            Err(error) if error.code == ErrorCode::Stale && request.serial().is_some() => {
                let timeout = request.timeout.unwrap_or(services.settings.read_timeout.get());
                let elapsed = services.runtime().mono().since(started);
                if attempts == SERIAL_ATTEMPTS_MAX || elapsed >= timeout {
                    return Err(QueryError { code: ErrorCode::ReadTimeout, ..error });
                }
                // A short page is the last resort where pages are filled, but it must come before the timeout.
                is_contended =
                    !request.fills_pages || attempts >= SERIAL_ATTEMPTS_MAX / 2 || elapsed >= timeout / 4;
                attempts += 1;
            }
            // After a start or a step of the clock, the next gossip exchanges usually confirm the time.
            Err(error) if !has_waited_for_time && error == PlanError::unconfirmed_time().into() => {
                let core = services.coordinator.core();
                let timeout = request.timeout.unwrap_or(services.settings.read_timeout.get());
                boxed(wait_for_time(core, "this read", request.consistency, timeout)).await?;
                has_waited_for_time = true;
            }
            outcome => return outcome,
        }
    }
}

/// Reads the page. A vector search may need several attempts, and reports the indexes that any of them has used.
async fn read_page(
    metering: &Metering<'_>,
    request: &SelectOperation,
    started: MonoTime,
    is_contended: bool,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let open = |text: &String| PageCursor::open(request.table.lineage, text).ok_or_else(invalid_page_token);
    let mut search = 0;
    let mut used = Vec::new();

    loop {
        let cursor = request.page.as_ref().map(open).transpose()?;
        let mut page =
            ResultPage::new(metering, request, cursor.as_ref().and_then(|cursor| cursor.left), started);
        (page.is_contended, page.nearest.number, page.indexes.used) = (is_contended, search, used);

        // The rarer cases are boxed to keep the future of a single-partition read small.
        let next = match (&request.partitions, cursor.map(|cursor| cursor.position)) {
            (Partitions::Keys(keys), None) if keys.len() == 1 && request.token_filter.is_none() => {
                let mut reader = PartitionReader::of_key(request, &keys[0])?;
                reader.fill(&mut page).await?;
                (!reader.is_done()).then(|| reader.position())
            }
            (Partitions::Keys(keys), from) => boxed(scan::read_keys(&mut page, keys, from)).await?,
            (Partitions::Tokens(bounds), from) => boxed(scan::read_tokens(&mut page, bounds, from)).await?,
        };

        match page.nearest.next(page.rows.threshold).filter(|_| next.is_none()) {
            Some(number) => (search, used) = (number, page.indexes.used),
            None => return page.finish(next, diagnostics),
        }
    }
}
