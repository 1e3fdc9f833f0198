//! Validation of a client's mutation, and the keys and replicas that store it.

use crate::coordinator::{Coordinator, PutRequest};
use crate::quorum::errors::{key_too_large, not_applied, ring_unknown, with_applied};
use crate::quorum::target::RequestTarget;
use bytes::Bytes;
use dunlin_peers::view::View;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{
    KEY_BYTES_MAX, MUTATION_BYTES_MAX, MUTATION_CHANGES_MAX, TIMESTAMP_AHEAD_MAX_US, VALUE_BYTES_MAX,
};
use dunlin_types::mutation::{Change, ChangeKind, ElementChange};
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::schema::ConflictMode;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, Micros, TableDef};
use std::sync::Arc;

/// Returns the storage key of the row that a change names; `None` for a range, or if the key is too long.
pub fn row_key(table: &TableDef, partition: &Key, change: &Change) -> Option<Key> {
    table.storage_key(partition, row_of(change)?).ok()
}

/// Returns the suffix of the row that a change names; `None` for a range.
pub(crate) fn row_of(change: &Change) -> Option<&Bytes> {
    match &change.kind {
        ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row } => Some(row),
        ChangeKind::DeleteRange(_) => None,
    }
}

/// Returns the expiry time of a change made at `now`. It is absolute, so that every replica stores the same.
pub(crate) fn expiry(change: &Change, now: Micros) -> Option<Micros> {
    expiry_after(change.ttl_s, now)
}

/// Returns the end of a time to live in seconds that starts at `now`; `None` for 0, which means no expiry.
pub(crate) fn expiry_after(ttl_s: u32, now: Micros) -> Option<Micros> {
    (ttl_s > 0).then(|| Micros(now.0.saturating_add(u64::from(ttl_s) * 1_000_000)))
}

impl PutRequest {
    /// Returns the storage key to which the causal context of the outcome or error belongs. There is one if
    /// the table has siblings and no counters, and the request changes one row, the static row, or both; the row then counts.
    pub fn context_key(&self) -> Option<Key> {
        self.key_of(self.context_row()?).ok()
    }

    pub(crate) fn context_row(&self) -> Option<&Bytes> {
        let mut rows = self.mutation.changes.iter().map(row_of);
        let has_contexts = self.table.conflicts == ConflictMode::Siblings && !self.table.has_counters();
        let last = rows.clone().max().filter(|_| has_contexts)??;
        rows.all(|row| row.is_some_and(|row| row == last || !key::is_row(row))).then_some(last)
    }

    /// Returns the suffix of the row that all changes name, if there is one. Otherwise they form a bundle.
    pub(crate) fn only_row(&self) -> Option<&Bytes> {
        let (first, rest) = self.mutation.changes.split_first()?;
        row_of(first).filter(|row| rest.iter().all(|change| row_of(change) == Some(row)))
    }

    /// Returns the key under which the write is sent: that of its only row, or the partition's prefix.
    pub(crate) fn key(&self) -> Result<Key, Box<ClusterError>> {
        self.key_of(self.only_row().map_or(&[], |row| row))
    }

    pub(crate) fn key_of(&self, suffix: &[u8]) -> Result<Key, Box<ClusterError>> {
        self.table.storage_key(&self.mutation.partition, suffix).map_err(|_| key_too_large(self.consistency))
    }

    /// Returns whether a change has no timestamp from the client. A client's timestamp is never adjusted.
    pub(crate) fn needs_timestamp(&self) -> bool {
        self.mutation.changes.iter().any(|change| change.timestamp.is_none())
    }

    /// Returns whether the request adds an element with a client's timestamp from before `time`.
    pub(crate) fn adds_element_before(&self, time: Micros) -> bool {
        let mut old =
            self.mutation.changes.iter().filter(|change| change.timestamp.is_some_and(|at| at < time));
        old.any(|change| change.kind.adds_element())
    }

    /// Returns whether the request adds an element.
    pub(crate) fn adds_element(&self) -> bool {
        self.mutation.changes.iter().any(|change| change.kind.adds_element())
    }

