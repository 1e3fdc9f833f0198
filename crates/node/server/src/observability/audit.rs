//! Writes the audit log and the slow query log to rotated files, and records their gaps.
//!
//! Each stream has the files `STREAM.NUMBER.jsonl`, of which the highest number is appended to. No file is renamed or
//! kept open, so a collector may remove any of them at any time.

use dunlin_cql::syntax::redact::without_data;
use dunlin_node::config::AuditSection;
use dunlin_query::tracking::audit::{AuditLog, AuditStream};
use dunlin_storage::fs::{Fs, FsFile, OpenMode, read_exact_at};
use dunlin_types::MonoTime;
use dunlin_types::runtime::{SharedRuntime, blocking, timeout};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval at which queued records are made durable.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time that a stopping node waits for the last records to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of records of one stream that are copied to the server's log in [`COPY_PERIOD`]. Changes are exempt.
const COPIES_MAX: usize = 100;
const COPY_PERIOD: Duration = Duration::from_secs(60);
/// A file that exists from a start until every record and gap has been written at a clean stop.
const MARKER: &str = "running";

#[derive(Default)]
struct AuditStreamState {
    /// Number of records that failed writes have lost, and that no gap reports yet.
    unwritten: u64,
    /// Whether the gap of an unclean stop is still to be written.
    follows_crash: bool,
    /// Start of the current [`COPY_PERIOD`], and the number of records in it.
    period: (MonoTime, usize),
}

/// The writer of a node's audit log.
pub(crate) struct AuditWriter {
    log: Arc<AuditLog>,
    runtime: SharedRuntime,
    fs: Arc<dyn Fs>,
    /// The log's directory in `fs`, with a trailing slash unless it is empty.
    prefix: &'static str,
    file_bytes: u64,
    files: usize,
    /// Locked for a whole pass.
    streams: Mutex<[AuditStreamState; AuditStream::ALL.len()]>,
}

impl AuditWriter {
    /// Creates the writer for `fs`, which is `audit.dir` if that is set, and otherwise the data directory. Blocks on
    /// disk I/O. A full or failing disk does not prevent a start.
    pub(crate) fn open(
        log: Arc<AuditLog>,
        runtime: SharedRuntime,
        fs: Arc<dyn Fs>,
        section: &AuditSection,
    ) -> Arc<AuditWriter> {
        let prefix = if section.dir.as_os_str().is_empty() { "audit/" } else { "" };
        let file_bytes = section.file_size.0;
        let files = section.files;
        let writer = AuditWriter { log, runtime, fs, prefix, file_bytes, files, streams: Mutex::default() };
        let has_crashed = writer.fs.open(&format!("{prefix}{MARKER}"), OpenMode::Read).is_ok();
        for (stream, state) in AuditStream::ALL.into_iter().zip(writer.streams.lock().iter_mut()) {
            let is_used = writer.numbers(stream.name()).is_ok_and(|numbers| !numbers.is_empty());
            state.follows_crash = has_crashed && (is_used || stream == AuditStream::Changes);
        }
        if let Err(error) = writer.create(MARKER) {
            tracing::error!(%error, "cannot write to the directory of the audit log");
        }
        Arc::new(writer)
    }

