//! Anti-entropy repair: replicas compare Merkle trees of their shared ranges and exchange the differing
//! records in both directions (DeCandia et al. 2007, section 4.7). Repair guarantees convergence; hints and
//! read repair only speed it up.
//!
//! In an exchange, the initiator sends the roots of all shared ranges of a table in one message. The responder
//! reports the ranges that differ, and the initiator descends their trees. For each leaf whose labels differ
//! ([`merkle::tree_cache`]), both list the keys and record digests of the tokens that have changed since their last
//! repair ([`merkle::baselines`]). If those are unknown, they read the sum of its records, and list it if that differs.
//! Only differing records are transferred, and both sides merge them. Small ranges are batched, so
//! the duration depends on the amount of difference rather than on the number of tables and vnodes. Equal replicas
//! cost one small message per peer and table, and one that ends the exchanges of many tables. Any step may fail or
//! be repeated: merging is idempotent, and the next exchange finds the remaining differences.
//!
//! | module | purpose |
//! |---|---|
//! | [`merkle`] | defines the trees, and keeps them current as writes arrive |
//! | [`exchange`] | both sides of an exchange, and the schedule of repairs |
//! | [`streaming`] | copies ranges to new owners as SSTable blocks, and refetches lost ones by one-way exchanges |
//! | [`cleanup`] | deletes the ranges that the node no longer owns |
//! | [`purge`] | lets compaction drop the tombstones that repair has spread |

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod cleanup;
pub mod exchange;
pub mod maintenance;
pub mod merkle;
pub mod purge;
pub mod streaming;

pub use exchange::initiator::{RepairError, RepairOutcome};
pub use exchange::repairer::{Divergence, PairOutcome, RepairStats, Repairer};
pub use exchange::respond::Responder;
pub use exchange::schedule::{PairReport, RepairProgress, RepairScope};
