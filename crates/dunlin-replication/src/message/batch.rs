//! Internode messages of the batch log.

use super::hints::Hint;
use dunlin_types::Dot;
use serde::{Deserialize, Serialize};

/// Id of a logged batch: its coordinator's [batch actor](dunlin_types::Actor::batch_actor) and a counter. It is
/// also the version of the rows that the batch writes in `siblings` tables.
pub type BatchId = Dot;

/// The records of a logged batch, with their final timestamps and versions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LoggedBatch {
    /// Id of the batch.
    pub id: BatchId,
    /// One record for each partition.
    pub writes: Vec<Hint>,
}

/// Change to the receiver's batch log. Idempotent.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum BatchLogRequest {
    /// Stores a batch durably, to be replayed unless it is removed soon.
    Store(LoggedBatch),
    /// Removes a batch whose records have reached their replicas.
    Remove(BatchId),
}

impl LoggedBatch {
    /// Returns the approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        let of = |write: &Hint| {
            size_of::<Hint>() + write.at.key.as_bytes().len() + write.record.approximate_size()
        };
        size_of::<LoggedBatch>() + self.writes.iter().map(of).sum::<usize>()
    }
}
