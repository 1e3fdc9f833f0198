//! A watch as server-sent events (HTML standard, section 9.2): one `WATCH` statement after another. Each stream
//! executes its own, with all checks. Those whose polls get the same page also share its events.

use super::accept;
use super::problem::HttpProblem;
use super::request::{RequestOptions, TableRequest};
use super::response::{self, BYTES, BodyBuffer, EVENT_STREAM, HttpResponse, JSON, TEXT};
use super::rows::{KeyState, text_of, write_array};
use super::session::{RequestExecutor, rows_of};
use super::statement::BoundStatement;
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_cql::text::watch::WatchChange;
use dunlin_planner::user_table;
use dunlin_query::{QueryError, QueryRows};
use dunlin_types::{ErrorCode, TableDef};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::sync::Arc;
use std::time::Duration;

/// Longest time between two events. They keep proxies from closing the stream, and reveal a client that has gone.
const WAIT: Duration = Duration::from_secs(5);

/// The header with which a client resumes a watch.
pub(super) static LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// A watch between two polls.
struct EventSource {
    executor: RequestExecutor,
    table: Arc<TableDef>,
    /// The statement up to its options, for the definition in `table`.
    selection: BoundStatement,
    key: Vec<Bytes>,
    prefix: Option<String>,
    /// A resume token, or `now`.
    since: Option<String>,
    /// The size of a page that has not been shortened.
    page_rows: Option<u32>,
}

/// A page as events.
struct EncodedPage {
    table: Arc<TableDef>,
    events: Arc<BodyBuffer>,
    token: String,
}

/// Returns whether a read asks for a watch.
pub(super) fn is_wanted(options: &RequestOptions) -> bool {
    options.parameter("watch").is_some()
        || accept::prefers(&options.headers, EVENT_STREAM, &[JSON, TEXT, BYTES])
}

/// Returns whether a request resumes a watch.
pub(super) fn is_resumption(head: &Parts) -> bool {
    head.method == Method::GET
        && head.headers.get(&LAST_EVENT_ID).is_some_and(|id| !id.is_empty())
        && RequestOptions::parse(&head.uri, head.headers.clone()).is_ok_and(|options| is_wanted(&options))
}

/// Returns a temporary problem of a [resumption](is_resumption) as a stream. A browser reconnects after the end of a
/// stream, but never after another status than 200.
pub(super) fn interruption(problem: &HttpProblem) -> HttpResponse {
    response::full(StatusCode::OK, EVENT_STREAM, problem_event(problem))
}

/// Starts a stream of events. The first poll does not wait, and decides the status.
pub(super) async fn watch(
    executor: RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    request.check_parameters(&["watch", "prefix", "since"])?;
    request.check_prefix_is_slice()?;
    if !matches!(request.parameter("watch"), None | Some("" | "true" | "1")) {
        return Err(HttpProblem::invalid("parameter watch takes no value, or true"));
    }
    if !request.member.is_empty() {
        return Err(HttpProblem::invalid(
            "a member cannot be watched: watch its document, without the member's path",
        ));
    }
    let last_id = request.header("Last-Event-ID")?.filter(|id| !id.is_empty());
    let prefix = request.parameter("prefix");
    let mut source = EventSource {
        selection: selection(&request.table, &request.key, prefix)?,
        page_rows: executor.state.page_rows,
        executor,
        table: Arc::clone(&request.table),
        key: request.key.clone(),
        prefix: prefix.map(str::to_owned),
        since: last_id.or(request.parameter("since")).map(str::to_owned),
    };

    let first = source.poll(Duration::ZERO).await?;
    let later = stream::unfold(Some(source), |source| async move {
        let mut source = source?;
        Some(match source.poll(WAIT).await {
            Ok(events) => (events, Some(source)),
            // The client sent one request. It is the node that polls too often, for example for a role's limit.
            Err(problem) if problem.error.code == ErrorCode::Overloaded => {
                let delay = problem.error.retry_after.unwrap_or(WAIT).min(WAIT);
                source.executor.session.entrance.services.runtime().sleep(delay).await;
                (only(": overloaded\n\n"), Some(source))
            }
            Err(problem) => (only(problem_event(&problem)), None),
        })
    });

    let mut response = response::streamed(StatusCode::OK, EVENT_STREAM, first.chain(later.flatten()).boxed());
    // nginx would hold back the events, and even the status, until they fill its buffer.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

impl EventSource {
    /// Returns the events of the next page. After an error, the next call reads the same page.
    async fn poll(&mut self, wait: Duration) -> Result<BoxStream<'static, Bytes>, HttpProblem> {
        self.executor.state.page_rows = self.page_rows;
        loop {
            let table = self.current_table()?;
            if !Arc::ptr_eq(&table, &self.table) {
                self.selection = selection(&table, &self.key, self.prefix.as_deref())?;
                self.table = Arc::clone(&table);
            }
            let page = rows_of(self.executor.execute(self.statement(wait)).await?)?;
            // The statement may have been planned after a column was added, whose values the token would then skip. A
            // token for `now` skips no values, and a later one would miss changes.
            let current = self.current_table()?;
            if !Arc::ptr_eq(&current, &table)
                && current.columns != table.columns
                && self.since.as_deref() != Some("now")
            {
                return Ok(only(": the columns have changed\n\n"));
            }

            let rows = page.cells.count() / page.columns.len();
            let encoded = self.encode(table, page).await;
            if !self.executor.shorten_pages(rows, &encoded) {
                let (events, token) = encoded?;
                self.since = Some(token);
                return Ok(events);
            }
        }
    }

    /// Returns the events and the token of a page, which is encoded only if no other stream has done so.
    async fn encode(
        &self,
        table: Arc<TableDef>,
        mut page: QueryRows,
    ) -> Result<(BoxStream<'static, Bytes>, String), HttpProblem> {
        let encoding = page.encoding.take().unwrap_or_default();
        let mut shared = encoding.0.lock().await;
        // The selected columns depend on nothing but the table.
        if let Some(encoded) = shared.as_deref().and_then(|any| any.downcast_ref::<EncodedPage>())
            && Arc::ptr_eq(&encoded.table, &table)
        {
            let own = BodyBuffer::new(&self.executor.session.entrance.services);
            return Ok((encoded.events.share(Some(own))?, encoded.token.clone()));
        }

        let encoded = self.executor.encode(page.into(), move |page, mut events| {
            let token = page.rows.last().and_then(|row| row.last()).map_or("", text_of).to_owned();
            write_page(&mut events, &table, &page.rows, &token)?;
            Ok(Arc::new(EncodedPage { table, events: Arc::new(events), token }))
        });
        let encoded = encoded.await?;
        *shared = Some(encoded.clone());
        Ok((encoded.events.share(None)?, encoded.token.clone()))
    }

    fn statement(&self, wait: Duration) -> BoundStatement {
        let mut statement = BoundStatement::default();
        statement.values.extend_from_slice(&self.selection.values);
        statement.push(&self.selection.text);
        statement.push(&format!(" USING WAIT {}s", wait.as_secs()));
        match self.since.as_deref() {
            None => {}
            Some("now") => statement.push(" AND SINCE NOW"),
            Some(token) => statement.bind(" AND SINCE", token.to_owned()),
        }
        statement
    }

    fn current_table(&self) -> Result<Arc<TableDef>, QueryError> {
        let TableDef { keyspace, name, lineage, .. } = &*self.table;
        let table = user_table(&self.executor.session.entrance.services.view().schema, keyspace, name).ok();
        let dropped = || QueryError::new(ErrorCode::Invalid, format!("table {keyspace}.{name} was dropped"));
        table.filter(|table| table.lineage == *lineage).ok_or_else(dropped)
    }
}

