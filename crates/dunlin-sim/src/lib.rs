//! Whole clusters in one thread under a seed.
//!
//! A run is a function of its seed: virtual time ([`executor`]), a faulty network ([`network`]), disks that
//! forget ([`disk`]), nodes that crash, pause, drift and come back, clients that keep a history, and
//! checkers that judge it ([`oracle`]). The same checkers judge clusters that really run ([`dunlin_check::real`]). It is a test
//! instrument; nothing of a node depends on it.

pub mod bug;
pub mod cli;
pub mod cluster;
pub mod complaints;
pub mod disk;
pub mod economy;
pub mod executor;
pub mod fault;
mod native;
pub mod network;
pub mod options;
pub mod planted;
pub mod random;
pub mod run;
pub mod runtime;
pub mod workload;

pub use dunlin_check::oracle;
