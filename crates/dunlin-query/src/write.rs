//! Execution of `INSERT`, `UPDATE`, `DELETE` and batches.

use crate::diagnostics::StatementDiagnostics;
use crate::error::{BatchProgress, QueryError};
use crate::result::QueryResult;
use crate::services::ClientServices;
use crate::yield_budget::KeyYieldBudget;
use dunlin_cql::operation::WriteOperation;
use dunlin_replication::coordinator::PutRequest;
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::record::{LwwRecord, RecordValue, ValueKind};
use dunlin_types::runtime::blocking;
use dunlin_types::{HostId, Key, Micros, MonoTime, TableId};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Writes one key.
pub(crate) async fn put(
    services: &ClientServices,
    write: &mut WriteOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let tokens = services.tokens().ok_or_else(QueryError::no_cluster)?;
    let context = match &write.context {
        Some(text) => Some(services.open_context(&write.table, &write.key, text)?),
        None => None,
    };
    let change = Change {
        kind: change_of(write),
        timestamp: write.timestamp,
        ttl_s: write.ttl_s.unwrap_or(0),
        context,
    };
    let request = PutRequest {
        table: Arc::clone(&write.table),
        mutation: Mutation::single(write.key.clone(), change),
        request_id: write.request.map(|id| id.into_bytes()),
        consistency: write.consistency,
        timeout: write.timeout.unwrap_or(services.settings.write_timeout.get()),
        durability: write.durability,
    };
    let outcome = services.coordinator.put(&request).await;
    let outcome = outcome.map_err(|error| services.key_error(*error, &write.table, &write.key))?;
    diagnostics.trace(services, || format!("acknowledged at {}", write.consistency));
    let context = outcome.context.map(|context| tokens.seal(write.table.id, &write.key, &context));
    Ok(QueryResult::Written { context })
}

/// Batch size from which writes are grouped by key on a blocking thread instead of the node's event-loop
/// thread.
const LARGE_BATCH: usize = 1000;

type ByKey = BTreeMap<(TableId, Key), VecDeque<(usize, WriteOperation)>>;

/// Groups writes by key, keeping each write's index in the batch.
fn by_key(writes: Vec<WriteOperation>) -> ByKey {
    let mut by_key = ByKey::new();
    for (index, write) in writes.into_iter().enumerate() {
        by_key.entry((write.table.id, write.key.clone())).or_default().push_back((index, write));
    }
    by_key
}

/// Executes a batch: writes to the same key sequentially, different keys concurrently. After an error no more
/// writes are started, and the error of the earliest failed statement is reported.
pub(crate) async fn batch(
    services: &Arc<ClientServices>,
    writes: Vec<WriteOperation>,
) -> Result<QueryResult, QueryError> {
    let by_key = match writes.len() {
        0..LARGE_BATCH => Some(by_key(writes)),
        _ => blocking(&**services.runtime(), || by_key(writes)).await,
    };
    let by_key = by_key.ok_or_else(QueryError::stopping)?;
    let yield_budget = &KeyYieldBudget::default();
    let run = |mut queue: VecDeque<(usize, WriteOperation)>| async move {
        let (index, mut write) = queue.pop_front()?;
        yield_budget.consume(&**services.runtime()).await;
        let mut diagnostics = StatementDiagnostics::new(MonoTime(0), false);
        let result = put(services, &mut write, &mut diagnostics).await;
        Some((index, result, queue))
    };
    let mut waiting = by_key.into_values();
    let mut running: FuturesUnordered<_> =
        waiting.by_ref().take(services.settings.keys_in_parallel).map(run).collect();
    let mut applied = 0u64;
    let mut unknown = false;
    let mut first_error: Option<(usize, QueryError)> = None;
    // Running writes are awaited even after an error, so that `applied` and `unknown` cover all of them.
    while let Some(done) = running.next().await {
        let Some((index, result, queue)) = done else { continue };
        match result {
            Ok(_) => applied += 1,
            Err(error) => {
                unknown |= error.may_have_applied();
                if first_error.as_ref().is_none_or(|(first, _)| index < *first) {
                    first_error = Some((index, error));
                }
            }
        }
        if first_error.is_none() {
            // A key's next write starts only now, which preserves the batch's order for that key.
            let next = if queue.is_empty() { waiting.next() } else { Some(queue) };
            running.extend(next.map(run));
        }
    }
    match first_error {
        None => Ok(QueryResult::Batch { applied }),
        Some((index, error)) => Err(batch_error(error, index, applied, unknown)),
    }
}

/// Extends a batch's error with the position of the failed statement and the number applied. If any write was
/// or may have been applied, the error marks the batch as possibly applied, so it is not safe to retry
/// blindly.
fn batch_error(error: QueryError, index: usize, applied: u64, unknown: bool) -> QueryError {
    QueryError {
        applied: if applied > 0 || unknown { Some(WriteApplied::Maybe) } else { error.applied },
        batch: Some(BatchProgress { applied, failed: index + 1 }),
        ..error.in_batch(index + 1)
    }
}

fn change_of(write: &mut WriteOperation) -> ChangeKind {
    let row = bytes::Bytes::new();
    let data @ Some(_) = write.value.take() else { return ChangeKind::DeleteRow { row } };
    let value = RecordValue { written: Micros(0), expires: None, data };
    let written = LwwRecord { host: HostId::NONE, value, is_row: write.table.value_kind == ValueKind::Row }
        .to_row()
        .unwrap_or_default();
    ChangeKind::Write {
        row,
        cells: written.cells().iter().map(|cell| (cell.column, cell.latest.value.data.clone())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::ErrorCode;

    #[test]
    fn batch_reports_not_applied_only_if_no_write_may_have_applied() {
        for (applied, unknown, claimed) in [(0, false, "no"), (1, false, "maybe"), (0, true, "maybe")] {
            let first = QueryError::not_applied(ErrorCode::Unavailable, "too few");
            let error = batch_error(first, 0, applied, unknown);
            assert_eq!(
                error.applied.map(WriteApplied::name),
                Some(claimed),
                "{applied} applied, unknown: {unknown}"
            );
        }
    }
}
