//! The state of this node's ranges: whether their data may be served, and which tombstones may be purged
//! (`design/decisions/range-states.md`).
//!
//! [`RangeStates`] is a state machine without I/O that owns all of it, in three parts:
//!
//! | module | question |
//! |---|---|
//! | [`trust`] | May this replica's data be served, or must it be resynchronised first? |
//! | [`purge`] | Which tombstones may be purged, and which ballots must be rejected? |
//! | `ownership` | Has the node owned a range without interruption, and is there anything to clean up? |
//!
//! [`horizon`] has the values with which purge horizons are compared. [`Ranges`] shares the machine among the
//! workers and saves it.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

mod backdated;
mod exchanges;
mod files;
pub mod horizon;
mod ownership;
pub mod purge;
mod shared;
mod states;
#[cfg(test)]
mod tests;
pub mod trust;
mod vnode;

pub use backdated::BackdatedWrite;
pub use files::{
    FileContent, HORIZONS_FILE, HeldRanges, LastRun, LostRanges, RANGE_FILES, RangeFile, RangesByTable,
    RepairRecords, RestoreTimes, StoredRanges, VnodeRepairRecord,
};
pub use shared::{OnPurgeLimits, Ranges};
pub use states::{RangeEffects, RangeEvent, RangeStates};

// `shared` imports these names from here, so that `tests/interleavings.rs` can substitute model-checked versions.
use {parking_lot::Mutex, parking_lot::RwLock, std::sync::atomic};
