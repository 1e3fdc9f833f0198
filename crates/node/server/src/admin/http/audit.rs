//! Records admin requests in the audit log: those that change something, and those that are denied.

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use dunlin_admin::endpoint::{Endpoint as _, Load, LoadFiles, PREFIX};
use dunlin_cql::syntax::redact::REDACTED_BYTES_MAX;
use dunlin_query::QueryError;
use dunlin_query::tracking::audit::{AuditCategory, AuditLog, AuditRecord, AuditStream};
use dunlin_types::ErrorCode;
use dunlin_types::error::WriteApplied;
use std::net::SocketAddr;
use std::sync::Arc;

/// Middleware that records a request and its outcome. Headers and bodies are left out: they have the token and the
/// password hashes of restored roles.
pub(super) async fn record(
    State(log): State<Arc<AuditLog>>,
    Extension(peer): Extension<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let mut statement = format!("{} {target}", request.method());
    statement.truncate(statement.floor_char_boundary(REDACTED_BYTES_MAX));
    let record = AuditRecord {
        category: AuditCategory::Admin,
        role: None,
        address: Some(SocketAddr::new(peer.ip().to_canonical(), peer.port())),
        statement,
        on: Vec::new(),
        outcome: AuditRecord::UNKNOWN,
    };

    let is_selected = request.method() == Method::POST && log.records(AuditCategory::Admin);
    let mut pending = is_selected.then(|| log.begin(record.clone()));
    // A bulk load or a restore has any number of batches.
    if let Some(pending) = &mut pending
        && matches!(request.uri().path().strip_prefix(PREFIX), Some(Load::PATH | LoadFiles::PATH))
    {
        pending.stream = AuditStream::Data;
    }

    let response = next.run(request).await;
    let error = error_of(response.status());
    let is_denied = error.as_ref().is_some_and(|error| error.code == ErrorCode::Unauthenticated);
    if pending.is_none() && is_denied && log.records(AuditCategory::Rejected) {
        pending = Some(log.begin(record));
    }

    if let Some(mut pending) = pending {
        // The parameters of a request that the node did not accept may be anything, such as the token.
        if error.as_ref().is_some_and(|error| !error.may_have_applied())
            && let Some(end) = pending.record.statement.find('?')
        {
            pending.record.statement.truncate(end);
        }
        pending.finish(error.as_ref());
    }
    response
}

fn error_of(status: StatusCode) -> Option<QueryError> {
    let (code, applied) = match status.as_u16() {
        ..400 => return None,
        401 | 403 | 421 => (ErrorCode::Unauthenticated, WriteApplied::No),
        400..500 => (ErrorCode::Invalid, WriteApplied::No),
        503 => (ErrorCode::Overloaded, WriteApplied::No),
        504 => (ErrorCode::WriteTimeout, WriteApplied::Maybe),
        _ => (ErrorCode::Internal, WriteApplied::Maybe),
    };
    Some(QueryError { applied: Some(applied), ..QueryError::new(code, "") })
}
