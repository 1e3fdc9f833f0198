//! A write with a request id takes effect once, however often its client sends it (`design/decisions/dedup.md`).
//!
//! The files are in running order. The first three run on the coordinator of an attempt, and the others on the replicas.
//!
//! 1. `lookup` asks the replicas for the id. If one has the write, the attempt sends that version again.
//! 2. `claim` does so at a level whose quorums intersect, and also gets the exclusive right to assign a version.
//! 3. `offer` has another replica store that version before the coordinator does, so that a retry can find it without
//!    the coordinator.
//! 4. `vote` answers lookups and claims.
//! 5. `accept` stores an offer.

pub(crate) mod accept;
pub(crate) mod claim;
pub(crate) mod lookup;
pub(crate) mod offer;
mod vote;
