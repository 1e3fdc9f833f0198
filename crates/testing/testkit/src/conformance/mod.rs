//! Conformance suites: the tests that every implementation of an I/O trait, and every command, must pass.

pub mod fs;
pub mod runtime;
pub mod terminal;
pub mod transport;
