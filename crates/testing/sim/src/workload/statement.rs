//! Statement text for the workload, and interpretation of the replies.

use super::rows::{SimRow, parse_id};
use super::{
    ALTERED_TABLE, BATCHES_TABLE, CARTS_TABLE, CELLS_TABLE, KEYSPACE, PIPELINE_TABLE, REINSERTED_TABLE,
    SIDE_TABLE, TABLE, element_text, index_text,
};
use crate::native::{PASSWORD, ROLE};
use crate::options::{Protocols, SimOptions};
use crate::replies::used_fallbacks;
use crate::table_options::{PlacedTable, REGISTERS_TABLE, SimConditions};
use crate::values::unpadded;
use dunlin_check::oracle::{KeyId, ReplicationFactors, WriteId, WriteOutcome};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::schema::SortOrder;
use dunlin_types::time::Nanos;
use dunlin_types::{Consistency, ErrorCode};
use std::collections::BTreeMap;

/// Options of a workload statement's `USING` clause.
#[derive(Clone, Debug)]
pub(super) struct UsingClause<'a> {
    pub level: Consistency,
    pub timeout_ms: u64,
    pub context: Option<&'a str>,
    pub after: Option<&'a str>,
    pub timestamp: Option<u64>,
    pub is_strict: bool,
    pub buffered: bool,
    pub ttl_s: Option<u64>,
    pub request: Option<&'a str>,
}

impl UsingClause<'_> {
    /// Creates a clause with only a consistency level and a timeout.
    pub fn plain(level: Consistency, timeout_ms: u64) -> UsingClause<'static> {
        UsingClause {
            level,
            timeout_ms,
            context: None,
            after: None,
            timestamp: None,
            is_strict: false,
            buffered: false,
            ttl_s: None,
            request: None,
        }
    }

    pub fn text(&self) -> String {
        let mut text = format!("USING CONSISTENCY {} AND TIMEOUT {}ms", self.level, self.timeout_ms);
        if let Some(token) = self.context {
            text += &format!(" AND CONTEXT '{token}'");
        }
        if let Some(token) = self.after {
            text += &format!(" AND AFTER '{token}'");
        }
        if let Some(at) = self.timestamp {
            text += &format!(" AND TIMESTAMP {at}");
        }
        if self.is_strict {
            text += " AND STRICT";
        }
        if self.buffered {
            text += " AND DURABILITY buffered";
        }
        if let Some(seconds) = self.ttl_s {
            text += &format!(" AND TTL {seconds}");
        }
        if let Some(id) = self.request {
            text += &format!(" AND REQUEST '{id}'");
        }
        text
    }
}

fn replication([first, second]: ReplicationFactors) -> String {
    match second {
        0 => format!("{{'class': 'SimpleStrategy', 'replication_factor': {first}}}"),
        _ => format!("{{'class': 'NetworkTopologyStrategy', 'dc1': {first}, 'dc2': {second}}}"),
    }
}

