//! Paxos as pure state machines: no I/O, clock or randomness.
//!
//! The protocol is CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018). A proposer
//! obtains promises from a quorum, derives a value from the highest one that they report, and has a quorum
//! accept it. There is no log and no leader.
//!
//! - [`acceptor::Promise`], [`Phase`] and [`next_ballot`] are the rules for any value. Both the schema and
//!   the partitions use them.
//! - [`NextProposal`], [`acceptor::prepare`] and [`acceptor::accept`] build a partition's register on them.
//!   Its value is not the data, but the changes that a quorum may not have applied yet, so the size of a
//!   message does not depend on that of the partition.
//!
//! The caller sends the messages, stores the state and applies the changes; `tests/integration` has a complete
//! small example. `design/decisions/paxos.md` has the rules for topology changes, lost data and purging.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod acceptor;
mod proposer;
#[cfg(test)]
mod tests;

pub use acceptor::Preempted;
pub use dunlin_types::paxos::{AcceptorState, Ballot, ChangeSet, Proposal};
pub use proposer::{NextProposal, Phase, Quorum, is_quiescent, next_ballot};
