//! Maintenance of a node's data: commit log archiving, folding of collections, scrubs, automatic snapshots and
//! checkpoints of the Merkle trees.

pub(crate) mod archive;
pub mod auto_snapshot;
pub mod fold;
pub mod scrub;
pub mod snapshot_metadata;
pub(crate) mod tree_checkpoints;
