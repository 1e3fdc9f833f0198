//! Judges a cluster by what its clients were told.
//!
//! [`oracle`] is pure: a history in, violations out. [`real`] records such a history from nodes that run, for
//! `dunlin bench --check`, `nodetool selftest` and `dunlin-sim check`. The other modules are what that workload shares with the
//! simulator's. Nothing here injects faults or looks inside a node.

pub mod key;
pub mod oracle;
pub mod random;
pub mod real;
pub mod time;
pub mod token;
