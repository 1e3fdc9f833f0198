//! Statements on the table with collections, and interpretation of the replies.
//!
//! Its columns are the set `s`, the list `l`, the map `m`, the user type `u`, and the texts `a` and `b`.

use super::{COLLECTIONS_TABLE, KEYSPACE};
use crate::oracle::{ElementAddress, ElementCondition, ElementEffect, ElementResult, ElementRow};
use crate::table_options::SimCollections;
use dunlin_check::oracle::{KeyId, WriteId, write_of};
use dunlin_cql::ReplyCell;

/// Number of rows in the table.
pub(super) const ROWS: KeyId = 6;
/// Number of keys of the map. A write uses its id modulo this number.
pub(super) const MAP_KEYS: WriteId = 5;
/// Value columns, in the order in which they are selected.
const COLUMNS: [char; 6] = ['s', 'l', 'm', 'u', 'a', 'b'];

/// Returns the statements that create the table and its user type.
pub(super) fn schema(table: SimCollections, conflicts: &str) -> [String; 2] {
    let (key, grace) = (if table.partition_rows == 1 { "(k, c)" } else { "k, c" }, table.gc_grace_s());
    [
        format!("CREATE TYPE IF NOT EXISTS {KEYSPACE}.pair (p0 text, p1 text);"),
        format!(
            "CREATE TABLE IF NOT EXISTS {KEYSPACE}.{COLLECTIONS_TABLE} (k text, c text, s set<text>, l list<text>, \
             m map<text, text>, u pair, a text, b text, PRIMARY KEY ({key})) \
             WITH conflicts = '{conflicts}' AND gc_grace_seconds = {grace};"
        ),
    ]
}

/// Returns the type change selected by `number`. None affects the fields that the clients write.
pub(super) fn type_change(number: u64) -> String {
    match number % 4 {
        0 => format!("CREATE TYPE IF NOT EXISTS {KEYSPACE}.nested (p frozen<pair>);"),
        1 => format!("DROP TYPE IF EXISTS {KEYSPACE}.nested;"),
        _ => format!("ALTER TYPE {KEYSPACE}.pair ADD IF NOT EXISTS p{number} text;"),
    }
}

/// Returns the literal that a write stores. Values sort as the ids do.
fn literal(write: WriteId) -> String {
    format!("'w{write:05}'")
}

/// Returns the relation that selects the partition of a row.
pub(super) fn partition_relation(table: SimCollections, row: KeyId) -> String {
    format!("k = '{}'", row / table.partition_rows)
}

/// Returns the relations that select a row.
pub(super) fn row_relations(table: SimCollections, row: KeyId) -> String {
    format!("{} AND c = '{row}'", partition_relation(table, row))
}

/// Returns the statement of the write `id`. Where CQL has two forms of a change, `id` selects one.
pub(super) fn write(id: WriteId, change: ElementEffect, relations: &str, using: &str) -> String {
    let (table, value) = (format!("{KEYSPACE}.{COLLECTIONS_TABLE} {using}"), literal(id));
    let update = |assignment: String| format!("UPDATE {table} SET {assignment} WHERE {relations};");
    let delete = |selection: String| format!("DELETE {selection} FROM {table} WHERE {relations};");
    let whole = |ElementAddress { column, path }| match column {
        's' => format!("{{{}}}", literal(path)),
        'l' => format!("[{}]", literal(path)),
        'm' => format!("{{'p{path}': {value}}}"),
        'u' => format!("{{p{path}: {value}}}"),
        _ => value.clone(),
    };
    let is_even = id.is_multiple_of(2);
    match change {
        ElementEffect::Put(at @ ElementAddress { column, path }) => update(match column {
            'u' => format!("u.p{path} = {value}"),
            'm' if is_even => format!("m['p{path}'] = {value}"),
            'l' if is_even => format!("l = {} + l", whole(at)),
            's' | 'l' | 'm' => format!("{column} = {column} + {}", whole(at)),
            _ => format!("{column} = {value}"),
        }),
        ElementEffect::Assign(at) => update(format!("{} = {}", at.column, whole(at))),
        ElementEffect::Remove(at) | ElementEffect::RemoveIfRead(at) => match at.column {
            'u' => delete(format!("u.p{}", at.path)),
            'm' if is_even => delete(format!("m['p{}']", at.path)),
            'm' => update(format!("m = m - {{'p{}'}}", at.path)),
            column @ ('s' | 'l') => update(format!("{column} = {column} - {}", whole(at))),
            column => delete(column.into()),
        },
        ElementEffect::DeleteColumn(column) if is_even => update(format!("{column} = null")),
        ElementEffect::DeleteColumn(column) => delete(column.into()),
        ElementEffect::DeleteRow => delete(String::new()),
    }
}

/// Returns a query without its `USING` clause. Only predicates on `a` and `b` may have several values.
pub(super) fn select(key: Option<String>, filter: &[ElementCondition], counts: bool) -> String {
    let relation = |ElementCondition { column, values }: &ElementCondition| {
        let (id, first, last) = (values.start(), literal(*values.start()), literal(*values.end()));
        match column {
            'a' | 'b' if first == last => format!("{column} = {first}"),
            'a' | 'b' => format!("{column} >= {first} AND {column} <= {last}"),
            'm' if id % 3 == 1 => format!("m['p{}'] = {first}", id % MAP_KEYS),
            'm' if id % 3 == 2 => format!("m CONTAINS KEY 'p{}' AND m CONTAINS {first}", id % MAP_KEYS),
            _ => format!("{column} CONTAINS {first}"),
        }
    };
    // JSON is the same text in both protocols.
    let items = if counts { "count(*)" } else { "c, toJson(s), toJson(l), toJson(m), toJson(u), a, b" };
    let relations = key.into_iter().chain(filter.iter().map(relation)).collect::<Vec<_>>().join(" AND ");
    let keyword = if relations.is_empty() { "" } else { " WHERE " };
    format!("SELECT {items} FROM {KEYSPACE}.{COLLECTIONS_TABLE}{keyword}{relations} ALLOW FILTERING")
}

/// Interprets the rows of a [`select`]. Returns `None` if they have a value that no client writes.
pub(super) fn result(rows: &[Vec<ReplyCell>], counts: bool) -> Option<ElementResult> {
    match rows {
        [cells] if counts => cells.first()?.to_text()?.parse().ok().map(ElementResult::Count),
        _ if counts => None,
        _ => rows.iter().map(|cells| parse_row(cells)).collect::<Option<_>>().map(ElementResult::Rows),
    }
}

fn parse_row(cells: &[ReplyCell]) -> Option<ElementRow> {
    let (key, values) = cells.split_first()?;
    let mut elements = Vec::new();
    for (column, cell) in COLUMNS.into_iter().zip(values) {
        let text = cell.to_text().unwrap_or_default();
        let parts = text.split(|letter: char| !letter.is_alphanumeric());
        for value in parts.filter(|part| !matches!(*part, "" | "null") && !part.starts_with('p')) {
            elements.push((column, write_of(value)?));
        }
    }
    Some(ElementRow { row: key.to_text()?.parse().ok()?, elements })
}
