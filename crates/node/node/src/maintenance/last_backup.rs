//! The time of the last backup that was completed through this node, which is kept across restarts for monitoring.

use dunlin_storage::fs::{Fs, read_file, replace_file};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// File in the data directory that has the time in decimal.
const FILE: &str = "last_backup";

/// The time of the first snapshot of the backup that `dunlin backup create` last reported as complete.
pub struct LastBackup {
    /// Locked while the file is replaced.
    fs: Mutex<Arc<dyn Fs>>,
    taken_s: AtomicU64,
}

impl LastBackup {
    /// Reads the saved time. A missing or unreadable file counts as no backup, which an alert then reports.
    pub(crate) fn load(fs: Arc<dyn Fs>) -> LastBackup {
        let text = read_file(&*fs, FILE).unwrap_or_default();
        let taken_s: u64 = String::from_utf8_lossy(&text).trim().parse().unwrap_or_default();
        LastBackup { fs: Mutex::new(fs), taken_s: AtomicU64::new(taken_s) }
    }

    /// Returns the time in seconds since the Unix epoch, or 0 if there is none.
    pub fn taken_s(&self) -> u64 {
        self.taken_s.load(Ordering::Relaxed)
    }

    /// Durably replaces the time, blocking on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn save_time(&self, taken_s: u64) -> io::Result<()> {
        let fs = self.fs.lock();
        replace_file(&**fs, FILE, format!("{taken_s}\n").as_bytes())?;
        self.taken_s.store(taken_s, Ordering::Relaxed);
        Ok(())
    }
}
