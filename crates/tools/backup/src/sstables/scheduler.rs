//! Test scheduler that interleaves backup commands (uploads and prunes) on one backup store, one request at a
//! time, in an order chosen by the test.

use crate::store::BackupStore;
use crate::testkit::store_on;
use dunlin_storage::fs::{DirEntry, Fs, FsFile, OpenMode};
use dunlin_testkit::fs::MemFs;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

/// A backup command under test, such as an upload or a prune; it returns whether it succeeded.
pub type StoreCommand = fn(&BackupStore) -> bool;

/// Backup store file system for one command under test. Each operation whose order other commands can observe
/// blocks until the test allows it.
struct GatedFs {
    disk: MemFs,
    waiting: Sender<Option<bool>>,
    turn: Mutex<Receiver<()>>,
}

impl GatedFs {
    /// Blocks until the test allows the next store request. Fails once the backup command under test is
    /// killed, so that it has no further effect.
    fn wait(&self) -> io::Result<&MemFs> {
        let _ = self.waiting.send(None);
        self.turn.lock().unwrap().recv().map(|()| &self.disk).map_err(io::Error::other)
    }
}

impl Fs for GatedFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        if mode == OpenMode::Read { self.wait()? } else { &self.disk }.open(path, mode)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.wait()?.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.wait()?.remove(path)
    }
    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        self.wait()?.list(path)
    }
    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.disk.remove_dir(path)
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(path)
    }
    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
}

/// A backup command under test, paused between two store requests. Dropping it kills the command.
pub struct PausedCommand {
    turn: Sender<()>,
    waiting: Receiver<Option<bool>>,
    /// Whether the backup command under test succeeded; `None` while it is still running.
    pub outcome: Option<bool>,
}

impl PausedCommand {
    /// Starts a backup command and pauses it before its first request to the store.
    pub fn start(disk: &MemFs, command: StoreCommand) -> PausedCommand {
        let (turn, turns) = channel();
        let (report, waiting) = channel();
        let store =
            store_on(GatedFs { disk: disk.clone(), waiting: report.clone(), turn: Mutex::new(turns) });
        std::thread::Builder::new().spawn(move || report.send(Some(command(&store)))).unwrap();
        let outcome = waiting.recv().unwrap();
        PausedCommand { turn, waiting, outcome }
    }

    /// Lets the paused backup command make up to `requests` store requests, and returns how many it made.
    pub fn advance(&mut self, requests: usize) -> usize {
        let mut made = 0;
        while made < requests && self.outcome.is_none() {
            self.turn.send(()).unwrap();
            self.outcome = self.waiting.recv().unwrap();
            made += 1;
        }
        made
    }

    /// Runs the paused backup command to completion and returns whether it succeeded.
    pub fn finish(mut self) -> bool {
        self.advance(usize::MAX);
        self.outcome == Some(true)
    }
}
