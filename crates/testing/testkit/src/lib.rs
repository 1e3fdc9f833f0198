//! Test doubles and conformance suites for a node's I/O traits: an [`executor`] with virtual time, a [`network`],
//! [`fs::MemFs`] and [`InstantRuntime`].
//!
//! Product crates use this crate only as a dev-dependency; the simulator and the fuzz targets depend on it
//! directly. It does not depend on `dunlin-replication`, so a change there does not compile it again.
//!
//! A crate's unit tests are compiled against a second copy of that crate, whose traits the types here do not
//! implement. The unit tests of `dunlin-storage` therefore include the source of [`fs`] with `#[path]`, and that
//! source must not refer to `crate::`.

pub mod conformance;
pub mod engine;
pub mod engine_fuzzing;
pub mod executor;
pub mod fs;
pub mod golden;
mod instant_runtime;
#[cfg(feature = "loom")]
pub mod loom_sync;
pub mod network;
pub mod partition;
mod ports;
pub mod time;

pub use instant_runtime::{InstantRuntime, run};
pub use ports::{PortReservation, reserve_port_block, reserve_ports};
