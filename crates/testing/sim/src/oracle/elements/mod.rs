//! Checker for collections, and for filters and counts over them.
//!
//! Every write adds at most one element, whose value identifies the write. For each element and read, the
//! history decides that the element must be present, must be absent, or may be either. A field of a user type and
//! a simple cell count as elements too. All statements use QUORUM, except reads of converged replicas.

mod check;
mod history;
mod model;

pub use check::check_elements;
pub use history::{
    ElementAddress, ElementCondition, ElementEffect, ElementHistory, ElementRead, ElementResult, ElementRow,
    ElementWrite,
};
pub use model::ElementAssumptions;
