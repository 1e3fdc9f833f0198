//! Table definitions, and the values of their options.

use super::column::{ColumnDef, ColumnId, ColumnKind, Columns, MARKER, SortOrder};
use super::column_type::ColumnType;
use super::index::IndexDef;
use crate::ids::TableId;
use crate::key::{Key, KeyLengthError};
use crate::limits::TYPE_SIZE_MAX;
use crate::named_enum;
use crate::partition::key;
use crate::time::{Hlc, Micros};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Default of `gc_grace_seconds`: ten days.
pub const GC_GRACE_DEFAULT_S: u32 = 864_000;
/// Number of dropped columns that a table lists. It bounds the size of the schema.
const DROPPED_COLUMNS_MAX: usize = 256;

/// The map in which a table of documents stores their members.
pub const MEMBERS_COLUMN: &str = "$members";
/// The pseudo-column through which statements read and write that map as JSON.
pub const DOCUMENT_COLUMN: &str = "document";
/// Suffix that turns a table's name into that of its Paxos table. No name that a user chooses contains `$`.
pub const PAXOS_TABLE_SUFFIX: &str = "$paxos";

named_enum! {
    /// Policy of a table for resolving concurrent writes, named as in `WITH conflicts = '...'`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum ConflictMode {
        /// Keep all concurrent writes as siblings (`'siblings'`).
        #[default]
        Siblings = "siblings",
        /// Keep only the write with the highest timestamp (`'last_write_wins'`).
        LastWriteWins = "last_write_wins",
    }
}

named_enum! {
    /// Compression of SSTable blocks, named as in `WITH compression = '...'`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum Compression {
        /// LZ4 block format.
        #[default]
        Lz4 = "lz4",
        /// Zstandard.
        Zstd = "zstd",
        /// No compression.
        None = "none",
    }
}

/// Compaction strategy for a table's SSTables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Compaction {
    /// Leveled compaction: levels of non-overlapping SSTables, with low read and space amplification.
    #[default]
    Leveled,
    /// Size-tiered compaction: merges SSTables of similar size. Has lower write amplification and suits
    /// write-heavy tables.
    Tiered,
    /// Time-window compaction: merges only SSTables that were written in the same period, so that they expire whole.
    /// Suits time series with a TTL.
    TimeWindow(TimeWindow),
}

impl Compaction {
    /// Returns the strategy's name as used in `WITH compaction = '...'`.
    pub fn name(self) -> &'static str {
        match self {
            Compaction::Leveled => "leveled",
            Compaction::Tiered => "tiered",
            Compaction::TimeWindow(_) => "time_window",
        }
    }

    /// Returns the window of time-window compaction.
    pub fn window(self) -> Option<TimeWindow> {
        if let Compaction::TimeWindow(window) = self { Some(window) } else { None }
    }
}

/// Length of the periods into which time-window compaction divides write timestamps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimeWindow {
    /// Length of a window, in seconds.
    pub seconds: u64,
    /// Resolution of the table's timestamps; a million unless clients supply them in another unit.
    pub ticks_per_second: u64,
}

impl TimeWindow {
    /// The default: one day, with timestamps in microseconds.
    pub const DAY: TimeWindow = TimeWindow { seconds: 86_400, ticks_per_second: 1_000_000 };

    /// Returns the number of the window that contains a timestamp.
    pub fn index(self, written: Hlc) -> u64 {
        written.0 / self.seconds.saturating_mul(self.ticks_per_second).max(1)
    }
}

/// Value of a table option in Cassandra's spelling.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeptOption {
    /// A number, boolean or string, as text without quotes.
    Scalar(String),
    /// A map of sub-options.
    Map(BTreeMap<String, String>),
}

