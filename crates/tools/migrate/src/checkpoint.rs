//! The file from which an interrupted copy resumes.

use crate::scan::RingPosition;
use anyhow::Result;
use dunlin_terminal::CheckpointFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// The state of the copy of one table part.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct PartProgress {
    /// The table's ids on both sides and the query. The position is void if they change.
    pub identity: String,
    pub position: RingPosition,
    /// Number of rows that were not copied completely.
    pub failed: u64,
    /// Number of rows without cells.
    pub key_only: u64,
    /// Number of rows that a read without contexts shows differently on the target.
    #[serde(default)]
    pub interleaved: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SavedCopy {
    tables: BTreeMap<String, PartProgress>,
}

/// A checkpoint that this process has locked.
pub(crate) struct CopyCheckpoint {
    file: CheckpointFile,
    state: SavedCopy,
    saved: Instant,
}

impl CopyCheckpoint {
    /// Locks and reads a checkpoint, which need not exist. A file with other contents is an error.
    pub fn open(path: &Path) -> Result<CopyCheckpoint> {
        let (file, state) = CheckpointFile::open::<SavedCopy>(path, "dunlin migrate copy")?;
        Ok(CopyCheckpoint { file, state: state.unwrap_or_default(), saved: Instant::now() })
    }

    /// Returns the state of a part, for reading or updating.
    pub fn part(&mut self, name: &str) -> &mut PartProgress {
        self.state.tables.entry(name.to_owned()).or_default()
    }

    pub fn save_if_due(&mut self) -> Result<()> {
        if self.saved.elapsed() >= SAVE_INTERVAL { self.save() } else { Ok(()) }
    }

    pub fn save(&mut self) -> Result<()> {
        self.file.save(&self.state)?;
        self.saved = Instant::now();
        Ok(())
    }

    /// Removes the parts of a completed copy, and the file unless it has others.
    pub fn finish(mut self, parts: impl Iterator<Item = String>) -> Result<()> {
        for name in parts {
            self.state.tables.remove(&name);
        }
        self.save()?;
        if self.state.tables.is_empty() {
            std::fs::remove_file(&self.file.path)?;
        }
        Ok(())
    }
}
