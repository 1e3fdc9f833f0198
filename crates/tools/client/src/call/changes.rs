//! The changes that a watch delivers, and their decoding from a reply to `WATCH`.

use super::clauses::decode_cell;
use super::expiry;
use crate::reply::StatementReply;
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::ResumeToken;
use dunlin_cql::text::reply::SharedText;
use dunlin_cql::text::watch::{CHANGE_COLUMN, TOKEN_COLUMN, WatchChange};
use dunlin_cql::value::TypeError;
use dunlin_types::schema::ColumnKind;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The result of one poll. Apply the changes in order, and only then save the token.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeBatch {
    /// The changes, of which there may be none.
    pub changes: Vec<TableChange>,
    /// The position after these changes. Save it even if there are none, because tokens expire.
    pub token: ResumeToken,
    /// Whether every write that was acknowledged at QUORUM before this poll began has now been delivered.
    pub is_caught_up: bool,
    /// The schema with which the changes were decoded.
    pub schema: Arc<TableSchema>,
}

/// A change to apply to a copy of the watched rows. Applying it again is harmless.
///
/// The static values of a partition are a row of their own, whose key is the partition key alone. Compare `decimal`
/// clustering values by value: a row that was written with `1.50` is deleted with `1.5`.
#[derive(Debug, Clone, PartialEq)]
pub enum TableChange {
    /// Remove all watched rows. Those that exist follow.
    Reset,
    /// Insert or replace a row.
    Row {
        /// The row's primary key.
        key: CqlKey,
        /// The row's current cells: one entry, or one for each sibling.
        values: Vec<CqlRow>,
        /// The time until each of them expires, with its last part; `None` if it never does. **No change reports the
        /// expiry**, so remove the copy then.
        ttls: Vec<Option<Duration>>,
    },
    /// Remove a row, if the copy has it.
    Delete {
        /// The row's primary key.
        key: CqlKey,
    },
    /// Remove a range of a partition's rows, but not its static values. Rows that remain in the range follow.
    ///
    /// A bound of n values applies to the first n clustering columns. They compare as a tuple of ascending values,
    /// whatever the clustering order.
    Clear {
        /// The partition key.
        partition: CqlKey,
        /// The lower bound.
        from: Bound<CqlKey>,
        /// The upper bound.
        to: Bound<CqlKey>,
    },
}

/// One row of a reply, split into its groups of cells.
#[derive(Clone, Copy)]
struct ChangeLine<'r> {
    change: WatchChange,
    key: &'r [Option<SharedText>],
    /// The cells of the selected columns, and then those of the expiry.
    values: &'r [Option<SharedText>],
    token: Option<&'r str>,
}

impl<'r> ChangeLine<'r> {
    fn split(row: &'r [Option<SharedText>], key_length: usize) -> Option<ChangeLine<'r>> {
        let [Some(change), cells @ .., token] = row else { return None };
        let (key, values) = cells.split_at_checked(key_length)?;
        Some(ChangeLine { change: WatchChange::from_name(change)?, key, values, token: token.as_deref() })
    }

    fn decode_key(&self, schema: &TableSchema) -> Result<CqlKey, TypeError> {
        let mut cells = self.key.iter().cloned();
        schema.primary_key().iter().filter_map(|column| decode_cell(column, &mut cells).transpose()).collect()
    }

    /// Decodes the static cells of a static row, or the regular cells of any other.
    fn decode_values(&self, columns: &[ColumnSchema], is_static: bool) -> Result<CqlRow, TypeError> {
        let kind = if is_static { ColumnKind::Static } else { ColumnKind::Regular };
        let mut cells = self.values.iter().cloned();
        let mut decoded = Vec::with_capacity(columns.len());
        for column in columns {
            let value = decode_cell(column, &mut cells)?;
            if column.kind == kind {
                decoded.push((column.name.clone(), value));
            }
        }
        Ok(CqlRow::from_cells(decoded))
    }

    fn decode_ttl(&self, columns: &[ColumnSchema], is_static: bool) -> Option<Duration> {
        let (values, ttls) = self.values.split_at_checked(columns.len())?;
        if is_static { expiry::of_statics(columns, values, ttls) } else { expiry::of_row(ttls) }
    }

    fn decode_bound(&self, schema: &TableSchema) -> Result<Bound<CqlKey>, TypeError> {
        let key = self.decode_key(schema)?;
        let clustering: CqlKey = key.iter().skip(schema.partition_key().len()).cloned().collect();
        Ok(match self.change {
            _ if clustering.is_empty() => Bound::Unbounded,
            WatchChange::ClearFrom | WatchChange::ClearTo => Bound::Included(clustering),
            _ => Bound::Excluded(clustering),
        })
    }
}

/// Decodes a reply that has the primary key, `columns` and their expiry. It fails on anything that it does not understand,
/// because skipping a line could lose a change.
pub(super) fn decode_batch(
    reply: &StatementReply,
    schema: &Arc<TableSchema>,
    columns: &[ColumnSchema],
) -> Result<ChangeBatch, TypeError> {
    let malformed = |what: &str| TypeError(format!("the response to WATCH on {} has {what}", schema.name));
    let names = schema.primary_key().iter().chain(columns).map(|column| &*column.name);
    let mut found = reply.columns.iter().flatten().map(String::as_str);
    let has_columns = [CHANGE_COLUMN].into_iter().chain(names).all(|name| found.next() == Some(name));
    if !has_columns || found.next_back() != Some(TOKEN_COLUMN) {
        return Err(malformed("other columns than the table"));
    }

    let lines = reply.rows.iter().map(|row| ChangeLine::split(row, schema.primary_key().len()));
    let mut lines =
        lines.collect::<Option<Vec<_>>>().ok_or_else(|| malformed("an unknown kind of change"))?;
    let (token, is_caught_up) = match lines.pop().map(|line| (line.change, line.token)) {
        Some((WatchChange::More, Some(token))) => (token, false),
        Some((WatchChange::CaughtUp, Some(token))) => (token, true),
        _ => return Err(malformed("no token")),
    };

    let groups = lines.chunk_by(|first, second| match (first.change, second.change) {
        (WatchChange::Row, WatchChange::Row) => first.key == second.key,
        (
            WatchChange::ClearFrom | WatchChange::ClearAfter,
            WatchChange::ClearTo | WatchChange::ClearBefore,
        ) => true,
        _ => false,
    });

    let decode = |group: &[ChangeLine<'_>]| {
        let key = group[0].decode_key(schema)?;
        Ok(match (group[0].change, group) {
            (WatchChange::Reset, _) => TableChange::Reset,
            (WatchChange::Delete, _) => TableChange::Delete { key },
            (WatchChange::Row, siblings) => {
                let is_static = schema.is_static_key(key.len());
                let values = siblings.iter().map(|line| line.decode_values(columns, is_static));
                let ttls = siblings.iter().map(|line| line.decode_ttl(columns, is_static)).collect();
                TableChange::Row { key, values: values.collect::<Result<_, _>>()?, ttls }
            }
            (_, [from, to]) => TableChange::Clear {
                partition: key.iter().take(schema.partition_key().len()).cloned().collect(),
                from: from.decode_bound(schema)?,
                to: to.decode_bound(schema)?,
            },
            (other, _) => return Err(malformed(&format!("a misplaced {}", other.name()))),
        })
    };

    let changes = groups.map(decode).collect::<Result<_, _>>()?;
    Ok(ChangeBatch { changes, token: ResumeToken::new(token), is_caught_up, schema: schema.clone() })
}
