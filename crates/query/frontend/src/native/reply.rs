//! Conversion of statement results and errors to native protocol responses.
//!
//! Drivers retry on their own: by default many resend a write after `SERVER_ERROR`, `OVERLOADED`,
//! `IS_BOOTSTRAPPING` or a broken connection. A write that may have been applied therefore fails with
//! `WRITE_TIMEOUT` or `WRITE_FAILURE`, which no driver retries.

use dunlin_native::NativeResponse;
use dunlin_native::column::{ColumnSpecs, ColumnType, RowsMetadata};
use dunlin_native::response::{
    self, FailureReason, FailureReasons, NativeError, NativeErrorKind, ReplicaCounts, ResponseExtras,
    RowsResult, WriteType,
};
use dunlin_planner::{ResultCells, ResultColumn};
use dunlin_query::error::{BatchLogState, ErrorDetail};
use dunlin_query::{ClientServices, ConditionResult, QueryError, QueryResult, QueryRows};
use dunlin_types::error::ReplicaOutcome;
use dunlin_types::{Consistency, ErrorCode};
use std::sync::Arc;

/// Maximum total size of a response's cells. Drivers close the connection on a frame larger than 256 MiB.
const CELLS_BYTES_MAX: usize = 255 << 20;

/// Custom payload key that carries a causal context.
pub(super) const CONTEXT_KEY: &str = "dunlin.context";

/// Custom payload key that carries the write time of a conditional statement, as a `bigint`.
const WRITE_TIME_KEY: &str = "dunlin.writetime";

/// Options for converting a statement's outcome to a native protocol response.
#[derive(Default)]
pub(super) struct ResponseFormat {
    /// Result columns. If `None`, the result's headings are used and every column is text.
    pub columns: Option<Arc<ColumnSpecs>>,
    /// The form in which rows describe these columns.
    pub metadata: RowsMetadata,
    /// Requested consistency level.
    pub consistency: Consistency,
    /// Whether the statement modifies data or schema.
    pub writes: bool,
    /// Kind of write that errors report, unless the batch log is involved.
    pub write_type: WriteType,
    /// Whether the statement is a write that returns its causal context as a row.
    pub returns_context: bool,
    /// Schema change to report on success.
    pub schema: Option<Box<response::SchemaChangeNotice>>,
    /// Whether the client requested paging.
    pub is_paged: bool,
    /// Whether only the causal context is selected. An absent key then gets a row too, since it also has a
    /// context.
    pub only_context: bool,
    /// Whether the causal context or the write time, if any, is returned in the response's custom payload.
    pub context_in_payload: bool,
}

/// A native protocol response with its warnings, trace id and custom payload.
#[derive(Debug, Clone, PartialEq)]
pub struct ResponseEnvelope {
    /// The response message.
    pub message: NativeResponse,
    /// Warnings, trace id and custom payload.
    pub extras: ResponseExtras,
    /// Whether the statement may have modified data or schema.
    pub is_write: bool,
}

impl From<NativeResponse> for ResponseEnvelope {
    fn from(response: NativeResponse) -> ResponseEnvelope {
        ResponseEnvelope { message: response, extras: ResponseExtras::default(), is_write: false }
    }
}

/// Returns the replicas that failed a request, by the addresses under which drivers know them.
pub(super) fn failure_reasons(services: &ClientServices, error: &QueryError) -> FailureReasons {
    let outcomes = error.replicas().into_iter().flat_map(|replicas| &replicas.outcomes);
    let failures = outcomes.filter_map(|(name, outcome)| {
        let reason = match outcome {
            ReplicaOutcome::Ok | ReplicaOutcome::Hinted | ReplicaOutcome::NotAsked => return None,
            ReplicaOutcome::Timeout => FailureReason::Timeout,
            ReplicaOutcome::UnknownTable => FailureReason::IncompatibleSchema,
            _ => FailureReason::Unknown,
        };
        let view = services.view();
        let member = view.newest_layout()?.members.iter().find(|member| member.name == *name)?;
        Some((services.backend.native_address(member.host).unwrap_or(member.client).ip(), reason))
    });
    failures.collect()
}

