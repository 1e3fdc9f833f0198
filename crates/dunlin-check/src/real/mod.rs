//! Judges clusters that really run by the oracles of the simulator.
//!
//! A [`Trial`] asks running nodes what the simulator's clients ask simulated ones, while somebody else hurts them, and
//! comes back with a [`Record`]: what clients were told, and what is there in the end. It is judged at once, or as a
//! file later. Time, timers, sockets, files, signals and threads are touched in `nodes.rs` only.

mod client;
mod jepsen;
mod nodes;
mod record;
mod report;
mod silence;
mod trial;

pub use jepsen::Dialect;
pub use nodes::{Nodes, block_on, connector};
pub use record::{Note, Record, Verdict};
pub use report::Report;
pub use silence::Silence;
pub use trial::{Options, Trial};
