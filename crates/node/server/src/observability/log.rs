//! Non-blocking log output to standard error or a file, written by a dedicated thread.
//!
//! If the destination is slow, closed or on a full disk, lines are dropped; logging never blocks or fails.
//! Dropped lines are counted ([`lines_lost`]) and reported in the log once it is writable again.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: never runs in the simulator")]

use anyhow::Context;
use crossbeam_channel::{Receiver, Sender, bounded};
use dunlin_node::config::{LogFormat, LogSection, parse_log_levels};
use parking_lot::Mutex;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tracing::Dispatch;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

/// Maximum number of queued log lines.
const LINES_MAX: usize = 8192;
/// Maximum total size of queued log lines, in bytes.
const BYTES_MAX: usize = 8 << 20;
/// Maximum time that an exiting process waits for its log to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Log queue of this process; set when logging starts.
static LOG: OnceLock<LogQueue> = OnceLock::new();

/// Handle for changing the log levels, and the most recently applied log configuration.
static LEVELS: OnceLock<(LogLevelHandle, Mutex<LogSection>)> = OnceLock::new();

pub(crate) type LogLevelHandle = reload::Handle<Targets, Registry>;

/// Installs the process-wide log subscriber and starts its writer thread.
pub(crate) fn start(section: &LogSection) -> anyhow::Result<()> {
    let sink =
        open(&section.file).with_context(|| format!("log.file: cannot open {}", section.file.display()))?;
    let lines = LogQueue::start(&section.file, sink).context("cannot start the log's thread")?;
    let lines = LOG.get_or_init(|| lines);
    let (subscriber, levels) = subscriber(section, lines)?;
    subscriber.try_init().map_err(|error| anyhow::anyhow!("cannot start the log: {error}"))?;
    let _ = LEVELS.set((levels, Mutex::new(section.clone())));
    Ok(())
}

/// Applies the level and file of a reloaded configuration. The file is reopened even if its name is
/// unchanged, to support log rotation.
pub(crate) fn reconfigure(section: &LogSection) -> anyhow::Result<()> {
    let Some(lines) = LOG.get() else { return Ok(()) };
    lines.reopen(&section.file);
    set_level(&section.level).map(drop)
}

/// Changes the log levels until the next configuration reload and returns the previous setting. Fails if
/// `level` is invalid or the node does not own the process's log.
pub(crate) fn set_level(level: &str) -> anyhow::Result<String> {
    let (handle, configured) =
        LEVELS.get().context("cannot change the log level: logging was not set up by this node")?;
    let mut configured = configured.lock();
    handle.reload(parse_log_levels(level)?)?;
    Ok(std::mem::replace(&mut configured.level, level.to_owned()))
}

/// Returns the log configuration in effect; `None` if logging was not started through this module.
pub(crate) fn current_config() -> Option<LogSection> {
    let mut section = LEVELS.get()?.1.lock().clone();
    section.file.clone_from(&LOG.get()?.shared.file.lock());
    Some(section)
}

/// Builds the subscriber that formats events into `lines`, and the handle for changing its levels.
pub(crate) fn subscriber(
    section: &LogSection,
    lines: &LogQueue,
) -> anyhow::Result<(Dispatch, LogLevelHandle)> {
    let (levels, handle) = reload::Layer::new(parse_log_levels(&section.level)?);
    let events = tracing_subscriber::registry().with(levels);
    let written = fmt::layer().with_writer(lines.clone()).with_ansi(false).log_internal_errors(false);
    let subscriber = match section.format {
        LogFormat::Text => events.with(written).into(),
        LogFormat::Json => events.with(written.json().flatten_event(true)).into(),
    };
    Ok((subscriber, handle))
}

type LogSink = Box<dyn Write + Send>;

/// Opens the log destination for appending. An empty path means standard error.
fn open(file: &Path) -> io::Result<LogSink> {
    if file.as_os_str().is_empty() {
        return Ok(Box::new(io::stderr()));
    }
    Ok(Box::new(File::options().create(true).append(true).open(file)?))
}

/// Returns the number of log lines that this process has dropped.
pub(crate) fn lines_lost() -> u64 {
    LOG.get().map_or(0, |lines| lines.shared.lost.load(Ordering::Relaxed))
}

/// Waits, with a timeout, until all earlier log lines are written. Used at process exit.
pub(crate) fn flush() {
    if let Some(lines) = LOG.get() {
        lines.flush(FLUSH_TIMEOUT);
    }
}

/// Prints the reason for exiting to standard error, unless the log already goes there. Waits only for a
/// limited time, because the reader may be stalled.
pub(crate) fn print_exit_reason(text: String) {
    if current_config().is_some_and(|log| log.file.as_os_str().is_empty() && log.level != "off") {
        return;
    }
    let (done, wait) = bounded(1);
    let print = move || {
        // There is nowhere left to report an error.
        let _ = writeln!(io::stderr(), "{text}");
        let _ = done.send(());
    };
    if std::thread::Builder::new().name("final-log".into()).spawn(print).is_ok() {
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }
}

enum LogItem {
    Line(Vec<u8>),
    /// Flush request, acknowledged once all earlier items are processed.
    Flush(Sender<()>),
}

/// State shared between the writer thread and the logging threads, besides the queue.
#[derive(Default)]
struct LogQueueState {
    lost: AtomicU64,
    waiting_bytes: AtomicUsize,
    /// Path of the current log file.
    file: Mutex<PathBuf>,
    /// Path to reopen before the next item is written.
    pending_reopen: Mutex<Option<PathBuf>>,
}

