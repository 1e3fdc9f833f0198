//! Execution of `INSERT`, `UPDATE`, `DELETE` and batches.

use crate::cas;
use crate::diagnostics::StatementDiagnostics;
use crate::error::{BatchLogState, BatchProgress, QueryError};
use crate::limits::costly::warn_of_batch;
use crate::list_editor::{ListEditor, by_list};
use crate::pacer::Pacer;
use crate::replan::follow_truncation;
use crate::result::QueryResult;
use crate::services::{ClientServices, KEYS_IN_PARALLEL};
use bytes::Bytes;
use dunlin_peers::message::{FingerprintedId, RequestId};
use dunlin_planner::operation::{BatchOperation, ListChange, WriteOperation, WriteOrigin};
use dunlin_replication::batch::BatchError;
use dunlin_replication::coordinator::{PutOutcome, PutRequest, WriteTime};
use dunlin_replication::write::mutation::row_key;
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::{ChangeKind, ElementOperation, Mutation};
use dunlin_types::record::row::Row;
use dunlin_types::runtime::boxed;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{ClusterError, Context, MonoTime};
use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// Shortest `gc_grace_seconds` that leaves time for several attempts to replay a logged batch.
const REPLAY_GRACE_MIN_S: u32 = 60;

/// Writes to one partition. The statement was admitted at `started`.
pub(crate) async fn put(
    services: &ClientServices,
    write: &mut WriteOperation,
    started: MonoTime,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let tokens = services.tokens().ok_or_else(QueryError::no_cluster)?;
    let mut request = to_request(services, write)?;
    if !write.lists.is_empty() {
        boxed(resolve_lists(services, &mut request, write, &AtomicUsize::new(0))).await?;
    }
    let outcome = services.coordinator.put(&request).await;
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => boxed(put_again(services, &mut request, write, (started, None), error)).await?,
    };
    diagnostics.trace(services, || format!("acknowledged at {}", write.consistency));
    diagnostics.fallbacks = outcome.fallbacks;
    let context = outcome
        .context
        .and_then(|context| Some(tokens.seal(&request.table, &request.context_key()?, &context)));
    // A write may turn out to change nothing. The client has then seen what it had seen before.
    let context = context.or_else(|| write.contexts.pop().map(|(_, token)| token));
    Ok(QueryResult::Written { context })
}

/// Repeats a write that has failed with `error` if its table was truncated, and otherwise returns the error. The
/// write began at `started`, and `time` is that of its batch.
async fn put_again(
    services: &ClientServices,
    request: &mut PutRequest,
    write: &WriteOperation,
    (started, time): (MonoTime, Option<WriteTime>),
    mut error: Box<ClusterError>,
) -> Result<PutOutcome, QueryError> {
    while replan(services, request, write, started) {
        resolve_lists(services, request, write, &AtomicUsize::new(0)).await?;
        match services.coordinator.put_at(request, time).await {
            Ok(outcome) => return Ok(outcome),
            Err(next) => error = next,
        }
    }
    Err(write_error(services, request, *error))
}

/// Turns `request` into one for the emptied table, with the time that is left since `started`, if its table was
/// truncated. Returns whether it was. Its lists must then be resolved again.
fn replan(
    services: &ClientServices,
    request: &mut PutRequest,
    write: &WriteOperation,
    started: MonoTime,
) -> bool {
    if !follow_truncation(services, &mut request.table) {
        return false;
    }
    request.timeout =
        services.write_timeout(write.timeout).saturating_sub(services.runtime().mono().since(started));
    if !write.lists.is_empty() {
        request.mutation.changes.clone_from(&write.mutation.changes);
    }
    // The client has read nothing of the emptied table. Without a context, it would supersede the writes of others.
    for context in request.mutation.changes.iter_mut().filter_map(|change| change.context.as_mut()) {
        *context = Context::new();
    }
    true
}

/// Moves the changes of a write into a request, with their decoded contexts. A write to lists keeps a copy, because
/// their cells depend on the stored rows.
#[inline(always)]
fn to_request(services: &ClientServices, write: &mut WriteOperation) -> Result<PutRequest, QueryError> {
    let request_id = write.request.map(|id| with_fingerprint(id.into_bytes(), write));
    if !write.contexts.is_empty() {
        open_contexts(services, write)?;
    }
    let Mutation { partition, changes } = &mut write.mutation;
    Ok(PutRequest {
        table: Arc::clone(&write.table),
        request_id,
        consistency: write.consistency,
        timeout: services.write_timeout(write.timeout),
        durability: write.durability,
        is_strict: write.is_strict,
        mutation: Mutation {
            partition: partition.clone(),
            changes: if write.lists.is_empty() { std::mem::take(changes) } else { changes.clone() },
        },
    })
}

