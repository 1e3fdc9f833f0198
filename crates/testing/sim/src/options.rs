//! Run parameters derived from the seed. Each run omits some faults and stresses others ("swarm testing",
//! Groce et al. 2012).

use crate::bug::Bug;
use crate::fault_kinds::{DATA_LOSS_KINDS, KINDS, WORKER_PORTS};
use crate::random::RandomPurpose;
use crate::table_options::{
    PlacedTable, SimAbsence, SimCollections, SimConditions, SimFocus, SimIndexes, SimMerging, SimPlaces,
    SimTableOptions,
};
use dunlin_check::oracle::{ReplicationFactors, TableMode};
use dunlin_ring::Partitioner;
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::Consistency;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MICROSECOND, MILLISECOND, Nanos, SECOND};
use std::ops::RangeInclusive;

/// A `gc_grace_seconds` value longer than any run. With a shorter one, a hint may expire before delivery,
/// losing a write made at level ANY in a keyspace that is not sloppy.
pub(crate) const LONG_GC_GRACE_S: u64 = 864_000;

/// The `gc_grace_seconds` that the fault `grace` sets for a while. No table is created with it.
pub(crate) const RAISED_GC_GRACE_S: u64 = LONG_GC_GRACE_S + 1;

/// A `repair.clock_step_hold_s` that outlasts the faults of a run, and ends while it heals.
pub(crate) const CLOCK_STEP_HOLD_S: u64 = 45;

/// Fault kinds under which every replica keeps responding, only more slowly.
const GENTLE: [&str; 4] = ["delay", "slow-node", "clock-jump", "schema"];

/// Fault kinds under which every coordinator survives and keeps its hints, so that hints alone make the
/// replicas converge.
const HINTS_ENOUGH: [&str; 8] =
    ["split", "one-way", "cut", "isolate", "loss", "delay", "slow-node", "schema"];

/// Consistency levels with their relative weights.
pub type LevelMix = Vec<(Consistency, u64)>;

