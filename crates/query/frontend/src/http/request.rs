//! The parts of a request: its parameters and headers, and the table and key in its path.

use super::accept;
use super::problem::HttpProblem;
use super::response::JSON;
use bytes::Bytes;
use dunlin_cql::limits::{PAGE_ROWS_DEFAULT, PAGE_ROWS_MAX};
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_planner::value::document::escape_name;
use dunlin_planner::{SessionState, user_table};
use dunlin_query::ClientServices;
use dunlin_query::statement::hashed_id;
use dunlin_types::TableDef;
use dunlin_types::display::listed;
use dunlin_types::schema::ColumnDef;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::iter::successors;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use uuid::Uuid;

/// Headers that restrict a write. A request that ignored one could overwrite what its client meant to keep.
const WRITE_HEADERS: [&str; 3] = ["Dunlin-Context", "If-Match", "If-None-Match"];

/// Parameters of a listing.
pub(super) const LISTING_PARAMETERS: [&str; 6] = ["prefix", "start", "reverse", "keys_only", "limit", "page"];

/// Maximum number of entity tags in `If-Match`. A write may take a round of Paxos for each.
const TAGS_MAX: usize = 16;

/// A request to `/v1/KEYSPACE/TABLE`, or below it.
pub(super) struct TableRequest {
    pub table: Arc<TableDef>,
    /// Time of the last change to the schema that has this table.
    pub schema_time: u64,
    /// Values of the first columns of the primary key.
    pub key: Vec<Bytes>,
    /// JSON pointer to a member of a document; empty for a whole key.
    pub member: String,
    pub body: Bytes,
    options: RequestOptions,
}

/// The parameters and headers of any request.
pub(super) struct RequestOptions {
    pub headers: HeaderMap,
    parameters: BTreeMap<String, String>,
}

impl Deref for TableRequest {
    type Target = RequestOptions;

    fn deref(&self) -> &RequestOptions {
        &self.options
    }
}

impl TableRequest {
    /// Finds the table, and decodes the key and the parameters.
    pub fn parse(services: &ClientServices, head: Parts, body: Bytes) -> Result<TableRequest, HttpProblem> {
        let mut segments = head.uri.path().strip_prefix("/v1/").unwrap_or_default().splitn(3, '/');
        let (Some(keyspace), Some(table)) = (segments.next(), segments.next()) else {
            return Err(HttpProblem::invalid(
                "the path must be /v1/KEYSPACE/TABLE/KEY, such as /v1/dunlin/kv/cart, or else /v1/statement or \
                 /health; see /v1/openapi.json",
            ));
        };
        let view = services.view();
        let table = user_table(&view.schema, &decode(keyspace)?, &decode(table)?)
            .map_err(|error| services.planning_error(error.into()))?;
        let options = RequestOptions::parse(&head.uri, head.headers)?;

        let columns = table.primary_key();
        // The last column takes the rest of the path, unless that names a member.
        let texts_max = if table.members_column().is_some() { usize::MAX } else { columns.len() };
        let mut texts: Vec<&str> = segments.next().map_or_default(|key| key.splitn(texts_max, '/').collect());
        // Except in a listing, a final slash is an empty key, so that a script with an unset variable names no other rows.
        let lists =
            options.parameters.keys().any(|name| name == "watch" || LISTING_PARAMETERS.contains(&&**name));
        if lists && head.method.is_safe() {
            texts.pop_if(|last| last.is_empty());
        }
        let mut member = String::new();
        for name in texts.iter().skip(columns.len()) {
            member.extend(["/", &escape_name(&decode(name)?)]);
        }
        let mut key = Vec::with_capacity(columns.len());
        for (column, text) in columns.iter().zip(texts) {
            key.push(parse_value(column, &decode(text)?)?);
        }

        let schema_time = view.schema.version().0.0;
        Ok(TableRequest { table, schema_time, key, member, body, options })
    }

    /// Returns whether the path has the whole primary key.
    pub fn names_row(&self) -> bool {
        self.key.len() == self.table.primary_key().len()
    }

