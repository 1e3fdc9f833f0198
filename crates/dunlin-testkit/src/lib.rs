//! Test doubles and conformance suites for a node's I/O traits.
//!
//! Product crates use this crate only as a dev-dependency; the simulator and the fuzz targets depend on it
//! directly. The doubles are an [`executor`] with virtual time, a [`network`], [`fs::MemFs`], [`MemoryStore`] and
//! [`InstantRuntime`].
//!
//! A crate's unit tests are compiled against a second copy of that crate, whose traits the types here do not
//! implement. The unit tests of `dunlin-storage` therefore include the source of [`fs`] with `#[path]`, and
//! those of `dunlin-replication` the source of [`MemoryStore`]. These sources must not refer to `crate::`.
//!
//! `loom_sync.rs` is no module of this crate. The loom tests include it with `#[path]`, so that the simulator
//! does not depend on loom.

pub mod conformance;
pub mod engine;
pub mod engine_fuzzing;
pub mod executor;
pub mod fs;
mod instant_runtime;
pub mod network;
pub mod partition;
mod ports;
mod store;

pub use instant_runtime::{InstantRuntime, run};
pub use ports::reserve_ports;
pub use store::MemoryStore;
