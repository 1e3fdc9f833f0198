//! Tests of proposers and acceptors on a few nodes, in virtual time.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod acceptor;
mod decisions;
mod faults;
mod obsolete_tombstones;
mod rounds;
mod shards;
mod statement;
