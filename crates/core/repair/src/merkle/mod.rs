//! Merkle trees of the local replica.
//!
//! [`tree`] defines the tree, [`tree_cache`] keeps its labels current as writes arrive, `leaf_scan` reads the leaves
//! without one, and `node_sums` those whose labels differ. Wide partitions are hashed in chunks ([`chunk_cache`]).

pub(crate) mod cached_chunks;
mod cached_tree;
pub mod chunk_cache;
pub(crate) mod chunk_scan;
pub mod leaf;
pub(crate) mod leaf_scan;
mod node_sums;
pub(crate) mod read;
pub mod tree;
pub mod tree_cache;

// `tree_cache` imports this name from here, so that `tests/interleavings.rs` can substitute a model-checked version.
use parking_lot::Mutex;
