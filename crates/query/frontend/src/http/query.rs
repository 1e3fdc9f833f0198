//! `POST /v1/statement`: the body with any statement, and the JSON of its result.

use super::client_statement::ClientStatement;
use super::decode;
use super::problem::HttpProblem;
use super::request::{RequestOptions, page_rows};
use super::response::{self, BodyBuffer, FENCING_TOKEN, HttpResponse, JSON, add_header};
use super::session::RequestExecutor;
use bytes::Bytes;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_planner::expression::{JsonNumbers, JsonValues, write_json};
use dunlin_planner::{ResultCells, ResultColumn};
use dunlin_query::{LONG_BYTES, QueryResult, QueryRows};

use dunlin_types::runtime::boxed;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// The body that an error shows.
pub(super) const EXAMPLE: &str = r#"{"statement": "SELECT * FROM kv WHERE key = ?", "values": ["a"]}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StatementBody<'a> {
    statement: String,
    #[serde(borrow)]
    values: Option<&'a RawValue>,
    limit: Option<u32>,
    page: Option<String>,
}

/// Executes the statement in `body`, and returns one page of its result. Not cancel-safe.
pub(super) async fn run(
    executor: &mut RequestExecutor,
    options: &RequestOptions,
    body: Bytes,
) -> Result<HttpResponse, HttpProblem> {
    options.check_parameters(&["serial_consistency", "keyspace"])?;
    options.check_unconditional()?;
    options.check_accepts_json("the result of a statement")?;
    if options.headers.contains_key(response::TTL) {
        return Err(HttpProblem::invalid("Dunlin-TTL is not supported: give the statement USING TTL"));
    }
    let id = options.request_id()?;

    let is_long = body.len() >= LONG_BYTES;
    let services = &executor.session.entrance.services;
    let reserved = if is_long { Some(boxed(services.wait_for_work(body.len())).await?) } else { None };
    let (statement, rows) = executor.compute(is_long, move || decode_body(&body, id)).await?;
    drop(reserved);

    let RequestExecutor { session, state, .. } = executor;
    state.page_rows = Some(rows);
    state.sources = Some(session.sources.clone());
    if let Some(keyspace) = options.parameter("keyspace") {
        keyspace.clone_into(&mut state.keyspace);
    }
    // By this, the audit log selects the statements that fail in planning.
    session.entrance.client.details.lock().keyspace.clone_from(&state.keyspace);

    loop {
        let page = match executor.execute(statement.clone()).await? {
            QueryResult::Rows(rows) => StatementPage::of(rows),
            QueryResult::Conditional(ref result) if let Some(version) = &result.version => {
                let mut response = without_rows(Some(version.context.clone()));
                add_header(&mut response, FENCING_TOKEN, &version.fencing_token.0.to_string());
                return Ok(response);
            }
            QueryResult::Conditional(result) if result.written.is_none() => {
                let rows = QueryRows::new(result.columns.into(), result.cells);
                return StatementPage { is_applied: false, ..StatementPage::of(rows) }
                    .respond(executor)
                    .await;
            }
            QueryResult::Version(version) => {
                let cells = [Some(version)].into_iter().collect();
                StatementPage::of(QueryRows::new([ResultColumn::text("version")].into(), cells))
            }
            QueryResult::Written { context } => return Ok(without_rows(context)),
            QueryResult::Done | QueryResult::Batch { .. } | QueryResult::Conditional(_) => {
                return Ok(without_rows(None));
            }
        };
        let rows = page.row_count;
        let encoded = page.respond(executor).await;
        if !executor.shorten_pages(rows, &encoded) {
            return encoded;
        }
    }
}