/// All parameters of a run except its fault plan.
#[derive(Clone, Debug)]
pub struct SimOptions {
    /// Seed of the run.
    pub seed: u64,
    /// Bug deliberately injected into the run to test the checkers, if any.
    pub planted: Option<Bug>,
    /// Number of nodes at the start.
    pub nodes: u32,
    /// Number of nodes that may join later.
    pub joiners: u32,
    /// Possible numbers of workers, of which a node draws one at each start.
    pub workers: RangeInclusive<usize>,
    /// Number of replicas per data center. If the second data center has any, every second node is placed
    /// there.
    pub replicas: ReplicationFactors,
    /// Conflict resolution mode of the workload table.
    pub mode: TableMode,
    /// Features of the data model that the workload uses.
    pub table: SimTableOptions,
    /// The table with collections, if the run has one.
    pub collections: Option<SimCollections>,
    /// The tables of registers and counters, if the run has any.
    pub conditions: Option<SimConditions>,
    /// The table of places, if the run has it.
    pub places: Option<SimPlaces>,
    /// The tables of documents and of counters that need no majority, if the run has any.
    pub merging: Option<SimMerging>,
    /// Number of clients that follow the run's tables with `WATCH`.
    pub watchers: usize,
    /// The secondary indexes, if the run has any.
    pub indexes: Option<SimIndexes>,
    /// Further options of a run that has little else than watchers, indexes, carts or topology changes.
    pub focus: Option<SimFocus>,
    /// The changes that the run makes without one member. They decide how long it lasts, instead of `duration`.
    pub absence: Option<SimAbsence>,
    /// Number of vnodes in the ring.
    pub vnodes: u32,
    /// Interval in which anti-entropy repair covers all data once, in seconds; 0 disables it.
    pub repair_interval_s: u64,
    /// Number of workload clients.
    pub clients: u32,
    /// Number of keys in use at any one time, if the main table has no clustering column.
    pub keys: u32,
    /// Interval after which the workload switches to a new set of keys.
    pub keys_change_every: Nanos,
    /// Mean pause between two statements of a client.
    pub think_time: Nanos,
    /// Maximum number of padding bytes appended to a value.
    pub padding_max: u64,
    /// Consistency level mix for writes.
    pub write_levels: LevelMix,
    /// Consistency level mix for reads.
    pub read_levels: LevelMix,
    /// Fraction of writes with a causal context that do not wait for fsync.
    pub buffered: f64,
    /// Fraction of values written with a TTL.
    pub expiring: f64,
    /// Fraction of writes that carry a request id and are retried when their outcome is unknown.
    pub repeated: f64,
    /// Fraction of statements that are batches.
    pub batches: f64,
    /// Minimum age at which tombstones may be purged, in seconds.
    pub gc_grace_s: u64,
    /// Delay added to `gc_grace_s` before tombstones are purged, to allow for clock skew and in-flight
    /// requests, in seconds.
    pub purge_margin_s: u64,
    /// The nodes' `repair.clock_step_hold_s`.
    pub clock_step_hold_s: u64,
    /// Whether the cluster is formed, and purges, with all clocks ahead. They are corrected, and the horizons reset,
    /// before the workload starts.
    pub is_born_ahead: bool,
    /// Time without load or faults before the final checks.
    pub final_wait: Nanos,
    /// Maximum number of internode requests that a node handles concurrently.
    pub internode_requests: usize,
    /// Fraction of reads that scan the whole table.
    pub scans: f64,
    /// Fraction of reads that are immediately followed by a second read of the same key.
    pub double_reads: f64,
    /// Duration of the workload and fault injection phase.
    pub duration: Nanos,
    /// Baseline network conditions, without faults.
    pub network_conditions: NetworkConditions,
    /// Fault kinds enabled in this run, as indexes into [`KINDS`].
    pub fault_kinds: Vec<usize>,
    /// Total number of faults to inject, chosen at random.
    pub faults: u64,
    /// Whether the run has the fixed steps of [`crate::large`] instead of a fault plan and a duration.
    pub is_large: bool,
    /// Whether the run has only mild faults: every replica is always reachable, and a write is retried only
    /// after the previous attempt has certainly arrived, so it is never applied twice.
    pub gentle: bool,
    /// Whether sloppy quorum is enabled, so that fallback replicas accept writes for replicas that are down.
    pub sloppy: bool,
    /// Whether hints alone must make the replicas converge: no node fails and anti-entropy is off.
    pub hints_only: bool,
    /// Whether the run ends with invalid and extreme topology and replication changes.
    pub extreme_changes: bool,
    /// Whether a run without those ends with a `TRUNCATE`, its undo and topology changes, during which no QUORUM request may fail.
    pub checks_availability: bool,
    /// Whether a run without either, unless it is short, ends with the load and move of a table. Requests for blocks
    /// then fail at random throughout the run.
    pub moves_data: bool,
    /// Whether the run has shopping carts, whose requests must succeed whenever enough nodes are healthy.
    pub checks_liveness: bool,
    /// Whether most reads need the disk: memtables are flushed often, and the block cache holds nearly nothing.
    pub cold_data: bool,
    /// Whether buggify points, the hooks in production code that force rare paths, are enabled.
    pub buggify: bool,
    /// Style of the seed lists in the node configurations.
    pub seed_lists: SeedLists,
    /// Whether to use a multi-column table where possible; see [`SimOptions::has_rows`].
    pub wants_rows: bool,
    /// Protocols that the workload clients use.
    pub clients_use: Protocols,
    /// Partitioner of the cluster.
    pub partitioner: Partitioner,
    /// Maximum number of statements that a node executes concurrently.
    pub statements: usize,
    /// Number of machines that may lose fsynced data: one, or up to two with three or more replicas.
    pub data_loss_machines: u32,
}

/// Mix of client protocols in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    /// All clients use the text protocol.
    Text,
    /// Two in three clients use the native protocol, the rest the text protocol.
    Both,
    /// Like `Both`, with authentication: native clients log in as a role, text clients as the superuser.
    BothWithLogins,
}

/// Style of the seed lists in a cluster's node configurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedLists {
    /// The same list on every node.
    Same,
    /// Each node lists itself first, as configuration templates often do.
    OwnFirst,
    /// Each seed lists only the next seed.
    Neighbours,
    /// One host name that resolves to all seeds, with each node's own address first. It does not resolve at
    /// the start of the run.
    OneName,
}

