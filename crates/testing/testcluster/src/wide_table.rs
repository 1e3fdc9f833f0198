//! A cluster with one table that has clustering columns, and short forms of its writes and reads.

use crate::cluster::{RequestTestCluster, host, key, member};
use bytes::Bytes;
use dunlin_replication::coordinator::{GetRequest, PutRequest};
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::partition::key::{ROW, prefix};
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::row::Row;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, ConflictMode, SortOrder};
use dunlin_types::{Consistency, Micros, Record, TableDef, TableId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Both conflict modes.
pub const MODES: [ConflictMode; 2] = [ConflictMode::LastWriteWins, ConflictMode::Siblings];

/// Returns the part of the key of a numbered row that follows the partition.
pub fn suffix(row: u16) -> Bytes {
    [&[ROW][..], &row.to_be_bytes()].concat().into()
}

/// Sets one of the regular columns 1 and 2.
pub fn set(row: u16, column: u16, value: &str) -> Change {
    set_in(suffix(row), column, value)
}

/// Sets a column of the row with this key suffix.
pub fn set_in(row: Bytes, column: u16, value: &str) -> Change {
    ChangeKind::Write {
        row,
        cells: vec![(column, Some(value.to_owned().into()))].into(),
        elements: Vec::new(),
    }
    .into()
}

/// Deletes a range of rows.
pub fn delete(rows: std::ops::Range<u16>) -> Change {
    ChangeKind::DeleteRange(KeyRange { start: suffix(rows.start), end: suffix(rows.end) }).into()
}

impl RequestTestCluster {
    /// Creates three replicas whose `rows` table has two regular columns, and the static column 3.
    pub fn wide(conflicts: ConflictMode) -> RequestTestCluster {
        RequestTestCluster::new(3, 3).with_wide_table(conflicts)
    }

    /// Replaces the `rows` table by that of [`wide`](Self::wide).
    pub fn with_wide_table(mut self, conflicts: ConflictMode) -> RequestTestCluster {
        use ColumnKind::{Clustering, PartitionKey, Regular, Static};
        let kinds = [
            ("p", PartitionKey),
            ("c", Clustering(SortOrder::Ascending)),
            ("a", Regular),
            ("b", Regular),
            ("s", Static),
        ];
        let columns = Columns::new(kinds.map(|(name, kind)| (name, ColumnType::Text, kind))).unwrap();
        let table =
            TableDef { gc_grace_s: 60, ..TableDef::new(TableId(9), "ks", "wide", columns, conflicts) };
        self.publish_rows_table(table, 0..self.nodes.len());
        self
    }

    /// Makes `table` the `rows` table, and tells the given nodes of it.
    pub fn publish_rows_table(&mut self, table: TableDef, nodes: std::ops::Range<usize>) {
        self.rows = Arc::new(table.clone());
        Arc::make_mut(&mut self.schema).set_table("ks", &self.rows.name, (Micros(5), host(0)), Some(table));
        for node in nodes {
            self.mark_down(node, &[]);
        }
    }

    /// Returns a write to a partition of the `rows` table at QUORUM.
    pub fn mutate(&self, partition: &str, changes: impl IntoIterator<Item = Change>) -> PutRequest {
        let mutation = Mutation { partition: key(partition), changes: changes.into_iter().collect() };
        PutRequest {
            table: Arc::clone(&self.rows),
            mutation,
            ..self.write(&key(partition), "", Consistency::Quorum)
        }
    }

    /// Returns the concatenated cells of each live row or sibling in a record.
    pub fn texts(&self, record: &Record) -> Vec<String> {
        let rows = match record {
            Record::Bundle(bundle) => return bundle.records().flat_map(|row| self.texts(row)).collect(),
            Record::Siblings(set) => set.rows(self.wall()),
            Record::Latest(latest) => vec![latest.to_row().unwrap()],
            Record::RangeTombstones(_) | Record::Paxos(_) => Vec::new(),
        };
        let text = |row: &Row| {
            let cells = (1..9).filter_map(|id| row.cell(id, self.wall())?.data.clone());
            String::from_utf8(cells.flatten().collect()).unwrap()
        };
        let mut texts: Vec<_> = rows.iter().filter(|row| row.is_visible(self.wall())).map(text).collect();
        texts.sort();
        texts
    }

    /// Returns the [texts](Self::texts) of the first page of a partition, read at ALL.
    pub async fn partition_texts(&self, partition: &str) -> Vec<String> {
        let read = self.read(&prefix(partition.as_bytes()).unwrap(), Consistency::All);
        let slice = Some(Slice::new([KeyRange::rows()].into()));
        let found = self.get(0, GetRequest { table: Arc::clone(&self.rows), slice, ..read }).await.unwrap();
        found.iter().flat_map(|record| self.texts(record)).collect()
    }

    /// Returns the sorted [texts](Self::texts) of the whole table on one node.
    pub fn stored_texts(&self, node: usize) -> Vec<String> {
        let records = self.nodes[node].store.contents(self.rows.id);
        let mut texts: Vec<_> = records.values().flat_map(|record| self.texts(record)).collect();
        texts.sort();
        texts
    }

    /// Returns the write times of the records of the `rows` table on one node.
    pub fn write_times(&self, node: usize) -> BTreeSet<Micros> {
        self.nodes[node].store.contents(self.rows.id).values().map(Record::written_max).collect()
    }

    /// Gives a node old data: makes it the only member of a layout that it alone knows, and writes to it.
    pub async fn put_alone(&self, node: usize, request: PutRequest) {
        let alone = Arc::new(self.layout.next(3, vec![member(node)], Vec::new()));
        self.set_layouts(node, &[&alone], 3);
        self.put(node, PutRequest { consistency: Consistency::One, ..request }).await.unwrap();
    }

    /// Writes through node 1, whose clock is set ahead, without node 0 noticing.
    pub async fn put_ahead_of_first(&self, request: PutRequest) {
        self.nodes[1].core.node.clock.observe(Micros(self.wall().0 + 30_000_000), self.wall());
        self.mark_down(1, &[0]);
        self.put(1, request).await.unwrap();
        self.mark_down(1, &[]);
    }
}
