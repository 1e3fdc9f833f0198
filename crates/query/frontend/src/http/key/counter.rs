//! Increments of counters, of either kind.

use crate::http::decode;
use crate::http::problem::HttpProblem;
use crate::http::request::TableRequest;
use crate::http::response::{self, HttpResponse};
use crate::http::session::RequestExecutor;
use crate::http::statement::{BoundStatement, WriteClauses};
use dunlin_planner::value::json_object::JsonObject;
use dunlin_types::TableDef;
use dunlin_types::display::listed;
use dunlin_types::schema::ColumnDef;
use hyper::{Method, StatusCode};
use std::num::{IntErrorKind, ParseIntError};

/// Rejects what a write to a table of counters cannot do. The planner would too, but in the terms of statements.
pub(super) fn check_write(method: &Method, request: &TableRequest) -> Result<(), HttpProblem> {
    let message = if method == Method::PUT {
        "a counter cannot be set: add to it with PATCH and a number as the body, or reset it with DELETE"
    } else if request.parameter("ttl").is_some() {
        "counters do not expire: omit ?ttl=, and remove them with DELETE"
    } else if request.has("If-Match") || request.has("If-None-Match") {
        "a counter takes no condition: omit If-Match and If-None-Match, or keep the number in a bigint column"
    } else if request.has("Dunlin-Context") {
        "a counter has no siblings: omit Dunlin-Context"
    } else {
        return Ok(());
    };
    Err(HttpProblem::invalid(message))
}

/// Responds to a `PATCH`, whose body is a whole number, or an object of them by column.
pub(super) async fn increment(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    request.check_parameters(&[])?;
    let clauses = WriteClauses { request: request.request_id()?, ..WriteClauses::default() };
    let amounts = decode::with_json(executor, request, |decoder, body| amounts(decoder.table, body)).await?;

    let mut statement = BoundStatement::default();
    statement.increment(&request.table, &request.key, &amounts, &clauses);
    executor.execute(statement).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns the amount for each regular column, if it has one. At least one does.
fn amounts(table: &TableDef, body: &[u8]) -> Result<Vec<Option<i64>>, HttpProblem> {
    let columns = table.regulars();
    let is_object = body.trim_ascii_start().starts_with(b"{");
    if let ([only], false) = (columns, is_object) {
        return Ok(vec![Some(amount(only, &String::from_utf8_lossy(body.trim_ascii()))?)]);
    }

    let invalid = |reason: &str| {
        let names = listed(columns.iter().map(|column| &column.name));
        HttpProblem::invalid(format!(
            "{reason}: send a JSON object with a number for any of the counters {names}"
        ))
    };
    let mut object = JsonObject::default();
    if is_object {
        object = serde_json::from_slice(body).map_err(|error| invalid(&format!("invalid JSON: {error}")))?;
    }
    let mut members = object.into_members()?;
    if members.is_empty() {
        return Err(invalid("the body names no counter"));
    }
    let of_column = |column: &ColumnDef| members.remove(&column.name).map(|json| amount(column, json.get()));
    let amounts = columns.iter().map(of_column).map(Option::transpose).collect::<Result<Vec<_>, _>>()?;
    match members.keys().next() {
        Some(name) => Err(invalid(&format!("unexpected member {name:.255}"))),
        None => Ok(amounts),
    }
}

/// Parses a whole number. It may be in quotes, because a JavaScript number cannot hold every one.
fn amount(column: &ColumnDef, text: &str) -> Result<i64, HttpProblem> {
    let digits = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    digits.parse().map_err(|error: ParseIntError| {
        let rule = match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "within -2^63 to 2^63 - 1",
            _ => "a whole number, such as 1 or -5",
        };
        let found = if text.is_empty() { "an empty body" } else { text };
        HttpProblem::invalid(format!(
            "the increment of counter {} must be {rule}, not {found:.40}",
            column.name
        ))
    })
}
