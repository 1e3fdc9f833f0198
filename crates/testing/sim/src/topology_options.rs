//! Options of the runs that change the topology while a member is absent.

use crate::fault_kinds::KINDS;
use crate::options::{LONG_GC_GRACE_S, Protocols, SeedLists, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::SimRingChange::{Factor, Join, Leave, Remove, Replace};
use crate::table_options::{SimAbsence, SimConditions, SimFocus, SimRingChange, SimTableOptions};
use dunlin_check::oracle::ReplicationFactors;
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Kinds of fault that end by themselves and lose no data, so that every change must still complete.
const TRANSIENT_KINDS: [&str; 10] = [
    "power",
    "kill",
    "power-all",
    "clean-restart",
    "power-at-operation",
    "split",
    "one-way",
    "cut",
    "loss",
    "pause",
];

/// The number of nodes, the replication factors, and three changes. The first two have their quorums without any one
/// member, for which a removal or a replacement needs five replicas. At most one change loses a disk.
type ChangeSequence = (u32, ReplicationFactors, [SimRingChange; 3]);

const SMALL_CLUSTERS: [ChangeSequence; 7] = [
    (4, [3, 0], [Leave, Join, Replace]),
    (3, [3, 0], [Join, Leave, Replace]),
    (3, [3, 0], [Join, Factor(4), Factor(3)]),
    (3, [3, 0], [Join, Join, Remove]),
    (4, [3, 0], [Leave, Join, Factor(4)]),
    (4, [3, 0], [Factor(4), Factor(3), Leave]),
    (4, [4, 0], [Factor(3), Factor(4), Join]),
];
const FIVE_REPLICAS: [ChangeSequence; 2] =
    [(5, [5, 0], [Replace, Factor(3), Leave]), (5, [5, 0], [Join, Remove, Factor(3)])];
const TWO_DATA_CENTERS: ChangeSequence = (6, [3, 3], [Join, Leave, Replace]);

impl SimOptions {
    /// Makes the run short and its cluster small, with several topology changes while one member is absent.
    #[must_use]
    pub fn focused_on_topology(self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::TopologyFocus);
        // The cost of a run grows quickly with its nodes.
        let (nodes, replicas, [first, second, third]) = match rng.below(40) {
            0 => TWO_DATA_CENTERS,
            1..6 => rng.pick(&FIVE_REPLICAS),
            _ => rng.pick(&SMALL_CLUSTERS),
        };
        let absence = SimAbsence {
            machine: rng.below(u64::from(nodes)) as u32,
            changes: [first, second],
            doubles_after: rng.chance(0.5).then(|| rng.pick(&[0, 1, 2])),
            change_at_return: rng.chance(0.3).then_some(third),
        };

        let mut levels = vec![(Consistency::Quorum, 8), (Consistency::One, 2), (Consistency::All, 2)];
        levels.extend((replicas[1] > 0).then_some((Consistency::LocalQuorum, 8)));
        let conditions = self.clone().with_conditions().conditions.filter(|_| rng.chance(0.15));
        let has_registers = rng.chance(0.7);

        SimOptions {
            absence: Some(absence),
            focus: Some(SimFocus { request_fault_percent: rng.pick(&[0, 0, 10]), ..SimFocus::default() }),
            nodes,
            replicas,
            joiners: [first, second, third].iter().filter(|change| **change == Join).count() as u32,
            workers: 1..=rng.pick(&[1, 1, 1, 2]),
            vnodes: 16,
            seed_lists: SeedLists::Same,

            table: SimTableOptions { clustering: self.table.clustering, ..SimTableOptions::default() },
            conditions: conditions.map(|table| SimConditions {
                has_registers,
                has_counters: !has_registers,
                clients: 2,
                think_time: 200 * MILLISECOND,
                request_fault_percent: table.request_fault_percent.min(15),
                waits_for_purge: false,
                ..table
            }),
            gc_grace_s: rng.pick(&[0, 0, 1, LONG_GC_GRACE_S]),
            purge_margin_s: 1,
            repair_interval_s: 3,

            clients: 2,
            clients_use: Protocols::Text,
            think_time: 100 * MILLISECOND,
            keys_change_every: rng.between(3, 12) * SECOND,
            padding_max: self.padding_max.min(100),
            write_levels: levels.clone(),
            read_levels: levels,

            duration: 6 * SECOND,
            fault_kinds: (0..KINDS.len()).filter(|kind| TRANSIENT_KINDS.contains(&KINDS[*kind])).collect(),
            faults: rng.pick(&[1, 1, 2, 3]),
            network_conditions: NetworkConditions { delay_max: 10 * MILLISECOND, ..self.network_conditions },

            sloppy: false,
            cold_data: false,
            gentle: false,
            hints_only: false,
            extreme_changes: false,
            checks_availability: false,
            ..self
        }
    }
}