/// Returns the statements that create the workload's keyspace and tables.
pub(super) fn schema(options: &SimOptions, conflicts: &str) -> Vec<String> {
    let SimOptions { replicas: copies, gc_grace_s, sloppy, .. } = options;
    let extra_column = if options.has_rows() { ", w int" } else { "" };
    let table = |name: &str, columns: &str| {
        format!(
            "CREATE TABLE IF NOT EXISTS {KEYSPACE}.{name} (k text PRIMARY KEY, {columns}) \
             WITH conflicts = '{conflicts}' AND gc_grace_seconds = {gc_grace_s};"
        )
    };
    let clustered = |name: &str, columns: &str, options: String| {
        format!(
            "CREATE TABLE IF NOT EXISTS {KEYSPACE}.{name} (k text, c text, {columns}, PRIMARY KEY (k, c)) WITH {options};"
        )
    };
    let (grace, mode) = (format!("gc_grace_seconds = {gc_grace_s}"), format!("conflicts = '{conflicts}'"));
    let mut main = match options.table.clustering {
        None => table(TABLE, &format!("v text{extra_column}")),
        Some(clustering) => {
            let order = if clustering.order == SortOrder::Ascending { "ASC" } else { "DESC" };
            let columns = format!("v text, s text STATIC{extra_column}");
            clustered(TABLE, &columns, format!("CLUSTERING ORDER BY (c {order}) AND {mode} AND {grace}"))
        }
    };
    if options.planted.is_none() && options.seed % 4 == 2 {
        main.insert_str(main.len() - 1, &time_windows(1 + options.seed % 3));
    }
    let mut statements = vec![format!(
        "CREATE KEYSPACE IF NOT EXISTS {KEYSPACE} WITH replication = {} AND sloppy_quorum = {sloppy};",
        replication(*copies)
    )];
    if options.merging.is_some_and(|tables| tables.is_alone) {
        statements.insert(0, "DROP KEYSPACE IF EXISTS dunlin;".to_owned());
    }
    statements.extend(options.has_main_table().then_some(main));
    statements.extend(options.checks_liveness.then(|| table(CARTS_TABLE, "v text")));
    statements.extend(options.placed_tables().map(|table| placed_schema(table, *gc_grace_s)));
    if !options.is_short() {
        statements.push(table(PIPELINE_TABLE, "a text, b text"));
        statements.extend(options.has_rows().then(|| table(CELLS_TABLE, &(CELLS.join(" text, ") + " text"))));
    }
    // The default grace period outlasts the run; a logged batch that is older would not be replayed.
    statements.extend(options.table.atomic_batches.then(|| clustered(BATCHES_TABLE, "v text", mode)));
    let latest = format!("conflicts = 'last_write_wins' AND {grace}");
    statements
        .extend(options.table.reinserts.then(|| clustered(REINSERTED_TABLE, "old text, new text", latest)));
    statements.extend(options.table.alters.then(|| table(ALTERED_TABLE, "v text")));
    statements
        .extend(options.collections.into_iter().flat_map(|table| element_text::schema(table, conflicts)));
    statements.extend(
        options.conditions.into_iter().flat_map(|table| serial_schema(table, conflicts, *gc_grace_s)),
    );
    if options.searches_vectors() {
        statements.extend(index_text::vector_schema(conflicts));
    }
    if options.indexes.is_some_and(|indexes| indexes.is_initial) {
        let indexes = index_text::indexes(options).into_iter().zip(options.seed % 8..);
        statements.extend(indexes.map(|(index, form)| index.create(form)));
    }
    statements
}

/// Returns the statement that creates a table whose every cell is checked.
fn placed_schema(table: PlacedTable, gc_grace_s: u64) -> String {
    let columns = match table {
        PlacedTable::Places => "a text, b text, m map<int, text>",
        PlacedTable::Documents => "\"$members\" map<text, text>",
        PlacedTable::Counts => "n counter",
    };
    format!(
        "CREATE TABLE IF NOT EXISTS {KEYSPACE}.{} (k text PRIMARY KEY, {columns}) \
         WITH conflicts = 'siblings' AND gc_grace_seconds = {gc_grace_s};",
        table.name()
    )
}

/// Returns a further table option that selects time windows of a length.
pub(super) fn time_windows(seconds: u64) -> String {
    let window = format!("'compaction_window_unit': 'SECONDS', 'compaction_window_size': {seconds}");
    format!(" AND compaction = {{'class': 'TimeWindowCompactionStrategy', {window}}}")
}

/// Returns the statements that create the tables of registers and counters.
fn serial_schema(table: SimConditions, conflicts: &str, gc_grace_s: u64) -> Vec<String> {
    let (key, statics) = if table.is_clustered {
        ("c text, PRIMARY KEY (k, c)", ", s text STATIC")
    } else {
        ("PRIMARY KEY (k)", "")
    };
    let create = |name: &str, columns: &str, options: &str| {
        format!(
            "CREATE TABLE IF NOT EXISTS {KEYSPACE}.{name} (k text, {columns}, {key}) \
             WITH gc_grace_seconds = {gc_grace_s}{options};"
        )
    };
    let create = |name| match name {
        REGISTERS_TABLE => {
            create(name, &format!("v text{statics}"), &format!(" AND conflicts = '{conflicts}'"))
        }
        _ => create(name, "n counter", ""),
    };
    table.names().map(create).collect()
}

/// Value columns of the table whose rows are written one cell at a time.
pub(super) const CELLS: [&str; 3] = ["a", "b", "c"];

/// Returns the only value that is ever written to a given cell.
pub(super) fn cell_value(row: usize, cell: &str) -> String {
    format!("{cell}{row}")
}

pub(super) fn set_cell(row: usize, cell: &str, using: &UsingClause<'_>) -> String {
    let (using, value) = (using.text(), cell_value(row, cell));
    format!("UPDATE {KEYSPACE}.{CELLS_TABLE} {using} SET {cell} = '{value}' WHERE k = 'r{row}';")
}

