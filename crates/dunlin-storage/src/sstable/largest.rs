//! The largest partitions of an SSTable, which are stored with its index.

use dunlin_types::Token;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::partition::key;

/// Maximum number of partitions that an SSTable lists.
const LISTED_MAX: usize = 16;

/// Size of a partition in one or more SSTables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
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
        (self.current.records, self.current.bytes) = (0, 0);
        &self.listed
    }
}

impl PartitionSize {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.token.0.to_le_bytes());
        put_bytes(out, &self.key);
        put_varint(out, self.records);
        put_varint(out, self.bytes);
    }

    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<PartitionSize, DecodeError> {
        Ok(PartitionSize {
            token: Token(u64::from_le_bytes(reader.array("token")?)),
            key: reader.slice("partition key")?.to_vec(),
            records: reader.varint("records")?,
            bytes: reader.varint("bytes")?,
        })
    }
}