/// Returns a `WATCH` without options.
fn selection(table: &TableDef, key: &[Bytes], prefix: Option<&str>) -> Result<BoundStatement, HttpProblem> {
    let mut statement = BoundStatement::read("WATCH", table, key);
    if let Some(prefix) = prefix {
        statement.prefix(table, key, prefix)?;
    }
    Ok(statement)
}

fn only(event: impl Into<Bytes>) -> BoxStream<'static, Bytes> {
    stream::iter([event.into()]).boxed()
}

fn change_of(row: &[ReplyCell]) -> Option<WatchChange> {
    WatchChange::from_name(text_of(&row[0]))
}

/// Writes the events of a page. Each row has the kind of its change, then the columns of a read.
fn write_page(
    out: &mut BodyBuffer,
    table: &TableDef,
    rows: &[Vec<ReplyCell>],
    token: &str,
) -> Result<(), QueryError> {
    let width = 1 + table.primary_key().len();
    let is_same_event = |a: &Vec<ReplyCell>, b: &Vec<ReplyCell>| match change_of(a) {
        Some(WatchChange::ClearFrom | WatchChange::ClearAfter) => true,
        Some(WatchChange::Row) => a[..width] == b[..width],
        _ => false,
    };

    let mut rows_left = rows.len();
    for event in rows.chunk_by(is_same_event) {
        out.push(r#"data: {"change":"#)?;
        write_change(out, table, event)?;
        out.push("}\n")?;

        // The token covers the whole page, so only its last change and its end may have it.
        rows_left -= event.len();
        if rows_left <= 1 {
            out.push(format!("id: {token}\n"))?;
        }
        out.push("\n")?;
    }
    Ok(())
}

/// Writes the name of a change, and its further members.
fn write_change(out: &mut BodyBuffer, table: &TableDef, rows: &[Vec<ReplyCell>]) -> Result<(), QueryError> {
    match change_of(&rows[0]) {
        Some(change @ (WatchChange::Row | WatchChange::Delete)) => {
            let mut state = KeyState::new(table, rows.iter().map(|row| &row[1..]));
            if change == WatchChange::Delete {
                state.clear();
            }
            out.push(if state.values.is_empty() { r#""delete","# } else { r#""row","# })?;
            state.write_members(out)
        }
        Some(WatchChange::ClearFrom | WatchChange::ClearAfter) => {
            let clustering = 1 + table.partition_key().len()..1 + table.primary_key().len();
            out.push(r#""clear","partition":"#)?;
            write_array(out, &rows[0][1..clustering.start])?;

            for bound in rows {
                let values = &bound[clustering.clone()];
                let length = values.iter().take_while(|cell| **cell != ReplyCell::Null).count();
                if length > 0 {
                    out.push(format!(r#","{}":"#, text_of(&bound[0]).trim_start_matches("clear_")))?;
                    write_array(out, &values[..length])?;
                }
            }
            Ok(())
        }
        _ => out.push(format!(r#""{}""#, text_of(&rows[0][0]))),
    }
}

fn problem_event(problem: &HttpProblem) -> Bytes {
    format!("event: problem\ndata: {}\n\n", problem.to_json()).into()
}