/// Returns the id by which replicas tell a retry of `write` from another write with the client's `id`.
fn with_fingerprint(id: RequestId, write: &WriteOperation) -> RequestId {
    let derived_from = write.stamp.filter(|_| write.table.conflicts == ConflictMode::Siblings);
    FingerprintedId::new(id, write.fingerprint(), derived_from.map(|stamp| stamp.client)).encode()
}

/// Gives the changes of a write the contexts in its tokens.
fn open_contexts(services: &ClientServices, write: &mut WriteOperation) -> Result<(), QueryError> {
    let Mutation { partition, changes } = &mut write.mutation;
    for (index, token) in &write.contexts {
        let change = &mut changes[*index];
        let key = row_key(&write.table, partition, change);
        change.context = key.map(|key| services.open_context(&write.table, &key, token)).transpose()?;
        // A client that has seen nothing has nothing to delete.
        if let ChangeKind::DeleteRow { row } = &change.kind
            && change.context.as_ref().is_some_and(Context::is_empty)
        {
            change.kind = ChangeKind::Write {
                row: row.clone(),
                cells: Default::default(),
                elements: Default::default(),
            };
        }
    }

    // Lists name their changes by index, so with them the empty changes are removed later.
    if write.lists.is_empty() {
        changes.retain(|change| !change.kind.is_empty());
    }
    Ok(())
}

fn write_error(services: &ClientServices, request: &PutRequest, error: ClusterError) -> QueryError {
    QueryError::from_cluster(error, |context| {
        services.seal_context(&request.table, &request.context_key()?, context)
    })
}

/// Executes a batch. A write to one partition is atomic without the batch log.
pub(crate) async fn batch(
    services: &ClientServices,
    batch: BatchOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    warn_of_batch(&batch, &mut diagnostics.warnings);
    if batch.has_counters() {
        return counter_batch(services, batch).await;
    }
    if !batch.logged || batch.writes.len() <= 1 {
        return unlogged_batch(services, batch, diagnostics).await;
    }
    let mut tables = batch.writes.iter().map(|write| &write.table);
    if let Some(table) = tables.find(|table| table.gc_grace_s < REPLAY_GRACE_MIN_S) {
        diagnostics.warnings.push(format!(
            "table {}.{} has gc_grace_seconds = {}, so a logged batch may expire before it is replayed and \
             stay partly applied: use at least {REPLAY_GRACE_MIN_S}",
            table.keyspace, table.name, table.gc_grace_s
        ));
    }
    logged_batch(services, batch, diagnostics).await
}

/// Converts all writes of a batch before any is applied, so that an invalid one leaves everything unchanged.
async fn to_requests(
    services: &ClientServices,
    batch: &mut BatchOperation,
) -> Result<Vec<PutRequest>, QueryError> {
    let pacer = Pacer::default();
    let mut requests = Vec::with_capacity(batch.writes.len());
    let failed = |index: usize, error| batch_error(error, batch.origins[index].position, 0, false);

    for (index, write) in batch.writes.iter_mut().enumerate() {
        pacer.start_key(&**services.runtime()).await;
        requests.push(to_request(services, write).map_err(|error| failed(index, error))?);
    }

    // List operations may have to read their rows first, so several are resolved at once.
    let searched = &AtomicUsize::new(0);
    let mut running = Vec::new();
    for (index, (request, write)) in requests.iter_mut().zip(&batch.writes).enumerate() {
        if !write.lists.is_empty() {
            pacer.start_key(&**services.runtime()).await;
            running.push(boxed(async move {
                resolve_lists(services, request, write, searched).await.map_err(|error| failed(index, error))
            }));
        }
        if running.len() >= KEYS_IN_PARALLEL {
            try_join_all(std::mem::take(&mut running)).await?;
        }
    }
    try_join_all(running).await?;
    Ok(requests)
}

async fn logged_batch(
    services: &ClientServices,
    mut batch: BatchOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let started = services.runtime().mono();
    let mut requests = to_requests(services, &mut batch).await?;
    let has_siblings = requests.iter().any(|request| request.table.conflicts == ConflictMode::Siblings);

    let mut is_partly_applied = false;
    let (index, is_logged, mut error) = loop {
        let BatchError { index, is_logged, is_rest_applied, error } =
            match services.coordinator.put_logged(&requests).await {
                Ok(outcome) => {
                    diagnostics.fallbacks = outcome.fallbacks;
                    let applied = batch.origins.iter().map(|origin| origin.statements).sum();
                    return Ok(QueryResult::Batch { applied });
                }
                Err(error) => error,
            };

        let error = write_error(services, &requests[index.unwrap_or(0)], *error);
        // In any other case the batch may be in a log, and be replayed.
        if !is_rest_applied && (is_logged || index.is_none()) {
            break (index, is_logged, error);
        }

        is_partly_applied |= is_rest_applied;
        match replan_batch(services, &mut requests, &batch.writes, started, is_rest_applied).await {
            Ok(true) => {}
            Ok(false) => break (index, is_logged, error),
            Err(error) => break (None, false, error),
        }
    };

    if is_partly_applied {
        error.applied = Some(WriteApplied::Maybe);
    }
    let log = if is_logged {
        BatchLogState::Logged
    } else if has_siblings && error.may_have_applied() {
        // A replay and a retry would have different versions.
        BatchLogState::Unlogged
    } else {
        BatchLogState::SafeToRetry
    };

    let failed = batch.origins[index.unwrap_or(0)].position;
    let error = if index.is_some() { error.in_batch(failed) } else { error };
    Err(QueryError { batch: Some(BatchProgress { applied: 0, failed, log }), ..error })
}

