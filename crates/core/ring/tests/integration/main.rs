//! Model checkers for topology changes and for the voters.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod chain_model;
#[path = "../dynamo/ring.rs"]
mod ring;
mod search;
mod voter_model;
