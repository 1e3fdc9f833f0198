//! The result of the search for [undelivered](super::undelivered) hints, which the read that follows adds to its own.

use dunlin_types::{HostId, RecordBytes};
use std::collections::BTreeSet;

/// The undelivered hints for one key or slice.
#[derive(Default)]
pub(crate) struct UndeliveredHints {
    /// Merge of the hints that were found.
    pub record: Option<RecordBytes>,
    /// Number of nodes that had some.
    pub holders: u32,
    /// Nodes that have reported counted hints, but have not responded.
    pub missing: BTreeSet<HostId>,
}
