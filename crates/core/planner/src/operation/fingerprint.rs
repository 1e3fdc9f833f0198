//! The hash by which a retry is told from another write with the same request id.

use super::WriteOperation;
use dunlin_types::mutation::{ChangeKind, ElementOperation};
use dunlin_types::schema::ColumnId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Hash of a sequence of byte strings. It is the same on every node.
#[derive(Default)]
struct ChainedHash(u64);

impl ChainedHash {
    fn bytes(&mut self, bytes: &[u8]) -> &mut ChainedHash {
        self.0 = xxh3_64_with_seed(bytes, self.0);
        self
    }

    fn numbers<const N: usize>(&mut self, numbers: [u64; N]) -> &mut ChainedHash {
        self.bytes(numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// Adds a kind of change to a column, and its data unless it is a deletion.
    fn cell(&mut self, kind: u64, column: ColumnId, data: Option<&[u8]>) -> &mut ChainedHash {
        self.numbers([kind, column.into(), data.is_some().into()]).bytes(data.unwrap_or_default())
    }
}

impl WriteOperation {
    /// Returns a hash of what a write without Paxos changes. It omits what may differ in a retry: the levels and the
    /// timeout, a driver's timestamp, and the values of [generated](Self::generated) columns. Nodes compare it, so it is
    /// part of the internode protocol.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = ChainedHash::default();
        let is_given = |column: ColumnId| !self.generated.contains(&column);

        for change in &self.mutation.changes {
            let timestamp = change.timestamp.filter(|at| self.stamp.is_none_or(|stamp| stamp.micros != *at));
            hash.numbers([change.ttl_s.into(), timestamp.map_or(u64::MAX, |at| at.0)]);
            match &change.kind {
                ChangeKind::DeleteRow { row } => _ = hash.numbers([0]).bytes(row),
                ChangeKind::DeleteRange(range) => _ = hash.numbers([1]).bytes(&range.start).bytes(&range.end),
                ChangeKind::Write { row, cells, .. } => {
                    hash.numbers([2]).bytes(row);
                    for (column, data) in cells.iter().filter(|(column, _)| is_given(*column)) {
                        hash.cell(0, *column, data.as_deref());
                    }
                }
            }
            for element in change.kind.elements().iter().filter(|element| is_given(element.column)) {
                let (path, data) = element.parts();
                let kind = if element.operation == ElementOperation::Clear { 1 } else { 2 };
                hash.cell(kind, element.column, data).bytes(path);
            }
        }

        for list in self.lists.iter().filter(|list| is_given(list.column)) {
            list.hash_with(|bytes| _ = hash.bytes(bytes));
        }
        for column in &self.generated {
            hash.cell(3, *column, None);
        }
        for (change, token) in &self.contexts {
            hash.numbers([*change as u64]).bytes(token.as_bytes());
        }
        hash.0
    }
}
