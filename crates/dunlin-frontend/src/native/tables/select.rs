//! `SELECT` from virtual tables. Supports what drivers use: columns, equality, `IN`, `toJson`, `COUNT(*)` and
//! `LIMIT`.

use super::KEYSPACES;
use super::cells::VirtualCell;
use super::definition::{VirtualTable, VirtualTableSource};
use bytes::{Buf, Bytes};
use dunlin_cql::binds::BoundValue;
use dunlin_cql::name::TableName;
use dunlin_cql::statement::{Condition, SelectItem, SelectStatement};
use dunlin_cql::value::value_bytes;
use dunlin_cql::{Literal, SessionState, evaluate};
use dunlin_native::column::{Column, ColumnSpecs, ColumnType};
use dunlin_native::response::RowsResult;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Looks up a virtual table. Returns `None` if the keyspace is not virtual, and an error if it has no such
/// table.
pub(in crate::native) fn table_of(
    name: &TableName,
    keyspace: &str,
) -> Option<Result<&'static VirtualTable, String>> {
    let keyspace = name.keyspace.as_deref().unwrap_or(keyspace);
    if !KEYSPACES.contains(&keyspace) {
        return None;
    }
    let found = VirtualTable::all().find(|table| table.keyspace == keyspace && table.name == name.table);
    Some(found.ok_or_else(|| format!("table {} does not exist in keyspace {keyspace}", name.table)))
}

/// A validated `SELECT` from a virtual table.
pub(in crate::native) struct VirtualSelect {
    table: &'static VirtualTable,
    /// Selector for each result column; `None` for `COUNT(*)`.
    selectors: Option<Vec<VirtualSelector>>,
    /// Row filters: a column index and the values allowed in that column. All must match.
    filters: Vec<(usize, BTreeSet<VirtualCell>)>,
    limit: usize,
    /// Result column metadata.
    pub columns: Arc<ColumnSpecs>,
}

enum VirtualSelector {
    Column(usize),
    Json(usize),
    Constant(Bytes),
}

impl VirtualSelect {
    /// Validates a `SELECT` from `table`.
    ///
    /// # Errors
    ///
    /// Returns the message for the client if a column is unknown or a selector or condition is unsupported.
    pub fn new(
        table: &'static VirtualTable,
        select: &SelectStatement,
        state: &SessionState,
    ) -> Result<VirtualSelect, String> {
        let (mut shown, mut columns) = (Vec::new(), Vec::new());
        let mut counts = false;
        for item in &select.items {
            let (item, name) = match item {
                SelectItem::Named { item, name } => (&**item, Some(name.clone())),
                item => (item, None),
            };
            let (what, name, column_type) = match item {
                SelectItem::Column(column) => {
                    let (at, column_type) = table.find_column(column)?;
                    (VirtualSelector::Column(at), name.unwrap_or_else(|| column.clone()), column_type)
                }
                SelectItem::Json(column) => {
                    let (at, of) = table.find_column(column)?;
                    if of != ColumnType::Text && of != super::cells::text_map_type() {
                        return Err(format!(
                            "toJson supports only text and map<text, text> columns, but {column} is {of}"
                        ));
                    }
                    let name = name.unwrap_or_else(|| format!("system.tojson({column})"));
                    (VirtualSelector::Json(at), name, ColumnType::Text)
                }
                SelectItem::Constant(call) => {
                    let value = evaluate(call, state).map_err(|error| error.message)?;
                    let name = name.unwrap_or_else(|| format!("system.{call}").to_lowercase());
                    let scalar =
                        ColumnType::from_name(call.function.result_type().name()).unwrap_or(ColumnType::Blob);
                    (VirtualSelector::Constant(value), name, scalar)
                }
                SelectItem::Count if select.items.len() == 1 => {
                    counts = true;
                    columns.push(Column::new(name.unwrap_or_else(|| "count".to_owned()), ColumnType::Bigint));
                    continue;
                }
                _ => {
                    return Err(
                        "unsupported selector: system tables support only columns, toJson(column) and \
                         COUNT(*)"
                            .into(),
                    );
                }
            };
            shown.push(what);
            columns.push(Column { name, column_type });
        }
        if select.items.is_empty() {
            shown = (0..table.columns.len()).map(VirtualSelector::Column).collect();
            let all = table.columns.iter();
            columns =
                all.map(|(name, of)| Column { name: (*name).to_owned(), column_type: of.clone() }).collect();
        }
        Ok(VirtualSelect {
            table,
            selectors: (!counts).then_some(shown),
            filters: filters(table, &select.condition)?,
            limit: select.limit.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX)),
            columns: table.column_specs(columns),
        })
    }

    /// Executes the query against the node's current state.
    pub fn rows(self, source: &VirtualTableSource<'_>) -> RowsResult {
        let all = (self.table.rows)(source).into_iter();
        let kept: Vec<Vec<VirtualCell>> = all
            .filter(|row| self.filters.iter().all(|(at, values)| values.contains(&row[*at])))
            .take(self.limit)
            .collect();
        let mut rows = RowsResult { columns: self.columns, ..RowsResult::default() };
        let Some(shown) = &self.selectors else {
            rows.count = 1;
            rows.put_cell(Some(&(kept.len() as u64).to_be_bytes()));
            return rows;
        };
        rows.count = kept.len();
        for row in &kept {
            for what in shown {
                match what {
                    VirtualSelector::Column(at) => rows.put_cell(row[*at].as_deref()),
                    VirtualSelector::Constant(value) => rows.put_cell(Some(value)),
                    VirtualSelector::Json(at) => {
                        let json =
                            row[*at].as_ref().map(|cell| json(self.table.columns[*at].1.clone(), cell));
                        rows.put_cell(json.as_deref().map(str::as_bytes));
                    }
                }
            }
        }
        rows
    }
}

