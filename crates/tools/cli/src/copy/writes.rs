//! Builds the text of the statements that write the values of one record.

use super::expiry::{ValueTtl, entry_width};
use super::mapping::{MappedColumns, Mapping};
use super::values::{CellLiteral, RecordValues};
use anyhow::ensure;
use dunlin_client::{ColumnSchema, ColumnType};
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::value::{elements, join_elements, literal_text};
use dunlin_types::ConflictMode;
use dunlin_types::limits::STATEMENT_BYTES_MAX;
use std::fmt::Write as _;
use uuid::Uuid;

/// Bytes of the statement size limit that are reserved for a causal context.
const CONTEXT_BYTES_MAX: usize = 64 << 10;

/// An INSERT, and the UPDATEs of the values that have another TTL. They are sent as a batch, which is one write.
pub struct RecordStatement {
    insert: String,
    /// Each UPDATE up to the end of its USING clause, and the rest of it.
    updates: Vec<(String, String)>,
}

impl RecordStatement {
    /// Returns the length of the text in bytes, without contexts.
    pub fn bytes(&self) -> usize {
        self.insert.len() + self.updates.iter().map(|(start, rest)| start.len() + rest.len()).sum::<usize>()
    }

    /// Returns whether it is a batch, which cannot be part of another.
    pub fn is_batch(&self) -> bool {
        !self.updates.is_empty()
    }

    /// Returns the text of a write without a context.
    pub fn into_text(self) -> String {
        if self.is_batch() { self.text("") } else { self.insert }
    }

    /// Returns the text of a write to a `siblings` table with a causal context.
    pub fn with_context(&self, context: &str) -> String {
        self.text(&format!(" AND CONTEXT '{context}'"))
    }

    fn text(&self, option: &str) -> String {
        let insert = &self.insert;
        if !self.is_batch() {
            return format!("{insert}{option}");
        }
        let updates =
            String::from_iter(self.updates.iter().map(|(start, rest)| format!("{start}{option}{rest};\n")));
        format!("BEGIN UNLOGGED BATCH\n{insert}{option};\n{updates}APPLY BATCH")
    }
}

/// Builds the statements of one COPY.
pub struct StatementWriter {
    /// Start of the INSERT statement of a row, up to its values, by the length of its key.
    row_inserts: Vec<String>,
    /// Start of the INSERT statement of static values.
    static_insert: String,
    /// The last id by which nodes deduplicate retried writes. It starts at a random number.
    request_id: u128,
}

impl StatementWriter {
    /// Creates the writer for a file with this mapping.
    pub fn new(mapping: &Mapping) -> StatementWriter {
        let key = mapping.schema.primary_key();
        let start = |key, group: &MappedColumns| mapping.insert_start(key, group.schemas());
        StatementWriter {
            row_inserts: (0..=key.len()).map(|length| start(&key[..length], &mapping.regulars)).collect(),
            static_insert: start(mapping.schema.partition_key(), &mapping.statics),
            request_id: Uuid::new_v4().as_u128(),
        }
    }

    /// Returns a request id that no other statement has.
    fn next_request(&mut self) -> Uuid {
        self.request_id = self.request_id.wrapping_add(1);
        Uuid::from_u128(self.request_id)
    }

    /// Returns the statement that writes a row or static values.
    ///
    /// # Errors
    ///
    /// Fails if it exceeds the size limit of statements.
    pub fn statement(&mut self, mapping: &Mapping, record: &RecordValues) -> anyhow::Result<RecordStatement> {
        let mut statement = if record.expiry.others.is_empty() {
            let is_static = mapping.schema.is_static_key(record.key.len());
            let start = if is_static { &self.static_insert } else { &self.row_inserts[record.key.len()] };
            let insert = with_values(start.clone(), record.key.iter().chain(&record.values));
            RecordStatement { insert, updates: Vec::new() }
        } else {
            self.split_by_ttl(mapping, record)
        };
        self.push_options(&mut statement.insert, mapping, record.expiry.row);
        let bytes = statement.bytes();
        ensure!(
            bytes + CONTEXT_BYTES_MAX <= STATEMENT_BYTES_MAX,
            "the statement would have {bytes} bytes, which exceeds the statement size limit"
        );
        Ok(statement)
    }

