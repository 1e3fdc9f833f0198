//! Listings: the rows, or only the keys, that begin with a path.

use super::problem::HttpProblem;
use super::request::{LISTING_PARAMETERS, TableRequest, page_rows, parse_value};
use super::response::{BodyBuffer, HttpResponse, JSON};
use super::rows::{KeyState, ReadResult, write_array};
use super::session::RequestExecutor;
use super::statement::{BoundStatement, only_value};
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_cql::syntax::name::Quoted;
use dunlin_planner::expression::{JsonNumbers, write_json};
use dunlin_query::QueryError;
use dunlin_types::display::listed;
use dunlin_types::schema::{ColumnKind, SortOrder};
use dunlin_types::{BoundValue, TableDef};
use hyper::StatusCode;
use serde_json::json;
use std::sync::Arc;

/// Returns one page of the rows whose key begins with the path, which must lack a key column.
pub(super) async fn list(
    executor: &mut RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let TableRequest { table, key, .. } = request;
    request.check_parameters(&LISTING_PARAMETERS)?;
    request.check_accepts_json("a listing")?;
    executor.state.page_rows = Some(page_rows(request.parsed("limit")?)?);

    let keys_only = request.flag("keys_only")?;
    let mut select =
        if keys_only { select_keys(table, key) } else { BoundStatement::read("SELECT", table, key) };
    restrict_and_order(&mut select, request)?;
    if key.len() < table.partition_key().len() {
        select.push(" ALLOW FILTERING");
        // With a prefix, the statement itself warns, unless an index serves it.
        if request.parameter("prefix").is_none_or(str::is_empty) {
            let warning = "this listing scans the whole table, because the path lacks the partition key";
            executor.warn(warning.to_owned());
        }
    }
    if let Some(page) = request.parameter("page").filter(|page| !page.is_empty()) {
        select.bind(" USING PAGE", page.to_owned());
    }

    loop {
        let result = executor.read(select.clone()).await?;
        let (rows, table) = (result.rows.len(), Arc::clone(table));
        let encode = move |result: &ReadResult, body| encode_page(&table, keys_only, result, body);
        let encoded = executor.encode(result, encode).await;
        if !executor.shorten_pages(rows, &encoded) {
            return encoded;
        }
    }
}

/// Starts a `SELECT` of the keys that begin with `key`. If a row can outlive its only value, the write time of that
/// follows the key, and is null where the value is.
fn select_keys(table: &TableDef, key: &[Bytes]) -> BoundStatement {
    let mut select = BoundStatement::default();
    let columns = table.primary_key();
    select.push(&format!("SELECT {}", listed(columns.iter().map(|column| Quoted(&column.name)))));
    if let Some(column) = only_value(table) {
        select.push(&format!(", WRITETIME({})", Quoted(&column.name)));
    }
    select.table(" FROM", table);
    select.restrict(table, key);
    select
}

/// Applies `prefix`, `start` and `reverse` to the first key column that the path lacks.
fn restrict_and_order(select: &mut BoundStatement, request: &TableRequest) -> Result<(), HttpProblem> {
    let TableRequest { table, key, .. } = request;
    let column = &table.primary_key()[key.len()];
    let is_reversed = request.flag("reverse")?;
    let is_descending = match column.kind {
        ColumnKind::Clustering(order) => (order == SortOrder::Descending) != is_reversed,
        _ if is_reversed => {
            return Err(HttpProblem::invalid(
                "only a listing within a partition has an order to reverse: use a table with PRIMARY KEY (bucket, \
                 name), and put the bucket in the path",
            ));
        }
        _ => false,
    };

    let first_bound = select.values.len();
    select.prefix(table, key, request.parameter("prefix").unwrap_or_default())?;
    if let Some(start) = request.parameter("start").filter(|start| !start.is_empty()) {
        let start = parse_value(column, start)?;
        // A column takes one bound at each end, so the start narrows that of the prefix. Texts compare as their bytes.
        match &mut select.values[first_bound..] {
            [BoundValue::Value(from), ..] if !is_descending => *from = start.max(from.clone()),
            [_, BoundValue::Value(before)] => {
                let after_start = Bytes::from([&start[..], b"\0"].concat());
                *before = after_start.min(before.clone());
            }
            _ => compare(select, &column.name, if is_descending { "<=" } else { ">=" }, start),
        }
    }

    if is_reversed {
        let direction = if is_descending { "DESC" } else { "ASC" };
        select.push(&format!(" ORDER BY {} {direction}", Quoted(&column.name)));
    }
    Ok(())
}

/// Appends a relation to a `SELECT` whose only markers are those of its relations.
fn compare(select: &mut BoundStatement, column: &str, operator: &str, value: Bytes) {
    let keyword = if select.values.is_empty() { "WHERE" } else { "AND" };
    select.bind(&format!(" {keyword} {} {operator}", Quoted(column)), value);
}

fn encode_page(
    table: &TableDef,
    keys_only: bool,
    result: &ReadResult,
    mut body: BodyBuffer,
) -> Result<HttpResponse, HttpProblem> {
    let key_columns = table.primary_key().len();
    let keys = result.rows.chunk_by(|a, b| a[..key_columns] == b[..key_columns]);

    body.push(r#"{"rows":["#)?;
    if keys_only {
        // A null is that of a missing value, or the first clustering value of a partition that has only static columns.
        let first_clustering = table.partition_key().len();
        let exists = |row: &&Vec<ReplyCell>| {
            [first_clustering, key_columns].iter().all(|at| row.get(*at) != Some(&ReplyCell::Null))
        };
        let present = keys.filter_map(|siblings| siblings.iter().find(exists));
        body.push_list(present, |out, row| write_key(out, &row[..key_columns]))?;
    } else {
        let states = keys.map(|rows| KeyState::new(table, rows.iter().map(Vec::as_slice)));
        let present = states.filter(|state| state.is_row() && !state.values.is_empty());
        body.push_list(present, |out, state| state.write_object(out))?;
    }
    body.push(format!("],\"page\":{}}}\n", json!(result.page)))?;
    Ok(body.into_response(StatusCode::OK, JSON))
}

fn write_key(out: &mut BodyBuffer, key: &[ReplyCell]) -> Result<(), QueryError> {
    out.push(r#"{"key":"#)?;
    match key {
        [ReplyCell::Value(ty, only)] => write_json(ty, Some(only), JsonNumbers::Lossless, out)?,
        several => write_array(out, several)?,
    }
    out.push("}")
}
