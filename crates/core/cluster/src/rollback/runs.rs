//! Run log, stored in `system/runs`: the commit log position that each node reached in each run of its
//! process.
//!
//! A node reports only durable log positions, and only for a run that is recorded on its disk. After any crash its
//! own [`ProcessHistory`] therefore covers every [`RunProgress`] that it ever reported, and an uncovered report
//! proves a rollback. See `design/decisions/rollback.md`.

use dunlin_storage::fs::Fs;
use dunlin_storage::state_file::StateFile;
use dunlin_storage::{LogHistory, LogPosition};
use dunlin_types::{Generation, HostId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

pub(crate) const RUNS_FILE: &str = "system/runs";
const FILE: StateFile<RunLogFile> = StateFile::json(RUNS_FILE, 1).with_digest();
/// Maximum number of this node's process runs (starts) that are remembered. A rollback of the data directory
/// is not detected from older ones.
const OWN_RUNS_MAX: usize = 256;
/// Maximum number of process runs (starts) per peer for which the commit log position is remembered.
const PEER_RUNS_MAX: usize = 16;
/// Maximum number of process runs (starts) per third node whose commit log positions are passed on to a peer.
const RELAYED_RUNS_MAX: usize = 3;

/// Progress report: identifies one run of a node's process and a position up to which its commit log was
/// durable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RunProgress {
    /// Generation (start counter) of the node during this process run.
    pub generation: u64,
    /// Random id of the process run, needed because a node that was rolled back may reuse a generation.
    pub nonce: u64,
    /// Offset in bytes from the start of the commit log.
    pub position: u64,
}

impl RunProgress {
    fn is_same_run(&self, other: &RunProgress) -> bool {
        (self.generation, self.nonce) == (other.generation, other.nonce)
    }
}

/// Each process run (start) that has used a data directory, with the commit log position that it reached.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ProcessHistory {
    /// Lowest generation (start counter) that is checked for a rollback. For older process runs, the node has
    /// since refetched its data from other replicas or dropped the record.
    floor: u64,
    /// Commit log position reached in each process run, from oldest to newest; the last is the current run.
    runs: Vec<RunProgress>,
}

impl ProcessHistory {
    /// Returns whether the data directory contains everything that the node had when it reported the commit log
    /// position in `report`. If not, the node was rolled back.
    pub(crate) fn covers(&self, report: &RunProgress) -> bool {
        report.generation < self.floor
            || self.runs.iter().any(|run| run.is_same_run(report) && run.position >= report.position)
    }

    /// Returns the newest process run with the commit log position that it has reached.
    pub(crate) fn current(&self) -> Option<RunProgress> {
        self.runs.last().copied()
    }
}

/// Commit log positions that this node and its peers reached in each process run, used to detect a rollback.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RunLog {
    own: ProcessHistory,
    /// Commit log positions that each peer reached, one per process run, oldest first.
    peers: BTreeMap<HostId, Vec<RunProgress>>,
}

/// JSON content of `system/runs`: the commit log positions that this node and its peers reached in each
/// process run.
#[derive(Default, Serialize, Deserialize)]
struct RunLogFile {
    own: ProcessHistory,
    peers: Vec<(HostId, Vec<RunProgress>)>,
}