const SEED_LISTS: [SeedLists; 4] =
    [SeedLists::Same, SeedLists::OwnFirst, SeedLists::Neighbours, SeedLists::OneName];

impl SimOptions {
    /// Derives the options of a run without collections from its seed.
    pub fn draw(seed: u64, planted: Option<Bug>) -> SimOptions {
        let table = if planted.is_none() { SimTableOptions::draw(seed) } else { SimTableOptions::default() };
        SimOptions::draw_for_table(seed, planted, table)
    }

    /// Like [`SimOptions::draw`], with the given features of the data model.
    pub fn draw_for_table(seed: u64, planted: Option<Bug>, table: SimTableOptions) -> SimOptions {
        let mut rng = SeededRng::new(seed, RandomPurpose::Options);
        // Keep runs with a planted bug as simple as possible: one data center.
        let multi_dc = planted.is_none() && rng.chance(0.25);
        let (nodes, copies) = draw_topology(&mut rng, multi_dc);
        let may_lose_two = planted.is_none() && copies[0] + copies[1] >= 3;
        let mode = draw_mode(&mut rng, table);
        let gentle = rng.chance(0.1);
        let hints_only = !gentle && rng.chance(0.1);
        let grace_periods = [0, 1, 3, 10, LONG_GC_GRACE_S, LONG_GC_GRACE_S];
        let gc_grace_s = if hints_only { LONG_GC_GRACE_S } else { rng.pick(&grace_periods) };
        let duration = rng.between(12, 40) * SECOND;
        let mut worker_rng = SeededRng::new(seed, RandomPurpose::WorkerOptions);
        SimOptions {
            seed,
            planted,
            nodes,
            joiners: rng.below(3) as u32,
            workers: 1..=worker_rng.pick(&[1, 2, 3, 4, 4]),
            replicas: copies,
            mode,
            table,
            collections: None,
            conditions: None,
            places: None,
            merging: None,
            watchers: 0,
            indexes: None,
            focus: None,
            absence: None,
            vnodes: rng.pick(&[16, 32, 64]),
            repair_interval_s: rng.pick(&[5, 10, 20]) * u64::from(!hints_only),
            clients: rng.between(2, 7) as u32,
            keys: rng.between(3, 13) as u32,
            keys_change_every: rng.between(5, 20) * SECOND,
            think_time: rng.between(20, 250) * MILLISECOND,
            padding_max: rng.pick(&[0, 0, 100, 3000]),
            write_levels: draw_levels(&mut rng, true, gc_grace_s >= LONG_GC_GRACE_S, multi_dc),
            read_levels: draw_levels(&mut rng, false, false, multi_dc),
            buffered: rng.pick(&[0.0, 0.0, 0.15]),
            expiring: rng.pick(&[0.0, 0.2]),
            repeated: rng.pick(&[0.0, 0.5]),
            batches: rng.pick(&[0.0, 0.05]),
            gc_grace_s,
            purge_margin_s: rng.pick(&[1, 5]),
            clock_step_hold_s: CLOCK_STEP_HOLD_S,
            is_born_ahead: false,
            final_wait: 0,
            internode_requests: if hints_only { 16_384 } else { rng.pick(&[40, 16_384, 16_384]) },
            scans: rng.pick(&[0.0, 0.05]),
            double_reads: rng.pick(&[0.0, 0.3]),
            duration,
            network_conditions: draw_network_conditions(&mut rng),
            fault_kinds: draw_fault_kinds(&mut rng, worker_rng.chance(0.5), gentle, hints_only),
            // Occasionally inject four times as many faults, so that recovery overlaps with the next fault.
            faults: rng.between(2, 4 + duration / SECOND / 2) * rng.pick(&[1, 1, 1, 4]),
            is_large: false,
            gentle,
            hints_only,
            sloppy: gc_grace_s == LONG_GC_GRACE_S && rng.chance(0.25),
            extreme_changes: planted.is_none() && SeededRng::new(seed, RandomPurpose::Topology).chance(0.15),
            checks_availability: planted.is_none() && seed % 6 == 5,
            moves_data: planted.is_none(),
            checks_liveness: false,
            cold_data: planted.is_none() && SeededRng::new(seed, RandomPurpose::ColdData).chance(0.25),
            buggify: rng.chance(0.7),
            seed_lists: rng.pick(&SEED_LISTS),
            wants_rows: rng.chance(0.4),
            clients_use: if planted.is_none() { draw_protocols(&mut rng) } else { Protocols::Text },
            partitioner: draw_partitioner(&mut rng, planted),
            statements: if gentle { 8192 } else { rng.pick(&[32, 8192, 8192]) },
            data_loss_machines: 1 + u32::from(may_lose_two && rng.chance(0.3)),
        }
    }

