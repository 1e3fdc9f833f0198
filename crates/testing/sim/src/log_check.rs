//! Log checker: collects the warnings and errors that nodes log, and reports those that no injected fault
//! explains.

use dunlin_check::oracle::{Rule, Violation};
use dunlin_testkit::executor::{MachineId, current_time_and_machine};
use dunlin_types::time::{Nanos, SECOND};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

/// Expected log messages: a substring, and the fault kinds of which at least one must have been injected. An
/// empty list means that the message can occur in any run, since network delays and forced rare code paths
/// (buggify points) suffice to cause it.
const EXPLAINED: &[(&str, &[&str])] = &[
    ("schema change has not reached all nodes yet", &[]),
    ("cluster membership message rejected", &[]),
    ("node is unreachable and marked down", &[]),
    ("unreachable node is up again", &[]),
    ("this node was paused", &[]),
    ("worker ports are blocked", &[]),
    ("streaming failed; retrying", &[]),
    ("the resynchronisation deletes old data", &[]),
    ("compaction backlog in", &[]),
    ("key has many or large siblings", &[]),
    ("clock is skewed", CLOCK),
    ("this node is no longer a member", &["leave", "remove", "wipe", "topology"]),
    ("this node cannot join", &["wipe", "abort", "topology"]),
    ("blocked because it would lose data", &["topology"]),
    ("serving without a majority of the members", &[]),
    ("this node cannot reach any other node of its cluster", &[]),
    ("the disk has stalled", &["hung-disk"]),
    // The messages that have arrived during a pause can fill the queue of jobs that write system files.
    (SYSTEM_FILE_REJECTED, &["pause", "stutter", "hung-disk"]),
    ("cannot write ", DISK),
    ("failed to write ", DISK),
    ("cannot apply a committed schema change", DISK),
    ("failed to record the clean shutdown", DISK),
    ("failed to make the last writes durable", DISK),
    ("commit log closed; rejecting writes", DISK),
    ("commit log write failed; retrying in a new segment", DISK),
    ("client writes other than deletions are rejected", DISK),
    ("the disk is full: released the reserved space", DISK),
    ("failed to delete a hint segment file", DISK),
    ("failed to read a hint segment", DISK),
    // Most hints are not fsynced, so any crash can tear one.
    ("a hint segment is torn or corrupt", &[]),
    // A failed append can leave part of a batch, which was not acknowledged.
    ("the batch log has a torn or corrupt batch", DISK),
    ("cannot read system/time", &["power-at-operation"]),
    ("failed to remove an incomplete snapshot", DISK),
    ("is unreadable and does not expire", &["power-at-operation"]),
    ("failed to remove an unfinished SSTable", DISK),
    ("failed to remove the files of a dropped table", DISK),
    ("cannot remove a dropped table from disk", DISK),
    ("failed to delete an expired automatic snapshot", DISK),
    ("failed to remove obsolete files", DISK),
    ("failed to remove a compacted SSTable", DISK),
    ("compaction deferred", DISK),
    ("cannot bootstrap the cluster", DISK),
    ("failed to save repair times", DISK),
    ("failed to save the Merkle trees", DISK),
    ("this node's data was restored", &["restore", "rollback", "rollback-part", "flip-log"]),
    // A hint may be delivered long after the faults have ended.
    ("discarding hints from before a restore", &[]),
    // Crashes, power losses and restarts must not cause this message.
    ("replaced by an older copy", &["rollback", "rollback-part", "flip-log"]),
    ("schema changes that a rollback had lost", &["rollback", "rollback-part", "flip-log"]),
    // After a rollback or restore, a part that is put back can be newer than the commit log and the schema.
    ("corruption found in the commit log", &["flip-log", "rollback-part"]),
    ("this table directory matches no table in the schema", &["rollback-part"]),
    // A scrub that rebuilds a deleted manifest also opens the SSTables that the crash left unfinished.
    ("SSTable is corrupt", &["flip-table", "flip-log"]),
    ("secondary index is corrupt", &["flip-table"]),
    ("cannot read SSTable footer", &["flip-table"]),
    ("corrupt SSTable", &["flip-table"]),
];

