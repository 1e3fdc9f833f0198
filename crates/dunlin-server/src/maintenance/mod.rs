//! Background maintenance of a node's data: commit log
//! archiving, folding of collections, recovery of Paxos proposals,
//! automatic snapshots and checkpoints of the Merkle trees.

pub(crate) mod archive;
pub(crate) mod auto_snapshot;
pub(crate) mod fold;
pub(crate) mod snapshot_metadata;
pub(crate) mod tree_checkpoints;