impl VirtualTable {
    fn find_column(&self, name: &str) -> Result<(usize, ColumnType), String> {
        let at = self.columns.iter().position(|(column, _)| *column == name);
        let at = at.ok_or_else(|| format!("{}.{} has no column {name}", self.keyspace, self.name))?;
        Ok((at, self.columns[at].1.clone()))
    }
}

fn filters(
    table: &VirtualTable,
    condition: &Condition,
) -> Result<Vec<(usize, BTreeSet<VirtualCell>)>, String> {
    let filter = |column: &String, values: &[Literal]| {
        let (at, column_type) = table.find_column(column)?;
        let cells =
            values.iter().map(|value| cell(column, column_type.clone(), value)).collect::<Result<_, _>>()?;
        Ok((at, cells))
    };
    match condition {
        Condition::All => Ok(Vec::new()),
        Condition::Equals { column, key } => Ok(vec![filter(column, std::slice::from_ref(key))?]),
        Condition::In { column, keys } => Ok(vec![filter(column, keys)?]),
        Condition::Conjunction(all) => {
            all.iter().map(|(column, value)| filter(column, std::slice::from_ref(value))).collect()
        }
        Condition::Tokens { .. } => Err("token conditions are not supported on system tables".to_owned()),
    }
}

/// Encodes a literal as a cell of the column's type.
fn cell(column: &str, column_type: ColumnType, value: &Literal) -> Result<VirtualCell, String> {
    let scalar = match (&column_type, value) {
        (_, Literal::Bound(BoundValue::Value(bytes))) => return Ok(Some(bytes.to_vec())),
        // The value is not bound yet.
        (_, Literal::Bound(_)) => return Ok(None),
        (scalar, _) if ColumnType::SCALARS.contains(scalar) => scalar,
        _ => {
            return Err(format!(
                "cannot filter on {column}: its type {column_type} is not supported in conditions"
            ));
        }
    };
    let value_type =
        ColumnType::from_name(scalar.name()).ok_or_else(|| format!("unsupported type {column_type}"))?;
    let bytes = value_bytes(&value_type, value.clone());
    bytes.map(|bytes| Some(bytes.to_vec())).map_err(|error| format!("{column} is {column_type}: {error}"))
}

/// Formats a `text` or `map<text, text>` cell as JSON.
fn json(column_type: ColumnType, cell: &[u8]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let value = match column_type {
        ColumnType::Map(_) => entries(Bytes::copy_from_slice(cell))
            .into_iter()
            .map(|(name, value)| (text(&name), serde_json::Value::String(text(&value))))
            .collect::<serde_json::Map<_, _>>()
            .into(),
        _ => serde_json::Value::String(text(cell)),
    };
    value.to_string()
}

/// Decodes the entries of a map cell that this module encoded.
fn entries(mut map: Bytes) -> Vec<(Bytes, Bytes)> {
    let part = |map: &mut Bytes| {
        let length = usize::try_from(map.get_i32()).unwrap_or_default();
        map.split_to(length)
    };
    let count = map.get_i32();
    (0..count).map(|_| (part(&mut map), part(&mut map))).collect()
}
