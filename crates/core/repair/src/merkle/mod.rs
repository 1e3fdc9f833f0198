//! Merkle trees of the local replica.
//!
//! [`tree`] defines the tree, [`tree_cache`] keeps its labels current as writes arrive, `leaf_scan` reads the leaves
//! without one. Where labels differ, `node_changes` finds what has changed since the last repair ([`baselines`]), or else
//! `node_sums` reads the leaves. Wide partitions are hashed in chunks ([`chunk_cache`]). A new owner takes the
//! labels of its source (`copied_tree`).

pub mod baselines;
pub(crate) mod cached_chunks;
mod cached_leaf;
mod cached_tree;
pub mod chunk_cache;
pub(crate) mod chunk_scan;
pub(crate) mod copied_tree;
pub mod leaf;
pub(crate) mod leaf_scan;
pub(crate) mod node_changes;
mod node_sums;
pub(crate) mod read;
mod read_plan;
pub mod tree;
pub mod tree_cache;

// `tree_cache` imports this name from here, so that `tests/interleavings.rs` can substitute a model-checked version.
use parking_lot::Mutex;