    /// Adds a table with collections. It replaces the optional tables and some clients of the main table, and the
    /// run is a fifth shorter, so that it costs about the same.
    #[must_use]
    pub fn with_collections(mut self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::Collections);
        let folds = self.purges_tombstones();
        self.collections = Some(SimCollections { partition_rows: rng.pick(&[1, 3]), folds });
        self.table = SimTableOptions { clustering: self.table.clustering, ..SimTableOptions::default() };
        self.clients = self.clients.saturating_sub(SimCollections::CLIENTS).max(1);
        self.duration -= self.duration / 5;
        if folds {
            self.fault_kinds.retain(|kind| !KINDS[*kind].starts_with("clock-"));
            self.repair_interval_s = 5;
            // Only in this mode does a fold delete ranges of elements.
            if rng.chance(0.5) {
                self.mode = TableMode::LastWriteWins;
            }
        }
        self
    }

    /// Draws the replication factors and one of the topology `changes`, and sets as few nodes as that needs. The first
    /// four changes must lose no disk.
    pub(crate) fn draw_small_cluster(
        &mut self,
        rng: &mut SeededRng,
        changes: &[&'static str],
    ) -> &'static str {
        self.replicas = match rng.below(14) {
            0 => rng.pick(&[[1, 0], [2, 0], [2, 0], [4, 0], [5, 0]]),
            1 | 2 => rng.pick(&[[3, 3], [3, 2], [2, 1], [2, 1]]),
            _ => [3, 0],
        };
        let change = rng.pick(if self.replication_factor() < 3 { &changes[..4] } else { changes });
        let data_centers = if self.replicas[1] == 0 { 1 } else { 2 };
        let has_extra_nodes = matches!(change, "leave" | "remove") || rng.chance(0.1);
        self.nodes = self.replication_factor().max(3) + data_centers * u32::from(has_extra_nodes);
        change
    }

    /// Returns options for five idle nodes with the default repair interval, no clients and no faults.
    pub fn idle(duration: Nanos) -> SimOptions {
        let (nodes, copies, vnodes, repair_interval_s) = (5, [3, 0], 256, 600);
        let drawn = SimOptions {
            nodes,
            replicas: copies,
            vnodes,
            repair_interval_s,
            duration,
            ..SimOptions::draw(1, None)
        };
        let drawn =
            SimOptions { extreme_changes: false, checks_availability: false, workers: 1..=1, ..drawn };
        SimOptions {
            table: SimTableOptions::default(),
            clients: 0,
            faults: 0,
            wants_rows: false,
            moves_data: false,
            cold_data: false,
            buggify: false,
            gc_grace_s: LONG_GC_GRACE_S,
            ..drawn
        }
    }

    /// Returns whether the workload table has a second value column, so that each value is a row of
    /// separately written cells.
    ///
    /// This is disabled if values expire, because a cell that outlives the one being read leaves a row
    /// without a value.
    pub fn has_rows(&self) -> bool {
        self.wants_rows && self.may_write_some_cells()
    }

    /// Returns whether writes to the main table may omit cells; see [`SimOptions::has_rows`].
    pub fn may_write_some_cells(&self) -> bool {
        self.expiring == 0.0
    }

    /// Returns the number of rows of the main table that are in use at any one time.
    pub fn rows_in_use(&self) -> u32 {
        self.table.clustering.map_or(self.keys, |clustering| clustering.partitions * clustering.width)
    }

    /// Returns whether the run has the main table.
    pub fn has_main_table(&self) -> bool {
        self.conditions.is_none_or(|table| table.has_main_table)
            && self.merging.is_none_or(|tables| !tables.is_alone)
    }

    /// Returns the tables of the run whose every cell is checked.
    pub fn placed_tables(&self) -> impl Iterator<Item = PlacedTable> + use<> {
        let tables = [
            self.places.map(|_| PlacedTable::Places),
            self.merging.filter(|tables| tables.has_documents).map(|_| PlacedTable::Documents),
            self.merging.filter(|tables| tables.has_counts).map(|_| PlacedTable::Counts),
        ];
        tables.into_iter().flatten()
    }

    /// Returns whether the partitions of the main table share their tokens in groups of four.
    pub fn has_colliding_keys(&self) -> bool {
        self.partitioner == Partitioner::Murmur3 && self.seed % 5 == 2
    }

    /// Returns whether the run is one of the short ones that test only Paxos, watchers, indexes, availability or topology.
    pub fn is_short(&self) -> bool {
        !self.has_main_table() || self.focus.is_some()
    }

    /// Returns the kind of fault that must change the topology early in the run, if any.
    pub fn topology_change(&self) -> Option<&'static str> {
        self.conditions.and_then(|table| table.topology_change).or_else(|| self.focus?.topology_change)
    }

    /// Returns whether clients have to log in.
    pub fn logs_in(&self) -> bool {
        self.clients_use == Protocols::BothWithLogins
    }

    /// Returns the total number of replicas across all data centers.
    pub fn replication_factor(&self) -> u32 {
        self.replicas.iter().sum::<usize>() as u32
    }

    /// Returns the index of the data center that a machine is in.
    pub fn data_center_of(&self, machine: u32) -> usize {
        if self.replicas[1] == 0 { 0 } else { machine as usize % 2 }
    }

    /// Returns whether any enabled fault kind or topology change may destroy fsynced data.
    pub fn loses_disks(&self) -> bool {
        self.absence.is_some_and(SimAbsence::loses_a_disk)
            || DATA_LOSS_KINDS.iter().any(|kind| self.has_fault(kind))
    }

    /// Returns whether the run searches vectors. It must be one in which QUORUM reads see the last acknowledged write.
    pub fn searches_vectors(&self) -> bool {
        let is_weak = self.sloppy || self.loses_disks() || self.skews_clocks() || self.is_born_ahead;
        let is_wanted = self.planted.is_none_or(|bug| bug == Bug::VectorFloorUnreported);
        self.indexes.is_some() && self.focus.is_some() && is_wanted && !is_weak
    }

    /// Returns whether the named fault kind is enabled.
    pub fn has_fault(&self, kind: &str) -> bool {
        self.fault_kinds.iter().any(|number| KINDS[*number] == kind)
    }

    /// Returns whether any enabled fault kind skews wall clocks.
    pub fn skews_clocks(&self) -> bool {
        self.fault_kinds.iter().any(|kind| KINDS[*kind].starts_with("clock-"))
    }

    /// Returns whether tombstones may be purged before the run ends.
    pub fn purges_tombstones(&self) -> bool {
        self.gc_grace_s < LONG_GC_GRACE_S
    }

    /// Returns a one-line description of the run for the report.
    pub fn summary(&self) -> String {
        let profile = match (self.gentle, self.hints_only) {
            (true, _) => ", gentle",
            (_, true) => ", hints only",
            _ => "",
        };
        let sloppy = if self.sloppy { ", sloppy" } else { "" };
        let colliding = if self.has_colliding_keys() { ", colliding keys" } else { "" };
        let cold = if self.cold_data { ", cold data" } else { "" };
        let kinds: Vec<&str> = self.fault_kinds.iter().map(|kind| KINDS[*kind]).collect();
        format!(
            "{} nodes + {} joining, {:?} workers, seeds {:?}, RF {:?}, {:?}{}, {} vnodes by {}, {} clients ({:?}) on {} keys, {} s{profile}{sloppy}{cold}{colliding}, {} faults of [{}], {:?}, collections {:?}, conditions {:?}, places {:?}, merging {:?}, {} watchers, indexes {:?}, focus {:?}, absence {:?}, grace period {} s",
            self.nodes,
            self.joiners,
            self.workers,
            self.seed_lists,
            self.replicas,
            self.mode,
            if self.has_rows() { " rows" } else { "" },
            self.vnodes,
            self.partitioner,
            self.clients,
            self.clients_use,
            self.rows_in_use(),
            self.duration / SECOND,
            self.faults,
            kinds.join(" "),
            self.table,
            self.collections,
            self.conditions,
            self.places,
            self.merging,
            self.watchers,
            self.indexes,
            self.focus,
            self.absence,
            self.gc_grace_s
        )
    }
}

