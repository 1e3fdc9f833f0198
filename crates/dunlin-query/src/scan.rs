//! Paged execution of `SELECT` over a token range.

use crate::diagnostics::StatementDiagnostics;
use crate::error::{ErrorDetail, QueryError};
use crate::page::ScanCursor;
use crate::result::QueryRows;
use crate::rows::{SelectResultBuilder, corrupt_record};
use crate::services::ClientServices;
use dunlin_cql::operation::{Projection, ScanOperation};
use dunlin_replication::coordinator::ScanRequest;
use dunlin_types::{ErrorCode, Key, Token, TokenRange};
use std::time::Duration;

/// Maximum number of entries per request to the replicas, regardless of the page size.
const STEP_ENTRIES_MAX: u64 = 1000;

/// Reads one page of a range scan.
pub(crate) async fn scan(
    services: &ClientServices,
    request: ScanOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let layout = services.view().read_layout().cloned().ok_or_else(QueryError::no_cluster)?;
    let builder = SelectResultBuilder::new(services, &request.table, &request.projection, request.siblings);
    let Some(range) = request.tokens(|key| layout.token(&request.table, key)) else {
        return builder.finish(false, diagnostics);
    };
    let page = match &request.page {
        None => None,
        Some(text) => match ScanCursor::open(request.table.id, text) {
            // The token is bound only to the table, so it may come from a scan of another range.
            Some(page) if range.contains(page.after.0) => Some(page),
            _ => {
                return Err(QueryError::not_applied(
                    ErrorCode::Invalid,
                    "invalid page token: it is corrupt or belongs to another statement",
                ));
            }
        },
    };
    // The token carries the remainder of the original LIMIT; a smaller LIMIT in this statement also applies.
    let left = page.as_ref().and_then(|page| page.left);
    let limit = left.into_iter().chain(request.limit).min();
    let counts = matches!(request.projection, Projection::Count(_));
    let bounds = PageLimits {
        // A count returns one row for the whole range, so page limits would make it too low.
        keys: if counts { u64::MAX } else { request.page_rows.map_or(u64::MAX, u64::from) },
        bytes: match request.page_rows {
            _ if counts => usize::MAX,
            Some(_) => services.settings.page_bytes,
            None => services.settings.unpaged_bytes,
        },
        limit: limit.unwrap_or(u64::MAX),
    };
    let (builder, end) =
        fill(services, &request, range, page.map(|page| page.after), bounds, builder).await?;
    diagnostics.trace(services, || format!("{} keys found at {}", end.keys, request.consistency));
    let rows = builder.finish(false, diagnostics);
    let Some(after) = end.more else { return rows };
    if request.page_rows.is_none() {
        diagnostics.warnings.push("result too large for one response: continue with USING PAGE".to_owned());
    }
    let page = ScanCursor { after, left: limit.map(|limit| limit - end.keys) }.seal(request.table.id);
    match rows {
        Ok(rows) => Ok(QueryRows { page: Some(page), ..rows }),
        // The error carries the token, so that the client can continue after the page that failed.
        Err(error) => Err(error.with_detail(ErrorDetail::NextPage(page))),
    }
}

struct PageLimits {
    /// Maximum number of keys in the page.
    keys: u64,
    /// Approximate maximum size of the page in bytes.
    bytes: usize,
    /// Number of keys remaining under the `LIMIT`.
    limit: u64,
}

impl PageLimits {
    /// Returns whether a scan may return its page early, with only `keys` keys. An unpaged scan may not, and
    /// an empty page is allowed only if the `LIMIT` spans more than one page.
    fn may_end_early(&self, keys: u64) -> bool {
        self.keys != u64::MAX && (keys > 0 || self.limit > self.keys)
    }
}

struct PageEnd {
    keys: u64,
    /// Position to resume after, if the page ended before the range did.
    more: Option<(Token, Key)>,
}

/// Fetches pages from the coordinator until the client's page is full. Each request has its own timeout,
/// unless the statement specifies one for the whole scan. After half the timeout a partial or even empty page
/// is returned, so that a scan over many tombstones still makes progress.
async fn fill<'a>(
    services: &ClientServices,
    request: &ScanOperation,
    range: TokenRange,
    mut after: Option<(Token, Key)>,
    bounds: PageLimits,
    mut builder: SelectResultBuilder<'a>,
) -> Result<(SelectResultBuilder<'a>, PageEnd), QueryError> {
    let now = || services.runtime().mono();
    let started = now();
    let time_limit = request.timeout.unwrap_or(services.settings.scan_timeout);
    let wanted = bounds.keys.min(bounds.limit);
    let (mut keys, mut bytes, mut batch_size, mut scanned) = (0u64, 0usize, 0u64, 0u64);
    loop {
        let took = now().since(started);
        let timeout = request.timeout.map_or(time_limit, |whole| whole.saturating_sub(took));
        if timeout.is_zero() {
            return Err(scan_timed_out(time_limit, scanned, keys));
        }
        // With nothing scanned, the page would end where it began and the client would make no progress.
        if took > time_limit / 2 && scanned > 0 && bounds.may_end_early(keys) {
            return Ok((builder, PageEnd { keys, more: after }));
        }
        // Tombstones count as entries too, so grow the batch quickly when there are many.
        batch_size = (wanted - keys).max(batch_size * 8).min(STEP_ENTRIES_MAX);
        let step = ScanRequest {
            table: request.table.clone(),
            range,
            after: after.clone(),
            limit: batch_size as usize,
            consistency: request.consistency,
            timeout,
        };
        let page = match services.coordinator.scan(step).await {
            Ok(page) => page,
            Err(error)
                if error.code == ErrorCode::ReadTimeout && scanned > 0 && bounds.may_end_early(keys) =>
            {
                return Ok((builder, PageEnd { keys, more: after }));
            }
            Err(error) => return Err(QueryError::from_cluster(*error, |_| None)),
        };
        let taken = page.entries.len() as u64;
        let mut more = taken > 0 && page.more;
        for (seen, entry) in (1..).zip(page.entries) {
            if let Some(size) =
                builder.add_entry(&entry.key, entry.token, entry.record).map_err(corrupt_record)?
            {
                keys += 1;
                bytes += size;
            }
            scanned += 1;
            after = Some((entry.token, entry.key));
            if keys == wanted || bytes >= bounds.bytes {
                more |= seen < taken;
                break;
            }
        }
        if !more || keys == bounds.limit {
            return Ok((builder, PageEnd { keys, more: None }));
        }
        if keys == wanted || bytes >= bounds.bytes {
            return Ok((builder, PageEnd { keys, more: after }));
        }
    }
}

/// Returns the error for a scan that timed out before it could return a page.
fn scan_timed_out(time_limit: Duration, scanned: u64, keys: u64) -> QueryError {
    let dead = scanned - keys;
    let message = format!(
        "scan timed out after {} ms: found {keys} live keys and {dead} deleted or expired keys; raise the \
         limit with USING TIMEOUT",
        time_limit.as_millis()
    );
    QueryError::not_applied(ErrorCode::ReadTimeout, message)
}
