//! Progress tracking for COPY: row counts, rejected rows and stalled connections.

use super::statement::CopyStatement;
use super::tally::CounterTally;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use dunlin_terminal::{errln, printable};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum time that a COPY may make no progress before it is aborted.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of rejected rows that are printed.
const SHOWN_MAX: usize = 5;

/// Progress of one COPY, shared by its reader and all its senders.
#[derive(Default)]
pub struct CopyProgress {
    /// Number of rows loaded or exported so far.
    pub rows: Cell<u64>,
    /// Starting line numbers of the rows that were read but are not yet written or rejected, each with its
    /// number of outstanding writes.
    pending: RefCell<BTreeMap<u64, u8>>,
    /// Highest starting line number of any row read so far.
    lines: Cell<u64>,
    /// The unit of those numbers: lines, or the objects of a JSON array.
    pub unit: Cell<&'static str>,
    /// Start time and reason of the current stall of each connection.
    waits: RefCell<BTreeMap<usize, (Instant, String)>>,
    rejects: RefCell<Rejects>,
    /// The account of a load of counters, from the moment at which it may send rows.
    pub tally: OnceCell<CounterTally>,
    /// Number of the rejected rows that may have been added to counters.
    pub unknown: Cell<u64>,
}

#[derive(Default)]
struct Rejects {
    count: u64,
    shown: Vec<String>,
    file: Option<(PathBuf, BufWriter<File>)>,
}

impl CopyProgress {
    /// Creates the progress state of a COPY, and its rejects file if it has one. Creating that file truncates it, so
    /// it must not be the input. A resumed load appends to it instead.
    ///
    /// # Errors
    ///
    /// Fails if it is, or cannot be written.
    pub fn start(copy: &CopyStatement) -> anyhow::Result<CopyProgress> {
        let copy_progress = CopyProgress::default();
        if let Some(path) = &copy.rejects {
            ensure!(
                copy.file != copy.rejects && !is_input(path, copy.file.as_deref()),
                "cannot write rejected rows to {}: it is the input file; choose another file",
                path.display()
            );
            let is_resumed = copy.resume.is_some();
            ensure!(
                copy.resume.as_deref().is_none_or(|resume| !is_input(path, Some(resume))),
                "cannot write rejected rows to {}: it is the file of resume; choose another file",
                path.display()
            );
            let file =
                File::options().create(true).write(true).append(is_resumed).truncate(!is_resumed).open(path);
            let mut file = BufWriter::new(file.with_context(|| format!("cannot write {}", path.display()))?);
            if file.get_ref().metadata()?.len() == 0 {
                file.write_all(b"line,reason,row\n")?;
            }
            copy_progress.rejects.borrow_mut().file = Some((path.to_owned(), file));
        }
        Ok(copy_progress)
    }

    /// Returns whether rejected rows are saved to a rejects file.
    pub fn keeps_rows(&self) -> bool {
        self.rejects.borrow().file.is_some()
    }

    /// Records what the numbers of rows count, and that no row comes up to `line`.
    pub fn skip_to(&self, unit: &'static str, line: u64) {
        self.unit.set(unit);
        self.lines.set(line);
    }

    /// Records that the row starting at `line` was read and is pending.
    pub fn begin(&self, line: u64) {
        *self.pending.borrow_mut().entry(line).or_default() += 1;
        self.lines.set(self.lines.get().max(line));
    }

    /// Records that the row starting at `line` is no longer pending, and adds `rows` to the number of rows
    /// loaded.
    pub fn done(&self, line: u64, rows: u64) {
        self.rows.set(self.rows.get() + rows);
        if let Some(tally) = self.tally.get() {
            tally.finish(line);
        }
        if let Entry::Occupied(mut writes) = self.pending.borrow_mut().entry(line) {
            *writes.get_mut() -= 1;
            if *writes.get() == 0 {
                writes.remove();
            }
        }
    }

