//! Consistency checker that validates a cluster from the history of client requests and responses.
//!
//! [`oracle`] is pure: it takes a history and returns violations. [`real`] records such a history from
//! running nodes, for `dunlin bench --check`, `nodetool selftest` and `dunlin-sim check`. [`workload`]
//! is shared between that workload and the simulator's. This crate neither injects faults nor inspects node
//! internals.

pub mod oracle;
pub mod real;
pub mod workload;
