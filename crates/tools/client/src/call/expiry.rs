//! When a row expires: the selectors that every read adds for it, and the decoding of their cells.

use crate::schema::{ColumnSchema, TableSchema};
use dunlin_cql::Literal;
use dunlin_cql::text::reply::SharedText;
use dunlin_types::display::listed;
use dunlin_types::schema::ColumnKind;
use std::time::Duration;

/// Returns the selector of a row's time to live, and then one for each static column among `columns`.
pub(super) fn selectors(schema: &TableSchema, columns: &[ColumnSchema]) -> Vec<String> {
    let of_row = match schema.value_columns() {
        _ if schema.has_counters() => return Vec::new(),
        // A row can outlive its only value, but then counts as missing.
        [only] if only.kind == ColumnKind::Regular && only.ty.is_scalar() => format!("TTL({only})"),
        _ => format!("ROW_TTL({})", listed(schema.primary_key().first())),
    };
    let statics = columns.iter().filter(|column| column.kind == ColumnKind::Static);
    std::iter::once(of_row).chain(statics.map(|column| format!("TTL({column})"))).collect()
}

/// Returns the selector that takes the place of [`selectors`] for the member of a document at a JSON pointer.
pub(super) fn member_selector(pointer: &str) -> String {
    // The stored paths of the member and of those within it start with the pointer and `/`, after which comes `0`.
    let [first, last] = ['/', '0'].map(|end| Literal::Text(format!("{pointer}{end}")));
    format!("TTL({}[{first}..{last}])", ColumnSchema::members())
}

/// Returns the time until a row expires, from the cells of [`selectors`].
pub(super) fn of_row(ttls: &[Option<SharedText>]) -> Option<Duration> {
    longest(ttls.first()?.as_deref()?)
}

/// Returns the time until all static values among `columns` have expired. `values` has a cell for each column, and
/// `ttls` those of [`selectors`].
pub(super) fn of_statics(
    columns: &[ColumnSchema],
    values: &[Option<SharedText>],
    ttls: &[Option<SharedText>],
) -> Option<Duration> {
    let statics = columns.iter().zip(values).filter(|(column, _)| column.kind == ColumnKind::Static);
    let present = statics.zip(ttls.iter().skip(1)).filter(|((_, value), _)| value.is_some());
    let all: Option<Vec<_>> = present.map(|(_, ttl)| longest(ttl.as_deref()?)).collect();
    all?.into_iter().max()
}

/// Returns the longest TTL in a cell, unless a part never expires. A collection has a list, such as `[60, null]`.
fn longest(cell: &str) -> Option<Duration> {
    let parts = cell.trim_matches(['[', ']']).split(',');
    let seconds: Option<Vec<u64>> = parts.map(|ttl| ttl.trim().parse().ok()).collect();
    seconds?.into_iter().max().map(Duration::from_secs)
}