/// Returns the statement, and the size of its pages in rows.
fn decode_body(body: &Bytes, request_id: Option<Uuid>) -> Result<(ClientStatement, u32), HttpProblem> {
    let StatementBody { statement, values, limit, page } = decode::object(body, EXAMPLE)?;
    if page.as_ref().is_some_and(|page| page.len() > TOKEN_TEXT_BYTES_MAX) {
        return Err(HttpProblem::invalid("invalid page token: it is longer than any that a server issues"));
    }
    let values = values.map_or(Bytes::from_static(b"[]"), |values| body.slice_ref(values.get().as_bytes()));
    let statement = ClientStatement {
        text: statement.into(),
        values_bytes: JsonValues::memory_for(&values),
        values,
        page: page.filter(|page| !page.is_empty()),
        request_id,
    };
    Ok((statement, page_rows(limit)?))
}

/// Returns the response to a change. It draws on no budget, because an error would deny that the change was applied.
fn without_rows(context: Option<String>) -> HttpResponse {
    let body = format!(r#"{{"columns":[],"rows":[]{}"#, last_members(None, context, true));
    response::full(StatusCode::OK, JSON, body.into())
}

/// Returns the end of a response, after its rows.
fn last_members(page: Option<String>, context: Option<String>, is_applied: bool) -> String {
    format!(",\"page\":{},\"context\":{},\"applied\":{is_applied}}}\n", json!(page), json!(context))
}

/// The rows of a read, or those of a condition that failed.
struct StatementPage {
    columns: Arc<[ResultColumn]>,
    cells: ResultCells,
    row_count: usize,
    page: Option<String>,
    context: Option<String>,
    is_applied: bool,
}

impl StatementPage {
    fn of(QueryRows { columns, cells, page, context, .. }: QueryRows) -> StatementPage {
        let row_count = cells.count() / columns.len();
        StatementPage { columns, cells, row_count, page, context, is_applied: true }
    }

    async fn respond(self, executor: &RequestExecutor) -> Result<HttpResponse, HttpProblem> {
        // Each row repeats the names, and the JSON of a nested value can be far larger than the value.
        let name_bytes: usize = self.columns.iter().map(|column| column.name.len()).sum();
        let may_grow = name_bytes * (self.row_count + 1) >= LONG_BYTES
            || self.columns.iter().any(|column| !column.ty.is_scalar());
        executor.fill_body(self.cells.bytes(), may_grow, move |body| self.encode(body)).await
    }

    fn encode(self, mut body: BodyBuffer) -> Result<HttpResponse, HttpProblem> {
        // The member `applied` replaces the first column of a condition's result.
        let hidden = usize::from(!self.is_applied);
        let columns = &self.columns[hidden..];
        let names = member_names(columns)?;

        body.push(r#"{"columns":["#)?;
        body.push_list(columns.iter().zip(&names), |out, (column, name)| {
            out.push(format!(r#"{{"name":{name},"type":{}}}"#, json!(column.ty.to_string())))
        })?;

        body.push(r#"],"rows":["#)?;
        let mut cells = self.cells.into_values();
        body.push_list(0..if columns.is_empty() { 0 } else { self.row_count }, |out, _| {
            let row = cells.by_ref().skip(hidden).take(columns.len());
            out.push("{")?;
            out.push_list(columns.iter().zip(&names).zip(row), |out, ((column, name), cell)| {
                out.push(name)?;
                out.push(":")?;

                write_json(&column.ty, cell.as_ref(), JsonNumbers::Lossless, out)
            })?;
            out.push("}")
        })?;
        body.push("]")?;

        body.push(last_members(self.page, self.context, self.is_applied))?;
        Ok(body.into_response(StatusCode::OK, JSON))
    }
}

/// Returns the names of the columns as JSON. Fails if two are equal, because an object would keep only one.
fn member_names(columns: &[ResultColumn]) -> Result<Vec<String>, HttpProblem> {
    let mut seen = BTreeSet::new();
    match columns.iter().find(|column| !seen.insert(&column.name)) {
        Some(ResultColumn { name, .. }) => Err(HttpProblem::invalid(format!(
            "two columns of the result are named {name:.255}: rename one with AS"
        ))),
        None => Ok(columns.iter().map(|column| json!(column.name).to_string()).collect()),
    }
}