pub(super) fn select_cells(row: usize, using: &UsingClause<'_>) -> String {
    format!("SELECT {} FROM {KEYSPACE}.{CELLS_TABLE} WHERE k = 'r{row}' {};", CELLS.join(", "), using.text())
}

/// Returns the statements that create the drivers' role, if the run uses authentication.
pub(super) fn roles(options: &SimOptions) -> Vec<String> {
    if options.clients_use != Protocols::BothWithLogins {
        return Vec::new();
    }
    vec![
        format!("CREATE ROLE IF NOT EXISTS {ROLE} WITH PASSWORD = '{PASSWORD}' AND LOGIN = true;"),
        format!("GRANT ALL PERMISSIONS ON KEYSPACE {KEYSPACE} TO {ROLE};"),
    ]
}

/// Returns the statement that sets the workload keyspace's replica counts.
pub(super) fn replicate(copies: ReplicationFactors) -> String {
    format!("ALTER KEYSPACE {KEYSPACE} WITH replication = {};", replication(copies))
}

/// Returns the statements of the schema change selected by `number`.
pub(super) fn schema_change(number: u64) -> Vec<String> {
    match number {
        0 => vec![format!("ALTER TABLE {KEYSPACE}.{TABLE} WITH comment = 'changed';")],
        1 => vec![
            format!("CREATE TABLE IF NOT EXISTS {KEYSPACE}.{SIDE_TABLE} (k text PRIMARY KEY, v text);"),
            format!("INSERT INTO {KEYSPACE}.{SIDE_TABLE} (k, v) VALUES ('a', 'b') USING CONSISTENCY ONE;"),
            format!("TRUNCATE TABLE {KEYSPACE}.{SIDE_TABLE};"),
        ],
        _ => vec![format!("DROP TABLE IF EXISTS {KEYSPACE}.{SIDE_TABLE};")],
    }
}

/// Returns three conflicting `CREATE TABLE` statements for the same table.
pub(super) fn race(number: u32) -> [String; 3] {
    ["text", "bigint", "boolean"]
        .map(|kind| format!("CREATE TABLE {KEYSPACE}.race{number} (k text PRIMARY KEY, v {kind});"))
}

/// Wraps several writes in a batch statement.
pub(super) fn batch(statements: &[String], is_logged: bool) -> String {
    format!("BEGIN {}BATCH {} APPLY BATCH;", if is_logged { "" } else { "UNLOGGED " }, statements.join(" "))
}

/// Returns the statement with its timeout raised to the longest one that clients use.
pub(super) fn with_longest_timeout(text: &str) -> String {
    let short = super::TIMEOUTS_MS.iter().map(|ms| format!("TIMEOUT {ms}ms"));
    let longest = super::TIMEOUTS_MS.iter().max().copied().unwrap_or_default();
    short.fold(text.to_owned(), |text, short| text.replace(&short, &format!("TIMEOUT {longest}ms")))
}

/// Returns the request id under which a write is retried; it is unique within a run.
pub(super) fn request_id(write: WriteId) -> String {
    format!("00000000-0000-4000-8000-{write:012x}")
}

pub(super) fn select(row: &SimRow, with_context: bool, using: &UsingClause<'_>) -> String {
    let items = if with_context { "v, CONTEXT(v)" } else { "v" };
    format!("SELECT {items} FROM {KEYSPACE}.{TABLE} WHERE {} {};", row.relations(), using.text())
}

pub(super) fn scan(using: &UsingClause<'_>) -> String {
    format!("SELECT k, v FROM {KEYSPACE}.{TABLE} {};", using.text())
}

/// Returns a statement that writes `value`. It takes one of up to three forms, chosen by the value's length.
pub(super) fn write(row: &SimRow, value: &str, using: &UsingClause<'_>, options: &SimOptions) -> String {
    let (column, using) = (row.value_column(), using.text());
    let updates = options.has_rows() || (options.table.alters && options.may_write_some_cells());
    let insert = |lists: String| format!("INSERT INTO {KEYSPACE}.{TABLE} {lists} {using};");
    match value.len() % 3 {
        1 if updates => {
            format!("UPDATE {KEYSPACE}.{TABLE} {using} SET {column} = '{value}' WHERE {};", row.relations())
        }
        2 if options.has_rows() && !row.is_static() => {
            insert(row.insertion("v, w", &format!("'{value}', {}", value.len())))
        }
        _ => insert(row.insertion(column, &format!("'{value}'"))),
    }
}

