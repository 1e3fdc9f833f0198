//! Options of the runs with gray failures and sloppy quorums.

use crate::fault_kinds::{GRAY_FAILURES, KINDS};
use crate::options::{Protocols, SeedLists, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::{SimFocus, SimTableOptions};
use dunlin_check::oracle::TableMode;
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Fault kinds of the runs that check liveness, besides the gray failures.
const OUTAGE_KINDS: [&str; 5] = ["kill", "power", "pause", "split", "cut"];

impl SimOptions {
    /// Enables each kind of gray failure in half of the runs that allow any fault.
    #[must_use]
    pub fn with_gray_failures(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::GrayFailureKinds);
        if !self.gentle && !self.hints_only {
            self.fault_kinds.extend(GRAY_FAILURES.filter(|_| rng.chance(0.5)));
        }
        self
    }

    /// Makes the keyspace sloppy in a quarter of the runs that purge tombstones, unless they fold collections.
    #[must_use]
    pub fn with_sloppy_purging(mut self) -> SimOptions {
        let is_drawn = SeededRng::new(self.seed, RandomPurpose::SloppyPurging).chance(0.25);
        self.sloppy |= is_drawn && self.purges_tombstones() && self.collections.is_none();
        self
    }

    /// Makes the run short and its cluster small, with clients whose requests must succeed in time. Two runs in three
    /// have a sloppy keyspace. There is no grace period, and most outages last for several purge margins.
    #[must_use]
    pub fn focused_on_availability(self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::AvailabilityFocus);
        let sloppy = rng.below(3) > 0;
        // Forming the cluster is much of the cost of such a run, and grows quickly with the nodes.
        let (nodes, replicas) = match rng.below(40) {
            0 => (6, rng.pick(&[[3, 0], [3, 3], [2, 2]])),
            1 | 2 => (5, [3, 0]),
            3..14 => (4, [3, 0]),
            _ if sloppy => (3, rng.pick(&[[2, 0], [2, 0], [1, 0]])),
            _ => (3, [3, 0]),
        };

        let mut write_levels = vec![(Consistency::Quorum, 8), (Consistency::One, 2), (Consistency::All, 1)];
        let read_levels = write_levels.clone();
        write_levels.extend(sloppy.then_some((Consistency::Any, 1)));
        let outages = (0..KINDS.len()).filter(|kind| OUTAGE_KINDS.contains(&KINDS[*kind]));

        SimOptions {
            checks_liveness: true,
            focus: Some(SimFocus::default()),
            sloppy,
            nodes,
            replicas,
            joiners: 0,
            workers: 1..=rng.pick(&[1, 1, 1, 2]),
            vnodes: 16,
            seed_lists: SeedLists::Same,

            mode: rng.pick(&[TableMode::Siblings, TableMode::Siblings, TableMode::LastWriteWins]),
            table: SimTableOptions { clustering: self.table.clustering, ..SimTableOptions::default() },
            gc_grace_s: 0,
            purge_margin_s: 1,
            repair_interval_s: 3,

            clients: 2,
            clients_use: Protocols::Text,
            think_time: 200 * MILLISECOND,
            keys: 4,
            write_levels,
            read_levels,

            duration: rng.between(8, 14) * SECOND,
            fault_kinds: outages.chain(GRAY_FAILURES).collect(),
            faults: if sloppy { rng.between(2, u64::from(nodes) + 1) } else { rng.pick(&[1, 1, 2]) },

            // Only the planned faults may delay or reject a request.
            network_conditions: NetworkConditions { delay_max: 10 * MILLISECOND, ..self.network_conditions },
            buggify: false,
            statements: 8192,
            internode_requests: 16_384,

            gentle: false,
            hints_only: false,
            extreme_changes: false,
            checks_availability: false,
            moves_data: false,
            ..self
        }
    }
}
