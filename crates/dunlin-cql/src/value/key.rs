//! Conversion between the values of primary key columns and the bytes of storage keys.
//!
//! All values are in the native protocol's encoding and have been validated; see [`crate::value`].

mod clustering;
mod partition;
#[cfg(test)]
mod tests;

pub use crate::value::ordered::{compare, decode_ordered, encode_ordered, is_lossy};
pub use clustering::{
    ClusteringBound, clustering_intervals, clustering_values, encode_clustering, needs_cell,
};
pub(crate) use partition::serialize_partition_key;
pub use partition::{KeyValues, partition_key, partition_values};