    /// Records a rejected row and appends it to the rejects file, if there is one. The reason says so if the row
    /// may have been added to counters.
    ///
    /// # Errors
    ///
    /// Fails if the rejects file cannot be written.
    pub fn reject(&self, line: u64, reason: &str, raw: &Bytes) -> anyhow::Result<()> {
        let is_unknown = self.tally.get().is_some_and(|tally| tally.is_unknown(line));
        self.unknown.set(self.unknown.get() + u64::from(is_unknown));
        let reason = if is_unknown { &format!("the row may have been added: {reason}") } else { reason };
        self.done(line, 0);
        self.lines.set(self.lines.get().max(line));
        let mut rejects = self.rejects.borrow_mut();
        rejects.count += 1;
        if self.tally.get().is_some() && rejects.file.is_none() {
            // A load of counters cannot be repeated to find the other rejected rows.
            errln!("{} {line}: {}", self.unit.get(), printable(reason));
        } else if rejects.shown.len() < SHOWN_MAX {
            rejects.shown.push(format!("{} {line}: {reason}", self.unit.get()));
        }
        let Some((path, file)) = &mut rejects.file else { return Ok(()) };
        let mut row = format!("{line},").into_bytes();
        let dialect = super::dialect::CsvDialect::default();
        dialect.write_cell(&mut row, reason.as_bytes());
        row.push(b',');
        dialect.write_cell(&mut row, raw);
        row.push(b'\n');
        file.write_all(&row).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the number of rejected rows.
    pub fn rejected(&self) -> u64 {
        self.rejects.borrow().count
    }

    /// Returns the number of rows that were read but whose outcome is still unknown.
    pub fn pending(&self) -> usize {
        self.pending.borrow().len()
    }

    /// Returns the line number before which every row was either written or rejected.
    pub fn done_before(&self) -> u64 {
        self.pending.borrow().keys().next().copied().unwrap_or(self.lines.get() + 1)
    }

    /// Records the reason why a connection is stalled, keeping the stall's original start time. Returns how long
    /// it has lasted.
    pub fn record_stall(&self, connection: usize, reason: String) -> Duration {
        let mut waits = self.waits.borrow_mut();
        let entry = waits.entry(connection).or_insert_with(|| (Instant::now(), String::new()));
        entry.1 = reason;
        entry.0.elapsed()
    }

    /// Records that a connection is making progress again.
    pub fn clear_stall(&self, connection: usize) {
        self.waits.borrow_mut().remove(&connection);
    }

    /// Returns a suffix for the progress line that describes the longest stall; empty if none has lasted a
    /// second.
    pub fn stall_summary(&self) -> String {
        let waits = self.waits.borrow();
        let longest = waits.values().min_by_key(|(since, _)| *since);
        match longest {
            Some((since, reason)) if since.elapsed() >= Duration::from_secs(1) => {
                format!("; waiting for {} s: {reason}", since.elapsed().as_secs())
            }
            _ => String::new(),
        }
    }

    /// Flushes the rejects file and returns the lines that summarise the rejected rows for the user.
    ///
    /// # Errors
    ///
    /// Fails if the rejects file cannot be written.
    pub fn report_rejects(&self) -> anyhow::Result<Vec<String>> {
        let mut rejects = self.rejects.borrow_mut();
        let count = rejects.count;
        if let Some((path, file)) = &mut rejects.file {
            file.flush().with_context(|| format!("cannot write {}", path.display()))?;
        }
        let mut lines = rejects.shown.clone();
        let more = count - lines.len() as u64;
        match &rejects.file {
            Some((path, _)) if count > 0 => lines.push(format!("all {count} are in {}", path.display())),
            None if more > 0 && self.tally.get().is_none() => {
                lines.push(format!("and {more} more; use WITH rejects = 'file' to save them all"))
            }
            _ => {}
        }
        Ok(lines)
    }
}

/// Returns whether `path` is the regular file that `input` names, or that standard input is redirected from if
/// `input` is `None`. Compares inodes, so that symbolic and hard links are detected.
fn is_input(path: &Path, input: Option<&Path>) -> bool {
    let input = match input {
        Some(input) => std::fs::metadata(input),
        None => std::io::stdin().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).metadata()),
    };
    let (Ok(file), Ok(input)) = (std::fs::metadata(path), input) else { return false };
    file.is_file() && (file.dev(), file.ino()) == (input.dev(), input.ino())
}
