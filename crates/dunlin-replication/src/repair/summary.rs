//! Record digests for repair, computed without the data that expired before the exchange's purge horizon.
//!
//! Compaction trims expired cells and siblings at a different time on each replica ([`dunlin_types::trim`]),
//! and never beyond the replica's purge horizon. Replicas compare at the later of their horizons, so their
//! digests agree, and expired data is not streamed back to a replica that has removed it.

use crate::message::repair::RepairDigest;
use crate::view::View;
use dunlin_types::codec::DecodeError;
use dunlin_types::trim::{Trimmed, ValueKind, trim_expired};
use dunlin_types::{Micros, RecordBytes, TableId};
use std::ops::RangeInclusive;

/// Policy for trimming expired data from a table's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trimming {
    /// Whether the table's values are rows or plain bytes.
    pub kind: ValueKind,
    /// Whether the table is known. Until it is, nothing is trimmed and records are compared as stored.
    pub enabled: bool,
}

impl Trimming {
    /// Returns whether and how expired data is trimmed from a table's records; disabled if the table is not
    /// in `view`.
    pub fn of(view: &View, table: TableId) -> Trimming {
        let def = view.table(table).map(|table| &table.def);
        let kind = def.map_or(ValueKind::Plain, |def| def.value_kind);
        Trimming { kind, enabled: def.is_some() }
    }

    /// Returns a record's digest without the data that expired before `horizon`, and the range of `horizon`
    /// values for which that digest may be cached.
    pub(super) fn digest(
        self,
        record: &RecordBytes,
        horizon: Micros,
    ) -> Result<(RepairDigest, RangeInclusive<Micros>), DecodeError> {
        let Trimmed { record: trimmed, last_expiry, next_expiry } =
            trim_expired(record.as_slice(), self.kind, horizon)?;
        let from = last_expiry.map_or(Micros(0), |at| Micros(at.0 + 1));
        let horizons = from..=next_expiry.unwrap_or(Micros(u64::MAX));
        Ok(match trimmed {
            None => (record.digest(), horizons),
            Some(trimmed) if self.enabled => (RecordBytes::new(trimmed).digest(), horizons),
            // The digest will change once the table is known, so it is never cached.
            Some(_) => (record.digest(), Micros(u64::MAX)..=Micros(0)),
        })
    }
}
