//! Writing, renewing and deleting one key.

use super::representation::{CHANGED, MISSING, entity_tag, failed_condition, not_found};
use super::{counter, document};
use crate::http::decode;
use crate::http::problem::HttpProblem;
use crate::http::request::{EntityTags, TableRequest, statement_ids};
use crate::http::response::{self, CONTEXT, FENCING_TOKEN, HttpResponse, add_header};
use crate::http::session::RequestExecutor;
use crate::http::statement::{BoundStatement, Precondition, WriteClauses};
use bytes::Bytes;
use dunlin_cql::limits::TTL_S_MAX;
use dunlin_query::{ClientServices, QueryResult, WrittenVersion};
use dunlin_types::runtime::boxed;
use dunlin_types::schema::ColumnType;
use dunlin_types::{ConflictMode, ErrorCode};
use hyper::header::ETAG;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::borrow::Cow;

/// Returns the maximum size of the body of a `PUT`, if that is stored as it is.
pub(in crate::http) fn value_bytes_max(services: &ClientServices, head: Parts) -> Option<usize> {
    let table = TableRequest::parse(services, head, Bytes::new()).ok()?.table;
    let is_stored = matches!(table.regulars(), [only] if matches!(only.ty, ColumnType::Blob | ColumnType::Text | ColumnType::Ascii));
    is_stored.then(|| services.settings.value_bytes.min(services.settings.statement_bytes))
}

/// Responds to a `PUT`, `PATCH` or `DELETE`.
pub(in crate::http) async fn write(
    executor: &RequestExecutor,
    method: &Method,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let TableRequest { table, key, .. } = request;
    if table.has_counters() {
        counter::check_write(method, request)?;
        if method == Method::PATCH {
            return boxed(counter::increment(executor, request)).await;
        }
    }

    let attempts = attempts(method, request)?;
    let edit = document::edit(method, request)?;
    let row = match *method {
        _ if edit.is_some() => Vec::new(),
        Method::PUT => decode::row(executor, request).await?,
        Method::PATCH if request.parameter("ttl").is_none() || !request.body.is_empty() => {
            return Err(HttpProblem::invalid(
                "this table has no counters or documents, so PATCH renews the TTL: it needs ?ttl=SECONDS, and takes no body; \
                 to change some columns, send a statement to /v1/statement",
            ));
        }
        _ => Vec::new(),
    };

    let mut refusal = Cow::Borrowed("If-Match has no ETag");
    for clauses in attempts {
        let mut statement = BoundStatement::default();
        match *method {
            _ if let Some(edit) = &edit => statement.edit(table, key, edit.clone(), &clauses),
            Method::PUT => statement.put(table, key, row.clone(), &clauses),
            Method::DELETE => statement.delete(table, key, &clauses),
            _ => statement.renew(table, key, &clauses),
        }

        refusal = match executor.execute(statement).await {
            Ok(QueryResult::Conditional(result)) if result.written.is_none() => match clauses.condition {
                None => return Ok(not_found(MISSING)),
                Some(Precondition::Absent) => "the key exists".into(),
                Some(Precondition::Present) => MISSING.into(),
                Some(Precondition::Unchanged(_)) => CHANGED.into(),
            },
            Ok(result) => return Ok(applied(executor, &result)),
            Err(problem) if problem.error.code == ErrorCode::BadContext && clauses.condition.is_some() => {
                format!("If-Match has no ETag of a read of this key: {}", problem.error.message).into()
            }
            Err(problem) => return Err(problem),
        };
    }
    Ok(failed_condition(&refusal))
}

/// Returns the response to a write that was applied.
fn applied(executor: &RequestExecutor, result: &QueryResult) -> HttpResponse {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    if let QueryResult::Written { context: Some(context) } = result {
        add_header(&mut response, CONTEXT, context);
    } else if let QueryResult::Conditional(result) = result
        && let Some(WrittenVersion { context, fencing_token }) = &result.version
    {
        // The first conditional write to a table has itself changed the schema.
        let schema_time = executor.session.entrance.services.view().schema.version().0.0;
        add_header(&mut response, CONTEXT, context);
        add_header(&mut response, ETAG, &entity_tag(&result.table, schema_time, context, false));
        add_header(&mut response, FENCING_TOKEN, &fencing_token.0.to_string());
    }
    response
}

/// Returns the clauses of the statements to try until one is applied: one for each ETag in `If-Match`, or else just one.
fn attempts(method: &Method, request: &TableRequest) -> Result<Vec<WriteClauses>, HttpProblem> {
    request.check_parameters(if method == Method::DELETE {
        &["serial_consistency"]
    } else {
        &["serial_consistency", "ttl"]
    })?;

    let conditions = match (request.tags("If-Match")?, request.tags("If-None-Match")?) {
        (None, None) => vec![None],
        (None, Some(EntityTags::Any)) if method == Method::PUT => vec![Some(Precondition::Absent)],
        (Some(EntityTags::Any), None) => vec![Some(Precondition::Present)],
        (Some(EntityTags::Contexts(contexts)), None) => {
            contexts.into_iter().map(|context| Some(Precondition::Unchanged(context))).collect()
        }
        (_, Some(_)) => {
            return Err(HttpProblem::invalid(
                "a write takes If-None-Match only as *, with PUT, and without If-Match",
            ));
        }
    };

    let context = request.header("Dunlin-Context")?.map(str::to_owned);
    if context.is_some() && conditions != [None] {
        return Err(HttpProblem::invalid("a condition supersedes all that it has read: omit Dunlin-Context"));
    }
    if context.is_some() && request.table.conflicts != ConflictMode::Siblings {
        return Err(HttpProblem::invalid(
            "Dunlin-Context needs a table that keeps siblings: in a last_write_wins table, use If-Match",
        ));
    }
    // Checked here, because a condition can fail before any statement is planned.
    let is_valid = |ttl_s: i32| u32::try_from(ttl_s).is_ok_and(|ttl_s| ttl_s <= TTL_S_MAX);
    let ttl_s = request.parsed("ttl").ok().filter(|ttl_s| ttl_s.is_none_or(is_valid)).ok_or_else(|| {
        HttpProblem::invalid(format!("the TTL must be a number of seconds from 0 to {TTL_S_MAX}"))
    })?;
    let mut ids = statement_ids(request.request_id()?);
    let clauses =
        |condition| WriteClauses { ttl_s, context: context.clone(), request: ids.next(), condition };
    Ok(conditions.into_iter().map(clauses).collect())
}