/// Creates an error response that does not come from a statement.
pub(super) fn failure(kind: NativeErrorKind, message: impl Into<String>) -> ResponseEnvelope {
    NativeResponse::Error(NativeError::new(kind, message)).into()
}

pub(super) fn invalid(message: impl Into<String>) -> QueryError {
    QueryError::new(ErrorCode::Invalid, message)
}

/// Converts the error of a statement that was rejected before it had a plan.
pub(super) fn native_error(error: QueryError) -> NativeError {
    ResponseFormat::default().failure(error, FailureReasons::new())
}

/// Creates the response to a statement that was rejected before it had a plan.
pub(super) fn error_response(error: QueryError) -> ResponseEnvelope {
    NativeResponse::Error(native_error(error)).into()
}

/// Returns the response with rows that have these columns, and no further page.
pub(super) fn rows_response(columns: Arc<ColumnSpecs>, rows: QueryRows) -> NativeResponse {
    ResponseFormat { columns: Some(columns), ..ResponseFormat::default() }.rows(rows)
}

impl ResponseFormat {
    /// Converts a statement's outcome to a native protocol response. `reasons` are its [`failure_reasons`].
    pub fn to_response(
        &self,
        outcome: Result<QueryResult, QueryError>,
        reasons: FailureReasons,
    ) -> ResponseEnvelope {
        let context = context_of(&outcome);
        let mut payload = context
            .filter(|_| self.context_in_payload)
            .map(|context| (CONTEXT_KEY, context.to_owned().into()));
        let mut is_write = self.writes;

        let message = match outcome {
            Ok(QueryResult::Rows(rows)) => self.rows(rows),
            Ok(QueryResult::Conditional(result)) => {
                // A failed condition changed nothing, and returns stored values of any size, like a read.
                is_write &= result.written.is_some();
                let written = result.written.filter(|_| self.context_in_payload);
                payload = written.map(|time| (WRITE_TIME_KEY, time.0.to_be_bytes().to_vec().into()));
                // The columns were not known when the statement was prepared.
                let ConditionResult { table, columns, cells, .. } = *result;
                let count = cells.count() / columns.len();
                let columns = columns.into_iter().map(|column| (column.name, column.ty));
                let specs = ColumnSpecs::new(&table.keyspace, &table.name, columns);
                unless_too_large(RowsResult::new(Arc::new(specs), count, cells.into_encoded()))
            }
            Ok(_) => self.done(context),
            Err(error) => NativeResponse::Error(self.failure(error, reasons)),
        };

        let extras = ResponseExtras { payload: payload.into_iter().collect(), ..ResponseExtras::default() };
        ResponseEnvelope { message, extras, is_write }
    }

    fn done(&self, context: Option<&str>) -> NativeResponse {
        if let Some(change) = &self.schema {
            return NativeResponse::SchemaChange((**change).clone());
        }
        if !self.returns_context {
            return NativeResponse::Void;
        }
        // A write that sets no column has seen nothing, which is the empty context.
        let cells = ResultCells::from_iter([Some(context.unwrap_or_default())]);
        NativeResponse::Rows(RowsResult::new(context_column(), 1, cells.into_encoded()))
    }

    fn rows(&self, result: QueryRows) -> NativeResponse {
        let QueryRows { columns, mut cells, page, context, .. } = result;
        if page.is_some() && !self.is_paged {
            // The client would mistake a partial result for the complete one.
            let message = "result too large for one response: enable paging (set a fetch size)";
            return NativeResponse::Error(NativeError::invalid(message));
        }
        if self.only_context
            && cells.count() == 0
            && let Some(context) = context
        {
            cells.push(Some(context.as_bytes()));
        }
        unless_too_large(RowsResult {
            columns: self.columns.clone().unwrap_or_else(|| texts(&columns)),
            metadata: self.metadata,
            page: page.map(Into::into),
            count: cells.count() / columns.len(),
            cells: cells.into_encoded(),
        })
    }