/// Definition of a table: its columns and options.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableDef {
    /// Unique id of the table.
    pub id: TableId,
    /// Id with which the table was created. `TRUNCATE` keeps it, so it tells a truncated table from a re-created one.
    pub lineage: TableId,
    /// Number of times that the table was truncated.
    pub truncations: u64,
    /// Name of the keyspace that contains the table.
    pub keyspace: String,
    /// Table name.
    pub name: String,
    /// The table's columns.
    pub columns: Columns,
    /// `COMPACT STORAGE`: rows are stored as usual, but may have [no marker](TableDef::has_row_markers) and a
    /// [shorter key](TableDef::clustering_length_min). It never changes.
    pub is_compact: bool,
    /// Policy for resolving concurrent writes.
    pub conflicts: ConflictMode,
    /// Default TTL in seconds for writes that specify none; 0 means no expiry.
    pub default_time_to_live_s: u32,
    /// Minimum age at which a tombstone may be purged, in seconds.
    pub gc_grace_s: u32,
    /// Compression of the table's SSTables.
    pub compression: Compression,
    /// Compaction strategy.
    pub compaction: Compaction,
    /// Speculative retry policy as the user wrote it, such as `99p`, `50ms` or `none`.
    pub speculative_retry: String,
    /// Free-form table comment.
    pub comment: String,
    /// Cassandra options that have no effect here and differ from their defaults, by name.
    pub kept_options: BTreeMap<String, KeptOption>,
    /// The latest dropped columns with distinct names, and when they were dropped. Only for display.
    pub dropped_columns: Vec<(ColumnDef, Micros)>,
    /// Whether the table has a [Paxos table](TableDef::paxos_table). Set on first use, and never cleared.
    pub has_paxos_table: bool,
    /// The secondary indexes in the order of their creation; at most [`INDEXES_MAX`](super::INDEXES_MAX).
    pub indexes: Vec<IndexDef>,
}

impl TableDef {
    /// Creates a table with default options.
    pub fn new(
        id: TableId,
        keyspace: &str,
        name: &str,
        columns: Columns,
        conflicts: ConflictMode,
    ) -> TableDef {
        TableDef {
            id,
            lineage: id,
            truncations: 0,
            keyspace: keyspace.to_owned(),
            name: name.to_owned(),
            columns,
            is_compact: false,
            conflicts,
            default_time_to_live_s: 0,
            gc_grace_s: GC_GRACE_DEFAULT_S,
            compression: Compression::default(),
            compaction: Compaction::default(),
            speculative_retry: "99p".to_owned(),
            comment: String::new(),
            kept_options: BTreeMap::new(),
            dropped_columns: Vec::new(),
            has_paxos_table: false,
            indexes: Vec::new(),
        }
    }

    /// Creates the table `(key text PRIMARY KEY, value text)` with default options.
    pub fn key_value(id: TableId, keyspace: &str, name: &str, conflicts: ConflictMode) -> TableDef {
        let columns = Columns::new([
            ("key", ColumnType::Text, ColumnKind::PartitionKey),
            ("value", ColumnType::Text, ColumnKind::Regular),
        ]);
        TableDef::new(id, keyspace, name, columns.expect("these columns are valid"), conflicts)
    }

    /// Returns the definition of the internal table that stores this table's Paxos state, if it has one. That
    /// table has the same replicas and tokens, and a partition for each register. No statement can name it.
    pub fn paxos_table(&self) -> Option<TableDef> {
        if !self.has_paxos_table {
            return None;
        }
        let columns = Columns::new([
            ("register", ColumnType::Blob, ColumnKind::PartitionKey),
            ("request", ColumnType::Blob, ColumnKind::Clustering(SortOrder::Ascending)),
            ("receipt", ColumnType::Blob, ColumnKind::Regular),
        ])
        .expect("these columns are valid");
        let name = format!("{}{PAXOS_TABLE_SUFFIX}", self.name);
        Some(TableDef {
            gc_grace_s: 0,
            ..TableDef::new(self.id.paxos(), &self.keyspace, &name, columns, ConflictMode::LastWriteWins)
        })
    }

    /// Returns all columns in Cassandra's `SELECT *` order: partition key, clustering, static, regular.
    pub fn columns(&self) -> &[ColumnDef] {
        self.columns.all()
    }

    /// Returns the partition key columns in key order. There is at least one.
    #[inline]
    pub fn partition_key(&self) -> &[ColumnDef] {
        self.columns.partition_key()
    }

    /// Returns the clustering columns in key order.
    #[inline]
    pub fn clustering(&self) -> &[ColumnDef] {
        self.columns.clustering()
    }

