//! The times to live of a record's values. One statement has one TTL, so the values with another are listed apart.

use super::cells::RecordCells;
use super::mapping::MappedColumns;
use super::numbers::whole_number;
use anyhow::{Context, ensure};
use bytes::Bytes;
use dunlin_client::{ColumnSchema, ColumnType};
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::value::elements;

/// The time to live of one value, in seconds. With 0, it does not expire.
#[derive(Debug, Clone, PartialEq)]
pub enum ValueTtl {
    /// One for the whole value; `None` is the table's default.
    Whole(Option<u32>),
    /// One for each entry of a collection or field of a user type that is not null, in their stored order.
    Entries(Vec<u32>),
}

/// The times to live of the values of a row, or of the static values of a partition.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RecordExpiry {
    /// That of the row itself, which is the longest of its values unless the file gives it; `None` is the table's default.
    pub row: Option<u32>,
    /// The values with another, by their position among the [`MappedColumns`].
    pub others: Vec<(usize, ValueTtl)>,
}

impl RecordExpiry {
    /// Reads the TTLs of the `values` of a group of columns.
    ///
    /// # Errors
    ///
    /// Fails if a TTL is neither a number nor a list with one for each entry of its value.
    pub fn new<'v>(
        cells: &RecordCells,
        group: &MappedColumns,
        values: impl Iterator<Item = Option<&'v Bytes>>,
    ) -> anyhow::Result<RecordExpiry> {
        let of_row = group
            .row_ttl
            .as_ref()
            .map(|(index, key)| seconds(key, cells.text_or_empty(*index)?.trim_ascii()));
        let of_row = of_row.transpose()?;
        if group.ttls.is_empty() {
            return Ok(RecordExpiry { row: of_row, others: Vec::new() });
        }
        let (mut others, mut of_nulls) = (Vec::new(), None);
        for (at, ((_, column), value)) in group.columns.iter().zip(values).enumerate() {
            let index = group.ttls.iter().find(|(_, of)| of.name == column.name).map(|(index, _)| *index);
            let text = index.map(|index| cells.text_or_empty(index)).transpose()?;
            match (value, text.as_deref().map(str::trim_ascii)) {
                (None, None | Some("")) => {}
                (None, Some(text)) => of_nulls = Some(seconds(column, text)?),
                (Some(_), None) => others.push((at, ValueTtl::Whole(of_row))),
                (Some(value), Some(text)) if text.starts_with('[') => {
                    others.push((at, of_entries(column, value, text)?))
                }
                (Some(_), Some(text)) => others.push((at, ValueTtl::Whole(Some(seconds(column, text)?)))),
            }
        }

        let rank = |ttl: &Option<u32>| (*ttl == Some(0), ttl.is_none(), *ttl);
        let longest = others.iter().filter_map(|(_, ttl)| match ttl {
            ValueTtl::Whole(ttl) => Some(*ttl),
            ValueTtl::Entries(all) => all.iter().copied().map(Some).max_by_key(rank),
        });
        let row = of_row.or_else(|| longest.max_by_key(rank).unwrap_or(of_nulls));
        others.retain(|(_, ttl)| *ttl != ValueTtl::Whole(row));
        Ok(RecordExpiry { row, others })
    }
}

/// Parses a TTL. A value whose TTL is empty does not expire, whatever the table's default is.
fn seconds(column: &ColumnSchema, text: &str) -> anyhow::Result<u32> {
    let whole = || whole_number(text).ok()??.parse().ok();
    let seconds = if text.is_empty() { Some(0) } else { text.parse().ok().or_else(whole) };
    seconds.with_context(|| format!("{column}: the TTL {:?} is not a number of seconds", shorten(text)))
}

fn of_entries(column: &ColumnSchema, value: &Bytes, text: &str) -> anyhow::Result<ValueTtl> {
    let invalid =
        || format!("{column}: the TTL {:?} does not have a number or null for each element", shorten(text));
    let has_entries = matches!(
        column.ty,
        ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Map(_) | ColumnType::User(_)
    );
    let elements = elements(&column.ty, value).filter(|_| has_entries).with_context(invalid)?;
    let entries = elements.chunks(entry_width(&column.ty));
    let ttls: Vec<Option<u32>> = serde_json::from_str(text).ok().with_context(invalid)?;
    ensure!(ttls.len() == entries.len(), invalid());

    // A null field has no cell that could expire.
    let present = entries.zip(&ttls).filter(|(entry, _)| entry[0].is_some());
    let present = Vec::from_iter(present.map(|(_, ttl)| ttl.unwrap_or(0)));
    Ok(match present.as_slice() {
        [first, rest @ ..] if rest.iter().all(|ttl| ttl == first) => ValueTtl::Whole(Some(*first)),
        [] => ValueTtl::Whole(Some(0)),
        _ => ValueTtl::Entries(present),
    })
}

/// Returns the number of elements in one entry: a map's keys and values alternate.
pub fn entry_width(ty: &ColumnType) -> usize {
    if matches!(ty, ColumnType::Map(_)) { 2 } else { 1 }
}
