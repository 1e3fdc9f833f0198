//! Conversion of the changes of one row of counters, in a `siblings` table, into one write.
//!
//! As with counters that Paxos decides, the increments of a counter add up, and a deletion wins over them.

use crate::coordinator::PutRequest;
use crate::quorum::errors::{counter_overflow, not_applied};
use bytes::Bytes;
use dunlin_peers::message::rows::RowWrite;
use dunlin_types::mutation::{Change, ChangeKind, ElementChange};
use dunlin_types::record::Origin;
use dunlin_types::record::row::counter::{INCREMENT, decode_number, encode_number};
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::schema::ColumnId;
use dunlin_types::{ClusterError, ErrorCode, Key, Micros, RecordValue};
use smallvec::SmallVec;

impl PutRequest {
    /// Returns the write to the row with this storage key. Its value has a null for each counter to delete, and an
    /// increment for each other one that changes.
    ///
    /// # Errors
    ///
    /// Fails with INVALID if the increments of a counter together overflow, or a change is of another kind.
    pub(super) fn counter_write(&self, key: Key, changes: &[&Change]) -> Result<RowWrite, Box<ClusterError>> {
        let deletes_row = changes.iter().any(|change| !matches!(change.kind, ChangeKind::Write { .. }));
        let value = if deletes_row {
            None
        } else {
            self.counter_cells(changes)?.to_value(Micros(0), Origin::Client).data
        };
        Ok(RowWrite {
            key,
            value,
            is_partial: true,
            is_rewrite: false,
            deleted_versions: None,
            expires: None,
            context: None,
        })
    }

    fn counter_cells(&self, changes: &[&Change]) -> Result<Row, Box<ClusterError>> {
        let invalid = || {
            not_applied(ErrorCode::Invalid, "a counter can only be incremented or deleted", self.consistency)
        };
        let mut row = SmallVec::<RowCell, 2>::new();
        let mut amounts = SmallVec::<(ColumnId, i64), 2>::new();

        for change in changes {
            let ChangeKind::Write { cells, elements, .. } = &change.kind else { continue };
            if cells.iter().any(|(_, data)| data.is_some()) {
                return Err(invalid());
            }
            row.extend(cells.iter().map(|(column, _)| cell(*column, Bytes::new(), None)));
            for element @ ElementChange { column, .. } in elements {
                match element.parts() {
                    (INCREMENT, Some(data)) => {
                        amounts.push((*column, decode_number(data).ok_or_else(invalid)?))
                    }
                    // The written form of a clustering value.
                    (path @ [_, ..], None) => row.push(cell(*column, Bytes::copy_from_slice(path), None)),
                    _ => return Err(invalid()),
                }
            }
        }

        amounts.sort_unstable();
        for of_counter in amounts.chunk_by(|a, b| a.0 == b.0) {
            let column = of_counter[0].0;
            let sum: i128 = of_counter.iter().map(|(_, amount)| i128::from(*amount)).sum();
            let sum =
                i64::try_from(sum).map_err(|_| counter_overflow(&self.table, column, self.consistency))?;
            row.push(cell(column, Bytes::from_static(INCREMENT), Some(encode_number(sum))));
        }
        // All cells have one write time, so the null of a column removes its increment.
        Ok(row.into_iter().collect())
    }
}

fn cell(column: ColumnId, path: Bytes, data: Option<Bytes>) -> RowCell {
    RowCell {
        column,
        path,
        origin: Origin::Client,
        value: RecordValue { written: Micros(0), expires: None, data },
    }
}
