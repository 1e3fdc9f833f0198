//! Requests for several keys: deletions by prefix, and lists of keys to read or to write.

use super::decode::{self, JsonDecoder};
use super::key_list::read_keys;
use super::problem::HttpProblem;
use super::request::{TableRequest, statement_ids};
use super::response::{self, HttpResponse};
use super::session::RequestExecutor;
use super::statement::{BoundStatement, WriteClauses};
use bytes::Bytes;
use dunlin_cql::limits::MARKERS_MAX;
use dunlin_planner::value::key::row_key;
use dunlin_query::QueryError;
use dunlin_types::ErrorCode;
use hyper::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use uuid::Uuid;

/// Maximum number of keys in a `POST`.
const KEYS_MAX: usize = 1000;
/// The bodies that an error shows.
const EXAMPLE: &str = r#"{"get": ["a"]} or {"put": [{"key": "a", "value": "x"}], "delete": [{"key": "b"}]}"#;

/// Deletes the rows whose key begins with the path and the prefix.
pub(super) async fn delete_prefix(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let TableRequest { table, key, .. } = request;
    request.check_parameters(&["prefix"])?;
    request.check_prefix_is_slice()?;
    request.check_unconditional()?;
    let Some(prefix) = request.parameter("prefix") else {
        return Err(HttpProblem::invalid(
            "the path has only a part of the key: add the rest, or ?prefix= to delete all rows that begin with it",
        ));
    };

    let mut statement = BoundStatement::default();
    statement.delete(table, key, &WriteClauses { request: request.request_id()?, ..WriteClauses::default() });
    statement.prefix(table, key, prefix)?;
    if prefix.is_empty() && key.len() == table.partition_key().len() {
        statement.exclude_statics(table);
    }
    executor.execute(statement).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// The body of a `POST`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyLists<'a> {
    #[serde(borrow)]
    get: Option<Vec<&'a RawValue>>,
    #[serde(default)]
    put: Vec<&'a RawValue>,
    #[serde(default)]
    delete: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutItem<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    value: &'a RawValue,
    #[serde(default, deserialize_with = "context")]
    context: Option<String>,
    ttl: Option<i32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteItem<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(default, deserialize_with = "context")]
    context: Option<String>,
}

/// Decodes a context that is given. As in a statement, null supersedes nothing.
fn context<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(deserializer)?.unwrap_or_default()))
}

/// A decoded `POST`.
enum KeysRequest {
    Read(Vec<Vec<Bytes>>),
    Write(BoundStatement),
}

/// Answers a `POST`.
pub(super) async fn get_or_write(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    request.check_parameters(&[])?;
    request.check_unconditional()?;
    let id = request.request_id()?;

    match decode::with_json(executor, request, move |decoder, body| decode_lists(decoder, body, id)).await? {
        KeysRequest::Read(keys) => read_keys(executor, request, keys).await,
        KeysRequest::Write(batch) => {
            executor.execute(batch).await?;
            Ok(response::empty(StatusCode::NO_CONTENT))
        }
    }
}

fn decode_lists(
    decoder: &JsonDecoder<'_>,
    body: &[u8],
    id: Option<Uuid>,
) -> Result<KeysRequest, HttpProblem> {
    let KeyLists { get, put, delete } = decode::object(body, EXAMPLE)?;
    let writes = put.len() + delete.len();
    // A put has a marker for each column, its TTL, its context and its id.
    let max = KEYS_MAX.min(MARKERS_MAX / (decoder.table.columns().len() + 3));
    if writes + get.as_ref().map_or(0, Vec::len) > max {
        let message = format!("a request may have at most {max} keys of this table");
        return Err(QueryError::not_applied(ErrorCode::TooLarge, message).into());
    }

    if let Some(keys) = get {
        if writes > 0 {
            return Err(HttpProblem::invalid("get cannot be combined with put or delete: send two requests"));
        }
        return keys.into_iter().map(|key| decoder.key(key)).collect::<Result<_, _>>().map(KeysRequest::Read);
    }

    if decoder.table.has_counters() && !put.is_empty() {
        return Err(HttpProblem::invalid("a counter cannot be set: add to each with a PATCH of its key"));
    }
    let mut batch = BoundStatement::default();
    batch.push(if decoder.table.has_counters() { "BEGIN COUNTER BATCH" } else { "BEGIN BATCH" });
    let mut ids = statement_ids(id);
    // The statements of a batch have one timestamp, so two writes of a row would be mixed.
    let mut rows = BTreeSet::new();
    let mut unique_key = |json: &RawValue| {
        let key = decoder.key(json)?;
        if !rows.insert(row_key(decoder.table, &key).map_err(QueryError::from)?) {
            let message = format!("key {:.200} is written twice: send only its last change", json.get());
            return Err(HttpProblem::invalid(message));
        }
        Ok(key)
    };
    for item in put {
        let PutItem { key, value, context, ttl } = decode::object(item.get().as_bytes(), EXAMPLE)?;
        batch.push(" ");
        let clauses = WriteClauses { context, ttl_s: ttl, request: ids.next(), condition: None };
        batch.put(decoder.table, &unique_key(key)?, decoder.row(value)?, &clauses);
        batch.push(";");
    }
    for item in delete {
        let DeleteItem { key, context } = decode::object(item.get().as_bytes(), EXAMPLE)?;
        batch.push(" ");
        let clauses = WriteClauses { context, request: ids.next(), ..WriteClauses::default() };
        batch.delete(decoder.table, &unique_key(key)?, &clauses);
        batch.push(";");
    }
    batch.push(" APPLY BATCH");
    Ok(KeysRequest::Write(batch))
}