    /// Returns the partition key columns followed by the clustering columns.
    pub fn primary_key(&self) -> &[ColumnDef] {
        self.columns.primary_key()
    }

    /// Returns the static columns, sorted by name.
    pub fn statics(&self) -> &[ColumnDef] {
        self.columns.statics()
    }

    /// Returns the regular columns, sorted by name.
    pub fn regulars(&self) -> &[ColumnDef] {
        self.columns.regulars()
    }

    /// Returns the static and regular columns in the order of their ids, which is declaration order.
    pub fn value_columns(&self) -> impl Iterator<Item = &ColumnDef> {
        self.columns.in_id_order().filter(|column| !column.kind.is_key())
    }

    /// Returns the column with the given name.
    pub fn column(&self, name: &str) -> Option<&ColumnDef> {
        self.columns.by_name(name)
    }

    /// Returns whether the table has a counter, or a collection or user type that is not frozen.
    pub fn has_multi_cell_columns(&self) -> bool {
        self.columns.all().iter().any(|column| column.is_multi_cell)
    }

    /// Returns whether all static and regular columns are counters. A table keeps this property from its creation,
    /// even if they are all dropped.
    #[inline]
    pub fn has_counters(&self) -> bool {
        let dropped = self.dropped_columns.last().map(|(column, _)| column);
        dropped.or(self.columns().last()).is_some_and(|column| column.ty == ColumnType::Counter)
    }

    /// Returns the map of a table that holds documents; `None` for any other table.
    #[inline]
    pub fn members_column(&self) -> Option<&ColumnDef> {
        let [only] = self.regulars() else { return None };
        let is_map = only.is_multi_cell
            && only.name == MEMBERS_COLUMN
            && matches!(&only.ty, ColumnType::Map(entry) if **entry == (ColumnType::Text, ColumnType::Text));
        let is_alone = || self.statics().is_empty() && self.column(DOCUMENT_COLUMN).is_none();
        (is_map && self.conflicts == ConflictMode::Siblings && is_alone()).then_some(only)
    }

    /// Returns whether the table has counters that Paxos decides.
    #[inline]
    pub fn has_paxos_counters(&self) -> bool {
        self.conflicts == ConflictMode::LastWriteWins && self.has_counters()
    }

    /// Returns whether the table has counters that any replica can change without a majority.
    #[inline]
    pub fn has_available_counters(&self) -> bool {
        self.conflicts == ConflictMode::Siblings && self.has_counters()
    }

    /// Returns the column with the given id, unless it was dropped.
    pub fn column_by_id(&self, id: ColumnId) -> Option<&ColumnDef> {
        self.columns.by_id(id)
    }

    /// Returns the indexes on a column.
    pub fn indexes_on(&self, column: ColumnId) -> impl Iterator<Item = &IndexDef> {
        self.indexes.iter().filter(move |index| index.column == column)
    }

    /// Returns whether a live cell of this column makes its row exist. A cell of a dropped column does not, nor one
    /// that keeps the written form of a clustering value. One of a column that a later schema adds does.
    pub fn makes_row_exist(&self, id: ColumnId) -> bool {
        id == MARKER || self.column_by_id(id).map_or(id > self.columns.last_id(), |def| !def.kind.is_key())
    }

    /// Returns whether removed elements leave tombstones, which are [folded](crate::record::fold).
    pub fn is_folded(&self) -> bool {
        self.conflicts == ConflictMode::LastWriteWins && self.has_multi_cell_columns()
    }

    /// Returns whether the table has clustering columns.
    #[inline]
    pub fn is_clustered(&self) -> bool {
        !self.clustering().is_empty()
    }

    /// Returns whether `INSERT` writes a row marker. A compact table has them only in place of a value column, and a
    /// document exists only while it has a member.
    pub fn has_row_markers(&self) -> bool {
        if self.is_compact {
            self.is_clustered() && self.regulars().is_empty()
        } else {
            self.members_column().is_none()
        }
    }

    /// Returns the least number of clustering values of a row. In a compact table, a row may lack all but the first,
    /// and then sorts before the rows whose keys it is a prefix of.
    #[inline]
    pub fn clustering_length_min(&self) -> usize {
        if self.is_compact { self.is_clustered().into() } else { self.clustering().len() }
    }

