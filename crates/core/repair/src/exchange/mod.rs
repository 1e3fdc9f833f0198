//! Repair exchanges between two replicas.
//!
//! `schedule` decides what to repair when. `compare` compares the roots, `narrow` and `sums` descend to the records
//! that differ, and `initiator` transfers them; `respond` is the other side. `verify` slowly reads all leaves again.

mod compare;
pub(crate) mod diff;
pub(crate) mod initiator;
mod narrow;
pub(crate) mod probe;
pub(crate) mod repairer;
pub(crate) mod respond;
pub(crate) mod schedule;
mod sums;
#[cfg(test)]
mod tests;
mod verify;
