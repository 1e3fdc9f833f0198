//! The keys and values in the body of a request.

use super::problem::HttpProblem;
use super::request::{TableRequest, parse_value};
use super::session::RequestExecutor;
use bytes::Bytes;
use dunlin_planner::expression::JsonValues;
use dunlin_planner::value::json_object::JsonObject;
use dunlin_query::LONG_BYTES;
use dunlin_types::runtime::boxed;
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{BoundValue, TableDef};
use mediatype::names::{APPLICATION, JSON};
use mediatype::{MediaType, Name};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::sync::Arc;

/// The type of a body that has the value in JSON, for clients that encode every body. `application/json` cannot mean that,
/// because it is also the type of JSON that is to be stored as text.
const VALUE_JSON: MediaType<'_> =
    MediaType::from_parts(APPLICATION, Name::new_unchecked("vnd.dunlin.value"), Some(JSON), &[]);

/// Returns the regular columns in the body of a `PUT`.
pub(super) async fn row(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<Vec<BoundValue>, HttpProblem> {
    let body = request.body.clone();
    let media_type =
        request.header("Content-Type").ok().flatten().and_then(|text| MediaType::parse(text).ok());
    let is_json = media_type.is_some_and(|media_type| media_type.essence() == VALUE_JSON);
    let value = match request.table.regulars() {
        [] if body.is_empty() => return Ok(Vec::new()),
        [only] if only.ty == ColumnType::Blob && !is_json => body,
        [only] if only.ty.is_scalar() && !is_json => {
            let column = only.clone();
            executor.compute(body.len() >= LONG_BYTES, move || simple_value(&column, &body)).await?
        }
        _ if request.table.members_column().is_some() => body,
        _ => return with_json(executor, request, |decoder, body| decoder.row(parse(body)?)).await,
    };
    Ok(vec![BoundValue::Value(value)])
}

fn simple_value(column: &ColumnDef, body: &Bytes) -> Result<Bytes, HttpProblem> {
    match str::from_utf8(body) {
        Ok(_) if column.ty == ColumnType::Text => Ok(body.clone()),
        Ok(text) => parse_value(column, text),
        Err(_) => Err(HttpProblem::invalid(format!(
            "the body is not UTF-8, and column {} is {}: store bytes in a blob column, as in /v1/dunlin/blobs/KEY",
            column.name, column.ty
        ))),
    }
}

/// Runs `decode` on a JSON body, with memory reserved for its elements if it is large.
pub(super) async fn with_json<T: Send + 'static>(
    executor: &RequestExecutor,
    request: &TableRequest,
    decode: impl FnOnce(&JsonDecoder<'_>, &[u8]) -> Result<T, HttpProblem> + Send + 'static,
) -> Result<T, HttpProblem> {
    let table = Arc::clone(&request.table);
    let body = request.body.clone();
    let is_long = body.len() >= LONG_BYTES;
    let mut reserved = None;
    if is_long {
        let counted = body.clone();
        let bytes = executor.compute(true, move || Ok(JsonValues::memory_for(&counted))).await?;
        reserved = Some(boxed(executor.session.entrance.services.wait_for_work(bytes)).await?);
    }

    let work = move || {
        let _reserved = reserved;
        decode(&JsonDecoder { table: &table, values: JsonValues::default() }, &body)
    };
    executor.compute(is_long, work).await
}

/// Parses a JSON object. serde alone would also read a struct from an array.
pub(super) fn object<'a, T: Deserialize<'a>>(json: &'a [u8], example: &str) -> Result<T, HttpProblem> {
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(HttpProblem::invalid(format!("expected a JSON object, as in {example}")));
    }
    parse(json)
}

fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, HttpProblem> {
    // serde quotes unexpected input in full.
    let invalid =
        |error: serde_json::Error| HttpProblem::invalid(format!("invalid JSON: {:.200}", error.to_string()));
    serde_json::from_slice(json).map_err(invalid)
}

/// Converts the JSON of one request to keys and rows of a table.
pub(super) struct JsonDecoder<'a> {
    pub table: &'a TableDef,
    values: JsonValues,
}

impl JsonDecoder<'_> {
    /// Decodes a primary key: its only value, or else an array.
    pub fn key(&self, json: &RawValue) -> Result<Vec<Bytes>, HttpProblem> {
        let columns = self.table.primary_key();
        let parts: Vec<&RawValue> =
            if columns.len() == 1 { vec![json] } else { parse(json.get().as_bytes()).unwrap_or_default() };
        if parts.len() != columns.len() {
            return Err(HttpProblem::invalid(format!("a key must be an array of {}", names(columns))));
        }
        let value = |(column, json)| {
            self.value(column, json)?.ok_or_else(|| HttpProblem::invalid("a key cannot be null"))
        };
        columns.iter().zip(parts).map(value).collect()
    }

    /// Decodes the regular columns: the only one, or else an object.
    pub fn row(&self, json: &RawValue) -> Result<Vec<BoundValue>, HttpProblem> {
        let columns = self.table.regulars();
        let bound = |column, json| Ok(self.value(column, json)?.map_or(BoundValue::Null, BoundValue::Value));
        if self.table.members_column().is_some() {
            return Ok(vec![BoundValue::Value(json.get().to_owned().into())]);
        }
        if let [only] = columns {
            let null = || HttpProblem::invalid("a value cannot be null: delete the key instead");
            return Ok(vec![BoundValue::Value(self.value(only, json)?.ok_or_else(null)?)]);
        }

        let mut members = parse::<JsonObject<'_>>(json.get().as_bytes())?.into_members()?;
        let row = columns
            .iter()
            .map(|column| bound(column, members.remove(&column.name).unwrap_or(RawValue::NULL)));
        let row = row.collect::<Result<_, HttpProblem>>()?;
        if let Some(name) = members.keys().next() {
            let message =
                format!("unexpected member {name:.255}: the columns besides the key are {}", names(columns));
            return Err(HttpProblem::invalid(message));
        }
        Ok(row)
    }

    fn value(&self, column: &ColumnDef, json: &RawValue) -> Result<Option<Bytes>, HttpProblem> {
        let value = self.values.parse(&column.ty, json);
        value.map_err(|error| HttpProblem::invalid(format!("column {}: {error}", column.name)))
    }
}

fn names(columns: &[ColumnDef]) -> String {
    columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>().join(", ")
}
