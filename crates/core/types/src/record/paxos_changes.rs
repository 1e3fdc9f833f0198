//! The changes in a partition's Paxos proposals: rows, and receipts by which a retry is recognised.

use super::bundle::{BundleWriter, RawBundle};
use super::encoded::RecordBytes;
use super::paxos_state::{PaxosRecord, RawChanges};
use super::raw::{RecordView, latest_value, put_single_cell_record};
use super::row::RawRow;
use super::value::{Origin, RawValue};
use crate::codec::{DecodeError, put_varint, stable};
use crate::key::Key;
use crate::paxos::{ChangeSet, PaxosScope, Proposal, ReceiptId};
use crate::schema::MARKER;
use crate::time::Micros;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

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
    let Proposal { ballot, step, written, counter, closed, .. } = *proposal;
    Proposal { ballot, step, committed, pending, written, counter, closed }
}

impl PaxosRecord {
    /// Creates the state of an acceptor that has accepted `proposal` and promised nothing higher.
    pub fn accepted(partition: &Key, scope: &PaxosScope, proposal: &Proposal<PartitionChanges>) -> Self {
        let Proposal { committed, pending, .. } = proposal;
        let receipts = [committed, pending].map(|changes| encode_receipts(&changes.receipts));
        let raw = with_changes(proposal, committed.raw(&receipts[0]), pending.raw(&receipts[1]));
        let record = PaxosRecord::encode(partition, scope, &raw);
        debug_assert_eq!(
            record.summary().accepted,
            raw,
            "invariant P1: an acceptor stores the whole proposal"
        );
        record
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

/// The decision on a statement. The contents are opaque to replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReceiptOutcome {
    /// The statement was applied.
    Applied,
    /// A condition did not hold. Contains the result for the client, if that was kept.
    NotApplied(Option<Bytes>),
    /// The statement could not be evaluated. Contains the error.
    Failed(Bytes),
    /// The statement was applied. Contains a report on the state that it left.
    Reported(Bytes),
}

/// The outcome of one statement. It is decided together with the statement's rows, and stored as a row
/// with one expiring cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// Id of the statement.
    pub id: ReceiptId,
    /// Write time of the statement.
    pub written: Micros,
    /// Time from which the receipt may be purged. Until it is, acceptors return it whatever their clocks say.
    pub expires: Micros,
    /// Hash of the statement, to detect that its id is reused for another.
    pub fingerprint: [u8; 16],
    /// The decision.
    pub outcome: ReceiptOutcome,
}

impl Receipt {
    /// Decodes the record that is stored for `id`; `None` if it is a tombstone.
    ///
    /// # Errors
    ///
    /// Fails if the record is malformed or not a receipt.
    pub fn decode(id: ReceiptId, record: &[u8]) -> Result<Option<Receipt>, DecodeError> {
        let value = latest_value(record)?.ok_or(DecodeError { what: "receipt", offset: 0 })?;
        let Some(cell) = receipt_cell(value)? else { return Ok(None) };
        let expires = value.expires.ok_or(DecodeError { what: "receipt expiry", offset: 0 })?;
        let (earlier_by, fingerprint, outcome) = stable::decode(cell, "receipt")?;
        let written = Micros(value.written.0.saturating_sub(earlier_by));
        Ok(Some(Receipt { id, written, expires, fingerprint, outcome }))
    }

    /// Replaces the contents of `out` with the receipt's record. `payload` is a scratch buffer.
    fn encode(&self, out: &mut Vec<u8>, payload: &mut Vec<u8>) {
        let stored_at = self.written.max(self.id.issued().unwrap_or_default());
        payload.clear();
        put_varint(payload, stored_at.0 - self.written.0);
        payload.extend_from_slice(&self.fingerprint);
        stable::append(payload, &self.outcome);
        out.clear();
        let expires = Some(self.expires);
        let cell = RawValue { origin: Origin::Client, written: stored_at, expires, data: Some(payload) };
        put_single_cell_record(out, cell);
    }
}

/// Returns the data of the cell in a receipt's row; `None` if it was deleted.
fn receipt_cell(row: RawValue<'_>) -> Result<Option<&[u8]>, DecodeError> {
    let mut row = RawRow::open(row)?;
    while let Some(cell) = row.next_cell()? {
        if cell.column != MARKER {
            return Ok(cell.value.data);
        }
    }
    Ok(None)
}

/// Encodes receipts as a bundle, or as no bytes if there are none. Of those with one id, the first is kept.
fn encode_receipts(receipts: &[Receipt]) -> Bytes {
    if receipts.is_empty() {
        return Bytes::new();
    }
    let mut sorted: SmallVec<&Receipt, 16> = receipts.iter().collect();
    // Ids sort as their key suffixes do.
    sorted.sort_by_key(|receipt| receipt.id);
    sorted.dedup_by_key(|receipt| receipt.id);

    let mut bundle = BundleWriter::new(false);
    let mut record = Vec::with_capacity(64);
    let mut payload = Vec::with_capacity(32);
    for receipt in sorted {
        receipt.encode(&mut record, &mut payload);
        debug_assert!(
            Receipt::decode(receipt.id, &record).is_ok_and(|stored| stored.as_ref() == Some(receipt)),
            "invariant P5: a receipt is stored as it was decided"
        );
        bundle.push(&receipt.id.suffix(), &record);
    }
    bundle.finish(None)
}

/// Reverses [`encode_receipts`].
fn decode_receipts(bytes: &[u8]) -> Result<Vec<Receipt>, DecodeError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let malformed = || DecodeError { what: "receipt", offset: 0 };
    let decode = |(suffix, record)| {
        Receipt::decode(ReceiptId::from_suffix(suffix).ok_or_else(malformed)?, record)?.ok_or_else(malformed)
    };
    RawBundle::parse(bytes)?.members.into_iter().map(decode).collect()
}
