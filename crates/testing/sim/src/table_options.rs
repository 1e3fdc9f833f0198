//! Run parameters for the data model: clustering columns, logged batches, changes of columns, collections,
//! conditional statements and indexes.

use crate::random::RandomPurpose;
use dunlin_check::oracle::KeyId;
use dunlin_types::random::SeededRng;
use dunlin_types::schema::SortOrder;
use dunlin_types::time::{MILLISECOND, Nanos};
use std::ops::Range;

/// Keyspace used by the workload.
pub const KEYSPACE: &str = "sim";
/// Main table of the workload.
pub const TABLE: &str = "t";

/// Features of the data model that a run uses. The default is none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SimTableOptions {
    /// Partitions of the main table; `None` if it has no clustering column.
    pub clustering: Option<SimClustering>,
    /// Whether half of the batches are logged, and one more client checks the atomicity of batches.
    pub atomic_batches: bool,
    /// Whether columns are added and dropped while the clients run.
    pub alters: bool,
    /// Whether one more client writes rows again long after it has deleted them.
    pub reinserts: bool,
}

/// Mapping of the workload's key ids to rows. Each partition has consecutive ids, of which the first is its
/// static row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SimClustering {
    /// Number of rows in a partition, including the static row; at least 2.
    pub width: u32,
    /// Number of partitions in use at any one time.
    pub partitions: u32,
    /// Order of the clustering column.
    pub order: SortOrder,
    /// Fraction of writes that delete a range of rows or a partition.
    pub range_deletes: f64,
}

impl SimTableOptions {
    /// Derives the options from a seed. Half of the seeds have a clustering column.
    pub fn draw(seed: u64) -> SimTableOptions {
        let mut rng = SeededRng::new(seed, RandomPurpose::TableOptions);
        SimTableOptions {
            clustering: rng.chance(0.5).then(|| SimClustering::draw(seed)),
            atomic_batches: rng.chance(0.35),
            alters: rng.chance(0.25),
            reinserts: rng.chance(0.25),
        }
    }
}

/// The table with collections, which has clients of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimCollections {
    /// Number of rows in a partition: 3, or 1 for a table without a clustering column.
    pub partition_rows: u32,
    /// Whether the grace period is so short that dead elements are removed during the run. That requires correct
    /// clocks and strict quorums.
    pub folds: bool,
}

impl SimCollections {
    /// Number of clients of the table.
    pub const CLIENTS: u32 = 2;

    /// Returns the table's `gc_grace_seconds`.
    pub fn gc_grace_s(self) -> u64 {
        if self.folds { 3 } else { 864_000 }
    }

    /// Returns how long a write may take without being older than a fold. That is half of the grace period.
    pub fn write_duration_max(self) -> Nanos {
        if self.folds { 1500 * MILLISECOND } else { Nanos::MAX }
    }
}

/// The table of places, whose clients check the rule of `siblings` tables for every cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimPlaces {
    /// Whether the nodes begin with the previous protocol revision and rows of data format 6, and are upgraded during the run.
    pub upgrades: bool,
}

/// The tables of documents and of counters that need no majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimMerging {
    /// Whether the run has the table of documents.
    pub has_documents: bool,
    /// Whether the run has the table of counters.
    pub has_counts: bool,
    /// Whether the run has no other table, not even the default ones, whose repair would be much of its cost.
    pub is_alone: bool,
}

/// A `siblings` table whose every cell is checked, and which has clients of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacedTable {
    /// Two columns and a map.
    Places,
    /// JSON documents.
    Documents,
    /// Counters that need no majority.
    Counts,
}

impl PlacedTable {
    /// Returns the name of the table.
    pub fn name(self) -> &'static str {
        match self {
            PlacedTable::Places => "places",
            PlacedTable::Documents => "documents",
            PlacedTable::Counts => "counts",
        }
    }

    /// Returns the number of its clients.
    pub fn clients(self) -> u32 {
        if self == PlacedTable::Places { 3 } else { 2 }
    }
}

/// Table of the registers and leases.
pub const REGISTERS_TABLE: &str = "registers";
/// Table of the counters.
pub const COUNTERS_TABLE: &str = "counters";

/// The tables of registers and counters, which have clients of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimConditions {
    /// Whether the run has [`REGISTERS_TABLE`].
    pub has_registers: bool,
    /// Whether the run has [`COUNTERS_TABLE`].
    pub has_counters: bool,
    /// Whether the run also has the main table.
    pub has_main_table: bool,
    /// Whether the tables have a clustering column.
    pub is_clustered: bool,
    /// Number of clients.
    pub clients: u32,
    /// Approximate pause between two statements of a client; not 0.
    pub think_time: Nanos,
    /// Percentage of the operations on registers that are serial reads.
    pub read_percent: u64,
    /// Percentage of the statements that have a request id and are retried.
    pub retry_percent: u64,
    /// Percentage of the requests to acceptors and proposers that are delayed or rejected, in a run with faults.
    pub request_fault_percent: u64,
    /// Kind of fault that changes the topology early in the run. The clients continue until it is complete.
    pub topology_change: Option<&'static str>,
    /// Whether the run continues until all Paxos state is purged, which takes minutes.
    pub waits_for_purge: bool,
}

