//! Seeded randomness, split into independent streams by purpose, so that an extra draw in one stream does not
//! affect the others.

/// Purpose of a random stream. Each variant, and each number within a variant, has its own stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RandomPurpose {
    /// Run options: nodes, tables and fault weights.
    Options,
    /// Disk faults of the machine with this number.
    Disk(u32),
    /// Fault plan: the kind, time and target of each fault.
    Faults,
    /// Actions of the client with this number.
    Client(u32),
    /// Decision whether the run ends with extreme topology changes.
    Topology,
    /// Number of workers at each start of the machine with this number.
    Workers(u32),
    /// Workers that the clients connect to.
    Connections,
    /// Maximum number of workers, and whether faults block their ports.
    WorkerOptions,
    /// Times and targets of the faults that block worker ports.
    WorkerPorts,
    /// Decision whether the cluster is formed with all clocks ahead.
    BornAhead,
    /// Decision whether the run has cold data.
    ColdData,
    /// Page cache misses of the machine with this number.
    PageCache(u32),
    /// Features of the data model that the run uses.
    TableOptions,
    /// Number, width and order of the main table's partitions.
    Clustering,
    /// Decision whether the run has a table with collections.
    HasCollections,
    /// Options of a run with collections.
    Collections,
    /// Decision whether the run has conditional statements.
    HasConditions,
    /// Options of a run with conditional statements.
    Conditions,
    /// Options of a run with nothing but conditional statements.
    OnlyConditions,
    /// Decision whether the run has watchers.
    HasWatchers,
    /// Number of watchers.
    Watchers,
    /// Options of a short run with watchers.
    WatchFocus,
    /// Decision whether the run has indexes.
    HasIndexes,
    /// Options of a run with indexes.
    Indexes,
    /// Options of a short run with indexes.
    IndexFocus,
    /// Kinds of gray failure that the run has.
    GrayFailureKinds,
    /// Times and targets of the gray failures.
    GrayFailures,
    /// Decision whether a run that purges tombstones has a sloppy keyspace.
    SloppyPurging,
    /// Options of a short run that checks liveness.
    AvailabilityFocus,
    /// Decision whether such a run has a lone node, and its restart.
    LoneNode,
    /// Decision whether the vnodes are doubled, and when.
    Doubling,
    /// Options of a short run with an absent member.
    TopologyFocus,
    /// The variant of a run with the table of places.
    Places,
    /// The times of a rolling upgrade.
    Upgrade,
    /// Decision whether the run has documents, and counters that need no majority.
    HasMerging,
    /// Options of a short run with those.
    MergingFocus,
}

impl From<RandomPurpose> for u64 {
    fn from(purpose: RandomPurpose) -> u64 {
        // 2 to 5, 32 and 33 are the kinds of `dunlin_testkit::executor::RandomStream`.
        let (kind, number) = match purpose {
            RandomPurpose::Options => (1, 0),
            RandomPurpose::Disk(n) => (6, n),
            RandomPurpose::Faults => (7, 0),
            RandomPurpose::Client(n) => (8, n),
            RandomPurpose::Topology => (31, 0),
            RandomPurpose::Workers(n) => (34, n),
            RandomPurpose::Connections => (35, 0),
            RandomPurpose::WorkerOptions => (36, 0),
            RandomPurpose::WorkerPorts => (37, 0),
            RandomPurpose::BornAhead => (71, 0),
            RandomPurpose::ColdData => (38, 0),
            RandomPurpose::PageCache(n) => (39, n),
            RandomPurpose::TableOptions => (40, 0),
            RandomPurpose::Clustering => (41, 0),
            RandomPurpose::HasCollections => (42, 0),
            RandomPurpose::Collections => (43, 0),
            RandomPurpose::HasConditions => (44, 0),
            RandomPurpose::Conditions => (45, 0),
            RandomPurpose::OnlyConditions => (46, 0),
            RandomPurpose::HasWatchers => (47, 0),
            RandomPurpose::Watchers => (48, 0),
            RandomPurpose::WatchFocus => (49, 0),
            RandomPurpose::HasIndexes => (50, 0),
            RandomPurpose::Indexes => (51, 0),
            RandomPurpose::IndexFocus => (52, 0),
            RandomPurpose::GrayFailureKinds => (53, 0),
            RandomPurpose::GrayFailures => (54, 0),
            RandomPurpose::SloppyPurging => (55, 0),
            RandomPurpose::AvailabilityFocus => (56, 0),
            RandomPurpose::LoneNode => (57, 0),
            RandomPurpose::Doubling => (58, 0),
            RandomPurpose::TopologyFocus => (59, 0),
            RandomPurpose::Places => (60, 0),
            RandomPurpose::Upgrade => (61, 0),
            RandomPurpose::HasMerging => (62, 0),
            RandomPurpose::MergingFocus => (63, 0),
        };
        kind << 32 | u64::from(number)
    }
}
