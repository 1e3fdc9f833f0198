//! The result rows of a read as keys with their siblings, and as JSON.

use super::response::BodyBuffer;
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_planner::expression::{JsonNumbers, write_json};
use dunlin_query::{QueryError, QueryRows};
use dunlin_types::TableDef;
use dunlin_types::schema::{ColumnDef, ColumnType};
use serde_json::json;

/// The result of a `SELECT` or a `WATCH`, split into rows. See [`QueryRows`].
pub(super) struct ReadResult {
    pub rows: Vec<Vec<ReplyCell>>,
    pub page: Option<String>,
    context: Option<String>,
}

impl From<QueryRows> for ReadResult {
    fn from(QueryRows { columns, cells, page, context, .. }: QueryRows) -> ReadResult {
        ReadResult { rows: cells.into_rows(&columns), page, context }
    }
}

/// A key with its siblings.
pub(super) struct KeyState<'a> {
    table: &'a TableDef,
    pub key: &'a [ReplyCell],
    /// The regular columns of each live sibling.
    pub values: Vec<&'a [ReplyCell]>,
    /// Whether a deletion is concurrent with the values.
    pub is_deleted: bool,
    /// Seconds until a read finds no value; `None` for never, and if it finds none now.
    pub ttl_s: Option<i32>,
    pub context: &'a str,
}

impl<'a> KeyState<'a> {
    /// Combines the result rows of one key, which have the columns of `BoundStatement::read`.
    pub fn new(table: &'a TableDef, rows: impl Iterator<Item = &'a [ReplyCell]>) -> KeyState<'a> {
        let is_document = table.members_column().is_some();
        let mut state =
            KeyState { table, key: &[], values: Vec::new(), is_deleted: false, ttl_s: Some(0), context: "" };
        for row in rows {
            let (key, rest) = row.split_at(table.primary_key().len());
            let (values, functions) = rest.split_at(table.regulars().len());
            state.key = key;
            state.context = text_of(&functions[0]);

            // A row can outlive its only value, which is then as good as deleted. An empty collection is null too.
            // So is a member that one alternative of a document lacks.
            let is_collection =
                |column: &ColumnDef| column.is_multi_cell && !column.ty.is_scalar() && !is_document;
            let lacks_value = values == [ReplyCell::Null] && !is_collection(&table.regulars()[0]);
            if bytes_of(&functions[1]) == [1] || lacks_value {
                state.is_deleted = true;
                continue;
            }
            let ttl_s = functions.get(2).and_then(|cell| bytes_of(cell).try_into().ok());
            state.ttl_s =
                state.ttl_s.zip(ttl_s).map(|(longest, ttl_s)| longest.max(i32::from_be_bytes(ttl_s)));
            // Alternatives may differ only outside the member that was read.
            if !is_document || !state.values.contains(&values) {
                state.values.push(values);
            }
        }
        if state.values.is_empty() {
            state.clear();
        }
        state
    }

    /// Combines the result of a read of `key`, which may be missing.
    pub fn of_read(table: &'a TableDef, key: &'a [ReplyCell], result: &'a ReadResult) -> KeyState<'a> {
        let state = KeyState::new(table, result.rows.iter().map(Vec::as_slice));
        KeyState { key, context: result.context.as_deref().unwrap_or(state.context), ..state }
    }

    /// Makes this the state of a missing key.
    pub fn clear(&mut self) {
        self.values.clear();
        self.is_deleted = false;
        self.ttl_s = None;
    }

    /// Returns whether this is a row, rather than the static columns of a partition without rows.
    pub fn is_row(&self) -> bool {
        self.key.get(self.table.partition_key().len()) != Some(&ReplyCell::Null)
    }

    pub fn write_object(&self, out: &mut BodyBuffer) -> Result<(), QueryError> {
        out.push("{")?;
        self.write_members(out)?;
        out.push("}")
    }

    pub fn write_members(&self, out: &mut BodyBuffer) -> Result<(), QueryError> {
        out.push(r#""key":"#)?;
        match self.key {
            [only] => write_cell(out, only)?,
            several => write_array(out, several)?,
        }
        out.push(r#","values":["#)?;
        out.push_list(&self.values, |out, value| self.write_value(out, value))?;
        out.push(if self.is_deleted { r#"],"deleted":true,"ttl":"# } else { r#"],"deleted":false,"ttl":"# })?;
        match self.ttl_s {
            Some(ttl_s) => out.push(ttl_s.to_string())?,
            None => out.push("null")?,
        }
        // A token is in Base64, and needs no escapes.
        [r#","context":""#, self.context, "\""].into_iter().try_for_each(|part| out.push(part))
    }

    /// Writes one sibling: its only column, or else an object.
    pub fn write_value(&self, out: &mut BodyBuffer, value: &[ReplyCell]) -> Result<(), QueryError> {
        if let ([column], [cell]) = (self.table.regulars(), value) {
            return match cell {
                ReplyCell::Value(_, json) if self.table.members_column().is_some() => out.push(json),
                _ => write_column(out, column, cell),
            };
        }
        out.push("{")?;
        out.push_list(self.table.regulars().iter().zip(value), |out, (column, cell)| {
            out.push(format!("{}:", json!(column.name)))?;
            write_column(out, column, cell)
        })?;
        out.push("}")
    }
}

/// Returns the values of a key as cells.
pub(super) fn key_cells(table: &TableDef, key: &[Bytes]) -> Vec<ReplyCell> {
    let columns = table.primary_key().iter().zip(key);
    columns.map(|(column, value)| ReplyCell::Value(column.ty.clone(), value.clone())).collect()
}

pub(super) fn write_array(out: &mut BodyBuffer, cells: &[ReplyCell]) -> Result<(), QueryError> {
    out.push("[")?;
    out.push_list(cells, write_cell)?;
    out.push("]")
}

fn write_column(out: &mut BodyBuffer, column: &ColumnDef, cell: &ReplyCell) -> Result<(), QueryError> {
    let is_empty = column.is_multi_cell && *cell == ReplyCell::Null;
    match column.ty {
        ColumnType::List(_) | ColumnType::Set(_) if is_empty => out.push("[]"),
        ColumnType::Map(_) if is_empty => out.push("{}"),
        _ => write_cell(out, cell),
    }
}

fn write_cell(out: &mut BodyBuffer, cell: &ReplyCell) -> Result<(), QueryError> {
    match cell {
        // A client would write a null back, and so lose the value.
        ReplyCell::Value(ty, value) => write_json(ty, Some(value), JsonNumbers::Lossless, out),
        _ => out.push(json!(cell.to_text().as_deref()).to_string()),
    }
}

pub(super) fn text_of(cell: &ReplyCell) -> &str {
    if let ReplyCell::Text(text) = cell { text } else { "" }
}

fn bytes_of(cell: &ReplyCell) -> &[u8] {
    if let ReplyCell::Value(_, bytes) = cell { bytes } else { &[] }
}
