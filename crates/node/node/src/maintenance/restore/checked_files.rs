//! The files of a backup that a caller has shown it can read itself (invariant D12).

use dunlin_admin::BackupSliceFile;
use dunlin_storage::fs::{DirEntry, Fs, FsFile, OpenMode, unsupported};
use dunlin_storage::snapshot::SstFile;
use dunlin_types::{TokenRange, TokenRanges};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A read-only file system of open SSTables. They stay open from their check on, so no other file can take the place of one.
#[derive(Default)]
pub(super) struct CheckedFiles(BTreeMap<String, Arc<dyn FsFile>>);

impl CheckedFiles {
    /// Adds files of `store`, or fails with the reason if one is missing or has another footer than the caller has read.
    pub fn with(mut self, store: &dyn Fs, files: &[BackupSliceFile]) -> Result<CheckedFiles, String> {
        for file in files {
            let path = &file.path;
            let opened =
                store.open(path, OpenMode::Read).map_err(|error| format!("cannot open {path}: {error}"))?;
            self.0.insert(path.clone(), opened);
            let outline =
                sstable_of(file, TokenRange::ALL).outline(&self).map_err(|error| error.to_string())?;
            // `Hash` compares in constant time.
            if blake3::Hash::from(outline.footer_hash) != file.footer_hash {
                return Err(format!("{path} is another file than the one that the command has read"));
            }
        }
        Ok(self)
    }
}

/// Returns the SSTable that `file` names, with those of its ranges that are within `tokens`.
pub(super) fn sstable_of(file: &BackupSliceFile, tokens: TokenRange) -> SstFile {
    let ranges: TokenRanges = file.ranges.iter().copied().filter(|range| range.first <= range.last).collect();
    SstFile {
        path: file.path.clone(),
        table: file.table,
        sequence: file.sequence,
        ranges: ranges.within(tokens),
    }
}

impl Fs for CheckedFiles {
    fn open(&self, path: &str, _: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        self.0.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn remove_dir(&self, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn create_dir(&self, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn list(&self, _: &str) -> io::Result<Vec<DirEntry>> {
        unsupported()
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        unsupported()
    }
}
