//! The memory for large records that wait for another node (invariant E7).
//!
//! The size of a record is known only once it has been read. A read therefore starts without a reservation, and makes
//! one before it keeps its records waiting. If that fails, it drops them, waits for the memory, and reads them again.
//! A read that waits for memory holds none, so reads cannot deadlock.

use bytes::Bytes;
use dunlin_types::runtime::{self, Runtime};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Size up to which the records of a read need no reservation, and the unit of reservations.
pub const UNIT_BYTES: usize = 64 << 10;
/// Copies of its records for which a get or scan waits. The second is for a speculative read, or a replica that differs.
pub const READ_COPIES: usize = 2;

/// Memory that the reads of all workers share. Those that wait get it in order. Cheap to clone.
#[derive(Clone)]
pub struct RecordMemory {
    available: Arc<Semaphore>,
    /// Size in units. A read that needs more reserves all of it.
    units: u32,
}

/// The size of the records that one read keeps, and the memory that it has reserved until this is dropped.
#[derive(Default)]
pub struct KeptRecords {
    /// Size of the records.
    pub bytes: usize,
    reserved: Option<OwnedSemaphorePermit>,
}

impl RecordMemory {
    /// Creates a memory of about `bytes`.
    pub fn new(bytes: usize) -> RecordMemory {
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        RecordMemory { available: Arc::new(Semaphore::new(units as usize)), units }
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES)).map_or(self.units, |units| units.min(self.units))
    }

    /// Returns whether the records need more memory than is reserved.
    #[inline]
    pub fn is_lacking(&self, kept: &KeptRecords) -> bool {
        self.missing_units(kept) > 0
    }

    #[inline]
    fn missing_units(&self, kept: &KeptRecords) -> u32 {
        if kept.bytes <= UNIT_BYTES {
            return 0;
        }
        let reserved = kept.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        self.units_of(kept.bytes).saturating_sub(u32::try_from(reserved).unwrap_or(self.units))
    }

    /// Reserves what `kept` lacks, without waiting. Returns whether it now has enough.
    #[inline]
    pub fn try_reserve(&self, kept: &mut KeptRecords) -> bool {
        let missing = self.missing_units(kept);
        if missing == 0 {
            return true;
        }
        let Ok(more) = Arc::clone(&self.available).try_acquire_many_owned(missing) else { return false };
        match &mut kept.reserved {
            Some(reserved) => reserved.merge(more),
            None => kept.reserved = Some(more),
        }
        true
    }

    /// Releases the reservation of records that were dropped, and waits for memory for `copies` times their size.
    /// Returns `false` after `timeout`.
    pub async fn wait(
        &self,
        kept: &mut KeptRecords,
        copies: usize,
        runtime: &dyn Runtime,
        timeout: Duration,
    ) -> bool {
        let units = self.units_of(kept.bytes.saturating_mul(copies));
        *kept = KeptRecords::default();
        let reserved =
            runtime::timeout(runtime, timeout, Arc::clone(&self.available).acquire_many_owned(units));
        kept.reserved = reserved.await.and_then(Result::ok);
        kept.reserved.is_some()
    }
}

impl KeptRecords {
    /// Returns `message`, which now keeps the reservation until its last part is dropped.
    pub fn attach_to(self, message: Bytes) -> Bytes {
        Bytes::from_owner(ReservedMessage { message, _kept: self })
    }
}

struct ReservedMessage {
    message: Bytes,
    _kept: KeptRecords,
}

impl AsRef<[u8]> for ReservedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}
