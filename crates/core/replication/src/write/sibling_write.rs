//! Conversion of a mutation of a `siblings` table into one write for each row.
//!
//! Timestamps do not order writes in such a table, so several changes of one row apply in statement order.

use super::mutation::{expiry, row_of};
use crate::coordinator::PutRequest;
use bytes::Bytes;
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::{PerRow, RowWrite};
use dunlin_types::limits::MUTATION_SIBLING_ROWS_MAX;
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::key;
use dunlin_types::record::Origin;
use dunlin_types::record::row::{Row, encode_cells};
use dunlin_types::schema::MARKER;
use dunlin_types::{ClusterError, Context, Key, Micros, RecordValue, TableDef};
use std::collections::BTreeMap;

impl PutRequest {
    /// Returns the write to the rows that the request names. Other rows in its ranges have yet to be read.
    pub(crate) fn sibling_write(&self, wall: Micros) -> Result<SiblingWrite, Box<ClusterError>> {
        let key = self.key()?;
        let rows: PerRow<RowWrite> = match (&self.mutation.changes[..], self.only_row()) {
            ([change], Some(row)) => [self.row_write(key.clone(), row, &[change], wall)?].into(),
            _ => {
                let mut rows = PerRow::new();
                for (row, changes) in self.changes_by_row()? {
                    rows.push(self.row_write(self.key_of(row)?, row, &changes, wall)?);
                }
                rows
            }
        };

        let PutRequest { request_id, consistency, durability, is_strict, .. } = *self;
        let is_bundle = !matches!(&rows[..], [row] if row.key == key);
        let prefix = is_bundle.then_some(key);
        Ok(SiblingWrite {
            table: self.table.id,
            prefix,
            rows,
            request_id,
            consistency,
            durability,
            is_strict,
        })
    }

    /// Returns the changes of each named row, with the deletions of ranges around it. Such a deletion replaces the
    /// changes before it, back to the last one that has a context.
    fn changes_by_row(&self) -> Result<BTreeMap<&Bytes, Vec<&Change>>, Box<ClusterError>> {
        let changes = &self.mutation.changes;
        let mut by_row: BTreeMap<_, _> =
            changes.iter().filter_map(row_of).map(|row| (row, Vec::new())).collect();
        let what = "the write to one partition of a table with siblings";
        self.check_size(what, by_row.len() + self.ranges().count(), MUTATION_SIBLING_ROWS_MAX, "rows")?;

        for change in changes {
            match &change.kind {
                ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row } => {
                    by_row.entry(row).or_default().push(change)
                }
                ChangeKind::DeleteRange(range) => {
                    for (_, of_row) in by_row.iter_mut().filter(|(row, _)| range.contains(row)) {
                        let kept = of_row.iter().rposition(|earlier| earlier.context.is_some());
                        of_row.truncate(kept.map_or(0, |index| index + 1));
                        of_row.push(change);
                    }
                }
            }
        }
        Ok(by_row)
    }

    fn row_write(
        &self,
        key: Key,
        suffix: &[u8],
        changes: &[&Change],
        wall: Micros,
    ) -> Result<RowWrite, Box<ClusterError>> {
        if self.table.has_counters() {
            return self.counter_write(key, changes);
        }
        let is_rewrite = changes.iter().any(|change| !matches!(change.kind, ChangeKind::Write { .. }));
        let mut read = Context::new();
        for context in changes.iter().filter_map(|change| change.context.as_ref()) {
            read.join(context);
        }

        // One upsert makes the combined write an upsert. It may supersede a version that it has not read only after a
        // deletion, because it would otherwise need that version's cells.
        let (context, deleted_versions) = if changes.iter().all(|change| change.context.is_some()) {
            (Some(read), None)
        } else {
            (None, (is_rewrite && !read.is_empty()).then(|| Box::new(read)))
        };

        // The write time is zero until the version is assigned.
        let RecordValue { data: value, expires, .. } = match changes {
            [only @ Change { kind: ChangeKind::Write { cells, elements, .. }, .. }]
                if elements.is_empty() =>
            {
                encode_cells(Micros(0), expiry(only, wall), cells)
            }
            [.., Change { kind: ChangeKind::Write { .. }, .. }] => {
                combine(&self.table, suffix, changes, wall).to_value(Micros(0), Origin::Client)
            }
            _ => RecordValue::tombstone(Micros(0)),
        };

        // Invariant V15: the client may have read a column that this node has not heard of.
        let is_partial =
            context.as_ref().is_some_and(|read| read.last_column() > self.table.columns.last_id());
        let write = RowWrite { key, value, is_partial, is_rewrite, deleted_versions, expires, context };
        Ok(RowWrite { is_partial: write.omits_columns(&self.table), ..write })
    }
}

/// Returns the cells that successive changes leave in a row. They all have one write time, which is therefore
/// not encoded, and becomes that of the version.
fn combine(table: &TableDef, suffix: &[u8], changes: &[&Change], wall: Micros) -> Row {
    let writes = changes.iter().rev().map_while(|change| match &change.kind {
        ChangeKind::Write { cells, elements, .. } => Some((&cells[..], &elements[..], expiry(change, wall))),
        _ => None,
    });

    // If a deletion precedes those writes, the row is whole: the columns that they do not set are null.
    let mut deleted = Vec::new();
    if writes.clone().count() < changes.len() {
        let columns = if suffix == [key::STATICS] { table.statics() } else { table.regulars() };
        deleted.extend(columns.iter().map(|column| (column.id, None)).chain([(MARKER, None)]));
        deleted.sort_unstable();
    }
    Row::from_writes(writes.chain((!deleted.is_empty()).then_some((&deleted[..], &[][..], None))))
}
