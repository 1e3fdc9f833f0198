//! `SELECT` from the tables: columns, equality, `IN`, `toJson`, `COUNT(*)` and `LIMIT`, as drivers write them.

use super::{Cell, KEYSPACES, Seen, VirtualTable};
use bytes::{Buf, Bytes};
use dunlin_cql::binds::Bound;
use dunlin_cql::name::TableName;
use dunlin_cql::statement::{Condition, SelectItem, SelectStatement};
use dunlin_cql::value::value_bytes;
use dunlin_cql::{Literal, SessionState, evaluate};
use dunlin_native::answer::Rows;
use dunlin_native::column::{Column, ColumnType, Columns, Scalar};
use dunlin_types::schema::ValueType;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The table that a name means; `None` if it is no name of these keyspaces, an error if there is no such table.
pub(in crate::native) fn table_of(
    name: &TableName,
    keyspace: &str,
) -> Option<Result<&'static VirtualTable, String>> {
    let keyspace = name.keyspace.as_deref().unwrap_or(keyspace);
    if !KEYSPACES.contains(&keyspace) {
        return None;
    }
    let found = VirtualTable::all().find(|table| table.keyspace == keyspace && table.name == name.table);
    Some(found.ok_or_else(|| format!("no table {} in keyspace {keyspace}", name.table)))
}

/// A checked `SELECT` from one of the tables.
pub(in crate::native) struct Selected {
    table: &'static VirtualTable,
    /// What each column shows; `None` counts.
    shown: Option<Vec<Shown>>,
    /// The rows where each of these columns has one of those values.
    filters: Vec<(usize, BTreeSet<Cell>)>,
    limit: usize,
    /// Of the rows.
    pub columns: Arc<Columns>,
}

enum Shown {
    Column(usize),
    Json(usize),
    Constant(Bytes),
}

impl Selected {
    /// Checks a statement about that table. The error is a sentence.
    pub fn new(
        table: &'static VirtualTable,
        select: &SelectStatement,
        state: &SessionState,
    ) -> Result<Selected, String> {
        let (mut shown, mut columns) = (Vec::new(), Vec::new());
        let mut counts = false;
        for item in &select.items {
            let (item, name) = match item {
                SelectItem::Named { item, name } => (&**item, Some(name.clone())),
                item => (item, None),
            };
            let (what, name, column_type) = match item {
                SelectItem::Column(column) => {
                    let (at, column_type) = table.place(column)?;
                    (Shown::Column(at), name.unwrap_or_else(|| column.clone()), column_type)
                }
                SelectItem::Json(column) => {
                    let (at, of) = table.place(column)?;
                    if !matches!(
                        of,
                        ColumnType::One(Scalar::Text) | ColumnType::Map(Scalar::Text, Scalar::Text)
                    ) {
                        return Err(format!("toJson takes text and maps of text, and {column} is {of}"));
                    }
                    let name = name.unwrap_or_else(|| format!("system.tojson({column})"));
                    (Shown::Json(at), name, ColumnType::One(Scalar::Text))
                }
                SelectItem::Constant(call) => {
                    let value = evaluate(call, state).map_err(|error| error.message)?;
                    let name = name.unwrap_or_else(|| format!("system.{call}").to_lowercase());
                    let scalar = Scalar::from_name(call.function.result().name()).unwrap_or(Scalar::Blob);
                    (Shown::Constant(value), name, ColumnType::One(scalar))
                }
                SelectItem::Count if select.items.len() == 1 => {
                    counts = true;
                    columns.push(Column::new(name.unwrap_or_else(|| "count".to_owned()), Scalar::Bigint));
                    continue;
                }
                _ => {
                    return Err("of these tables columns, toJson(column) and COUNT(*) can be selected".into());
                }
            };
            shown.push(what);
            columns.push(Column { name, column_type });
        }
        if select.items.is_empty() {
            shown = (0..table.columns.len()).map(Shown::Column).collect();
            let all = table.columns.iter();
            columns = all.map(|(name, of)| Column { name: (*name).to_owned(), column_type: *of }).collect();
        }
        Ok(Selected {
            table,
            shown: (!counts).then_some(shown),
            filters: filters(table, &select.condition)?,
            limit: select.limit.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX)),
            columns: table.headings(columns),
        })
    }

    /// The rows as of now.
    pub fn rows(self, seen: &Seen<'_>) -> Rows {
        let all = (self.table.rows)(seen).into_iter();
        let kept: Vec<Vec<Cell>> = all
            .filter(|row| self.filters.iter().all(|(at, values)| values.contains(&row[*at])))
            .take(self.limit)
            .collect();
        let mut rows = Rows { columns: self.columns, ..Rows::default() };
        let Some(shown) = &self.shown else {
            rows.count = 1;
            rows.put_cell(Some(&(kept.len() as u64).to_be_bytes()));
            return rows;
        };
        rows.count = kept.len();
        for row in &kept {
            for what in shown {
                match what {
                    Shown::Column(at) => rows.put_cell(row[*at].as_deref()),
                    Shown::Constant(value) => rows.put_cell(Some(value)),
                    Shown::Json(at) => {
                        let json = row[*at].as_ref().map(|cell| json(self.table.columns[*at].1, cell));
                        rows.put_cell(json.as_deref().map(str::as_bytes));
                    }
                }
            }
        }
        rows
    }
}

