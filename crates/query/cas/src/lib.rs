//! Compare-and-set: conditional statements, counters and serial reads, with one CASPaxos register for each partition
//! (`design/decisions/paxos.md`).
//!
//! The rules of Paxos are the pure state machines of [`dunlin_paxos`]. This crate runs them on the replicas of
//! [`dunlin_replication`]: a [`Proposer`] decides statements, the [`acceptor`] votes on the local store, and
//! [`recovery`] finishes the proposals that a proposer has abandoned.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod acceptor;
mod proposer;
pub mod recovery;
mod request;

pub use proposer::{PaxosStats, Proposer};
pub use request::{CasDecision, CasEvaluator, CasInput, CasOutcome, CasReads, CasRequest, SerialRead};