/// Draws the conflict mode. Clustered tables favour `last_write_wins`, which alone has range tombstones.
fn draw_mode(rng: &mut SeededRng, table: SimTableOptions) -> TableMode {
    let last_write_wins = if table.clustering.is_some() { 0.6 } else { 0.25 };
    if rng.chance(last_write_wins) { TableMode::LastWriteWins } else { TableMode::Siblings }
}

/// Draws the kinds of fault that a run may inject, as indexes into [`KINDS`].
fn draw_fault_kinds(rng: &mut SeededRng, worker_ports: bool, gentle: bool, hints_only: bool) -> Vec<usize> {
    let wanted = |kind: &usize| match (gentle, hints_only) {
        (true, _) => GENTLE.contains(&KINDS[*kind]),
        (_, true) => HINTS_ENOUGH.contains(&KINDS[*kind]),
        _ => true,
    };
    let drawn = (0..WORKER_PORTS).filter(|_| rng.chance(0.5));
    drawn.chain(worker_ports.then_some(WORKER_PORTS)).filter(wanted).collect()
}

fn draw_partitioner(rng: &mut SeededRng, planted: Option<Bug>) -> Partitioner {
    if planted.is_none() && rng.chance(0.75) { Partitioner::Murmur3 } else { Partitioner::SipHash }
}