/// Returns a conditional statement that writes `value`, or deletes the row, if the row exists.
pub(super) fn write_if_exists(row: &SimRow, value: Option<&str>, using: &UsingClause<'_>) -> String {
    let (relations, clause) = (format!("{} IF EXISTS", row.relations()), using.text());
    match value {
        Some(value) => format!("UPDATE {KEYSPACE}.{TABLE} {clause} SET v = '{value}' WHERE {relations};"),
        None => delete_where(&relations, using),
    }
}

pub(super) fn delete(row: &SimRow, using: &UsingClause<'_>) -> String {
    if row.is_static() {
        format!("DELETE s FROM {KEYSPACE}.{TABLE} {} WHERE {};", using.text(), row.relations())
    } else {
        delete_where(&row.relations(), using)
    }
}

pub(super) fn delete_where(relations: &str, using: &UsingClause<'_>) -> String {
    format!("DELETE FROM {KEYSPACE}.{TABLE} {} WHERE {relations};", using.text())
}

/// Extracts the values by key from a scan reply. Returns `Ok(None)` if the scan failed or is incomplete, and
/// `Err` if the reply is invalid.
pub(super) fn scan_result(reply: &CqlReply) -> Result<Option<BTreeMap<KeyId, Vec<String>>>, String> {
    let Body::Rows { rows, .. } = &reply.body else { return Ok(None) };
    if reply.field("page").is_some() {
        return Ok(None);
    }
    let mut shown: BTreeMap<KeyId, Vec<String>> = BTreeMap::new();
    let mut last = None;
    for row in rows {
        let (Some(key), Some(value)) = (row[0].to_text(), row[1].to_text()) else {
            return Err("a scan returned a row with a null key or value".to_owned());
        };
        let key =
            parse_id(&key).ok_or_else(|| format!("a scan returned key {key:?}, which no client wrote"))?;
        if last.replace(key) != Some(key) && shown.contains_key(&key) {
            return Err(format!("a scan returned non-adjacent rows for key k{key}"));
        }
        shown.entry(key).or_default().push(unpadded(&value));
    }
    Ok(Some(shown))
}

/// Returns the level that the history records for a request. One that fallbacks answered may have reached no owner.
pub(super) fn level_among_owners(requested: Consistency, reply: Option<&CqlReply>) -> Consistency {
    if reply.is_some_and(used_fallbacks) { Consistency::Any } else { requested }
}

/// Classifies the reply to a write as acknowledged, not applied or unknown.
pub(super) fn write_outcome(reply: &CqlReply, now: Nanos) -> WriteOutcome {
    match &reply.body {
        Body::Ok(_) => WriteOutcome::Acknowledged(now),
        Body::Rows { rows, .. } => match rows.first().and_then(|row| row.first()?.to_text()).as_deref() {
            Some("true") => WriteOutcome::Acknowledged(now),
            Some("false") => WriteOutcome::NotApplied,
            _ => WriteOutcome::Unknown,
        },
        Body::UnknownError { .. } => WriteOutcome::Unknown,
        Body::Error { code, .. } => match (reply.field("applied"), code) {
            (Some("no"), _) => WriteOutcome::NotApplied,
            (None, ErrorCode::Syntax | ErrorCode::Invalid | ErrorCode::BadContext) => {
                WriteOutcome::NotApplied
            }
            _ => WriteOutcome::Unknown,
        },
    }
}

/// Extracts the values, and the context token if requested, from a read reply. Returns `Ok(None)` if the read
/// failed, and `Err` if the reply is invalid.
pub(super) fn read_result(
    reply: &CqlReply,
    with_context: bool,
) -> Result<Option<(Vec<String>, Option<String>)>, String> {
    let Body::Rows { columns, rows, .. } = &reply.body else {
        return match reply.code() {
            Some(_) => Ok(None),
            None => Err(format!("a read returned neither rows nor an error: {reply:?}")),
        };
    };
    let mut values = Vec::with_capacity(rows.len());
    let mut token = reply.field("context").map(str::to_owned);
    for row in rows {
        if row.len() != columns.len() {
            return Err(format!(
                "a read returned a row with {} cells for {} columns",
                row.len(),
                columns.len()
            ));
        }
        let Some(value) = row[0].to_text() else {
            return Err("a read returned a row with a null value".to_owned());
        };
        values.push(unpadded(&value));
        if with_context {
            let cell = row[1].to_text().map(String::from);
            if values.len() > 1 && cell != token {
                return Err("a read returned siblings with different contexts".to_owned());
            }
            token = cell;
        }
    }
    if with_context && token.is_none() {
        return Err("a read did not return the requested context".to_owned());
    }
    Ok(Some((values, token)))
}
