//! Record digests for repair, computed without the data that expired before the exchange's purge horizon.
//!
//! Compaction trims expired cells and siblings at a different time on each replica ([`dunlin_types::record::trim`]),
//! and never beyond the replica's purge horizon. Replicas compare at the later of their horizons, so their
//! digests agree, and expired data is not streamed back to a replica that has removed it.

use dunlin_replication::message::repair::RepairDigest;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::trim::{Trimmed, trim_expired};
use dunlin_types::{Micros, RecordBytes};
use std::ops::RangeInclusive;

/// Returns a record's digest without the data that expired before `horizon`, and the range of `horizon` values for
/// which that digest may be cached.
pub(crate) fn trimmed_digest(
    record: &RecordBytes,
    horizon: Micros,
) -> Result<(RepairDigest, RangeInclusive<Micros>), DecodeError> {
    let Trimmed { record: trimmed, last_expiry, next_expiry } = trim_expired(record.as_slice(), horizon)?;
    let digest = trimmed.map_or_else(|| record.digest(), |trimmed| RecordBytes::new(trimmed).digest());
    let from = last_expiry.map_or(Micros(0), |at| Micros(at.0 + 1));
    Ok((digest, from..=next_expiry.unwrap_or(Micros(u64::MAX))))
}
