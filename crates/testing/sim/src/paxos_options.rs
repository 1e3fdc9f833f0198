//! Options of the runs with conditional statements and counters.

use crate::fault_kinds::{GRAY_FAILURES, KINDS};
use crate::options::{Protocols, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::{SimConditions, SimTableOptions};
use dunlin_check::oracle::TableMode;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Kinds of fault that need other tables or the spare machine.
const UNRELATED_FAULTS: [&str; 3] = ["burst", "recreate", "duplicate-node"];

impl SimOptions {
    /// Adds registers and counters. They replace the optional tables and some clients of the main table, and the run
    /// is half as long, so that it costs about the same. One run in twenty has no faults, and more contention.
    #[must_use]
    pub fn with_conditions(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::Conditions);
        let mut table = draw_conditions(&mut rng);
        self.table = SimTableOptions { clustering: self.table.clustering, ..SimTableOptions::default() };
        self.clients = self.clients.min(2);
        self.duration /= 2;
        self.vnodes = 16;
        self.adapt_to_paxos();
        table.waits_for_purge = rng.chance(0.02) && !self.skews_clocks();
        if rng.chance(0.05) {
            (table.clients, table.think_time, self.duration) = (8, 20 * MILLISECOND, 4 * SECOND);
            (self.faults, self.buggify, self.statements, self.internode_requests) = (0, false, 8192, 16_384);
        }
        SimOptions { conditions: Some(table), ..self }
    }

    /// Replaces all tables with one of registers or counters. The run is short and has as few nodes as its topology
    /// change needs, but its faults are as frequent as in others.
    #[must_use]
    pub fn with_only_conditions(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::OnlyConditions);
        let changes = ["join", "join", "leave", "leave", "replace", "remove", "schema"];
        let change = self.draw_small_cluster(&mut rng, &changes);
        let is_enabled = |kind: &usize| {
            KINDS[*kind] == change || (!UNRELATED_FAULTS.contains(&KINDS[*kind]) && rng.chance(0.5))
        };
        self.fault_kinds = (0..GRAY_FAILURES.start).filter(is_enabled).collect();
        self.adapt_to_paxos();
        let has_registers = rng.chance(0.75);
        let table = SimConditions {
            has_registers,
            has_counters: !has_registers,
            has_main_table: false,
            topology_change: Some(change),
            waits_for_purge: rng.chance(0.005) && !self.skews_clocks(),
            ..draw_conditions(&mut rng)
        };
        SimOptions {
            conditions: Some(table),
            mode: rng.pick(&[TableMode::Siblings, TableMode::LastWriteWins]),
            clients_use: rng.pick(&[Protocols::Text, Protocols::Both]),
            joiners: self.joiners.max(1),
            workers: 1..=rng.pick(&[1, 1, 2, 3]),
            vnodes: 16,
            repair_interval_s: rng.pick(&[2, 5]),
            purge_margin_s: rng.pick(&[1, 1, 5]),
            duration: rng.between(5, 11) * SECOND,
            faults: rng.between(3, 9) * rng.pick(&[1, 1, 1, 2]),
            clients: 0,
            wants_rows: false,
            gentle: false,
            extreme_changes: false,
            checks_availability: false,
            ..self
        }
    }

    /// Paxos tolerates one replica that loses data, and its state is purged only after repair.
    fn adapt_to_paxos(&mut self) {
        self.data_loss_machines = 1;
        if std::mem::take(&mut self.hints_only) {
            self.repair_interval_s = 5;
        }
    }
}

fn draw_conditions(rng: &mut SeededRng) -> SimConditions {
    let clients = rng.pick(&[2, 3, 4, 6]);
    SimConditions {
        has_registers: true,
        has_counters: true,
        has_main_table: true,
        is_clustered: rng.chance(0.6),
        clients,
        think_time: u64::from(clients) * rng.pick(&[20, 50, 100]) * MILLISECOND,
        read_percent: rng.pick(&[15, 30, 60]),
        retry_percent: rng.pick(&[20, 60, 90]),
        request_fault_percent: rng.pick(&[0, 15, 30, 50]),
        topology_change: None,
        waits_for_purge: false,
    }
}