    /// Returns the ranges that the request deletes.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &KeyRange> {
        self.mutation.changes.iter().filter_map(|change| match &change.kind {
            ChangeKind::DeleteRange(range) => Some(range),
            _ => None,
        })
    }

    /// Checks the request against the limits and the clock. Returns the size of its keys and values in bytes.
    pub(crate) fn validate(&self, wall: Micros) -> Result<usize, Box<ClusterError>> {
        let changes = &self.mutation.changes;
        let mut bytes = 0;
        self.check_size("the write to one partition", changes.len(), MUTATION_CHANGES_MAX, "rows")?;

        let prefix = self.mutation.partition.as_bytes().len() + 2 * usize::from(self.table.is_clustered());
        for change in changes {
            if let Some(reason) = self.invalid_reason(change, wall) {
                return Err(not_applied(ErrorCode::Invalid, reason, self.consistency));
            }

            let (suffix, value) = match &change.kind {
                ChangeKind::Write { row, cells, elements } => {
                    let values = cells.iter().flat_map(|cell| &cell.1).map(Bytes::len);
                    (row.len(), values.chain(elements.iter().map(ElementChange::size)).sum())
                }
                ChangeKind::DeleteRow { row } => (row.len(), 0),
                ChangeKind::DeleteRange(range) => {
                    (range.tombstones_suffix(prefix, wall, 0).len(), range.start.len() + range.end.len())
                }
            };
            self.check_size("the primary key", prefix + suffix, KEY_BYTES_MAX, "bytes")?;
            self.check_size("the value", value, VALUE_BYTES_MAX, "bytes")?;
            bytes += prefix + suffix + value;
        }

        self.check_size("the write to one partition", bytes, MUTATION_BYTES_MAX, "bytes").map(|()| bytes)
    }

    fn invalid_reason(&self, change: &Change, wall: Micros) -> Option<String> {
        if let Some(Micros(at)) = change.timestamp
            && at > wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US)
        {
            return Some(format!(
                "timestamp {at} is more than 60 s ahead of this node's clock: check the client's clock"
            ));
        }

        let reason = match &change.kind {
            ChangeKind::DeleteRange(_) if !self.table.is_clustered() => "a range needs clustering columns",
            ChangeKind::DeleteRange(_) if change.context.is_some() => "a context belongs to a single row",
            ChangeKind::Write { cells, elements, .. } if cells.is_empty() && elements.is_empty() => {
                "a write must set or delete a column"
            }
            _ => return None,
        };
        Some(reason.to_owned())
    }

    /// Fails with TOO_LARGE if `size` exceeds `max`.
    pub(crate) fn check_size(
        &self,
        what: &str,
        size: usize,
        max: usize,
        unit: &str,
    ) -> Result<(), Box<ClusterError>> {
        if size <= max {
            return Ok(());
        }
        let message = format!("{what} is too large: {size} {unit}, the limit is {max} {unit}");
        Err(not_applied(ErrorCode::TooLarge, message, self.consistency))
    }
}

impl Coordinator {
    /// Resolves the replicas of a write under `view`. Fails if the table is unknown or too few replicas are
    /// up.
    pub fn target(
        &self,
        view: Arc<View>,
        def: &TableDef,
        key: &Key,
        level: Consistency,
    ) -> Result<Arc<RequestTarget>, Box<ClusterError>> {
        self.client_target(view, def, key, level, true)
    }

    /// Like [`Coordinator::target`], but the keyspace may let fallback replicas count unless the write `is_strict`.
    pub(crate) fn client_target(
        &self,
        view: Arc<View>,
        def: &TableDef,
        key: &Key,
        level: Consistency,
        is_strict: bool,
    ) -> Result<Arc<RequestTarget>, Box<ClusterError>> {
        let table = self.table_view(&view, def).map_err(|error| with_applied(error, WriteApplied::No))?;
        let token = view.newest_layout().ok_or_else(|| ring_unknown(level))?.token(def, key);
        let mut target = RequestTarget::of_write(view, table, token, level);
        if !is_strict {
            target.allow_fallbacks();
        }
        target.check_reachable(&self.core).map_err(|failure| failure.into_write_error(WriteApplied::No))?;
        Ok(Arc::new(target))
    }
}
