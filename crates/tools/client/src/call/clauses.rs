//! The selectors and `WHERE` clauses of the statements that typed calls send, and the decoding of the
//! selected cells.

use super::expiry;
use crate::error::ClientError;
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::limits::SELECT_ITEMS_MAX;
use dunlin_cql::text::reply::SharedText;
use dunlin_cql::value::TypeError;
use dunlin_types::display::listed;
use std::borrow::Cow;
use std::ops::{Bound, RangeBounds, RangeInclusive};

/// Bounds on the first key column that a key leaves out: each an operator and a value.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusteringBounds(Vec<(&'static str, CqlValue)>);

impl ClusteringBounds {
    pub(crate) fn new<V: Into<CqlValue> + Clone>(range: impl RangeBounds<V>) -> ClusteringBounds {
        let bound = |bound: Bound<&V>, including, excluding| match bound {
            Bound::Included(value) => Some((including, value.clone().into())),
            Bound::Excluded(value) => Some((excluding, value.clone().into())),
            Bound::Unbounded => None,
        };
        let both = [bound(range.start_bound(), ">=", ">"), bound(range.end_bound(), "<=", "<")];
        ClusteringBounds(both.into_iter().flatten().collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the relations on `column`; none without it.
    fn relations(&self, column: Option<&ColumnSchema>) -> impl Iterator<Item = Result<String, TypeError>> {
        self.0.iter().filter_map(move |(operator, value)| Some(relation(column?, operator, value)))
    }
}

fn relation(column: &ColumnSchema, operator: &str, value: &CqlValue) -> Result<String, TypeError> {
    value.clone().into_term(&column.ty).map(|term| format!("{column} {operator} {term}"))
}

/// Checks that the number of values in `key` is within `allowed`.
pub(super) fn check_key(
    schema: &TableSchema,
    key: &CqlKey,
    allowed: impl RangeBounds<usize>,
) -> Result<(), ClientError> {
    if allowed.contains(&key.len()) {
        return Ok(());
    }
    let table = schema.name.to_string();
    let columns = listed(schema.primary_key());
    Err(ClientError::KeyLength { table, columns, given: key.len() })
}

/// Returns the condition that selects the row with the complete primary key `key`.
pub(super) fn row_condition(schema: &TableSchema, key: &CqlKey) -> Result<String, ClientError> {
    check_key(schema, key, schema.primary_key().len()..)?;
    slice_condition(schema, key, &ClusteringBounds::default())
}

/// Returns the condition that selects the rows whose primary key starts with `prefix` and continues within
/// `bounds`.
pub(super) fn slice_condition(
    schema: &TableSchema,
    prefix: &CqlKey,
    bounds: &ClusteringBounds,
) -> Result<String, ClientError> {
    let columns = schema.primary_key();
    check_key(schema, prefix, schema.partition_key().len()..columns.len() + usize::from(bounds.is_empty()))?;
    let equal = columns.iter().zip(prefix.iter()).map(|(column, value)| relation(column, "=", value));
    let bounded = bounds.relations(columns.get(prefix.len()));
    Ok(equal.chain(bounded).collect::<Result<Vec<_>, _>>()?.join(" AND "))
}

/// The rows that a scan or a watch covers; by default, the whole table.
#[derive(Debug, Clone, Default)]
pub(super) struct RowScope {
    /// For a slice, the first values of the primary key.
    pub prefix: Option<CqlKey>,
    pub bounds: ClusteringBounds,
    pub tokens: Option<RangeInclusive<i64>>,
}

/// Returns the `WHERE` clause of a scope with a leading space, or nothing for a whole table.
pub(super) fn where_clause(schema: &TableSchema, scope: &RowScope) -> Result<String, ClientError> {
    let RowScope { prefix, bounds, tokens } = scope;
    let mut relations = Vec::new();
    match prefix {
        Some(prefix) => relations.push(slice_condition(schema, prefix, bounds)?),
        None => relations = bounds.relations(schema.primary_key().first()).collect::<Result<_, _>>()?,
    }
    if let Some(range) = tokens {
        let token = format!("TOKEN({})", listed(schema.partition_key()));
        relations.push(format!("{token} >= {}", range.start()));
        relations.push(match *range.end() {
            // To a node, the lowest token as an upper bound means the end of the ring.
            i64::MIN => format!("{token} < {}", i64::MIN + 1),
            last => format!("{token} <= {last}"),
        });
    }
    Ok(if relations.is_empty() { String::new() } else { format!(" WHERE {}", relations.join(" AND ")) })
}

/// The remaining cells of one row of a reply.
pub(super) type ReplyCells = std::vec::IntoIter<Option<SharedText>>;

/// Consumes one cell per column and builds a result from them; `None` skips the row.
pub(super) type DecodeCells<T> = fn(&[ColumnSchema], &mut ReplyCells) -> Result<Option<T>, TypeError>;

/// The value columns that a read returns.
#[derive(Debug, Clone)]
pub(super) enum ColumnSelection {
    /// The value column of a table that has exactly one.
    Only,
    All,
    Named(Vec<String>),
    /// The member of a document at this JSON pointer, in place of the column `document`.
    Member(String),
}

impl ColumnSelection {
    pub(super) fn named<S: Into<String>>(names: impl IntoIterator<Item = S>) -> ColumnSelection {
        ColumnSelection::Named(names.into_iter().map(Into::into).collect())
    }

    /// Looks up the selected columns in the table's schema.
    pub(super) fn resolve<'s>(
        &self,
        schema: &'s TableSchema,
    ) -> Result<Cow<'s, [ColumnSchema]>, ClientError> {
        match self {
            ColumnSelection::Member(_) => schema.document_term(None).map(|_| schema.value_columns().into()),
            ColumnSelection::Only => Ok(std::slice::from_ref(schema.only_value_column()?).into()),
            ColumnSelection::All => Ok(schema.value_columns().into()),
            ColumnSelection::Named(names) => {
                names.iter().map(|name| schema.value_column(name).cloned()).collect()
            }
        }
    }
}

