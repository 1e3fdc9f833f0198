//! Compare-and-set: one CASPaxos register for each partition (`docs/decisions/paxos.md`).
//!
//! This module has the acceptor and the state that all workers share. The proposer is in `coordinator/cas`.

pub mod acceptor;
mod acceptor_reads;
pub(crate) mod queue;
mod request;

pub use request::{CasDecision, CasEvaluator, CasInput, CasOutcome, CasReads, CasRequest, SerialRead};
