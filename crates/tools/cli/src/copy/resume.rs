//! The file from which `COPY FROM ... WITH resume = 'file'` continues a load of counters.
//!
//! A resumed load removes the file before it sends a row, so that no state is used twice, even if that load is killed.

use super::records::FileRecord;
use super::repeats::RepeatPolicy;
use crate::sort_directory::temporary_directory;
use anyhow::{Context as _, ensure};
use dunlin_client::TableName;
use dunlin_terminal::AtomicFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use uuid::Uuid;

/// How far a load of counters has come.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResumePoint {
    table: String,
    /// The request id of a row is this number plus its line.
    pub first_request: u128,
    /// The policy under which the rows were sent.
    pub policy: RepeatPolicy,
    /// The records that were read. No later one was sent.
    pub read: InputPrefix,
    /// Those of them that are neither added nor rejected, by line.
    pub unfinished: BTreeMap<u64, OpenAttempts>,
}

/// Identifies the first records of an input.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct InputPrefix {
    /// Their number.
    pub records: u64,
    checksum: u32,
}

/// The attempts of a row that may have counted.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub struct OpenAttempts {
    /// Their number.
    pub count: u32,
    /// When the first was sent. `None` if there is none, or if a repetition might not be recognised.
    pub since: Option<SystemTime>,
}

impl InputPrefix {
    /// Adds the next record.
    pub fn push(&mut self, record: &FileRecord) {
        let mut crc = flate2::Crc::new();
        for part in [&self.checksum.to_le_bytes()[..], &record.line.to_le_bytes(), &record.raw] {
            crc.update(part);
        }
        *self = InputPrefix { records: self.records + 1, checksum: crc.sum() };
    }
}

impl ResumePoint {
    /// Returns the start of a new load.
    pub fn new(table: &TableName, policy: RepeatPolicy) -> ResumePoint {
        let (read, unfinished) = Default::default();
        ResumePoint {
            table: table.to_string(),
            first_request: Uuid::new_v4().as_u128(),
            policy,
            read,
            unfinished,
        }
    }

    /// Reads the point at which a load into `table` has stopped, to continue it under `policy`.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing or invalid, or belongs to another table.
    pub fn open(path: &Path, table: &TableName, policy: RepeatPolicy) -> anyhow::Result<ResumePoint> {
        let name = path.display();
        let file = std::fs::File::open(path).with_context(|| {
            format!("cannot read {name}, which is removed once a load has resumed from it")
        })?;
        let mut point: ResumePoint = serde_json::from_reader(BufReader::new(file))
            .with_context(|| format!("{name} is corrupt, or was not written by COPY"))?;
        ensure!(
            point.table == table.to_string(),
            "{name} belongs to a load into {}, not {table}",
            point.table
        );
        if point.policy != policy {
            point.unfinished.values_mut().for_each(|attempts| attempts.since = None);
        }
        Ok(ResumePoint { policy, ..point })
    }

    /// Writes the point to `preferred`, or else to a new file in the working or the temporary directory, and returns
    /// its path.
    ///
    /// # Errors
    ///
    /// Fails if none of them can be written.
    pub fn save(&self, preferred: Option<&Path>) -> io::Result<PathBuf> {
        let write = |path: &Path| {
            let mut file = AtomicFile::create(path.to_owned())?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.commit().map(|()| path.to_owned())
        };
        let name = PathBuf::from(format!("dunlin-copy-{:012x}.resume", self.first_request >> 80));
        write(preferred.unwrap_or(&name)).or_else(|_| write(&temporary_directory().join(&name)))
    }
}
