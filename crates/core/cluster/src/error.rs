//! Errors of starting membership, of saving its state, and of exchanges with peers.

use crate::identity::IdentityError;
use dunlin_gossip::GossipRejection;
use dunlin_peers::store::StoreError;
use dunlin_ring::{Partitioner, StageError};
use dunlin_storage::EngineError;
use dunlin_transport::codec::CodecError;
use std::io;

/// Error that prevents the membership service from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The cluster metadata files (ring and schema) in `system/` cannot be read or written.
    #[error("cannot load the cluster's ring and schema from system/ in the data directory: {0}")]
    Files(#[from] io::Error),
    /// The saved ring (`system/layouts`) and the node's identity (`node.toml`) do not belong to the same
    /// cluster.
    #[error(
        "the saved ring (system/layouts) does not match the node's identity (node.toml): {0}; was part of \
         the data directory replaced?"
    )]
    Mismatch(&'static str),
    /// The configured number of vnodes differs from the cluster's.
    #[error(
        "cluster.vnodes is {configured}, but the ring that this node knows has {actual}: set cluster.vnodes = \
         {actual}. Only `nodetool vnodes double` changes the number, and the setting need not follow it"
    )]
    Vnodes {
        /// Number of vnodes in the configuration.
        configured: u32,
        /// Number of vnodes in the ring that the node knows.
        actual: u32,
    },
    /// The configured partitioner differs from the cluster's.
    #[error(
        "cluster.partitioner is \"{configured}\", but this cluster was created with \"{actual}\", which cannot be changed: set \
         cluster.partitioner = \"{actual}\""
    )]
    Partitioner {
        /// Partitioner in the configuration.
        configured: Partitioner,
        /// Partitioner fixed at cluster bootstrap.
        actual: Partitioner,
    },
    /// The node's identity file, `node.toml`, cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The schema's tables cannot be created in storage.
    #[error("cannot create the schema's tables: {0}")]
    Tables(MetadataError),
}

/// A failure to make a change of the cluster's metadata durable on this node, or to apply it to the tables.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// The node stopped before the work was done.
    #[error("this node is stopping")]
    Stopping,
    /// A file in `system/` cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// `node.toml` cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A committed schema cannot be written.
    #[error("cannot write the schema to disk: {0}")]
    Schema(io::Error),
    /// A vote on a schema change cannot be written.
    #[error("cannot write the schema change vote to disk: {0}")]
    Vote(io::Error),
    /// The engine cannot create a table or an index.
    #[error("failed to create tables: {0}")]
    Tables(EngineError),
    /// The store rejected or failed the job.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The reason why this node rejects a membership message or cannot enter a cluster. Peers receive its text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    /// The peer or its message conflicts with this node's cluster; the text is meant for an operator.
    #[error("{0}")]
    Conflict(String),
    #[error(transparent)]
    Malformed(#[from] CodecError),
    #[error(transparent)]
    Gossip(#[from] GossipRejection),
    #[error(transparent)]
    Stage(#[from] StageError),
    #[error(transparent)]
    Settings(#[from] MembershipError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ExchangeError {
    pub(crate) fn conflict<T>(reason: impl Into<String>) -> Result<T, ExchangeError> {
        Err(ExchangeError::Conflict(reason.into()))
    }
}
