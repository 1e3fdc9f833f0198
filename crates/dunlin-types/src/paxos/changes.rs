//! The changes in a partition's proposals, and their conversion to and from a [`PaxosRecord`].

use super::key::PaxosScope;
use super::receipt::{Receipt, decode_receipts, encode_receipts};
use super::record::{PaxosRecord, RawChanges};
use super::register::{ChangeSet, Proposal};
use crate::codec::DecodeError;
use crate::key::Key;
use crate::raw_record::RecordView;
use crate::record_bytes::RecordBytes;
use crate::time::Micros;

/// The effects of some statements on one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionChanges {
    /// Merge of the records that they write; a bundle if the table has clustering columns.
    pub rows: Option<RecordBytes>,
    /// Their receipts, in any order.
    pub receipts: Vec<Receipt>,
}

impl ChangeSet for PartitionChanges {
    fn is_empty(&self) -> bool {
        self.rows.is_none() && self.receipts.is_empty()
    }
}

impl PartitionChanges {
    fn raw<'a>(&'a self, receipts: &'a [u8]) -> RawChanges<'a> {
        RawChanges { rows: self.rows.as_ref().map_or(&[], RecordBytes::as_slice), receipts }
    }
}

fn with_changes<A, B>(proposal: &Proposal<A>, committed: B, pending: B) -> Proposal<B> {
    let Proposal { ballot, step, written, now, closed, .. } = *proposal;
    Proposal { ballot, step, committed, pending, written, now, closed }
}

impl PaxosRecord {
    /// Creates the state of an acceptor that has accepted `proposal` and promised nothing higher.
    pub fn accepted(partition: &Key, scope: &PaxosScope, proposal: &Proposal<PartitionChanges>) -> Self {
        let Proposal { committed, pending, .. } = proposal;
        let receipts = [committed, pending].map(|changes| encode_receipts(&changes.receipts));
        let raw = with_changes(proposal, committed.raw(&receipts[0]), pending.raw(&receipts[1]));
        PaxosRecord::encode(partition, scope, &raw)
    }

    /// Returns the accepted proposal, or the default if there is none. Its rows are not copied.
    ///
    /// # Errors
    ///
    /// Fails if a receipt is malformed.
    pub fn proposal(&self) -> Result<Proposal<PartitionChanges>, DecodeError> {
        let decode = |RawChanges { rows, receipts }| {
            let rows = (!rows.is_empty()).then(|| RecordBytes::new(self.bytes().slice_ref(rows)));
            decode_receipts(receipts).map(|receipts| PartitionChanges { rows, receipts })
        };
        let raw = self.summary().accepted;
        Ok(with_changes(&raw, decode(raw.committed)?, decode(raw.pending)?))
    }

    /// Returns a lower bound of the write times of the committed and pending rows; `None` if the state has no
    /// changes. Later tombstones of the base table must be kept, because these rows may still be applied.
    pub fn oldest_change(&self) -> Option<Micros> {
        let proposal = Some(self.summary().accepted).filter(Proposal::has_changes)?;
        let rows = [proposal.committed.rows, proposal.pending.rows].into_iter().flat_map(RecordView::parse);
        Some(rows.map(|rows| rows.written_min).min().unwrap_or(Micros(proposal.ballot.round)))
    }
}
