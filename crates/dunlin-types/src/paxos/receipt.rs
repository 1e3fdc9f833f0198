//! Receipts: the stored outcomes of statements, by which a retry is recognised.

use super::key::ReceiptId;
use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use crate::host::HostId;
use crate::partition::{BundleWriter, RawBundle};
use crate::raw_record::LwwView;
use crate::record::{Record, put_value};
use crate::time::Micros;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// The decision on a statement. The contents are opaque to replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReceiptOutcome {
    /// The statement was applied.
    Applied,
    /// A condition did not hold. Contains the result for the client, if that was kept.
    NotApplied(Option<Bytes>),
    /// The statement could not be evaluated. Contains the error.
    Failed(Bytes),
}

/// The outcome of one statement. It is decided together with the statement's rows, and stored as an expiring
/// last-write-wins value.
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
        let value = LwwView::parse(record)?.ok_or(DecodeError { what: "receipt", offset: 0 })?.value;
        let Some(mut reader) = value.data.map(ByteReader::from_slice) else { return Ok(None) };
        let expires = value.expires.ok_or(reader.error("receipt expiry"))?;
        let written = Micros(value.written.0.saturating_sub(reader.varint("receipt time")?));
        let fingerprint = reader.array("fingerprint")?;
        let outcome = match reader.u8("outcome")? {
            0 => ReceiptOutcome::Applied,
            1 => ReceiptOutcome::NotApplied(None),
            2 => ReceiptOutcome::NotApplied(Some(reader.bytes("result")?)),
            3 => ReceiptOutcome::Failed(reader.bytes("error")?),
            _ => return Err(reader.error("outcome")),
        };
        reader.finish("end of receipt").map(|()| Some(Receipt { id, written, expires, fingerprint, outcome }))
    }

    /// Replaces the contents of `out` with the receipt's record. `payload` is a scratch buffer.
    fn encode(&self, out: &mut Vec<u8>, payload: &mut Vec<u8>) {
        let stored_at = self.written.max(self.id.issued().unwrap_or_default());
        let (tag, contents) = match &self.outcome {
            ReceiptOutcome::Applied => (0, None),
            ReceiptOutcome::NotApplied(None) => (1, None),
            ReceiptOutcome::NotApplied(Some(result)) => (2, Some(result)),
            ReceiptOutcome::Failed(error) => (3, Some(error)),
        };
        payload.clear();
        put_varint(payload, stored_at.0 - self.written.0);
        payload.extend_from_slice(&self.fingerprint);
        payload.push(tag);
        if let Some(contents) = contents {
            put_bytes(payload, contents);
        }
        out.clear();
        out.push(Record::LATEST);
        out.extend_from_slice(&HostId::NONE.0);
        put_value(out, stored_at, Some(self.expires), Some(payload));
    }
}

/// Encodes receipts as a bundle, or as no bytes if there are none. Of those with one id, the first is kept.
pub(super) fn encode_receipts(receipts: &[Receipt]) -> Bytes {
    if receipts.is_empty() {
        return Bytes::new();
    }
    let mut sorted: SmallVec<[&Receipt; 16]> = receipts.iter().collect();
    // Ids sort as their key suffixes do.
    sorted.sort_by_key(|receipt| receipt.id);
    sorted.dedup_by_key(|receipt| receipt.id);
    let mut bundle = BundleWriter::new(false);
    let (mut record, mut payload) = (Vec::with_capacity(64), Vec::with_capacity(32));
    for receipt in sorted {
        receipt.encode(&mut record, &mut payload);
        bundle.push(&receipt.id.suffix(), &record);
    }
    bundle.finish(None)
}

/// Reverses [`encode_receipts`].
pub(super) fn decode_receipts(bytes: &[u8]) -> Result<Vec<Receipt>, DecodeError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let malformed = || DecodeError { what: "receipt", offset: 0 };
    let decode = |(suffix, record)| {
        Receipt::decode(ReceiptId::from_suffix(suffix).ok_or_else(malformed)?, record)?.ok_or_else(malformed)
    };
    RawBundle::parse(bytes)?.members.into_iter().map(decode).collect()
}