    /// Maps an error code to the native protocol error that makes drivers retry only when that is safe.
    fn failure(&self, error: QueryError, reasons: FailureReasons) -> NativeError {
        let not_applied = !error.may_have_applied();
        let counts = error.replicas().and_then(|replicas| replicas.counts).unwrap_or_default();

        // A failed Paxos round reports its serial level, except for counters, whose clients have not chosen one.
        let level = error.replicas().and_then(|replicas| replicas.consistency);
        let serial = level.filter(|level| level.serial().is_some() && self.write_type != WriteType::Counter);
        let consistency = serial.unwrap_or(self.consistency);

        let write_type = match error.batch.map(|batch| batch.log) {
            Some(BatchLogState::Logged) => WriteType::Batch,
            Some(BatchLogState::SafeToRetry) => WriteType::BatchLog,
            _ => self.write_type,
        };
        let replies =
            ReplicaCounts { consistency, received: counts.received, required: counts.required, write_type };

        let kind = match error.code {
            ErrorCode::Syntax => NativeErrorKind::Syntax,
            ErrorCode::Config => NativeErrorKind::Config,
            ErrorCode::Invalid | ErrorCode::BadContext | ErrorCode::TooLarge | ErrorCode::TooManySiblings => {
                NativeErrorKind::Invalid
            }
            ErrorCode::AlreadyExists => {
                let (keyspace, table) = match (&self.schema, error.detail.as_deref()) {
                    (Some(change), _) => match &change.target {
                        response::SchemaChangeTarget::Table(name) => (change.keyspace.clone(), name.clone()),
                        _ => (change.keyspace.clone(), String::new()),
                    },
                    (None, Some(ErrorDetail::Object { keyspace, table })) => {
                        (keyspace.clone(), table.clone())
                    }
                    (None, _) => Default::default(),
                };
                NativeErrorKind::AlreadyExists { keyspace, table }
            }
            // The protocol has no such code, and no driver retries this one.
            ErrorCode::Cancelled => NativeErrorKind::Invalid,
            ErrorCode::FunctionFailure => NativeErrorKind::FunctionFailure,
            ErrorCode::Unauthenticated => NativeErrorKind::BadCredentials,
            ErrorCode::Unauthorized => NativeErrorKind::Unauthorized,
            ErrorCode::Unavailable if not_applied => {
                NativeErrorKind::Unavailable { consistency, required: counts.required, alive: counts.alive }
            }
            ErrorCode::Overloaded if not_applied => NativeErrorKind::Overloaded,
            ErrorCode::NotReady if not_applied => NativeErrorKind::Bootstrapping,
            ErrorCode::WriteTimeout => NativeErrorKind::WriteTimeout(replies),
            ErrorCode::ReadTimeout => NativeErrorKind::ReadTimeout(replies),
            _ if self.writes => NativeErrorKind::WriteFailure(replies, reasons),
            _ => NativeErrorKind::ReadFailure(replies, reasons),
        };
        NativeError { kind, message: full_message(error) }
    }
}

/// Returns the response with these rows, or an error if they do not fit in a frame. A single row may have any size.
fn unless_too_large(rows: RowsResult) -> NativeResponse {
    let bytes = rows.cells.len();
    if bytes > CELLS_BYTES_MAX {
        let message = format!("response too large: {bytes} bytes do not fit in one frame");
        return NativeResponse::Error(NativeError::invalid(message));
    }
    NativeResponse::Rows(rows)
}