    /// Splits a storage key into prefix and suffix. Without clustering columns, or if the key is malformed, the
    /// whole key is the prefix.
    #[inline]
    pub fn split_key<'k>(&self, key: &'k [u8]) -> (&'k [u8], &'k [u8]) {
        key::split(key).filter(|_| self.is_clustered()).unwrap_or((key, &[]))
    }

    /// Returns the storage key of the record `suffix` in a partition; an empty suffix gives the key under which
    /// the whole partition is read. Without clustering columns, both are the partition key.
    ///
    /// # Errors
    ///
    /// Fails if the result exceeds [`crate::limits::KEY_BYTES_MAX`].
    #[inline]
    pub fn storage_key(&self, partition: &Key, suffix: &[u8]) -> Result<Key, KeyLengthError> {
        if self.is_clustered() {
            key::storage_key(partition.as_bytes(), suffix)
        } else {
            Ok(partition.clone())
        }
    }

    /// Returns the serialised partition key within a storage key or a partition prefix. A malformed key is
    /// returned whole.
    pub fn partition_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key::partition_key(key).filter(|_| self.is_clustered()).unwrap_or(key)
    }

    /// Returns this definition with other columns. Those that it loses are listed as dropped at `now`.
    pub fn with_columns(&self, columns: Columns, now: Micros) -> TableDef {
        let mut dropped_columns = self.dropped_columns.clone();
        for column in self.columns().iter().filter(|column| columns.is_dropped(column.id)) {
            dropped_columns.retain(|(earlier, _)| earlier.name != column.name);
            dropped_columns.push((column.clone(), now));
            dropped_columns.drain(..dropped_columns.len().saturating_sub(DROPPED_COLUMNS_MAX));
        }
        while dropped_columns.iter().flat_map(|(column, _)| column.ty.walk()).nth(TYPE_SIZE_MAX).is_some() {
            dropped_columns.remove(0);
        }
        TableDef { columns, dropped_columns, ..self.clone() }
    }

    /// Returns whether the table has no column of this name, but may have had one. Only the latest dropped columns are
    /// remembered by name.
    pub fn may_have_dropped(&self, name: &str) -> bool {
        self.column(name).is_none()
            && (self.dropped_columns.len() >= DROPPED_COLUMNS_MAX
                || self.dropped_columns.iter().any(|(column, _)| column.name == name))
    }

    /// Applies an `ALTER TABLE` to this definition: only the options that differ between `from` and `to` take
    /// their values from `to`, so concurrent changes to other options are kept.
    pub fn with_changes(&self, from: &TableDef, to: &TableDef) -> TableDef {
        let mut def = self.clone();
        def.kept_options
            .retain(|name, _| to.kept_options.contains_key(name) || !from.kept_options.contains_key(name));
        let changed =
            to.kept_options.iter().filter(|(name, value)| from.kept_options.get(*name) != Some(value));
        def.kept_options.extend(changed.map(|(name, value)| (name.clone(), value.clone())));
        alter(&mut def.default_time_to_live_s, &from.default_time_to_live_s, &to.default_time_to_live_s);
        alter(&mut def.gc_grace_s, &from.gc_grace_s, &to.gc_grace_s);
        alter(&mut def.compression, &from.compression, &to.compression);
        alter(&mut def.compaction, &from.compaction, &to.compaction);
        alter(&mut def.speculative_retry, &from.speculative_retry, &to.speculative_retry);
        alter(&mut def.comment, &from.comment, &to.comment);
        def.has_paxos_table |= to.has_paxos_table;
        def
    }

    /// Returns the time that precedes `now` by the table's `gc_grace` and `margin`, or the epoch.
    pub fn grace_start(&self, margin: Duration, now: Micros) -> Micros {
        now.before(Duration::from_secs(self.gc_grace_s.into()).saturating_add(margin))
    }
}

/// Sets an option to `to` if an `ALTER` changes it from `from`, and otherwise keeps its `present` value.
pub(super) fn alter<T: PartialEq + Clone>(present: &mut T, from: &T, to: &T) {
    if from != to {
        present.clone_from(to);
    }
}