/// Prepares a logged batch for another attempt. Returns `false` unless a table was truncated and none dropped.
///
/// All writes to a truncated table are repeated, even those that succeeded, or the batch would be torn. With
/// `is_rest_applied`, the other writes are emptied.
async fn replan_batch(
    services: &ClientServices,
    requests: &mut [PutRequest],
    writes: &[WriteOperation],
    started: MonoTime,
    is_rest_applied: bool,
) -> Result<bool, QueryError> {
    let mut is_truncated = false;
    let searched = AtomicUsize::new(0);
    let pacer = Pacer::default();

    for (request, write) in
        requests.iter_mut().zip(writes).filter(|(request, _)| !request.mutation.changes.is_empty())
    {
        pacer.start_key(&**services.runtime()).await;
        let is_gone = services.view().table(request.table.id).is_none();
        if is_gone && replan(services, request, write, started) {
            resolve_lists(services, request, write, &searched).await?;
            is_truncated = true;
        } else if is_gone {
            return Ok(false);
        } else if is_rest_applied {
            request.mutation.changes.clear();
        }
    }
    Ok(is_truncated)
}

/// Applies the write to each partition on its own. A request id counts for one partition, so the writes can share it.
async fn counter_batch(services: &ClientServices, batch: BatchOperation) -> Result<QueryResult, QueryError> {
    let id = batch.writes[0].request.filter(|id| batch.writes.iter().all(|write| write.request == Some(*id)));
    let execute = |mut write: WriteOperation| async move {
        let started = services.runtime().mono();
        if write.cas.is_some() {
            cas::execute(services, &mut write, started).await.map(drop)
        } else {
            put(services, &mut write, started, &mut StatementDiagnostics::new(started, false)).await.map(drop)
        }
    };
    write_each(services, batch.writes, batch.origins, execute).await.map_err(|error| error.with_request(id))
}

async fn unlogged_batch(
    services: &ClientServices,
    mut batch: BatchOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let requests = to_requests(services, &mut batch).await?;
    let time = services.coordinator.write_time(&requests).await;
    let time = time.map_err(|error| write_error(services, &requests[0], *error))?;

    let writes = &batch.writes;
    let fallbacks = &AtomicU32::new(0);
    let put = |(index, mut request): (usize, PutRequest)| async move {
        let times = (services.runtime().mono(), Some(time));
        let outcome = match services.coordinator.put_at(&request, Some(time)).await {
            Ok(outcome) => outcome,
            Err(error) => boxed(put_again(services, &mut request, &writes[index], times, error)).await?,
        };
        fallbacks.fetch_max(outcome.fallbacks, Ordering::Relaxed);
        Ok(())
    };

    let result = write_each(services, requests.into_iter().enumerate().collect(), batch.origins, put).await;
    diagnostics.fallbacks = fallbacks.load(Ordering::Relaxed);
    result
}

/// Writes the partitions of a batch concurrently. After an error no more writes are started, and the error of
/// the earliest failed statement is reported.
async fn write_each<W, F: Future<Output = Result<(), QueryError>>>(
    services: &ClientServices,
    writes: Vec<W>,
    origins: Vec<WriteOrigin>,
    execute: impl Fn(W) -> F + Copy,
) -> Result<QueryResult, QueryError> {
    let pacer = &Pacer::default();
    let run = |(write, origin): (W, WriteOrigin)| async move {
        pacer.start_key(&**services.runtime()).await;
        (origin, execute(write).await)
    };
    let mut waiting = writes.into_iter().zip(origins);
    let mut running: FuturesUnordered<_> = waiting.by_ref().take(KEYS_IN_PARALLEL).map(run).collect();

    let mut applied = 0u64;
    let mut unknown = false;
    let mut first_error: Option<(usize, QueryError)> = None;
    // Running writes are awaited even after an error, so that `applied` and `unknown` cover all of them.
    while let Some((origin, result)) = running.next().await {
        match result {
            Ok(()) => applied += origin.statements,
            Err(error) => {
                unknown |= error.may_have_applied();
                if first_error.as_ref().is_none_or(|(first, _)| origin.position < *first) {
                    first_error = Some((origin.position, error));
                }
            }
        }
        if first_error.is_none() {
            running.extend(waiting.next().map(run));
        }
    }

    match first_error {
        None => Ok(QueryResult::Batch { applied }),
        Some((position, error)) => Err(batch_error(error, position, applied, unknown)),
    }
}

