//! Options of the runs with watchers or indexes.

use crate::fault_kinds::{GRAY_FAILURES, KINDS};
use crate::options::{LONG_GC_GRACE_S, Protocols, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::{SimClustering, SimFocus, SimIndexes, SimTableOptions};
use dunlin_check::oracle::TableMode;
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};

impl SimOptions {
    /// Adds watchers, unless the run has some, and changes nothing else. There is often only one, because the read
    /// repairs of one watcher make the replicas report to the others what those may have missed.
    #[must_use]
    pub fn with_watchers(mut self) -> SimOptions {
        if self.watchers == 0 {
            self.watchers = SeededRng::new(self.seed, RandomPurpose::Watchers).pick(&[1, 1, 2, 3]);
        }
        self
    }

    /// Adds indexes, unless the run has some or has no main table, and changes nothing else.
    #[must_use]
    pub fn with_indexes(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::Indexes);
        let drawn =
            SimIndexes { is_initial: rng.chance(0.6), change_interval: rng.pick(&[1, 3, 3]) * SECOND };
        self.indexes = self.indexes.or(self.has_main_table().then_some(drawn));
        self
    }

    /// Makes the run short and its cluster small, with watchers and little else than the writes that they follow.
    #[must_use]
    pub fn focused_on_watchers(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::WatchFocus);
        if rng.chance(0.08) {
            return self.with_only_conditions().with_watchers();
        }
        let topology_change = self.draw_cluster_and_faults(&mut rng);
        self.shorten(&mut rng);
        if rng.chance(0.12) {
            self = self.with_collections();
        }
        if rng.chance(0.04) {
            (self.faults, self.buggify, self.statements, self.internode_requests) = (0, false, 8192, 16_384);
        }
        let (watchers, request_fault_percent) = (rng.pick(&[1, 1, 2, 3]), rng.pick(&[0, 0, 10, 30]));
        let focus = SimFocus { request_fault_percent, withholds_hints: rng.chance(0.3), topology_change };
        SimOptions { watchers, focus: Some(focus), ..self }
    }

    /// Makes the run short and its cluster small, with indexes on the main table or on collections.
    #[must_use]
    pub fn focused_on_indexes(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::IndexFocus);
        let topology_change = self.draw_cluster_and_faults(&mut rng);
        self.shorten(&mut rng);
        // A query may take many round trips, and must be able to finish while replicas still differ.
        self.network_conditions.delay_max = rng.between(3, 30) * MILLISECOND;
        (self.clients, self.think_time) = (rng.pick(&[3, 5]), rng.between(20, 60) * MILLISECOND);
        self.table.clustering = rng.chance(0.75).then(|| SimClustering::draw(self.seed));
        // Frequent flushes spread the versions of a row over several SSTables.
        self.cold_data = rng.chance(0.6);
        if rng.chance(0.35) {
            self = SimOptions { clients: 0, ..self.with_collections() };
        }
        let focus = SimFocus {
            request_fault_percent: rng.pick(&[0, 10, 30]),
            withholds_hints: true,
            topology_change,
        };
        SimOptions { focus: Some(focus), ..self.with_indexes() }
    }

    /// Draws a small cluster and its kinds of fault. Returns the one that must change the topology, if any.
    fn draw_cluster_and_faults(&mut self, rng: &mut SeededRng) -> Option<&'static str> {
        let change = self.draw_small_cluster(rng, &["join", "join", "leave", "leave", "replace", "remove"]);
        let topology_change = rng.chance(0.4).then_some(change);
        self.fault_kinds =
            (0..GRAY_FAILURES.start).filter(|kind| KINDS[*kind] == change || rng.chance(0.5)).collect();
        topology_change
    }

    fn shorten(&mut self, rng: &mut SeededRng) {
        self.table = SimTableOptions { clustering: self.table.clustering, ..SimTableOptions::default() };
        self.mode = rng.pick(&[self.mode, self.mode, self.mode, TableMode::LastWriteWins]);
        self.clients_use = rng.pick(&[Protocols::Text, Protocols::Both]);
        (self.gentle, self.hints_only, self.extreme_changes) = (false, false, false);
        self.checks_availability = false;
        (self.vnodes, self.joiners, self.workers) = (16, self.joiners.max(1), 1..=rng.pick(&[1, 1, 2, 3]));
        (self.clients, self.think_time) = (rng.pick(&[2, 3]), rng.between(30, 120) * MILLISECOND);
        (self.duration, self.faults) = (rng.between(6, 12) * SECOND, rng.between(2, 8));
        // Only the last change of a row shows whether one was missed, so rows go out of use soon.
        self.keys_change_every = rng.between(1, 5) * SECOND;
        (self.scans, self.double_reads, self.padding_max) = (0.0, 0.0, self.padding_max.min(300));
        self.write_levels.push((Consistency::One, 3));
        if self.replication_factor() < 3 {
            self.data_loss_machines = 1;
        }
        // A reset conceals every change that was missed before it, so half of the runs purge nothing.
        if self.purges_tombstones() {
            self.gc_grace_s = rng.pick(&[0, 1, 1, 3, LONG_GC_GRACE_S]);
        }
        (self.repair_interval_s, self.purge_margin_s) =
            if self.purges_tombstones() { (2, 1) } else { (5, 5) };
    }
}
