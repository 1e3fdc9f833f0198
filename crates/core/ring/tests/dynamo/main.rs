//! Tests of the ring, replica placement and the layout chain.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod balance;
mod bytes;
mod chain;
mod changes;
mod data_centers;
mod data_loss;
mod doubling;
mod preview;
mod ring;
mod walk;
