//! Repair exchanges between two replicas.
//!
//! `schedule` decides what to repair when. `compare` compares the roots, and `narrow` descends to the leaves that differ.
//! `changes`, or else `sums`, selects the tokens that `lists` compares, and `initiator` transfers their records.
//! `respond` is the other side. `verify` slowly reads all leaves again.

mod changes;
mod compare;
pub(crate) mod diff;
pub(crate) mod initiator;
mod lists;
mod narrow;
pub(crate) mod probe;
pub(crate) mod repairer;
pub(crate) mod respond;
pub(crate) mod schedule;
mod sums;
#[cfg(test)]
mod tests;
mod verify;