impl SimConditions {
    /// Returns the names of the tables.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.has_registers
            .then_some(REGISTERS_TABLE)
            .into_iter()
            .chain(self.has_counters.then_some(COUNTERS_TABLE))
    }
}

/// The secondary indexes of the main table and of the table with collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimIndexes {
    /// Whether the indexes are created before the first write, rather than built under load.
    pub is_initial: bool,
    /// Maximum pause before the next index is created or dropped.
    pub change_interval: Nanos,
}

/// A short run that omits the clients and checks that do not concern its watchers or indexes, and compacts the main
/// table often.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimFocus {
    /// Percentage of the internode requests of polls, index reads and writes that are delayed or rejected, in a run
    /// with faults.
    pub request_fault_percent: u64,
    /// Whether no hints are delivered while those requests fail, so that replicas differ for seconds. That is always so
    /// in a run with indexes.
    pub withholds_hints: bool,
    /// Kind of fault that changes the topology early in the run.
    pub topology_change: Option<&'static str>,
}

/// A change of the ring that an operator makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimRingChange {
    /// A new node joins.
    Join,
    /// A node is decommissioned.
    Leave,
    /// A machine is lost, and its node is removed.
    Remove,
    /// A disk is lost, and its node is replaced.
    Replace,
    /// The workload's keyspace gets this replication factor.
    Factor(u32),
    /// The vnodes are doubled.
    Double,
}

/// The absence of one member, which is down or cut off, and the changes that it misses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimAbsence {
    /// Machine of the member.
    pub machine: u32,
    /// Changes that must complete without it, one after the other.
    pub changes: [SimRingChange; 2],
    /// Number of those changes after which the vnodes are doubled, if they are.
    pub doubles_after: Option<usize>,
    /// A change that is requested just before the member returns, and may need it.
    pub change_at_return: Option<SimRingChange>,
}

impl SimAbsence {
    /// Returns whether one of the changes destroys a disk.
    pub(crate) fn loses_a_disk(self) -> bool {
        let mut changes = self.changes.into_iter().chain(self.change_at_return);
        changes.any(|change| matches!(change, SimRingChange::Remove | SimRingChange::Replace))
    }
}

/// Replacement for the [`SimTableOptions`] that a seed draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TablePreset {
    /// No clustering columns, logged batches, changes of columns or collections.
    Basic,
    /// A main table with a clustering column, and no collections; the rest as the seed draws it.
    Clustered,
    /// No collections or conditions; the rest as the seed draws it.
    Scalar,
    /// A table with collections, and the main table that the seed draws.
    Collections,
    /// Registers, leases and counters, and the main table that the seed draws.
    Conditions,
    /// Only registers and leases, or only counters, in a short run with a topology change.
    Paxos,
    /// Watchers of any kind of table, in a short run.
    Watch,
    /// Indexes on the main table or on collections, in a short run.
    Indexes,
    /// Shopping carts that must stay available under outages and gray failures, in a very short run.
    Availability,
    /// Several topology changes while a member is absent, and its return, in a short run.
    Topology,
    /// Whole and partial writes of rows with siblings, in a short run. Some have an upgrade, or topology changes.
    Places,
    /// Documents, and counters that need no majority, in a very short run. Some have topology changes.
    Merging,
}

impl TablePreset {
    /// Returns the preset that a seed has by default. One seed in three has collections, and one in six
    /// has conditions.
    pub fn draw(seed: u64) -> TablePreset {
        let presets = [TablePreset::Scalar, TablePreset::Scalar, TablePreset::Collections];
        let has_conditions = SeededRng::new(seed, RandomPurpose::HasConditions).chance(0.25);
        match SeededRng::new(seed, RandomPurpose::HasCollections).pick(&presets) {
            TablePreset::Scalar if has_conditions => TablePreset::Conditions,
            preset => preset,
        }
    }

    /// Returns the options for a seed.
    pub fn options(self, seed: u64) -> SimTableOptions {
        match self {
            TablePreset::Basic | TablePreset::Paxos | TablePreset::Places | TablePreset::Merging => {
                SimTableOptions::default()
            }
            TablePreset::Scalar
            | TablePreset::Collections
            | TablePreset::Conditions
            | TablePreset::Watch
            | TablePreset::Availability
            | TablePreset::Topology
            | TablePreset::Indexes => SimTableOptions::draw(seed),
            TablePreset::Clustered => {
                SimTableOptions { clustering: Some(SimClustering::draw(seed)), ..SimTableOptions::draw(seed) }
            }
        }
    }
}

impl SimClustering {
    /// Derives the partitions from a seed.
    pub fn draw(seed: u64) -> SimClustering {
        let mut rng = SeededRng::new(seed, RandomPurpose::Clustering);
        SimClustering {
            width: rng.pick(&[3, 6, 12, 12, 32]),
            partitions: rng.pick(&[1, 2, 2, 4]),
            order: rng.pick(&[SortOrder::Ascending, SortOrder::Descending]),
            range_deletes: rng.pick(&[0.02, 0.05, 0.2]),
        }
    }

    /// Returns the id of the static row of the partition of `key`, which also identifies the partition.
    pub fn static_row(&self, key: KeyId) -> KeyId {
        key - key % self.width
    }

    /// Returns the ids of the other rows of the partition of `key`.
    pub fn rows(&self, key: KeyId) -> Range<KeyId> {
        self.static_row(key) + 1..self.static_row(key) + self.width
    }
}
