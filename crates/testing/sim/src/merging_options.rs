//! Options of the runs with documents, and with counters that need no majority.

use crate::fault_kinds::KINDS;
use crate::options::{LONG_GC_GRACE_S, Protocols, SeedLists, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::{SimFocus, SimMerging};
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Fault kinds that every short run has, unless it is calm.
const PARTITIONS: [&str; 2] = ["split", "isolate"];
/// Further fault kinds, each with the share of those runs that have it.
const OTHER_KINDS: [(&str, f64); 18] = [
    ("one-way", 0.5),
    ("cut", 0.5),
    ("loss", 0.4),
    ("delay", 0.4),
    ("pause", 0.3),
    ("slow-disk", 0.3),
    ("hung-disk", 0.15),
    ("power", 0.3),
    ("kill", 0.3),
    ("power-at-operation", 0.6),
    ("power-all", 0.1),
    ("clean-restart", 0.2),
    ("failed-sync", 0.1),
    ("clock-jump", 0.1),
    ("restore", 0.3),
    ("rollback", 0.3),
    ("rollback-part", 0.1),
    ("flip-log", 0.1),
];

impl SimOptions {
    /// Adds both tables, and changes nothing else. A sloppy keyspace gets no counters.
    #[must_use]
    pub fn with_merging(self) -> SimOptions {
        let merging = SimMerging { has_documents: true, has_counts: !self.sloppy, is_alone: false };
        SimOptions { merging: Some(merging), ..self }
    }

    /// Makes this a very short run with dense faults, whose clients use only those tables. One in ten changes the
    /// topology, a tenth of them while a member is absent. One in twenty is calm.
    #[must_use]
    pub fn focused_on_merging(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::MergingFocus);
        self.shorten_for_merging(&mut rng);
        let mut kinds = PARTITIONS.to_vec();
        kinds.extend(OTHER_KINDS.into_iter().filter(|(_, share)| rng.chance(*share)).map(|(kind, _)| kind));
        let mut focus = SimFocus {
            request_fault_percent: rng.pick(&[0, 10, 30]),
            withholds_hints: rng.chance(0.3),
            topology_change: None,
        };

        let variant = if self.planted.is_some() { u64::MAX } else { rng.below(100) };
        let is_calm = matches!(variant, 10..15);
        let tables = SimMerging { has_documents: true, has_counts: true, is_alone: true };
        match variant {
            0 => {
                return SimOptions {
                    merging: Some(tables),
                    clients: 0,
                    conditions: None,
                    ..self.focused_on_topology()
                };
            }
            1..10 => {
                let changes = ["join", "join", "leave", "leave", "replace", "remove"];
                focus.topology_change = Some(self.draw_small_cluster(&mut rng, &changes));
                kinds.extend(focus.topology_change);
                (self.joiners, self.vnodes, self.faults) = (1, 16, self.faults / 2 + 1);
            }
            _ if is_calm => (kinds, self.buggify, focus.request_fault_percent) = (vec!["compact"], false, 30),
            15..20 => (self.nodes, self.sloppy) = (4, true),
            20..26 => self.nodes = 4,
            _ => {}
        }
        SimOptions {
            merging: Some(SimMerging { has_counts: !self.sloppy, ..tables }),
            focus: Some(focus),
            fault_kinds: (0..KINDS.len()).filter(|kind| kinds.contains(&KINDS[*kind])).collect(),
            ..self
        }
    }

    fn shorten_for_merging(&mut self, rng: &mut SeededRng) {
        let levels =
            vec![(Consistency::Quorum, 6), (Consistency::One, rng.pick(&[1, 4, 12])), (Consistency::All, 2)];
        *self = SimOptions {
            nodes: 3,
            replicas: [3, 0],
            joiners: 0,
            workers: 1..=rng.pick(&[1, 1, 1, 2]),
            vnodes: 4,
            seed_lists: SeedLists::Same,

            gc_grace_s: rng.pick(&[0, 0, 1, LONG_GC_GRACE_S]),
            purge_margin_s: 1,
            repair_interval_s: 1,

            clients: 0,
            clients_use: Protocols::Text,
            think_time: rng.between(80, 220) * MILLISECOND,
            expiring: 0.0,
            write_levels: levels,
            read_levels: vec![(Consistency::Quorum, 6), (Consistency::One, 3), (Consistency::All, 1)],

            duration: rng.between(4, 8) * SECOND,
            faults: rng.between(2, 6),
            data_loss_machines: 1,
            network_conditions: NetworkConditions {
                delay_max: rng.between(3, 30) * MILLISECOND,
                ..self.network_conditions
            },
            statements: 8192,
            internode_requests: 16_384,

            sloppy: false,
            gentle: false,
            hints_only: false,
            extreme_changes: false,
            checks_availability: false,
            ..self.clone()
        };
    }
}
