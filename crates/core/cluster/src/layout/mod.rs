//! The *chain*: this node's ring layouts and staged topology changes. [`topology`] stages changes, [`decider`] proposes
//! their steps, [`store`] saves the chain, and [`exchange`] sends it to peers. [`streaming`] transfers the ranges of a
//! new layout, and [`catch_up`] those of changes from which this node was absent.

pub(crate) mod catch_up;
mod debouncer;
pub(crate) mod decider;
pub(crate) mod exchange;
pub(crate) mod store;
pub(crate) mod streaming;
pub(crate) mod topology;