/// Bounded queue of log lines feeding the writer thread.
#[derive(Clone)]
pub(crate) struct LogQueue {
    queue: Sender<LogItem>,
    shared: Arc<LogQueueState>,
}

impl LogQueue {
    /// Starts the writer thread for `sink`, whose path is `file`.
    pub(crate) fn start(file: &Path, sink: impl Write + Send + 'static) -> io::Result<LogQueue> {
        let (queue, items) = bounded(LINES_MAX);
        let lines = LogQueue { queue, shared: Arc::default() };
        let shared = lines.shared.clone();
        file.clone_into(&mut shared.file.lock());
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || write_all(&items, &shared, Box::new(sink)))?;
        Ok(lines)
    }

    /// Enqueues a line without blocking; drops and counts it if the queue is full.
    fn put(&self, line: &[u8]) {
        let waiting = self.shared.waiting_bytes.fetch_add(line.len(), Ordering::Relaxed);
        if waiting + line.len() > BYTES_MAX || self.queue.try_send(LogItem::Line(line.to_vec())).is_err() {
            self.shared.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Requests that the log continue in `file`. The writer thread opens it, so a stalled file system blocks
    /// no other thread.
    pub(crate) fn reopen(&self, file: &Path) {
        *self.shared.pending_reopen.lock() = Some(file.to_owned());
    }

    pub(crate) fn flush(&self, timeout: Duration) {
        let (done, wait) = bounded(1);
        if self.queue.send_timeout(LogItem::Flush(done), timeout).is_ok() {
            // On timeout, the remaining lines are lost when the process exits.
            let _ = wait.recv_timeout(timeout);
        }
    }
}

fn write_all(items: &Receiver<LogItem>, shared: &LogQueueState, mut sink: LogSink) {
    let mut reported = 0;
    for item in items {
        let wanted = shared.pending_reopen.lock().take();
        if let Some(file) = wanted {
            match open(&file) {
                Ok(opened) => {
                    sink = opened;
                    *shared.file.lock() = file;
                }
                // This message goes through the queue like any other line.
                Err(error) => {
                    tracing::error!(file = %file.display(), %error, "failed to open log.file; continuing with the previous log destination");
                }
            }
        }

        match item {
            LogItem::Flush(done) => drop(done.send(())),
            LogItem::Line(line) => {
                shared.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                if sink.write_all(&line).is_err() {
                    shared.lost.fetch_add(1, Ordering::Relaxed);
                    continue;
                }

                let lost = shared.lost.load(Ordering::Relaxed);
                if lost > reported {
                    tracing::warn!(
                        lines = lost - reported,
                        "earlier log lines were dropped because they could not be written"
                    );
                    reported = lost;
                }
            }
        }
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = &'a LogQueue;

    fn make_writer(&'a self) -> &'a LogQueue {
        self
    }
}

/// Treats each call as one line, because the subscriber writes one event per call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.put(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sink that fails the first `failures` writes and accepts the rest.
    struct FlakySink {
        failures: usize,
        taken: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for FlakySink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.failures > 0 {
                self.failures -= 1;
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.taken.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let taken: Arc<Mutex<Vec<u8>>> = Arc::default();
        let lines = LogQueue::start(Path::new(""), FlakySink { failures: 2, taken: taken.clone() }).unwrap();
        for line in ["a\n", "b\n", "c\n", "d\n"] {
            lines.put(line.as_bytes());
        }
        lines.flush(TIMEOUT);
        assert_eq!(*taken.lock(), b"c\nd\n");
        assert_eq!(lines.shared.lost.load(Ordering::Relaxed), 2);
        assert_eq!(lines.shared.waiting_bytes.load(Ordering::Relaxed), 0);
    }

    /// Mimics log rotation: rename the file, then send SIGHUP.
    #[test]
    fn reopen_creates_a_new_file_after_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let (file, old) = (dir.path().join("log"), dir.path().join("log.1"));
        let lines = LogQueue::start(&file, open(&file).unwrap()).unwrap();
        lines.put(b"a\n");
        lines.flush(TIMEOUT);
        std::fs::rename(&file, &old).unwrap();
        lines.put(b"b\n");
        lines.flush(TIMEOUT);
        lines.reopen(&file);
        lines.put(b"c\n");
        lines.flush(TIMEOUT);
        // A failed reopen keeps the current file.
        lines.reopen(dir.path());
        lines.put(b"d\n");
        lines.flush(TIMEOUT);
        assert_eq!(*lines.shared.file.lock(), file);
        let text = |file| std::fs::read_to_string(file).unwrap();
        assert_eq!((text(old).as_str(), text(file).as_str()), ("a\nb\n", "c\nd\n"));
    }

    /// Sink that blocks, like a pipe with a stalled reader.
    struct Stuck(Receiver<()>);

    impl Write for Stuck {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Blocks until the test drops the sender.
            let _ = self.0.recv();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_does_not_block_on_a_stalled_reader() {
        let (release, stuck) = bounded(0);
        let lines = LogQueue::start(Path::new(""), Stuck(stuck)).unwrap();
        for _ in 0..LINES_MAX + 10 {
            lines.put(b"x\n");
        }
        // The writer thread may or may not have dequeued one line yet.
        assert!((9..=10).contains(&lines.shared.lost.load(Ordering::Relaxed)));
        lines.put(&vec![b'x'; BYTES_MAX]);
        assert!((10..=11).contains(&lines.shared.lost.load(Ordering::Relaxed)));
        lines.flush(Duration::from_millis(1));
        drop(release);
        lines.flush(TIMEOUT);
        assert_eq!(lines.shared.waiting_bytes.load(Ordering::Relaxed), 0);
    }
}
