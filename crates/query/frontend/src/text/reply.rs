//! Conversion of statement results and errors to text protocol replies, as described in `docs/reference/protocol.md`.

use dunlin_cql::text::reply::ReplyField;
use dunlin_cql::{Body, CqlReply, ReplyCell};
use dunlin_planner::{MemoryAccount, ResultCells, ResultColumn};
use dunlin_query::error::{BatchProgress, ErrorDetail, QuorumCounts};
use dunlin_query::{Metering, QueryError, QueryResponse, QueryResult, QueryRows};
use dunlin_types::error::WriteApplied;
use dunlin_types::schema::ColumnType;

/// Version of the text protocol, as reported by `SHOW VERSION`.
const PROTOCOL_VERSION: &str = "1";

/// Field that ends the rows of a conditional statement if it was applied.
pub(super) const WRITE_TIME_FIELD: &str = "writetime";

/// Size of the values of a reply, in bytes, up to which they are formatted only when the reply is encoded.
const UNFORMATTED_BYTES_MAX: usize = 16 << 10;
/// Approximate work of formatting, for each byte of the text.
const FORMATTING_UNITS_PER_BYTE: u64 = 16;

/// Returns the rows of a reply that may still be replaced by an error, because nothing was written.
fn replaceable_rows(reply: &mut CqlReply) -> &mut [Vec<ReplyCell>] {
    match &mut reply.body {
        Body::Rows { rows, end, .. } if end.iter().all(|(name, _)| name != WRITE_TIME_FIELD) => rows,
        _ => &mut [],
    }
}

/// Returns whether the text of a cell may be far longer than its value, or slow to produce.
fn is_costly(cell: &ReplyCell) -> bool {
    matches!(cell, ReplyCell::Value(ty, _) if !ty.is_scalar() || matches!(ty, ColumnType::Decimal | ColumnType::Varint))
}

/// Returns whether a reply must go through [`format_cells`].
pub(super) fn needs_formatting(reply: &mut CqlReply) -> bool {
    let costly = replaceable_rows(reply).iter().flatten().filter(|cell| is_costly(cell));
    costly.map(ReplyCell::approximate_size).sum::<usize>() > UNFORMATTED_BYTES_MAX
}

/// Formats the costly cells of a reply one at a time, within the request's budget.
pub(super) async fn format_cells(metering: &Metering<'_>, reply: &mut CqlReply) -> Result<(), QueryError> {
    for row in replaceable_rows(reply) {
        for cell in row {
            if is_costly(cell) {
                metering.pace().await?;
                *cell = cell.to_text().map_or(ReplyCell::Null, ReplyCell::Text);
                metering.spend(FORMATTING_UNITS_PER_BYTE * cell.approximate_size() as u64);
                metering.hold(cell.approximate_size())?;
            }
        }
    }
    Ok(())
}

/// Converts the response of an executed statement to a reply.
pub(crate) fn reply(QueryResponse { outcome, fallbacks, warnings, trace }: QueryResponse) -> CqlReply {
    let mut body = outcome.map_or_else(error_body, result_body);
    if fallbacks > 0
        && let Body::Ok(fields) | Body::Rows { end: fields, .. } = &mut body
    {
        fields.push(("fallbacks".to_owned(), fallbacks.to_string()));
    }
    CqlReply { warnings, trace, body }
}

/// Converts an error to a reply.
pub(crate) fn error_reply(error: QueryError) -> CqlReply {
    error_body(error).into()
}

fn result_body(result: QueryResult) -> Body {
    let field = |name: &str, value: String| (name.to_owned(), value);
    match result {
        QueryResult::Done | QueryResult::Written { context: None } => Body::Ok(Vec::new()),
        QueryResult::Written { context: Some(context) } => Body::Ok(vec![field("context", context)]),
        QueryResult::Batch { applied } => Body::Ok(vec![field("applied", applied.to_string())]),
        QueryResult::Version(version) => Body::Ok(vec![
            field("version", version.to_owned()),
            field("protocol", PROTOCOL_VERSION.to_owned()),
        ]),
        QueryResult::Conditional(result) => {
            let end = result.written.iter().map(|time| field(WRITE_TIME_FIELD, time.0.to_string())).collect();
            rows_body(&result.columns, result.cells, end)
        }
        QueryResult::Rows(QueryRows { columns, cells, page, context, .. }) => {
            let page = page.map(|page| field("page", page));
            let end = page.into_iter().chain(context.map(|context| field("context", context))).collect();
            rows_body(&columns, cells, end)
        }
    }
}