    /// Fails if there is a prefix, but the path does not name a partition.
    pub fn check_prefix_is_slice(&self) -> Result<(), HttpProblem> {
        if self.parameters.contains_key("prefix") && self.key.len() < self.table.partition_key().len() {
            return Err(HttpProblem::invalid(
                "a prefix can be watched or deleted only within a partition: use a table with PRIMARY KEY (bucket, name), \
                 and put the bucket in the path",
            ));
        }
        Ok(())
    }
}

impl RequestOptions {
    /// Decodes the parameters.
    pub fn parse(uri: &Uri, headers: HeaderMap) -> Result<RequestOptions, HttpProblem> {
        Ok(RequestOptions { headers, parameters: parse_query(uri.query().unwrap_or_default())? })
    }

    /// Fails if there is a parameter besides `consistency`, `strict` and `allowed`.
    pub fn check_parameters(&self, allowed: &[&str]) -> Result<(), HttpProblem> {
        let known = || ["consistency", "strict"].iter().chain(allowed);
        let is_known = |name: &str| known().any(|known| *known == name);
        let Some(name) = self.parameters.keys().find(|name| !is_known(name)) else { return Ok(()) };
        let known = listed(known());
        Err(HttpProblem::invalid(format!(
            "parameter {name:?} does not apply to this request, which takes {known}"
        )))
    }

    /// Fails if a write of several keys, or a statement, has a context or a condition.
    pub fn check_unconditional(&self) -> Result<(), HttpProblem> {
        match WRITE_HEADERS.iter().find(|name| self.has(name)) {
            Some(name) => Err(HttpProblem::invalid(format!("{name} applies only to a request for one key"))),
            None => Ok(()),
        }
    }

    /// Fails with status 406 if `Accept` excludes JSON, which is the only form of `what`.
    pub fn check_accepts_json(&self, what: &str) -> Result<(), HttpProblem> {
        if accept::allows(&self.headers, JSON) { Ok(()) } else { Err(accept::not_acceptable(what)) }
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    /// Parses a parameter, if it is given.
    pub fn parsed<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, HttpProblem> {
        let parsed = self.parameter(name).map(str::parse).transpose();
        parsed.map_err(|error| HttpProblem::invalid(format!("invalid parameter {name}: {error}")))
    }

    /// Returns whether a parameter is true, or is given without a value.
    pub fn flag(&self, name: &str) -> Result<bool, HttpProblem> {
        match self.parameter(name).map(str::to_ascii_lowercase).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("" | "true" | "1") => Ok(true),
            Some(_) => Err(HttpProblem::invalid(format!("parameter {name} must be true or false"))),
        }
    }

    /// Returns the consistency levels as the settings of a session.
    pub fn levels(&self) -> Result<SessionState, HttpProblem> {
        let defaults = SessionState::default();
        Ok(SessionState {
            consistency: self.parsed("consistency")?.unwrap_or(defaults.consistency),
            serial: self.parsed("serial_consistency")?.unwrap_or(defaults.serial),
            is_strict: self.parsed("strict")?.unwrap_or(defaults.is_strict),
            ..defaults
        })
    }

    /// Returns the lines of a header. A request has few, so comparing their names costs less than parsing and hashing `name`.
    fn lines(&self, name: &str) -> impl Iterator<Item = &HeaderValue> {
        self.headers
            .iter()
            .filter(move |(known, _)| known.as_str().eq_ignore_ascii_case(name))
            .map(|(_, line)| line)
    }

    /// Returns whether the request has a header.
    pub fn has(&self, name: &str) -> bool {
        self.lines(name).next().is_some()
    }

    /// Returns a header. Fails if it is repeated or is not ASCII.
    pub fn header(&self, name: &str) -> Result<Option<&str>, HttpProblem> {
        let mut values = self.lines(name);
        match (values.next().map(|value| value.to_str()).transpose(), values.next()) {
            (Ok(text), None) => Ok(text),
            _ => Err(HttpProblem::invalid(format!("header {name} must be given once, and in ASCII"))),
        }
    }

