//! Deterministic simulator that runs whole clusters on one thread.
//!
//! A run is fully determined by its seed. It consists of virtual time and a faulty network (both in
//! [`dunlin_testkit`]), disks that lose data ([`disk`]), nodes that crash, pause, drift and restart, clients that
//! record a history, and checkers that verify the history ([`oracle`], [`dunlin_check::oracle`]). The latter
//! also verify real clusters ([`real`]). This crate is a test tool; no server code depends on it.

mod availability_options;
pub mod bug;
mod buggify;
pub mod cli;
pub mod cluster;
pub mod disk;
mod disk_waits;
pub mod fault;
pub mod fault_kinds;
mod final_state;
mod focus_options;
pub mod large;
pub mod log_check;
mod merging_options;
mod native;
pub mod options;
pub mod oracle;
mod paxos_options;
mod place_options;
pub mod planted;
pub mod random;
pub mod real;
mod repair_cost;
mod replies;
pub mod run;
pub mod table_options;
mod topology_options;
mod values;
pub mod workload;
