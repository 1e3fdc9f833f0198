//! Tests of vector clocks, siblings, tokens and consistency levels.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod primitives;
mod versions;