fn rows_body(columns: &[ResultColumn], cells: ResultCells, end: Vec<ReplyField>) -> Body {
    let headings = columns.iter().map(|column| column.name.clone()).collect();
    Body::Rows { columns: headings, rows: cells.into_rows(columns), end }
}

fn error_body(error: QueryError) -> Body {
    Body::Error { fields: error_fields(&error), code: error.code, message: error.message }
}

/// Returns the names and values of an error's details.
pub(crate) fn error_fields(error: &QueryError) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    let mut field =
        |name: &str, value: Option<String>| fields.extend(value.map(|value| (name.to_owned(), value)));

    let replicas = error.replicas();
    let applied = |applied: WriteApplied| applied.name().to_owned();
    // `applied=maybe` describes a batch as a whole, so it follows the fields of the statement that failed.
    let is_partial_batch = error.batch.is_some() && error.may_have_applied();

    field("consistency", replicas.and_then(|replicas| replicas.consistency).map(|level| level.to_string()));
    if let Some(QuorumCounts { required, received, alive }) = replicas.and_then(|replicas| replicas.counts) {
        field("required", Some(required.to_string()));
        field("received", Some(received.to_string()));
        field("alive", Some(alive.to_string()));
    }
    field("applied", error.applied.filter(|_| !is_partial_batch).map(applied));
    field("replicas", replicas.and_then(|replicas| replicas.outcomes_text()));
    field("request", replicas.and_then(|replicas| replicas.request).map(|id| id.to_string()));
    field("retry_after_ms", error.retry_after.map(|delay| delay.as_millis().to_string()));

    match error.detail.as_deref() {
        Some(ErrorDetail::Position { line, column }) => {
            field("line", Some(line.to_string()));
            field("column", Some(column.to_string()));
        }
        Some(ErrorDetail::Replicas(replicas)) => field("context", replicas.context.clone()),
        Some(ErrorDetail::Object { .. }) | None => {}
    }

    field("applied", error.applied.filter(|_| is_partial_batch).map(applied));
    if let Some(BatchProgress { applied, failed, .. }) = error.batch {
        field("batch_applied", Some(applied.to_string()));
        field("batch_failed", Some(failed.to_string()));
    }

    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_query::error::ReplicaFailure;
    use dunlin_types::Consistency;
    use dunlin_types::error::ReplicaOutcome;
    use std::time::Duration;

    #[test]
    fn error_fields_keep_their_order() {
        let failure = ReplicaFailure {
            consistency: Some(Consistency::Quorum),
            counts: Some(QuorumCounts { required: 2, received: 1, alive: 3 }),
            outcomes: vec![("n1".into(), ReplicaOutcome::Ok), ("n2".into(), ReplicaOutcome::Timeout)],
            context: Some("c".into()),
            request: None,
        };
        let error =
            QueryError::overloaded("x", Duration::from_millis(5)).with_detail(ErrorDetail::Replicas(failure));
        let text = |error| String::from_utf8(error_reply(error).to_bytes()).unwrap().replace('\t', " ");
        let start = "ERROR OVERLOADED x consistency=QUORUM required=2 received=1 alive=3";
        let middle = "replicas=n1:ok,n2:timeout retry_after_ms=5 context=c";
        assert_eq!(text(error.clone()), format!("{start} applied=no {middle}\n"));
        let batch =
            Some(BatchProgress { applied: 1, failed: 2, log: dunlin_query::error::BatchLogState::Unlogged });
        assert_eq!(
            text(QueryError { applied: Some(WriteApplied::Maybe), batch, ..error }),
            format!("{start} {middle} applied=maybe batch_applied=1 batch_failed=2\n")
        );
    }
}
