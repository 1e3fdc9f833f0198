//! Execution of `INSERT`, `UPDATE`, `DELETE` and batches.

use crate::diagnostics::StatementDiagnostics;
use crate::error::{BatchProgress, QueryError};
use crate::result::QueryResult;
use crate::services::ClientServices;
use crate::yield_budget::KeyYieldBudget;
use dunlin_cql::operation::{BatchOperation, WriteOperation, WriteOrigin};
use dunlin_replication::coordinator::{PutRequest, row_key};
use dunlin_types::MonoTime;
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::Mutation;
use futures::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;

/// Writes to one partition.
pub(crate) async fn put(
    services: &ClientServices,
    write: &mut WriteOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let tokens = services.tokens().ok_or_else(QueryError::no_cluster)?;
    let (mut changes, partition) = (std::mem::take(&mut write.mutation.changes), &write.mutation.partition);
    for (index, token) in &write.contexts {
        let key = row_key(&write.table, partition, &changes[*index]);
        changes[*index].context =
            key.map(|key| services.open_context(&write.table, &key, token)).transpose()?;
    }
    let request = PutRequest {
        table: Arc::clone(&write.table),
        mutation: Mutation { partition: partition.clone(), changes },
        request_id: write.request.map(|id| id.into_bytes()),
        consistency: write.consistency,
        timeout: write.timeout.unwrap_or(services.settings.write_timeout.get()),
        durability: write.durability,
    };
    let outcome = services.coordinator.put(&request).await;
    let key = request.context_key();
    let key = key.as_ref().unwrap_or(partition);
    let outcome = outcome.map_err(|error| services.key_error(*error, &write.table, key))?;
    diagnostics.trace(services, || format!("acknowledged at {}", write.consistency));
    let context = outcome.context.map(|context| tokens.seal(write.table.id, key, &context));
    Ok(QueryResult::Written { context })
}

/// Executes a batch, writing its partitions concurrently. After an error no more writes are started, and the
/// error of the earliest failed statement is reported.
pub(crate) async fn batch(
    services: &Arc<ClientServices>,
    batch: BatchOperation,
) -> Result<QueryResult, QueryError> {
    let yield_budget = &KeyYieldBudget::default();
    let run = |(mut write, origin): (WriteOperation, WriteOrigin)| async move {
        yield_budget.consume(&**services.runtime()).await;
        let mut diagnostics = StatementDiagnostics::new(MonoTime(0), false);
        (origin, put(services, &mut write, &mut diagnostics).await)
    };
    let mut waiting = batch.writes.into_iter().zip(batch.origins);
    let mut running: FuturesUnordered<_> =
        waiting.by_ref().take(services.settings.keys_in_parallel).map(run).collect();
    let mut applied = 0u64;
    let mut unknown = false;
    let mut first_error: Option<(usize, QueryError)> = None;
    // Running writes are awaited even after an error, so that `applied` and `unknown` cover all of them.
    while let Some((origin, result)) = running.next().await {
        let index = origin.position - 1;
        match result {
            Ok(_) => applied += origin.statements,
            Err(error) => {
                unknown |= error.may_have_applied();
                if first_error.as_ref().is_none_or(|(first, _)| index < *first) {
                    first_error = Some((index, error));
                }
            }
        }
        if first_error.is_none() {
            running.extend(waiting.next().map(run));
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
