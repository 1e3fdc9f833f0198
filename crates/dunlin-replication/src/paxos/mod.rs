//! Compare-and-set: one CASPaxos register for each partition (`docs/decisions/paxos.md`).
//!
//! This module has the acceptor and the state that all workers share. The proposer is in `coordinator/cas`.

pub(crate) mod queue;
mod request;
pub mod acceptor;
mod acceptor_reads;

pub use request::{CasDecision, CasEvaluator, CasInput, CasOutcome, CasReads, CasRequest, SerialRead};