impl VirtualTable {
    fn place(&self, name: &str) -> Result<(usize, ColumnType), String> {
        let at = self.columns.iter().position(|(column, _)| *column == name);
        let at = at.ok_or_else(|| format!("{}.{} has no column {name}", self.keyspace, self.name))?;
        Ok((at, self.columns[at].1))
    }
}

fn filters(table: &VirtualTable, condition: &Condition) -> Result<Vec<(usize, BTreeSet<Cell>)>, String> {
    let filter = |column: &String, values: &[Literal]| {
        let (at, column_type) = table.place(column)?;
        let cells = values.iter().map(|value| cell(column, column_type, value)).collect::<Result<_, _>>()?;
        Ok((at, cells))
    };
    match condition {
        Condition::All => Ok(Vec::new()),
        Condition::Equals { column, key } => Ok(vec![filter(column, std::slice::from_ref(key))?]),
        Condition::In { column, keys } => Ok(vec![filter(column, keys)?]),
        Condition::Each(all) => {
            all.iter().map(|(column, value)| filter(column, std::slice::from_ref(value))).collect()
        }
        Condition::Tokens { .. } => Err("these tables have no tokens".to_owned()),
    }
}

/// A constant as the column's cells have it.
fn cell(column: &str, column_type: ColumnType, value: &Literal) -> Result<Cell, String> {
    let scalar = match (column_type, value) {
        (_, Literal::Bound(Bound::Value(bytes))) => return Ok(Some(bytes.to_vec())),
        // Not known yet.
        (_, Literal::Bound(_)) => return Ok(None),
        (ColumnType::One(scalar), _) => scalar,
        _ => return Err(format!("{column} is {column_type}, which is not looked for")),
    };
    let value_type = ValueType::from_name(scalar.name()).ok_or_else(|| format!("no type {column_type}"))?;
    let bytes = value_bytes(value_type, value.clone());
    bytes.map(|bytes| Some(bytes.to_vec())).map_err(|error| format!("{column} is {column_type}: {error}"))
}

/// A cell as JSON. It is a text, or a map of texts.
fn json(column_type: ColumnType, cell: &[u8]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let value = match column_type {
        ColumnType::Map(Scalar::Text, Scalar::Text) => entries(Bytes::copy_from_slice(cell))
            .into_iter()
            .map(|(name, value)| (text(&name), serde_json::Value::String(text(&value))))
            .collect::<serde_json::Map<_, _>>()
            .into(),
        _ => serde_json::Value::String(text(cell)),
    };
    value.to_string()
}

/// The entries of a map that was made here.
fn entries(mut map: Bytes) -> Vec<(Bytes, Bytes)> {
    let part = |map: &mut Bytes| {
        let length = usize::try_from(map.get_i32()).unwrap_or_default();
        map.split_to(length)
    };
    let count = map.get_i32();
    (0..count).map(|_| (part(&mut map), part(&mut map))).collect()
}