    /// Writes queued records until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        // A crash or a failed write leaves a gap to write, even if no record is queued.
        let mut is_complete = false;
        loop {
            self.runtime.sleep(WRITE_INTERVAL).await;
            if !is_complete || !self.log.is_empty() {
                let writer = Arc::clone(&self);
                is_complete = blocking(&*self.runtime, move || writer.write_queued()).await == Some(true);
            }
        }
    }

    /// Writes the last records. Unless that succeeds, the next start records a gap.
    pub(crate) async fn close(self: Arc<Self>) {
        let writer = Arc::clone(&self);
        let close = move || writer.write_queued() && writer.fs.remove(&writer.path(MARKER)).is_ok();
        timeout(&*self.runtime, CLOSE_TIMEOUT, blocking(&*self.runtime, close)).await;
    }

    /// Writes the queued records and gaps of all streams, and returns whether that succeeded.
    fn write_queued(&self) -> bool {
        let mut is_complete = true;
        for (stream, state) in AuditStream::ALL.into_iter().zip(self.streams.lock().iter_mut()) {
            let name = stream.name();
            let queued = self.log.take(stream);
            self.copy_to_server_log(stream, &queued.lines, state);

            let crash = state.follows_crash.then(|| self.gap("unclean_stop", None));
            let failed = (state.unwritten > 0).then(|| self.gap("write_failed", Some(state.unwritten)));
            let full = (queued.dropped > 0).then(|| self.gap("queue_full", Some(queued.dropped)));

            let mut rest = queued.lines.as_slice();
            let mut write = || -> io::Result<()> {
                self.append(name, &mut crash.as_deref().unwrap_or_default())?;
                state.follows_crash = false;
                self.append(name, &mut failed.as_deref().unwrap_or_default())?;
                state.unwritten = 0;
                self.append(name, &mut rest)?;
                self.append(name, &mut full.as_deref().unwrap_or_default())
            };
            let Err(error) = write() else { continue };

            let lost = rest.split_inclusive(|byte| *byte == b'\n').count() as u64;
            if state.unwritten == 0 && lost > 0 {
                tracing::error!(stream = name, %error, "cannot write the audit log; records are being lost");
            }
            self.log.lost.fetch_add(lost, Ordering::Relaxed);
            state.unwritten += lost + queued.dropped;
            is_complete = false;
        }
        is_complete
    }

    fn gap(&self, reason: &str, records: Option<u64>) -> Vec<u8> {
        self.log.line(&json!({ "category": "gap", "reason": reason, "records": records }))
    }

    /// Copies all but reads and writes to the server's log, which operators usually collect already.
    fn copy_to_server_log(&self, stream: AuditStream, lines: &[u8], state: &mut AuditStreamState) {
        let name = stream.name();
        let now = self.runtime.mono();
        if now.since(state.period.0) >= COPY_PERIOD {
            state.period = (now, 0);
        }
        let copies = match stream {
            AuditStream::Data => 0,
            AuditStream::Changes => usize::MAX,
            _ => (COPIES_MAX + 1).saturating_sub(state.period.1),
        };
        for line in lines.split_inclusive(|byte| *byte == b'\n').take(copies) {
            state.period.1 += 1;
            if state.period.1 > COPIES_MAX && stream != AuditStream::Changes {
                tracing::info!(
                    stream = name,
                    "for up to a minute, further records are only in the audit log"
                );
            } else {
                tracing::info!(stream = name, record = %without_row_data(line), "audit");
            }
        }
    }

    /// Makes lines durable, and advances `lines` past those that are. A file exceeds its size by at most one line.
    fn append(&self, name: &str, lines: &mut &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            let (file, length) = self.current_file(name)?;
            let room = usize::try_from(self.file_bytes.saturating_sub(length)).unwrap_or(usize::MAX);
            let last = lines.iter().skip(room).position(|byte| *byte == b'\n');
            let (written, rest) = lines.split_at(last.map_or(lines.len(), |last| room + last + 1));
            if let Err(error) = file.write_at(length, written).and_then(|()| file.sync()) {
                // If this fails too, the next write removes a partial line.
                let _ = file.set_length(length);
                return Err(error);
            }
            *lines = rest;
        }
        Ok(())
    }

    /// Returns the file that a stream appends to, and its length. Starts a new file if the last one is full, and then
    /// removes the oldest.
    fn current_file(&self, name: &str) -> io::Result<(Arc<dyn FsFile>, u64)> {
        let file_name = |number: u64| format!("{name}.{number:08}.jsonl");
        let numbers = self.numbers(name)?;
        if let Some(last) = numbers.last() {
            let file = self.fs.open(&self.path(&file_name(*last)), OpenMode::Write)?;
            let length = remove_partial_line(&*file)?;
            if length < self.file_bytes {
                return Ok((file, length));
            }
        }
        let file = self.create(&file_name(numbers.last().map_or(1, |last| last.saturating_add(1))))?;
        let mut length = 0;
        for oldest in &numbers[..(numbers.len() + 1).saturating_sub(self.files)] {
            let removed = file_name(*oldest);
            self.fs.remove(&self.path(&removed))?;
            let line = self.log.line(&json!({ "category": "gap", "reason": "rotated", "file": removed }));
            file.write_at(length, &line)?;
            length += line.len() as u64;
        }
        Ok((file, length))
    }

    /// Returns the numbers of a stream's files in ascending order. Creates the directory if it is missing.
    fn numbers(&self, name: &str) -> io::Result<Vec<u64>> {
        self.fs.create_dir(self.dir())?;
        let number = |file: &str| -> Option<u64> {
            file.strip_prefix(name)?.strip_prefix('.')?.strip_suffix(".jsonl")?.parse().ok()
        };
        let entries = self.fs.list(self.dir())?;
        let mut numbers: Vec<u64> = entries.iter().filter_map(|entry| number(&entry.name)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn FsFile>> {
        let file = self.fs.open(&self.path(name), OpenMode::Truncate)?;
        self.fs.sync_dir(self.dir())?;
        self.fs.sync_dir("")?;
        Ok(file)
    }

    fn dir(&self) -> &str {
        self.prefix.trim_end_matches('/')
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Returns a record without the keys and values in its statement. Far more people read the server's log than the audit log.
fn without_row_data(line: &[u8]) -> String {
    let record: Value = serde_json::from_slice(line).unwrap_or_default();
    let line = String::from_utf8_lossy(line.trim_ascii_end());
    match (record["category"].as_str(), record["statement"].as_str()) {
        (Some("login" | "role" | "schema" | "admin"), _) | (_, None) => line.into_owned(),
        (_, Some(text)) => line.replacen(&json!(text).to_string(), &json!(without_data(text)).to_string(), 1),
    }
}

/// Truncates a file after its last line feed, which a crash may not have left at its end. Returns the length.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn remove_partial_line(file: &dyn FsFile) -> io::Result<u64> {
    let length = file.length()?;
    let mut end = length;
    while end > 0 {
        let start = end.saturating_sub(4096);
        let bytes = read_exact_at(file, start, (end - start) as usize)?;
        let last = bytes.iter().rposition(|byte| *byte == b'\n');
        end = last.map_or(start, |last| start + last as u64 + 1);
        if last.is_some() {
            break;
        }
    }
    if end < length {
        file.set_length(end)?;
    }
    Ok(end)
}

#[cfg(test)]
mod tests;