/// Extends a batch's error with the position of the failed statement and the number applied. If any write was
/// or may have been applied, the error marks the batch as possibly applied, so it is not safe to retry
/// blindly.
fn batch_error(error: QueryError, position: usize, applied: u64, unknown: bool) -> QueryError {
    QueryError {
        applied: if applied > 0 || unknown { Some(WriteApplied::Maybe) } else { error.applied },
        batch: Some(BatchProgress { applied, failed: position, log: BatchLogState::Unlogged }),
        ..error.in_batch(position)
    }
}

/// Calls [`edit_lists`] for the lists of `write`, and again if the table is truncated meanwhile.
async fn resolve_lists(
    services: &ClientServices,
    request: &mut PutRequest,
    write: &WriteOperation,
    searched: &AtomicUsize,
) -> Result<(), QueryError> {
    if write.lists.is_empty() {
        return Ok(());
    }
    let started = services.runtime().mono();
    loop {
        let outcome = edit_lists(services, request, write, searched).await;
        if outcome.is_ok() || !replan(services, request, write, started) {
            return outcome;
        }
    }
}

/// Adds the cells of the lists of `write` to their changes in `request`, and removes changes that have no effect. `searched`
/// counts the elements that the statement or batch has examined.
///
/// The write has no `IF`. An operation by index or by value first reads the list at the level of the write.
async fn edit_lists(
    services: &ClientServices,
    request: &mut PutRequest,
    write: &WriteOperation,
    searched: &AtomicUsize,
) -> Result<(), QueryError> {
    let runtime = services.runtime();
    let id = write_id(request, write);
    let mut editor = ListEditor::new(id.unwrap_or_else(|| runtime.random()), searched);
    let deadline = runtime.mono().after(request.timeout);

    let mut read = None::<(Bytes, Vec<Row>)>;
    for of_list in by_list(&write.lists) {
        let change = of_list[0].change;
        let needs_read = of_list.iter().any(ListChange::needs_read);
        if let ChangeKind::Write { row: suffix, .. } = &request.mutation.changes[change].kind
            && needs_read
            && read.as_ref().is_none_or(|(last, _)| last != suffix)
        {
            let row = services.coordinator.read_row_for(request, suffix).await;
            let row =
                row.map_err(|error| services.key_error(*error, &request.table, &request.mutation.partition))?;
            read = Some((suffix.clone(), row));
            request.timeout = deadline.since(runtime.mono());
        }

        let stored = read.as_ref().filter(|_| needs_read).map(|(_, rows)| (&rows[..], runtime.wall()));
        editor.edit(&request.table, of_list, stored, &mut request.mutation.changes[change])?;
    }

    request.mutation.changes.retain(|change| !change.kind.is_empty());
    Ok(())
}

/// Returns an id that a retry of the write shares: the hash of its request id, or else of its timestamps and list
/// operations, and of the client if its driver has chosen them. Returns `None` if a retry cannot be told from a new write.
fn write_id(request: &PutRequest, write: &WriteOperation) -> Option<u64> {
    let mut hasher = blake3::Hasher::new();
    if let Some(id) = &request.request_id {
        hasher.update(id);
    } else {
        for list in &write.lists {
            let change = &request.mutation.changes[list.change];
            let timestamp = change.timestamp?;
            hasher.update(&timestamp.0.to_le_bytes());
            list.hash_with(|bytes| _ = hasher.update(bytes));

            // Equal assignments with one timestamp do not remove each other's elements, so they must share them.
            let mut elements = change.kind.elements().iter();
            let assigns =
                elements.any(|one| one.column == list.column && one.operation == ElementOperation::Clear);
            if let Some(stamp) = write.stamp.filter(|stamp| stamp.micros == timestamp && !assigns) {
                hasher.update(&stamp.client.to_le_bytes());
            }
        }
    }
    hasher.finalize().as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::ErrorCode;

    /// Regression: a batch reported `applied=no` although one of its statements had an unknown outcome.
    #[test]
    fn batch_reports_not_applied_only_if_no_write_may_have_applied() {
        for (applied, unknown, claimed) in [(0, false, "no"), (1, false, "maybe"), (0, true, "maybe")] {
            let first = QueryError::not_applied(ErrorCode::Unavailable, "too few");
            let error = batch_error(first, 1, applied, unknown);
            assert_eq!(
                error.applied.map(WriteApplied::name),
                Some(claimed),
                "{applied} applied, unknown: {unknown}"
            );
        }
    }
}