    /// Returns the items of a comma-separated header, from all its lines. A line that is not ASCII is the item `?`.
    pub fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        let lines = self.lines(name).map(|line| line.to_str().unwrap_or("?"));
        lines.flat_map(|line| line.split(',')).map(str::trim)
    }

    /// Returns the entity tags in `If-Match` or `If-None-Match`, if the request has that header. Fails if `*` is not
    /// alone, or `If-Match` has more than [`TAGS_MAX`].
    pub fn tags(&self, name: &str) -> Result<Option<EntityTags>, HttpProblem> {
        if !self.has(name) {
            return Ok(None);
        }
        let tags: Vec<&str> = self.list(name).filter(|tag| !tag.is_empty()).collect();
        if tags == ["*"] {
            return Ok(Some(EntityTags::Any));
        }
        if tags.contains(&"*") || (name == "If-Match" && tags.len() > TAGS_MAX) {
            return Err(HttpProblem::invalid(format!("{name} takes either *, or at most {TAGS_MAX} ETags")));
        }
        // A proxy that compresses a response makes its tag weak. It still names exactly one version of the key.
        let tags = tags.into_iter().map(|tag| tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"'));
        // `If-Match` tests the version of the key, in whichever form that was read.
        let contexts =
            tags.map(|tag| tag.split_once('.').filter(|_| name == "If-Match").map_or(tag, |parts| parts.0));
        Ok(Some(EntityTags::Contexts(contexts.map(str::to_owned).collect())))
    }

    /// Returns the request id: `Idempotency-Key`, or its hash if it is not a UUID.
    pub fn request_id(&self) -> Result<Option<Uuid>, HttpProblem> {
        let Some(key) = self.header("Idempotency-Key")? else { return Ok(None) };
        let key = key.trim_matches('"');
        if key.is_empty() {
            return Err(HttpProblem::invalid("Idempotency-Key is empty: give each write a new UUID"));
        }
        Ok(Some(Uuid::parse_str(key).unwrap_or_else(|_| hashed_id(blake3::hash(key.as_bytes())))))
    }
}

/// Returns the size of a page in rows, given the `limit` of a request.
pub(super) fn page_rows(limit: Option<u32>) -> Result<u32, HttpProblem> {
    Some(limit.unwrap_or(PAGE_ROWS_DEFAULT))
        .filter(|rows| (1..=PAGE_ROWS_MAX).contains(rows))
        .ok_or_else(|| HttpProblem::invalid(format!("limit must be between 1 and {PAGE_ROWS_MAX}")))
}

/// Returns a request id for each statement of a request, beginning with its own; none if it has none.
pub(super) fn statement_ids(request_id: Option<Uuid>) -> impl Iterator<Item = Uuid> {
    successors(request_id, |id| Some(hashed_id(blake3::hash(id.as_bytes()))))
}

/// The versions of a key that a condition names (RFC 9110, 13.1).
pub(super) enum EntityTags {
    Any,
    Contexts(Vec<String>),
}

impl EntityTags {
    /// Returns whether they include the version of an existing key that was read with this context.
    pub fn include(&self, context: &str) -> bool {
        match self {
            EntityTags::Any => true,
            EntityTags::Contexts(contexts) => contexts.iter().any(|known| known == context),
        }
    }
}

/// Parses the text of a column's value.
pub(super) fn parse_value(column: &ColumnDef, text: &str) -> Result<Bytes, HttpProblem> {
    parse_cell(&column.ty, text)
        .map_err(|error| HttpProblem::invalid(format!("column {}: {error}", column.name)))
}

/// Parses a query string. Unlike the form parsers of libraries, it does not replace invalid UTF-8, which would make
/// different prefixes equal.
fn parse_query(query: &str) -> Result<BTreeMap<String, String>, HttpProblem> {
    let mut parameters = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if parameters.insert(decode(name)?.into(), decode(&value.replace('+', " "))?.into()).is_some() {
            return Err(HttpProblem::invalid(format!("parameter {name:?} is given twice")));
        }
    }
    Ok(parameters)
}

fn decode(text: &str) -> Result<Cow<'_, str>, HttpProblem> {
    if !text.contains('%') {
        return Ok(text.into());
    }
    let message =
        "the URL is not percent-encoded UTF-8; a blob in a key is written as 0x and hexadecimal digits";
    percent_decode_str(text).decode_utf8().map_err(|_| HttpProblem::invalid(message))
}
