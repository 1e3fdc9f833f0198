//! A conditional write in the form that is sent to the partition's proposer.

use crate::error::QueryError;
use bytes::Bytes;
use dunlin_cas::CasReads;
use dunlin_planner::expression::condition::RowCondition;
use dunlin_planner::operation::{Addition, CasOperation, ListChange, Renewal, WriteOperation};
use dunlin_transport::codec;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::partition::key::{STATICS, is_row};
use dunlin_types::partition::{KeyRange, KeyRanges};
use dunlin_types::schema::ColumnId;
use dunlin_types::{ConflictMode, ErrorCode, TableDef};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A write with all its values bound. It names columns by id, so it keeps its meaning in a later schema. Its
/// encoding is part of the internode protocol.
#[derive(Debug, Serialize, Deserialize)]
pub struct CasStatement {
    /// Key suffixes in ascending order, with their conditions.
    pub(super) conditions: Vec<(Bytes, RowCondition)>,
    /// Changes in statement order, with their TTLs in seconds.
    pub(super) changes: Vec<(ChangeKind, u32)>,
    pub(super) lists: Vec<ListChange>,
    pub(super) additions: Vec<Addition>,
    pub(super) renewal: Option<Renewal>,
    /// See [`CasOperation::writes_statics`].
    pub(super) writes_statics: bool,
    /// See [`CasOperation::reduces_siblings`].
    pub(super) reduces_siblings: bool,
}

impl CasStatement {
    /// Takes the changes out of `write`, without their timestamps.
    pub(super) fn take_from(write: &mut WriteOperation, cas: &CasOperation) -> CasStatement {
        CasStatement {
            conditions: cas
                .conditions
                .iter()
                .map(|(row, condition)| (row.clone(), condition.clone()))
                .collect(),
            changes: write.mutation.changes.drain(..).map(|change| (change.kind, change.ttl_s)).collect(),
            lists: std::mem::take(&mut write.lists),
            additions: cas.additions.clone(),
            renewal: cas.renewal.clone(),
            writes_statics: cas.writes_statics,
            reduces_siblings: cas.reduces_siblings,
        }
    }

    /// Returns whether there are conditions on the static row, and on no other.
    pub(super) fn tests_only_statics(&self) -> bool {
        matches!(&self.conditions[..], [(row, _)] if row[..] == [STATICS])
    }

    /// Returns what the proposer must read. That includes the written rows, so that the write supersedes them.
    pub(super) fn reads(&self, table: &TableDef) -> CasReads {
        let single = |row: &Bytes| is_row(row).then(|| KeyRange::single(row));
        let written = self.changes.iter().filter_map(|(kind, _)| match kind {
            ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row } => single(row),
            ChangeKind::DeleteRange(range) if table.conflicts == ConflictMode::Siblings => {
                range.intersection(&KeyRange::rows())
            }
            ChangeKind::DeleteRange(_) => None,
        });
        let mut rows: KeyRanges =
            self.conditions.iter().filter_map(|(row, _)| single(row)).chain(written).collect();
        rows.extend(self.renewal.as_ref().and_then(|renewal| single(&renewal.row)));
        rows.sort_unstable();
        rows.dedup();
        let deleted = self.changes.iter().filter_map(|(kind, _)| match kind {
            ChangeKind::DeleteRange(range) if table.conflicts != ConflictMode::Siblings => {
                Some(range.clone())
            }
            _ => None,
        });
        CasReads { rows, any_row: self.tests_only_statics(), deleted: deleted.collect() }
    }

    /// Returns the encoding of a statement on counters without its increments, unless it deletes nothing.
    pub(super) fn encode_deletions(&self) -> Option<Bytes> {
        let changes: Vec<_> = self.changes.iter().filter(|(kind, _)| !kind.is_empty()).cloned().collect();
        let (conditions, lists, additions) = Default::default();
        let deletions = CasStatement { conditions, changes, lists, additions, renewal: None, ..*self };
        (!deletions.changes.is_empty()).then(|| codec::encode(&deletions))
    }

    /// Returns the encoding, and a fingerprint that ignores the `generated` columns.
    pub(super) fn encode(mut self, generated: &BTreeSet<ColumnId>) -> (Bytes, [u8; 16]) {
        let encoded = codec::encode(&self);
        let hash = if generated.is_empty() {
            blake3::hash(&encoded)
        } else {
            self.retain_columns(|column| !generated.contains(&column));
            blake3::hash(&codec::encode(&(self, generated)))
        };
        (encoded, *hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"))
    }

    fn retain_columns(&mut self, keep: impl Fn(ColumnId) -> bool) {
        for (_, condition) in &mut self.conditions {
            if let RowCondition::Columns(all) = condition {
                all.retain(|condition| keep(condition.column));
            }
        }
        for (kind, _) in &mut self.changes {
            if let ChangeKind::Write { cells, elements, .. } = kind {
                cells.retain(|(column, _)| keep(*column));
                elements.retain(|element| keep(element.column));
            }
        }
        self.lists.retain(|list| keep(list.column));
        self.additions.retain(|addition| keep(addition.column));
    }

    /// Decodes a statement, and checks that its indexes are in range and its cells sorted.
    pub(super) fn decode(bytes: &Bytes) -> Result<CasStatement, QueryError> {
        let statement = codec::decode(bytes).ok().filter(CasStatement::is_well_formed);
        statement
            .ok_or_else(|| QueryError::not_applied(ErrorCode::Internal, "malformed conditional statement"))
    }

    fn is_well_formed(&self) -> bool {
        let mut indexes =
            self.lists.iter().map(|list| list.change).chain(self.additions.iter().map(|one| one.change));
        indexes.all(|index| index < self.changes.len())
            && self.changes.iter().all(|(kind, _)| match kind {
                ChangeKind::Write { cells, .. } => cells.is_sorted_by(|a, b| a.0 < b.0),
                ChangeKind::DeleteRow { .. } => true,
                ChangeKind::DeleteRange(range) => !range.is_empty(),
            })
    }
}