/// Draws the client protocols. Logins are rare, because each process hashes the password at its real CPU
/// cost.
fn draw_protocols(rng: &mut SeededRng) -> Protocols {
    match rng.below(20) {
        0 => Protocols::BothWithLogins,
        1..6 => Protocols::Both,
        _ => Protocols::Text,
    }
}

/// Draws the network's delays and its rate of duplicated messages.
fn draw_network_conditions(rng: &mut SeededRng) -> NetworkConditions {
    NetworkConditions {
        delay_min: rng.between(100, 2000) * MICROSECOND,
        delay_max: rng.between(3, 150) * MILLISECOND,
        duplication: rng.pick(&[0.0, 0.0, 0.02]),
    }
}

/// Draws the number of nodes and the number of replicas per data center.
fn draw_topology(rng: &mut SeededRng, multi_dc: bool) -> (u32, ReplicationFactors) {
    if multi_dc {
        // Enough nodes for three racks in each data center.
        let copies = rng.pick(&[[3, 3], [3, 2], [2, 2], [2, 1], [1, 3]]);
        return (rng.between(6, 8) as u32, copies);
    }
    let nodes = rng.between(3, 7) as u32;
    let factor = match rng.below(10) {
        0 => 1,
        1 => 2,
        2 => 5.min(nodes),
        3 => 4.min(nodes),
        _ => 3,
    };
    (nodes, [factor as usize, 0])
}

fn draw_levels(rng: &mut SeededRng, writes: bool, with_any: bool, multi_dc: bool) -> LevelMix {
    use Consistency::{All, Any, EachQuorum, LocalOne, LocalQuorum, One, Quorum, Two};
    let mut mix = vec![(Quorum, 10), (One, rng.below(5)), (All, rng.below(3)), (Two, rng.below(2))];
    mix.push((LocalQuorum, rng.below(2)));
    if multi_dc {
        mix.extend([(LocalQuorum, 8), (EachQuorum, 6), (LocalOne, rng.below(3))]);
    }
    let any = rng.below(2);
    if writes && with_any {
        mix.push((Any, any));
    }
    mix.retain(|(_, weight)| *weight > 0);
    mix
}

/// Draws a consistency level from a weighted mix.
pub fn pick_level(rng: &mut SeededRng, mix: &LevelMix) -> Consistency {
    let total = mix.iter().map(|(_, weight)| weight).sum();
    let mut at = rng.below(total);
    for (level, weight) in mix {
        match at.checked_sub(*weight) {
            None => return *level,
            Some(rest) => at = rest,
        }
    }
    Consistency::Quorum
}
