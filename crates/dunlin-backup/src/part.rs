//! Backup parts: a part is one node's snapshot within a backup.

use anyhow::Context;
use dunlin_admin::SnapshotMetadata;
use dunlin_storage::snapshot::{EngineSnapshot, SstFile};
use dunlin_types::TableId;
use serde::{Deserialize, Serialize};

/// The description of one node's snapshot in a backup, called a part of that backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackupPart {
    /// Whether the part's SSTables are still being uploaded, or the upload was interrupted.
    pub unfinished: bool,
    /// Time at which the snapshot was taken, in microseconds since the Unix epoch.
    pub created_us: u64,
    /// Metadata of the snapshot: the node, its cluster and the schema.
    pub of: SnapshotMetadata,
    /// Ids of tables that are defined in the metadata but absent from the snapshot, because the schema
    /// changed while it was taken.
    pub absent_tables: Vec<String>,
    /// All SSTables of the snapshot.
    pub files: Vec<StoredSstable>,
}

/// Catalog entry for one SSTable of a backup part.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredSstable {
    /// Path of the SSTable in the backup store.
    pub path: String,
    /// Id of the SSTable's table, as 16 hexadecimal digits.
    pub table: String,
    /// Sequence number of the SSTable within its table.
    pub sequence: u64,
    /// File size in bytes.
    pub bytes: u64,
    /// Whether a lookup in the store found no copy of this SSTable with the right length.
    #[serde(skip)]
    pub is_missing: bool,
}

impl BackupPart {
    /// Builds a backup part from the snapshot in `dir`; its file paths point into that directory.
    pub fn from_snapshot(snapshot: &EngineSnapshot, dir: &str, of: SnapshotMetadata) -> BackupPart {
        let stored = |(SstFile { path, table, sequence }, bytes)| StoredSstable {
            path,
            table: table.to_string(),
            sequence,
            bytes,
            is_missing: false,
        };
        let files = snapshot.tables.iter().flat_map(|table| table.files(dir)).map(stored).collect();
        let present: Vec<String> = snapshot.tables.iter().map(|table| table.table.to_string()).collect();
        let defined = of.tables.values().map(|table| table.id.clone());
        let absent_tables = defined.filter(|id| !present.contains(id)).collect();
        BackupPart { unfinished: false, created_us: snapshot.created.0, of, absent_tables, files }
    }

    /// Returns an upper bound on the time of any write in the snapshot, in microseconds since the Unix epoch.
    pub fn completed_us(&self) -> u64 {
        self.of.completed_us.max(self.created_us)
    }

    /// Returns the time after which the node's commit log is needed to roll this snapshot forward in a
    /// point-in-time restore.
    pub fn needs_log_after(&self) -> u64 {
        self.of.archived_us.unwrap_or(self.created_us)
    }

    /// Returns whether both parts describe the same snapshot of the same node.
    pub fn is_same_snapshot(&self, other: &BackupPart) -> bool {
        self.of.host_id == other.of.host_id && self.created_us == other.created_us
    }

    /// Returns the total size of the part's SSTables in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

impl StoredSstable {
    /// Converts the catalog entry to the storage engine's `SstFile`.
    ///
    /// # Errors
    ///
    /// Fails if the table id is not hexadecimal.
    pub fn file(&self) -> anyhow::Result<SstFile> {
        let table = u64::from_str_radix(&self.table, 16).with_context(|| self.path.clone())?;
        Ok(SstFile { path: self.path.clone(), table: TableId(table), sequence: self.sequence })
    }
}
