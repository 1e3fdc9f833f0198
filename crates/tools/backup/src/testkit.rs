//! Fixtures for the backup tests: node snapshots (backup parts) and in-memory stores.

use crate::catalog::{BackupPart, StoredSstable};
use crate::completeness::{self, Assessment};
use crate::sstables::{self, Inventory};
use crate::store::BackupStore;
use dunlin_admin::{SnapshotMember, SnapshotMetadata, SnapshotTableDef};
use dunlin_storage::format::FORMAT;
use dunlin_storage::fs::{Fs, replace_file};
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;

/// Name of the single table in the parts built by [`part`].
pub const TABLE: &str = "shop.orders";
pub const TABLE_ID: &str = "0000000000000007";
/// Size in bytes of every test SSTable.
const FILE_BYTES: usize = 16;

pub fn store_on(fs: impl Fs + 'static) -> BackupStore {
    BackupStore { fs: Arc::new(fs), objects: None, location: "store".to_owned(), key_id: None }
}

/// Builds a node's backup part with SSTables of the given sequence numbers. The host id equals the node name;
/// the table has one replica and keeps tombstones for an hour.
pub fn part(node: &str, members: &[&str], second: u64, sequences: &[u64]) -> BackupPart {
    let member = |name: &&str| SnapshotMember {
        name: (*name).to_owned(),
        host_id: (*name).to_owned(),
        ..SnapshotMember::default()
    };
    let table = SnapshotTableDef {
        id: TABLE_ID.to_owned(),
        tombstone_life_s: Some(3600),
        replicas: 1,
        ..SnapshotTableDef::default()
    };
    let of = SnapshotMetadata {
        format_version: Some(FORMAT.into()),
        node: node.to_owned(),
        host_id: node.to_owned(),
        cluster_id: Some("c".to_owned()),
        members: members.iter().map(member).collect(),
        schema_version: Some("1".to_owned()),
        tables: [(TABLE.to_owned(), table)].into(),
        ..SnapshotMetadata::default()
    };
    let file = |&sequence: &u64| StoredSstable {
        path: format!("{sequence}.sst"),
        table: TABLE_ID.to_owned(),
        sequence,
        bytes: FILE_BYTES as u64,
        encrypted_bytes: None,
        is_missing: false,
    };
    BackupPart {
        created_us: second * 1_000_000,
        of,
        files: sequences.iter().map(file).collect(),
        ..BackupPart::default()
    }
}

/// Changes a backup part (one node's snapshot) to what it would be after a `TRUNCATE` of the table and new
/// writes.
pub fn truncated(mut part: BackupPart) -> BackupPart {
    let id = "0000000000000008";
    part.of.schema_version = Some("2".to_owned());
    for table in part.of.tables.values_mut() {
        id.clone_into(&mut table.id);
    }
    for file in &mut part.files {
        id.clone_into(&mut file.table);
    }
    part
}

/// Uploads a backup part (one node's snapshot) from an in-memory node that has its files, and returns the
/// number of bytes uploaded.
///
/// # Errors
///
/// Fails if the upload fails.
pub fn add(store: &BackupStore, name: &str, part: &BackupPart) -> anyhow::Result<u64> {
    let node = MemFs::new();
    for file in &part.files {
        replace_file(&node, &file.path, &[0; FILE_BYTES])?;
    }
    sstables::upload(store, name, &node, part)
}

pub fn assess(store: &BackupStore, name: &str) -> Assessment {
    let backup = crate::catalog::read(store, name).expect("a readable store");
    completeness::check(&backup, &mut Inventory::new(store)).expect("a readable store")
}
