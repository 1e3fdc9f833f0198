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
pub(crate) const UNIT_BYTES: usize = 64 << 10;
/// Size of a [`RecordMemory`] in units: 256 MiB. A read that needs more reserves all of it.
const UNITS_MAX: u32 = 4096;

/// Memory that the reads of all workers share. Those that wait get it in order. Cheap to clone.
#[derive(Clone)]
pub struct RecordMemory(Arc<Semaphore>);

/// The size of the records that one read keeps, and the memory that it has reserved until this is dropped.
#[derive(Default)]
pub struct KeptRecords {
    /// Size of the records.
    pub bytes: usize,
    reserved: Option<OwnedSemaphorePermit>,
}

impl Default for RecordMemory {
    fn default() -> RecordMemory {
        RecordMemory(Arc::new(Semaphore::new(UNITS_MAX as usize)))
    }
}

impl RecordMemory {
    /// Reserves what `kept` lacks, without waiting. Returns whether it now has enough.
    #[inline]
    pub fn try_reserve(&self, kept: &mut KeptRecords) -> bool {
        let missing = kept.missing_units();
        if missing == 0 {
            return true;
        }
        let Ok(more) = Arc::clone(&self.0).try_acquire_many_owned(missing) else { return false };
        match &mut kept.reserved {
            Some(reserved) => reserved.merge(more),
            None => kept.reserved = Some(more),
        }
        true
    }

    /// Releases the reservation of records that were dropped, and waits for memory for `copies` times their size.
    /// Returns `false` after `timeout`.
    pub(crate) async fn wait(
        &self,
        kept: &mut KeptRecords,
        copies: usize,
        runtime: &dyn Runtime,
        timeout: Duration,
    ) -> bool {
        let units = units_of(kept.bytes.saturating_mul(copies));
        *kept = KeptRecords::default();
        let reserved = runtime::timeout(runtime, timeout, Arc::clone(&self.0).acquire_many_owned(units));
        kept.reserved = reserved.await.and_then(Result::ok);
        kept.reserved.is_some()
    }
}

impl KeptRecords {
    /// Returns whether the records need more memory than is reserved.
    #[inline]
    pub(crate) fn lacks_memory(&self) -> bool {
        self.missing_units() > 0
    }

    #[inline]
    fn missing_units(&self) -> u32 {
        if self.bytes <= UNIT_BYTES {
            return 0;
        }
        let reserved = self.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        units_of(self.bytes).saturating_sub(u32::try_from(reserved).unwrap_or(UNITS_MAX))
    }

    /// Returns `message`, which now keeps the reservation until its last part is dropped.
    pub(crate) fn attach_to(self, message: Bytes) -> Bytes {
        Bytes::from_owner(ReservedMessage { message, _kept: self })
    }
}

fn units_of(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).map_or(UNITS_MAX, |units| units.min(UNITS_MAX))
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