/// The error of a job that the store has rejected.
const OVERLOADED: &str = "the store is overloaded";
/// Appended to a message about a file in `system/` that has this error.
const SYSTEM_FILE_REJECTED: &str = ": the store rejected the write of this system file";
/// Fault kinds that make a wall clock wrong.
const CLOCK: &[&str] = &["clock-jump", "clock-drift", "clock-all", "clock-at-start", "clock-born-ahead"];
/// Fault kinds that can make a file operation fail.
const DISK: &[&str] = &["failed-sync", "full-disk", "power-at-operation"];
/// Maximum number of distinct warning and error messages tracked in one run.
const KINDS_MAX: usize = 100;
/// Grace period after all faults have ended, during which warnings are still allowed, because rejected
/// operations are being retried.
const QUIET_AFTER: Nanos = 60 * SECOND;

/// Whether log lines are printed for the user instead of being captured and checked for unexpected warnings.
static SHOWN: AtomicBool = AtomicBool::new(false);

/// Stops capturing the nodes' warnings for checking, in the whole process, so that log lines are printed
/// instead.
pub fn disable_collection() {
    SHOWN.store(true, Ordering::Relaxed);
}

/// Collector for the warnings and errors of a run, with the first occurrence and count of each message.
#[derive(Clone, Default)]
pub struct WarningCollector(Arc<Mutex<BTreeMap<String, WarningOccurrences>>>);

#[derive(Clone, Copy)]
struct WarningOccurrences {
    at: Nanos,
    host: MachineId,
    times: u64,
    last: Nanos,
    /// Whether it was logged too long after an earlier end of the faults.
    is_late: bool,
}

impl WarningOccurrences {
    fn is_in_time(&self, healed: Option<Nanos>) -> bool {
        !self.is_late && healed.is_none_or(|healed| self.last <= healed + QUIET_AFTER)
    }
}

impl WarningCollector {
    /// Runs `f` and collects the warnings and errors logged on this thread. Collects nothing if logs are
    /// being printed.
    pub fn collect<R>(&self, f: impl FnOnce() -> R) -> R {
        if SHOWN.load(Ordering::Relaxed) {
            return f();
        }
        let layer = CollectorLayer(self.clone()).with_filter(LevelFilter::WARN);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), f)
    }

    /// Marks the messages that were logged too long after `healed`, so that a later end of further faults does not
    /// excuse them.
    pub fn mark_late(&self, healed: Option<Nanos>) {
        for logged in self.0.lock().values_mut() {
            logged.is_late = !logged.is_in_time(healed);
        }
    }

    /// Returns a violation for each message that no fault explains. `was_injected` reports whether a fault
    /// kind occurred; `healed` is the time at which faults ended, if they did.
    pub fn violations(&self, was_injected: impl Fn(&str) -> bool, healed: Option<Nanos>) -> Vec<Violation> {
        let logged = self.0.lock();
        let explained = |message: &str, logged: &WarningOccurrences| {
            let mut rules = EXPLAINED.iter().filter(|(part, _)| message.contains(part));
            let in_time = logged.is_in_time(healed);
            rules.any(|(_, faults)| {
                faults.is_empty() || (in_time && faults.iter().any(|fault| was_injected(fault)))
            })
        };
        logged
            .iter()
            .filter(|(message, logged)| !explained(message, logged))
            .map(|(message, WarningOccurrences { at, host, times, .. })| Violation {
                rule: Rule::UNEXPECTED_WARNING,
                message: format!(
                    "n{} logged unexpected message {message:?} at {:.6} s, {times} times in total",
                    host.0,
                    *at as f64 / 1e9
                ),
            })
            .collect()
    }

    fn record(&self, message: String) {
        let (now, host) = current_time_and_machine();
        let mut logged = self.0.lock();
        if logged.len() < KINDS_MAX || logged.contains_key(&message) {
            let entry = logged.entry(message).or_insert(WarningOccurrences {
                at: now,
                host,
                times: 0,
                last: now,
                is_late: false,
            });
            entry.times += 1;
            entry.last = now;
        }
    }
}

struct CollectorLayer(WarningCollector);

impl<S: Subscriber> Layer<S> for CollectorLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() > Level::WARN {
            return;
        }
        let mut fields = FieldVisitor::default();
        event.record(&mut fields);
        if fields.is_overloaded && fields.message.contains("system/") {
            fields.message += SYSTEM_FILE_REJECTED;
        }
        self.0.record(fields.message);
    }
}

/// Visitor that extracts a log event's message, and whether its error is [`OVERLOADED`].
#[derive(Default)]
struct FieldVisitor {
    message: String,
    is_overloaded: bool,
}

impl Visit for FieldVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            "error" => self.is_overloaded = format!("{value:?}").contains(OVERLOADED),
            _ => {}
        }
    }
}
