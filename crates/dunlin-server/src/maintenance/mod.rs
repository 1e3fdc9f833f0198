//! Background maintenance of a node's data: tombstone purging, cleanup, refetching of lost ranges, commit log
//! archiving, folding of collections, recovery of Paxos proposals,
//! automatic snapshots and checkpoints of the Merkle trees.

pub(crate) mod archive;
pub(crate) mod auto_snapshot;
pub(crate) mod cleanup;
pub(crate) mod fold;
mod held_ranges;
mod paxos_purge;
pub(crate) mod purge;
pub(crate) mod resync;
pub(crate) mod snapshot_metadata;
pub(crate) mod tree_checkpoints;