    fn split_by_ttl(&mut self, mapping: &Mapping, record: &RecordValues) -> RecordStatement {
        let (mut inserted, mut values, mut assignments) = (Vec::new(), Vec::new(), Vec::new());
        let mut others = record.expiry.others.iter().peekable();
        for (at, (column, cell)) in
            mapping.group_of(record.key.len()).schemas().zip(&record.values).enumerate()
        {
            match others.next_if(|(other, _)| *other == at).map(|(_, ttl)| ttl) {
                // A null in the INSERT would win over this value, which has the same timestamp.
                Some(ValueTtl::Whole(ttl)) => {
                    assignments.push((*ttl, format!("{column} = {cell}")));
                    continue;
                }
                // In a collection, it removes only the earlier elements.
                Some(ValueTtl::Entries(ttls)) => {
                    assignments.extend(entry_assignments(column, cell, ttls));
                    values.push(CellLiteral { ty: cell.ty.clone(), value: None });
                }
                None => values.push(cell.clone()),
            }
            inserted.push(column);
        }

        let start =
            mapping.insert_start(&mapping.schema.primary_key()[..record.key.len()], inserted.into_iter());
        let condition = record.condition(mapping);
        let updates = assignments.into_iter().map(|(ttl, assignment)| {
            let mut start = format!("UPDATE {}", mapping.schema.name);
            self.push_options(&mut start, mapping, ttl);
            (start, format!(" SET {assignment} WHERE {condition}"))
        });
        RecordStatement {
            updates: updates.collect(),
            insert: with_values(start, record.key.iter().chain(&values)),
        }
    }

    fn push_options(&mut self, statement: &mut String, mapping: &Mapping, ttl: Option<u32>) {
        let mut keyword = "USING";
        // Without a request id, a retried write could become a sibling of a value that has replaced it since.
        if mapping.schema.conflicts == ConflictMode::Siblings {
            let _ = write!(statement, " USING REQUEST '{}'", self.next_request());
            keyword = "AND";
        }
        if let Some(seconds) = ttl {
            let _ = write!(statement, " {keyword} TTL {seconds}");
        }
    }
}

fn with_values<'v>(mut start: String, values: impl Iterator<Item = &'v CellLiteral>) -> String {
    for (index, value) in values.enumerate() {
        let _ = write!(start, "{}{value}", if index == 0 { "(" } else { ", " });
    }
    start.push(')');
    start
}

/// Returns an assignment with its TTL for each field, or for each run of entries with one TTL. That keeps a list's order.
fn entry_assignments(column: &ColumnSchema, cell: &CellLiteral, ttls: &[u32]) -> Vec<(Option<u32>, String)> {
    let ty = &column.ty;
    let elements = cell.value.as_ref().and_then(|value| elements(ty, value)).unwrap_or_default();
    if let ColumnType::User(user) = ty {
        let present =
            user.fields.iter().zip(&elements).filter_map(|(field, value)| Some((field, value.as_ref()?)));
        let fields = present.zip(ttls).map(|((field, value), ttl)| {
            (Some(*ttl), format!("{column}.{} = {}", Quoted(&field.name), literal_text(&field.ty, value)))
        });
        return fields.collect();
    }
    let mut rest = &elements[..];
    let runs = ttls.chunk_by(|a, b| a == b).map(|run| {
        let entries = rest.split_off(..run.len() * entry_width(ty)).unwrap_or_default();
        (Some(run[0]), format!("{column} += {}", literal_text(ty, &join_elements(ty, entries))))
    });
    runs.collect()
}