/// Returns the causal context token that a result or error carries.
fn context_of(outcome: &Result<QueryResult, QueryError>) -> Option<&str> {
    match outcome {
        Ok(QueryResult::Written { context } | QueryResult::Rows(QueryRows { context, .. })) => {
            context.as_deref()
        }
        Ok(_) => None,
        Err(error) => error.replicas()?.context.as_deref(),
    }
}

/// Returns an error's message, followed by the details for which the native protocol has no fields.
fn full_message(mut error: QueryError) -> String {
    let mut message = std::mem::take(&mut error.message);
    let replicas = error.replicas();
    if let Some(outcomes) = replicas.and_then(|replicas| replicas.outcomes_text()) {
        message.push_str(&format!(" ({outcomes})"));
    }
    if error.may_have_applied() {
        message.push_str("; it may have been applied");
    }

    if let (ErrorCode::TooManySiblings, Some(context)) =
        (error.code, replicas.and_then(|replicas| replicas.context.as_ref()))
    {
        message.push_str(&format!("; to discard them all instead, write with USING CONTEXT '{context}'"));
    }
    if let Some(ErrorDetail::Position { line, column }) = error.detail.as_deref() {
        message.push_str(&format!(" (line {line}, column {column})"));
    }
    message
}

/// Returns the result column of a write that returns its causal context.
pub(super) fn context_column() -> Arc<ColumnSpecs> {
    texts(&[ResultColumn::text("context")])
}

fn texts(columns: &[ResultColumn]) -> Arc<ColumnSpecs> {
    Arc::new(ColumnSpecs::new(
        "system",
        "answer",
        columns.iter().map(|column| (&column.name, ColumnType::Text)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::error::WriteApplied;
    use dunlin_types::schema::ColumnType;

    #[test]
    fn possibly_applied_write_never_maps_to_retryable_error() {
        // Errors that drivers' default policies retry: SERVER_ERROR, UNAVAILABLE, OVERLOADED,
        // IS_BOOTSTRAPPING, TRUNCATE_ERROR.
        let repeated = [0x0000, 0x1000, 0x1001, 0x1002, 0x1003];
        let shape = ResponseFormat { writes: true, ..ResponseFormat::default() };
        for code in ErrorCode::ALL {
            let reply = Err(QueryError { applied: Some(WriteApplied::Maybe), ..QueryError::new(code, "x") });
            let NativeResponse::Error(failure) = shape.to_response(reply, FailureReasons::new()).message
            else {
                panic!("{code}")
            };
            assert!(!repeated.contains(&failure.kind.code()), "{code} becomes {:?}", failure.kind);
        }
    }

    #[test]
    fn response_larger_than_a_frame_is_an_error() {
        let value = vec![0; 16 << 20];
        let columns = vec![ResultColumn::new("v", ColumnType::Blob); 16];
        let reply =
            Ok(QueryResult::Rows(QueryRows::new(columns.into(), [Some(&value); 16].into_iter().collect())));
        let response = ResponseFormat::default().to_response(reply, FailureReasons::new()).message;
        assert!(matches!(
            response,
            NativeResponse::Error(NativeError { kind: NativeErrorKind::Invalid, .. })
        ));
    }

    #[test]
    fn partial_result_without_paging_is_an_error() {
        let rows = QueryRows::new([ResultColumn::text("k")].into(), ResultCells::from_iter([Some("a")]));
        let reply = || Ok(QueryResult::Rows(QueryRows { page: Some("next".to_owned()), ..rows.clone() }));
        let response = ResponseFormat::default().to_response(reply(), FailureReasons::new()).message;
        assert!(matches!(
            response,
            NativeResponse::Error(NativeError { kind: NativeErrorKind::Invalid, .. })
        ));
        let response = ResponseFormat { is_paged: true, ..ResponseFormat::default() }
            .to_response(reply(), FailureReasons::new())
            .message;
        assert!(matches!(response, NativeResponse::Rows(rows) if rows.page.as_deref() == Some(b"next")));
    }
}
