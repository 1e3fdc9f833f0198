//! Execution of `SELECT` for explicitly named keys.

use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::result::QueryRows;
use crate::rows::{SelectResultBuilder, bytes_of, corrupt_record};
use crate::services::ClientServices;
use crate::yield_budget::KeyYieldBudget;
use dunlin_cql::operation::{ReadOperation, SiblingRows};
use dunlin_replication::coordinator::GetRequest;
use dunlin_types::{Context, ErrorCode, Key, RecordBytes, RecordValue};
use futures::stream::StreamExt;
use std::cmp::Reverse;
use std::sync::Arc;

/// Reads the single key of `request`, removing the key from the request.
pub(crate) async fn read(
    services: &ClientServices,
    request: &mut ReadOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let key = request.keys.swap_remove(0);
    let after = request.after.as_ref().map(|token| services.open_context(&request.table, &key, token));
    let get = get_request(services, request, key, after.transpose()?);
    let record = services.coordinator.get(&get).await;
    let record = record.map_err(|error| services.key_error(*error, &request.table, &get.key))?;
    diagnostics.trace(services, || format!("read at {}", request.consistency));
    point_read_rows(services, request, &get.key, record, diagnostics)
}

/// Builds the result of a single-key read. A requested causal context is returned even for a key without a
/// value.
fn point_read_rows(
    services: &ClientServices,
    request: &ReadOperation,
    key: &Key,
    record: Option<RecordBytes>,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let mut builder =
        SelectResultBuilder::new(services, &request.table, &request.projection, request.siblings);
    let opened = record.map(|record| builder.open(record)).transpose().map_err(corrupt_record)?;
    let (context, values) = opened.unwrap_or_default();
    let present = builder.add_values(key, None, &values, &context);
    let mut result = builder.finish(true, diagnostics)?;
    let with_context = request.siblings == SiblingRows::AllWithContext;
    if with_context || !present && request.projection.shows_context() {
        result.context = services.seal_context(&request.table, key, &context);
    }
    if with_context && !request.projection.shows_context() && result.rows.len() > 1 {
        sort_newest_first(&mut result, &values);
        diagnostics.warnings.push(format!(
            "{} values of this key were written concurrently: each is returned as a row, the latest first; \
             CONTEXT(column) and USING CONTEXT replace them all",
            values.len()
        ));
    }
    Ok(result)
}

/// Sorts the rows of one key by the write times of `values`, from which they were built in the same order.
fn sort_newest_first(result: &mut QueryRows, values: &[RecordValue]) {
    let mut rows: Vec<_> = values.iter().zip(result.rows.drain(..)).collect();
    rows.sort_by_key(|(value, _)| Reverse(value.written.0));
    result.rows.extend(rows.into_iter().map(|(_, row)| row));
}

/// Reads several keys with bounded concurrency.
pub(crate) async fn read_many(
    services: &Arc<ClientServices>,
    mut request: ReadOperation,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryRows, QueryError> {
    let keys = std::mem::take(&mut request.keys);
    let mut builder =
        SelectResultBuilder::new(services, &request.table, &request.projection, request.siblings);
    let mut left = request.limit.unwrap_or(u64::MAX);
    let bytes_max = services.settings.unpaged_bytes;
    let mut bytes = 0;
    // Unless the statement specifies a timeout, each key gets its own default timeout.
    let deadline = request.timeout.map(|timeout| services.runtime().mono().after(timeout));
    let (wanted, yield_budget) = (keys.len(), &KeyYieldBudget::default());
    let mut records = futures::stream::iter(keys.into_iter().map(|key| {
        let mut get = get_request(services, &request, key, None);
        if let Some(deadline) = deadline {
            get.timeout = deadline.since(services.runtime().mono());
        }
        async move {
            yield_budget.consume(&**services.runtime()).await;
            let record = services.coordinator.get(&get).await;
            (get.key, record)
        }
    }))
    .buffered(services.settings.keys_in_parallel);
    let mut read = 0;
    while left > 0
        && let Some((key, result)) = records.next().await
    {
        read += 1;
        if read % services.settings.keys_in_parallel == 0
            && deadline.is_some_and(|deadline| deadline.since(services.runtime().mono()).is_zero())
        {
            let message = format!("read timed out: {read} of {wanted} keys were read");
            return Err(QueryError::not_applied(ErrorCode::ReadTimeout, message));
        }
        let record = result.map_err(|error| services.key_error(*error, &request.table, &key))?;
        let Some(record) = record else { continue };
        let (context, values) = builder.open(record).map_err(corrupt_record)?;
        bytes += bytes_of(&values);
        if bytes > bytes_max {
            let message = format!(
                "result too large: the values exceed {bytes_max} bytes; select fewer keys per statement"
            );
            return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
        }
        left -= u64::from(builder.add_values(&key, None, &values, &context));
    }
    diagnostics.trace(services, || format!("read at {}", request.consistency));
    builder.finish(false, diagnostics)
}

fn get_request(
    services: &ClientServices,
    request: &ReadOperation,
    key: Key,
    after: Option<Context>,
) -> GetRequest {
    GetRequest {
        table: Arc::clone(&request.table),
        key,
        slice: None,
        consistency: request.consistency,
        timeout: request.timeout.unwrap_or(services.settings.read_timeout.get()),
        after,
    }
}
