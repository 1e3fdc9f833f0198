//! The largest partitions of an SSTable, which are stored with its top-level index.

use dunlin_types::Token;
use dunlin_types::partition::key;
use serde::{Deserialize, Serialize};

/// Maximum number of partitions that an SSTable lists.
const LISTED_MAX: usize = 16;

/// Size of a partition in one or more SSTables.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PartitionSize {
    /// Token of the partition.
    pub token: Token,
    /// Serialised partition key.
    pub key: Vec<u8>,
    /// Number of records, including tombstones. A row counts once per SSTable that contains it.
    pub records: u64,
    /// Uncompressed size of the keys and records, in bytes.
    pub bytes: u64,
}

/// Finds the largest partitions with more than one record among entries that are added in order.
#[derive(Default)]
pub(super) struct LargestPartitions {
    /// Finished partitions, largest first.
    listed: Vec<PartitionSize>,
    current: PartitionSize,
}

impl LargestPartitions {
    pub(super) fn add(&mut self, token: Token, key: &[u8], record: &[u8]) {
        let Some(partition) = key::partition_key(key) else { return };
        if token != self.current.token || partition != self.current.key {
            self.finish();
            self.current.token = token;
            partition.clone_into(&mut self.current.key);
        }
        self.current.records += 1;
        self.current.bytes += (key.len() + record.len()) as u64;
    }

    /// Ends the current partition, and returns the largest so far.
    pub(super) fn finish(&mut self) -> &[PartitionSize] {
        let rank = self.listed.partition_point(|listed| listed.bytes >= self.current.bytes);
        if self.current.records > 1 && rank < LISTED_MAX {
            self.listed.insert(rank, self.current.clone());
            self.listed.truncate(LISTED_MAX);
        }
        self.current.records = 0;
        self.current.bytes = 0;
        &self.listed
    }
}
