//! Test doubles of a node's doors, and what every [`crate::store::ReplicaStore`] and every runtime has to do. For tests only: no product
//! code comes here.

pub mod conformance;
mod instantly;
pub mod runtime;
mod store;

pub use instantly::{Instantly, run};
pub use store::MemoryStore;
