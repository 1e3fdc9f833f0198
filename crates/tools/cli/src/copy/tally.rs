//! The account of a load of counters: which rows have counted, which have not, and which may have.
//!
//! Other rows can simply be written again, but an increment must be sent until it has counted, and then never again.
//! So such a load stops by reading no further and finishing the rows that it has read. What it cannot finish is in
//! its [`ResumePoint`].

use super::records::FileRecord;
use super::repeats::RepeatPolicy;
use super::resume::ResumePoint;
use dunlin_client::RETRY_WINDOW;
use dunlin_cql::Literal;
use dunlin_types::display::format_count;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::SetOnce;

/// The part of [`RETRY_WINDOW`] that is left for a repetition to reach the replicas.
const DELIVERY_MARGIN: Duration = Duration::from_secs(30);
/// Interval at which the reader checks whether it may go on.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state of every row of one load of counters, shared by its reader and its senders.
pub struct CounterTally {
    /// The conditions for repeating a row.
    pub policy: RepeatPolicy,
    point: RefCell<ResumePoint>,
    /// The line after the records that were read; `None` at the end of the input.
    pub next_line: Cell<Option<u64>>,
    /// The unfinished rows of which an attempt has failed with an unknown outcome.
    undecided: RefCell<BTreeSet<u64>>,
    stop: SetOnce<()>,
}

impl CounterTally {
    /// Starts at a point, whose records end before `next_line`.
    pub fn new(point: ResumePoint, next_line: u64) -> CounterTally {
        CounterTally {
            policy: point.policy.clone(),
            point: RefCell::new(point),
            next_line: Cell::new(Some(next_line)),
            undecided: RefCell::default(),
            stop: SetOnce::new(),
        }
    }

    /// Makes the reader stop.
    pub fn stop(&self) {
        let _ = self.stop.set(());
    }

    /// Awaits `read`, which must be cancel-safe, or returns `None` once the load is stopped. It first waits until no row is
    /// undecided, because further rows would displace its id from the memory of the replicas.
    pub async fn unless_stopped<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let read = async {
            while !self.undecided.borrow().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            read.await
        };
        tokio::select! {
            biased;
            _ = self.stop.wait() => None,
            done = read => Some(done),
        }
    }

    /// Records that a record was read.
    pub fn begin(&self, record: &FileRecord) {
        let mut point = self.point.borrow_mut();
        point.read.push(record);
        point.unfinished.entry(record.line).or_default();
    }

    /// Records an attempt of a row. Returns false instead if it could count twice.
    pub fn try_send(&self, line: u64) -> bool {
        let mut point = self.point.borrow_mut();
        let attempts = point.unfinished.entry(line).or_default();
        if attempts.count == 0 {
            attempts.since = Some(SystemTime::now());
        } else {
            // The wall clock also runs while the machine is suspended, and between two processes.
            let age = attempts.since.and_then(|since| since.elapsed().ok());
            let is_recent = age.is_some_and(|age| age + DELIVERY_MARGIN < RETRY_WINDOW);
            if !is_recent || !self.policy.may_repeat {
                return false;
            }
        }
        attempts.count += 1;
        true
    }

    /// Records that the last attempt of a row has failed. That says nothing about earlier ones.
    pub fn fail(&self, line: u64, may_have_counted: bool) {
        if may_have_counted {
            self.undecided.borrow_mut().insert(line);
            if !self.policy.may_repeat {
                self.stop();
            }
        } else if let Some(attempts) = self.point.borrow_mut().unfinished.get_mut(&line) {
            attempts.count = attempts.count.saturating_sub(1);
        }
    }

    /// Returns whether an unfinished row may have counted.
    pub fn is_unknown(&self, line: u64) -> bool {
        self.point.borrow().unfinished.get(&line).is_some_and(|attempts| attempts.count > 0)
    }

    /// Records that a row has counted, or is reported as rejected.
    pub fn finish(&self, line: u64) {
        self.point.borrow_mut().unfinished.remove(&line);
        self.undecided.borrow_mut().remove(&line);
    }

    /// Returns whether every row of the input is finished.
    pub fn is_complete(&self) -> bool {
        self.next_line.get().is_none() && self.point.borrow().unfinished.is_empty()
    }

    /// Saves the point at which the load has ended early, and returns what to tell the user. `unit` is what its lines
    /// count, and `resumed` the file from which it had resumed.
    pub fn save(&self, unit: &str, resumed: Option<&Path>) -> String {
        let point = self.point.borrow();
        let unknown = point.unfinished.values().filter(|attempts| attempts.count > 0).count();
        let state = match (point.unfinished.len() as u64, self.next_line.get()) {
            (0, None) => return "every row is done".to_owned(),
            (0, Some(line)) => format!("every row before {unit} {line} is done, and no later one"),
            (rows, _) => format!(
                "{} unfinished among those that were read, of which {unknown} may have been added",
                format_count(rows, "row")
            ),
        };
        match point.save(resumed) {
            Ok(path) => format!(
                "{state}. To add the rest, repeat the statement with the option resume = {}",
                Literal::Text(path.display().to_string())
            ),
            Err(error) => format!(
                "{state}. No file to resume from can be written ({error}), so save this text as one, and give it as the \
                 option resume: {}",
                serde_json::to_string(&*point).unwrap_or_default()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(may_repeat: bool) -> CounterTally {
        let policy = RepeatPolicy { may_repeat, data_center: None };
        CounterTally::new(ResumePoint::new(&"t".parse().unwrap(), policy), 1)
    }

    #[test]
    fn a_refused_repetition_leaves_the_first_attempt_unknown() {
        let tally = tally(true);
        for (may_have_counted, is_unknown) in [(false, false), (true, true), (false, true)] {
            assert!(tally.try_send(1));
            tally.fail(1, may_have_counted);
            assert_eq!(tally.is_unknown(1), is_unknown);
        }
    }

    #[test]
    fn a_row_is_repeated_only_while_its_id_is_known() {
        for may_repeat in [true, false] {
            let tally = tally(may_repeat);
            assert!(tally.try_send(1));
            assert_eq!(tally.try_send(1), may_repeat);
            tally.point.borrow_mut().unfinished.get_mut(&1).unwrap().since =
                Some(SystemTime::now() - RETRY_WINDOW);
            assert!(!tally.try_send(1));
        }
    }
}
