//! The *chain*: this node's ring layouts and staged topology changes. [`topology`] stages changes, [`store`]
//! saves the chain, [`exchange`] sends it to peers, and [`streaming`] transfers the ranges of a new layout.

pub(crate) mod exchange;
pub(crate) mod store;
pub(crate) mod streaming;
pub(crate) mod topology;
