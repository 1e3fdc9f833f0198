//! Reading one key.

use super::range::{self, RangeRequest};
use super::representation::{
    CHANGED, MISSING, entity_tag, failed_condition, has_siblings, not_found, value_type,
};
use crate::http::accept;
use crate::http::problem::HttpProblem;
use crate::http::request::{EntityTags, TableRequest};
use crate::http::response::{self, BYTES, BodyBuffer, CONTEXT, HttpResponse, JSON, TEXT, TTL, add_header};
use crate::http::rows::{KeyState, ReadResult, key_cells};
use crate::http::session::RequestExecutor;
use crate::http::statement::BoundStatement;
use dunlin_cql::ReplyCell;
use dunlin_cql::value::value_text;
use dunlin_types::schema::ColumnType;
use hyper::header::{ETAG, HeaderValue, VARY};
use hyper::{HeaderMap, Method, StatusCode};
use std::sync::Arc;

/// Responds to a `GET` or `HEAD`.
pub(in crate::http) async fn read(
    executor: &RequestExecutor,
    method: &Method,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let mut options = ReadOptions::parse(method, request)?;
    let result = executor
        .read(BoundStatement::read_member("SELECT", &request.table, &request.key, &request.member))
        .await?;

    // Only a read of several rows can have siblings, so no other pays for parsing `Accept` again.
    options.rejects_siblings = result.rows.len() > 1 && !takes_siblings(&request.headers, options.media_type);

    let table = Arc::clone(&request.table);
    let key = key_cells(&table, &request.key);
    let schema_time = request.schema_time;
    // Such a value is sent as it is stored, so there is nothing for another thread to do.
    let is_sent_as_stored = !options.wants_row
        && result.rows.len() == 1
        && matches!(table.regulars(), [only] if matches!(only.ty, ColumnType::Blob | ColumnType::Text));
    let encode = move |result: &ReadResult, body| {
        let state = KeyState::of_read(&table, &key, result);
        let tag = entity_tag(&table, schema_time, state.context, options.wants_row);
        let mut response = options.respond(&state, &tag, body)?;

        add_header(&mut response, CONTEXT, state.context);
        add_header(&mut response, ETAG, &tag);
        response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
        if let Some(ttl_s) = state.ttl_s {
            add_header(&mut response, TTL, &ttl_s.to_string());
        }
        Ok(response)
    };
    if is_sent_as_stored {
        return encode(&result, BodyBuffer::new(&executor.session.entrance.services));
    }
    executor.encode(result, encode).await
}

/// Returns whether a client can tell the JSON of a 300 from a value of this type. The download of a blob accepts any
/// type, and would save that JSON as the file.
fn takes_siblings(headers: &HeaderMap, media_type: &str) -> bool {
    if media_type == BYTES { accept::names(headers, JSON) } else { accept::allows(headers, JSON) }
}

/// The form in which a read asks for its key, and its conditions.
struct ReadOptions {
    /// Whether the body is the JSON of the row, rather than the value.
    wants_row: bool,
    /// The form of the value.
    media_type: &'static str,
    /// Whether the value is JSON, and the client does not accept that.
    rejects_value: bool,
    /// Whether siblings are an error, rather than JSON.
    rejects_siblings: bool,
    /// Whether the value is a member of a document.
    is_member: bool,
    /// Position of the value among the siblings.
    sibling: Option<usize>,
    range: Option<RangeRequest>,
    if_match: Option<EntityTags>,
    if_none_match: Option<EntityTags>,
}

impl ReadOptions {
    fn parse(method: &Method, request: &TableRequest) -> Result<ReadOptions, HttpProblem> {
        request.check_parameters(&["sibling"])?;
        let sibling: Option<usize> = request.parsed("sibling").map_err(|_| {
            HttpProblem::invalid("parameter sibling must be a position in the key's values: 0, 1, 2, ...")
        })?;
        let (headers, media_type) = (&request.headers, value_type(&request.table));
        Ok(ReadOptions {
            wants_row: sibling.is_none() && accept::prefers(headers, JSON, &[media_type]),
            media_type,
            rejects_value: media_type == JSON && !accept::allows(headers, JSON),
            rejects_siblings: false,
            is_member: !request.member.is_empty(),
            sibling,
            // Only `GET` has ranges (RFC 9110, 14.2).
            range: RangeRequest::parse(headers).filter(|_| method == Method::GET),
            if_match: request.tags("If-Match")?,
            if_none_match: request.tags("If-None-Match")?,
        })
    }

    /// Returns the status and the body for the state of a key, whose `ETag` is `tag`.
    fn respond(
        &self,
        state: &KeyState<'_>,
        tag: &str,
        mut body: BodyBuffer,
    ) -> Result<HttpResponse, HttpProblem> {
        // Conditions apply only to a read that would succeed (RFC 9110, 13.2.1).
        let count = state.values.len();
        if count == 0 {
            return if self.wants_row {
                row(state, StatusCode::NOT_FOUND, body)
            } else {
                Ok(not_found(if self.is_member { "the member does not exist" } else { MISSING }))
            };
        }
        if self.rejects_value {
            return Err(accept::not_acceptable("a value of this table"));
        }
        if self.sibling.is_none() && (count > 1 || state.is_deleted) {
            return if self.rejects_siblings {
                Ok(has_siblings(count, state.is_deleted))
            } else {
                row(state, StatusCode::MULTIPLE_CHOICES, body)
            };
        }
        // This comes before the position is checked, so that a client can tell the end of the siblings from their change.
        if self.if_match.as_ref().is_some_and(|tags| !tags.include(state.context)) {
            return Ok(failed_condition(CHANGED));
        }
        let Some(&value) = state.values.get(self.sibling.unwrap_or(0)) else {
            return Ok(not_found(&format!(
                "the key has no such sibling: its last is ?sibling={}",
                count - 1
            )));
        };
        if self.if_none_match.as_ref().is_some_and(|tags| tags.include(tag.trim_matches('"'))) {
            return Ok(response::empty(StatusCode::NOT_MODIFIED));
        }

        let range = self.range.as_ref().filter(|range| range.applies_to(tag));
        match value {
            _ if self.wants_row => row(state, StatusCode::OK, body),
            [ReplyCell::Value(ColumnType::Blob, bytes)] => range::respond(bytes, BYTES, range, body),
            [ReplyCell::Value(ty, bytes)] if self.media_type == TEXT => {
                range::respond(&value_text(ty, bytes).into_bytes(), TEXT, range, body)
            }
            _ => {
                state.write_value(&mut body, value)?;
                Ok(body.into_response(StatusCode::OK, JSON))
            }
        }
    }
}

/// Returns a response with the JSON of a row.
fn row(state: &KeyState<'_>, status: StatusCode, mut body: BodyBuffer) -> Result<HttpResponse, HttpProblem> {
    state.write_object(&mut body)?;
    body.push("\n")?;
    Ok(body.into_response(status, JSON))
}
