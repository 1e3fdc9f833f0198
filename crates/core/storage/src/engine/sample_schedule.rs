//! Schedule for sampling SSTables for deleted and expired data: chooses the SSTable to sample in each idle
//! round (a maintenance call that finds no compaction to run).

use super::table::LsmTableMap;
use crate::commit_log::CommitLog;
use dunlin_types::{Micros, TableId};
use std::collections::{BTreeMap, VecDeque};

/// Number of idle maintenance calls between two sampling passes over the tables that have changed.
const ROUNDS_BETWEEN_PASSES: u64 = 50;

/// Progress of sampling the SSTables of all tables for deleted and expired data.
#[derive(Default)]
pub(super) struct Sampler {
    /// Number of idle maintenance calls since the last SSTable was sampled.
    rounds: u64,
    /// Number of idle maintenance calls to skip before the next sample, in proportion to the bytes read for
    /// the last one.
    pub(super) throttle: u64,
    /// SSTables still to be sampled in this pass, by table and sequence number.
    queue: VecDeque<(TableId, u64)>,
    /// Each table's state when its last sampling pass began, so that unchanged tables are skipped.
    pub(super) sampled: BTreeMap<TableId, SampledTableVersion>,
    /// Samples taken so far, so that no two passes read the same offsets.
    pub(super) samples: u64,
}

/// Fingerprint of a table's state that changes whenever the table may have gained deleted or expired data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SampledTableVersion {
    next_sequence: u64,
    sstables: usize,
    last_write: u64,
    rule_times: Option<(Micros, Micros)>,
    dropped_columns: usize,
}

impl Sampler {
    /// Counts a maintenance call that found no compaction to run, and returns the table and sequence number
    /// of the SSTable to sample now, if any.
    pub(super) fn next(&mut self, tables: &LsmTableMap, log: &CommitLog) -> Option<(TableId, u64)> {
        self.rounds += 1;
        let pause = if self.queue.is_empty() { ROUNDS_BETWEEN_PASSES } else { 0 };
        if self.rounds <= self.throttle + pause {
            return None;
        }
        self.rounds = 0;
        self.throttle = 0;

        if self.queue.is_empty() {
            let before = std::mem::take(&mut self.sampled);
            for table in tables.values() {
                let state = table.state();
                let version = SampledTableVersion {
                    next_sequence: table.next_sequence(),
                    sstables: state.sstables.len(),
                    // An overwrite does not grow a memtable, so any write to the log counts.
                    last_write: if state.active.is_empty() { 0 } else { log.written().0 },
                    rule_times: table.purge_rule().map(|rule| (rule.now, rule.trim_time)),
                    dropped_columns: state.dropped_columns.len(),
                };
                self.sampled.insert(table.id, version);
                // Sampling costs reads, so a table that has not changed since the last pass is left out.
                if before.get(&table.id) != Some(&version) {
                    self.queue.extend(state.sstables.all().map(|s| (table.id, s.sequence)));
                }
            }
        }

        self.queue.pop_front()
    }
}