impl RunLog {
    /// Loads the recorded commit log positions, sets that of this node's previous process run to `recovered`
    /// (the end of the recovered commit log), and durably adds the current run. `restored` means that the
    /// node already knows it lost data, so earlier runs need no rollback check.
    ///
    /// A corrupt file is treated as empty. It does not match its digest, so the node is rolled back.
    ///
    /// # Errors
    ///
    /// Fails if `system/runs` cannot be read or written.
    pub fn open(
        fs: &dyn Fs,
        (generation, nonce): (Generation, u64),
        recovered: LogPosition,
        restored: bool,
    ) -> io::Result<RunLog> {
        let RunLogFile { mut own, peers } = match FILE.load(fs) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(
                    %error,
                    "the record of commit log positions ({FILE}) is corrupt and will be recreated"
                );
                RunLogFile::default()
            }
            other => other?.unwrap_or_default(),
        };

        if let Some(previous) = own.runs.last_mut() {
            previous.position = recovered.0;
        }
        if restored {
            own = ProcessHistory { floor: generation.0, runs: Vec::new() };
        }

        own.runs.push(RunProgress { generation: generation.0, nonce, position: recovered.0 });
        if own.runs.len() > OWN_RUNS_MAX {
            own.floor = own.floor.max(own.runs.remove(0).generation + 1);
        }

        let log = RunLog { own, peers: peers.into_iter().collect() };
        log.save(fs)?;
        Ok(log)
    }

    /// Returns the last run in the file. Its generation and its position were durable before it was recorded.
    pub(crate) fn last_run(fs: &dyn Fs) -> Option<RunProgress> {
        // `RunLog::open` reports an unreadable file.
        FILE.load(fs).ok().flatten().and_then(|file| file.own.current())
    }

    /// Returns this node's process runs, against which the storage engine checks the cursors of watchers.
    pub fn log_history(&self) -> LogHistory {
        let Some((current, earlier)) = self.own.runs.split_last() else { return LogHistory::default() };
        let earlier = earlier.iter().map(|run| (run.nonce, LogPosition(run.position))).collect();
        LogHistory { current: current.nonce, earlier }
    }

    /// Durably saves the recorded commit log positions, replacing the file `system/runs`.
    pub(crate) fn save(&self, fs: &dyn Fs) -> io::Result<()> {
        let stored = RunLogFile { own: self.own.clone(), peers: self.peers.clone().into_iter().collect() };
        FILE.save(fs, &stored)
    }

    /// Returns this node's process runs, after setting the current run's commit log position to `durable`.
    pub(crate) fn own(&mut self, durable: LogPosition) -> &ProcessHistory {
        if let Some(current) = self.own.runs.last_mut() {
            current.position = durable.0;
        }
        &self.own
    }

    /// Returns the commit log positions that a peer is known to have reached, one per process run.
    pub(crate) fn reports_of(&self, host: HostId) -> &[RunProgress] {
        self.peers.get(&host).map_or(&[], Vec::as_slice)
    }

    /// Returns the peers whose commit log positions are known.
    pub(crate) fn peers(&self) -> impl Iterator<Item = HostId> {
        self.peers.keys().copied()
    }

    /// Returns the known commit log positions to send to `peer`: all of that peer's own, and the newest few
    /// of every other node.
    pub(crate) fn reports_for(&self, peer: HostId) -> Vec<(HostId, Vec<RunProgress>)> {
        let select = |(host, reports): (&HostId, &Vec<RunProgress>)| {
            let skipped = if *host == peer { 0 } else { reports.len().saturating_sub(RELAYED_RUNS_MAX) };
            (*host, reports[skipped..].to_vec())
        };
        self.peers.iter().map(select).collect()
    }

    /// Stores a commit log position that a peer reached, and returns whether it was new information.
    pub(crate) fn record(&mut self, host: HostId, report: RunProgress) -> bool {
        let reports = self.peers.entry(host).or_default();
        if let Some(known) = reports.iter_mut().find(|known| known.is_same_run(&report)) {
            let is_new = report.position > known.position;
            known.position = known.position.max(report.position);
            return is_new;
        }
        let at = reports.partition_point(|known| *known < report);
        reports.insert(at, report);
        if reports.len() > PEER_RUNS_MAX {
            reports.remove(0);
            return at > 0;
        }
        true
    }

    /// Drops the stored commit log positions of all nodes for which `wanted` returns `false`.
    pub(crate) fn retain(&mut self, wanted: impl Fn(HostId) -> bool) {
        self.peers.retain(|host, _| wanted(*host));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_storage::fs::{create_dirs, replace_file};
    use dunlin_testkit::fs::MemFs;

    const PEER: HostId = HostId([2; 16]);

    fn disk() -> MemFs {
        let fs = MemFs::new();
        create_dirs(&fs, "system").unwrap();
        fs
    }

    fn start(fs: &MemFs, generation: u64, recovered: u64) -> RunLog {
        RunLog::open(fs, (Generation(generation), generation), LogPosition(recovered), false).unwrap()
    }

    fn report(log: &mut RunLog, durable: u64) -> RunProgress {
        log.own(LogPosition(durable)).current().unwrap()
    }

    #[test]
    fn history_covers_a_crash_but_not_an_older_copy_of_the_same_run() {
        let fs = disk();
        let reported = report(&mut start(&fs, 1, 0), 200);
        let copy = fs.fork();
        fs.crash(1);
        assert!(start(&fs, 2, 200).own.covers(&reported));
        assert!(!start(&copy, 2, 100).own.covers(&reported));
        assert!(!start(&copy, 3, 900).own.covers(&reported), "later runs must not mask the rollback");
    }

    #[test]
    fn log_that_ends_before_the_saved_position_is_older() {
        let fs = disk();
        let mut log = start(&fs, 1, 0);
        report(&mut log, 200);
        log.save(&fs).unwrap();
        assert_eq!(RunLog::last_run(&fs).map(|run| run.position), Some(200));
    }

    #[test]
    fn run_missing_from_a_copy_is_uncovered_until_marked_restored() {
        let fs = disk();
        start(&fs, 1, 0);
        let copy = fs.fork();
        let reported = report(&mut start(&fs, 2, 100), 100);
        let same_generation = RunLog::open(&copy, (Generation(2), 77), LogPosition(100), false).unwrap();
        assert!(!same_generation.own.covers(&reported));
        RunLog::open(&copy, (Generation(3), 3), LogPosition(0), true).unwrap();
        assert!(start(&copy, 4, 0).own.covers(&reported));
    }

    #[test]
    fn report_older_than_the_retained_runs_is_not_a_rollback() {
        let fs = disk();
        let reported = report(&mut start(&fs, 1, 0), 10);
        let newest = OWN_RUNS_MAX as u64 + 5;
        for generation in 2..newest {
            drop(start(&fs, generation, 10));
        }
        let last = start(&fs, newest, 10);
        assert_eq!(last.own.runs.len(), OWN_RUNS_MAX);
        assert!(last.own.covers(&reported));
    }

    #[test]
    fn peer_reports_only_advance_and_survive_a_restart() {
        let fs = disk();
        let mut log = start(&fs, 1, 0);
        let at = |generation, position| RunProgress { generation, nonce: 0, position };
        assert!(log.record(PEER, at(5, 50)) && log.record(PEER, at(6, 10)));
        assert!(!log.record(PEER, at(5, 40)));
        log.save(&fs).unwrap();
        fs.crash(1);
        assert_eq!(start(&fs, 2, 0).reports_of(PEER), [at(5, 50), at(6, 10)]);
        replace_file(&fs, "system/runs", b"garbage").unwrap();
        assert_eq!(start(&fs, 3, 0).reports_of(PEER), []);
    }
}