/// Returns the selectors of a read: `key`, the selected columns, those of a [`SiblingVersion`] if `with_context` is set
/// and the table has contexts, and those of the [`expiry`], as far as a statement has room for them.
pub(super) fn selectors(
    schema: &TableSchema,
    key: &[ColumnSchema],
    selection: &ColumnSelection,
    with_context: bool,
) -> Result<String, ClientError> {
    let columns = selection.resolve(schema)?;
    let mut all: Vec<_> = key.iter().map(ColumnSchema::to_string).collect();
    let expiry = if let ColumnSelection::Member(pointer) = selection {
        all.push(format!("{} AS {}", schema.document_term(Some(pointer))?, listed(columns.iter())));
        vec![expiry::member_selector(pointer)]
    } else {
        all.extend(columns.iter().map(ColumnSchema::to_string));
        expiry::selectors(schema, &columns)
    };
    if let Some(column) = schema.context_column().filter(|_| with_context) {
        all.extend([format!("CONTEXT({column})"), format!("DELETED({column})")]);
    }
    let room = SELECT_ITEMS_MAX.saturating_sub(all.len());
    all.extend(expiry.into_iter().take(room));
    // A read without columns still tells whether the row exists.
    Ok(if all.is_empty() { listed(schema.primary_key()) } else { listed(all) })
}

/// The version details in a row of a `siblings` table.
#[derive(Default)]
pub(super) struct SiblingVersion {
    /// Causal context of the row's key.
    pub context: Option<Context>,
    /// Whether the row stands for a deletion. It then follows the values of its key.
    pub is_deletion: bool,
}

impl SiblingVersion {
    /// Consumes the cells that [`selectors`] adds for `with_context`, if there are any.
    pub(super) fn decode(schema: &TableSchema, cells: &mut ReplyCells) -> SiblingVersion {
        if schema.context_column().is_none() {
            return SiblingVersion::default();
        }
        let context = cells.next().flatten().map(|context| Context::new(&*context));
        SiblingVersion { context, is_deletion: cells.next().flatten().as_deref() == Some("true") }
    }
}

/// Decodes the cell of [`ColumnSelection::Only`], skipping a null.
pub(super) fn decode_value(
    columns: &[ColumnSchema],
    cells: &mut ReplyCells,
) -> Result<Option<CqlValue>, TypeError> {
    columns.first().map_or(Ok(None), |column| decode_cell(column, cells))
}

/// Decodes one cell per column into a row.
pub(super) fn decode_row(
    columns: &[ColumnSchema],
    cells: &mut ReplyCells,
) -> Result<Option<CqlRow>, TypeError> {
    let cells = columns.iter().map(|column| Ok((column.name.clone(), decode_cell(column, cells)?)));
    Ok(Some(CqlRow::from_cells(cells.collect::<Result<_, TypeError>>()?)))
}

pub(super) fn decode_cell(
    column: &ColumnSchema,
    cells: &mut impl Iterator<Item = Option<SharedText>>,
) -> Result<Option<CqlValue>, TypeError> {
    cells.next().flatten().map(|cell| CqlValue::from_cell(&column.ty, cell)).transpose()
}
