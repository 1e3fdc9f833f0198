//! A batch of a restore or bulk load. Its records stay encoded, because most only pass through the node.

use crate::quorum::target::RequestTarget;
use bytes::Bytes;
use dunlin_peers::view::{TableView, View};
use dunlin_ring::Layout;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes};
use dunlin_types::record::raw;
use dunlin_types::{ConflictMode, Consistency, HostId, Key, Record, TableDef, Token, TokenRange};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Well-formed records that one table can store, in the order of their tokens and keys. A key may have several.
pub struct RecordBatch {
    bytes: Bytes,
    entries: Vec<BatchEntry>,
}

/// A record of a [`RecordBatch`], by its place in the batch's bytes.
#[derive(Clone)]
struct BatchEntry {
    token: Token,
    key: Range<usize>,
    record: Range<usize>,
}

impl RecordBatch {
    /// Checks and sorts alternating keys and encoded records, each prefixed with its length as a varint. Takes too long
    /// for a worker.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the input is malformed, or has a bundle or another record that `table` cannot store.
    pub fn parse(layout: &Layout, table: &TableDef, bytes: Bytes) -> Result<RecordBatch, String> {
        let malformed = |error: DecodeError| format!("malformed records: {error}");
        let mut reader = ByteReader::from_slice(&bytes);
        let mut entries = Vec::new();
        while reader.remaining() > 0 {
            let mut next = |what| {
                let length = reader.slice(what).map_err(malformed)?.len();
                let end = bytes.len() - reader.remaining();
                Ok::<_, String>(end - length..end)
            };
            let (key, record) = (next("key")?, next("record")?);
            raw::check(&bytes[record.clone()]).map_err(malformed)?;
            check_kind(table, &bytes[record.clone()])?;
            let checked = Key::new(bytes.slice(key.clone())).map_err(|error| error.to_string())?;
            entries.push(BatchEntry { token: layout.token(table, &checked), key, record });
        }

        entries.sort_by(|a, b| {
            a.token.cmp(&b.token).then_with(|| bytes[a.key.clone()].cmp(&bytes[b.key.clone()]))
        });
        Ok(RecordBatch { bytes, entries })
    }

    /// Returns the input from which [`RecordBatch::parse`] reads these records.
    pub fn encode(records: &[(Key, Record)]) -> Bytes {
        let mut bytes = Vec::new();
        for (key, record) in records {
            put_bytes(&mut bytes, key.as_bytes());
            record.with_bytes(|record| put_bytes(&mut bytes, record));
        }
        bytes.into()
    }

    /// Returns the number of records.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns the range from the first to the last token; `None` if there is no record.
    pub fn span(&self) -> Option<TokenRange> {
        Some(TokenRange { first: self.entries.first()?.token, last: self.entries.last()?.token })
    }

    /// Returns the token, the key and the encoding of each record.
    pub fn records(&self) -> impl Iterator<Item = (Token, &[u8], &[u8])> {
        self.entries
            .iter()
            .map(|entry| (entry.token, &self.bytes[entry.key.clone()], &self.bytes[entry.record.clone()]))
    }

    /// Decodes the records one at a time, and returns each with the size of its key and its encoding in bytes.
    pub fn decoded(&self) -> impl Iterator<Item = Result<(Key, Record, usize), String>> {
        self.entries.iter().map(|BatchEntry { key, record, .. }| {
            let size = key.len() + record.len();
            let key = Key::new(self.bytes[key.clone()].to_vec()).map_err(|error| error.to_string())?;
            let record =
                Record::decode(&self.bytes.slice(record.clone())).map_err(|error| error.to_string())?;
            Ok((key, record, size))
        })
    }

    /// Returns the records whose key and encoding are selected, and the others.
    pub fn partition(&self, is_selected: impl Fn(&[u8], &[u8]) -> bool) -> (RecordBatch, RecordBatch) {
        let (selected, others) = self.entries.iter().cloned().partition(|entry| {
            is_selected(&self.bytes[entry.key.clone()], &self.bytes[entry.record.clone()])
        });
        let batch = |entries| RecordBatch { bytes: self.bytes.clone(), entries };
        (batch(selected), batch(others))
    }

    /// Returns the absent owners of the records whose present owners do not meet `level` in every active layout. It is
    /// empty if all owners are present, also if there are fewer than the level needs.
    pub fn needed_owners(
        &self,
        view: &Arc<View>,
        table: &TableView,
        level: Consistency,
        is_present: impl Fn(HostId) -> bool,
    ) -> BTreeSet<HostId> {
        let mut needed = BTreeSet::new();
        let Some(layout) = view.newest_layout() else { return needed };
        let mut rest = &self.entries[..];
        while let Some(&BatchEntry { token, .. }) = rest.first() {
            let target = RequestTarget::of_write(Arc::clone(view), table.clone(), token, level);
            if !target.is_met_by(&is_present) {
                needed.extend(target.replicas.hosts.iter().filter(|host| !is_present(**host)));
            }
            let vnode = layout.range_of(layout.vnode_of(token));
            rest = &rest[rest.partition_point(|entry| entry.token <= vnode.last)..];
        }
        needed
    }
}

/// Checks that `table` stores records of the kind of this one.
fn check_kind(table: &TableDef, record: &[u8]) -> Result<(), String> {
    let fits = match table.conflicts {
        ConflictMode::Siblings => record.first() == Some(&Record::SIBLINGS),
        ConflictMode::LastWriteWins => {
            record.first() == Some(&Record::LATEST)
                || Record::is_range_tombstones(record) && table.is_clustered()
        }
    };
    let mode = table.conflicts.name();
    let error = || format!("the restored rows are incompatible with a table that has conflicts = '{mode}'");
    fits.then_some(()).ok_or_else(error)
}
