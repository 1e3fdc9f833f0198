//! The phases of a node's start, in order: the data directory, membership, replication.

use super::parts::{NodeParts, WorkerParts};
use crate::config::Config;
use crate::maintenance::snapshot_metadata::purge_horizons;
use crate::settings::{self, StoreMode};
use crate::tables::{self, EngineTables};
use anyhow::{Result, anyhow};
use dunlin_cluster::clocks::ClusterClock;
use dunlin_cluster::identity::{self, Identity};
use dunlin_cluster::{
    ClusterFiles, Membership, MembershipParts, MembershipSettings, RunLog, TIME_FILE, find_replaced_files,
};
use dunlin_local_replica::{Disk, StoreHandle};
use dunlin_peers::core::{CoreParts, ReplicationCore};
use dunlin_peers::node::NodeCore;
use dunlin_peers::readiness::Readiness;
use dunlin_ranges::horizon::PurgeTime;
use dunlin_ranges::{LastRun, RangeEvent, RangeFile, RangeStates, Ranges, StoredRanges};
use dunlin_repair::Repairer;
use dunlin_repair::merkle::tree::RecordHasher;
use dunlin_repair::merkle::tree_cache::TreeCache;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::hints::HintStore;
use dunlin_storage::fs::{Fs, create_dirs};
use dunlin_storage::state_file::StateFile;
use dunlin_storage::{Engine, EngineError, file_digests};
use dunlin_types::{HlcClock, Micros, MonoTime};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a restored node checks whether the time of a restore lies in the future.
const RESTORE_TIMES_INTERVAL: Duration = Duration::from_secs(30);

/// Operations on the node's state files, as errors name them.
const ACCESS_RANGES: &str =
    "read or write system/lost, system/held or system/repaired (the state of its token ranges)";
const ACCESS_RUNS: &str = "read or write system/runs (the start history that detects a rolled-back disk)";
const CHECK_DIGESTS: &str = "check system/ against commitlog/digests/";

/// The node's open data directory.
pub(super) struct LocalData {
    pub(super) clocks: Arc<ClusterClock>,
    pub(super) readiness: Arc<Readiness>,
    pub(super) identity: Arc<Identity>,
    /// Monotonic time just before the commit log was replayed.
    pub(super) started: MonoTime,
    pub(super) ranges: Arc<Ranges>,
    pub(super) store: Arc<StoreHandle>,
    pub(super) hints: Arc<HintStore>,
    /// See [`find_replaced_files`].
    pub(super) replaced_files: Vec<String>,
    /// Merkle trees, which the engine has restored and keeps current.
    trees: Arc<TreeCache>,
}

impl LocalData {
    /// Locks the data directory, replays the commit log and starts the store. Also returns what membership
    /// takes over: the node's start history, the ring and the schema. `now` dates the restores that it finds.
    pub(super) fn open(
        parts: &NodeParts,
        clocks: Arc<ClusterClock>,
        now: Micros,
    ) -> Result<(LocalData, RunLog, ClusterFiles)> {
        let NodeParts { config, fs, .. } = parts;
        let runtime = &parts.workers[0].runtime;
        let dir = &config.node.data_dir;

        let trees = Arc::new(TreeCache::with_bytes(config.memory_shares().trees.to_usize()));
        let mut options = settings::engine(config, parts.store_mode);
        options.observer = Some(trees.clone());

        let readiness = Arc::new(Readiness::default());
        // Opened first: on a full disk it releases the reserved space, which the steps below may need.
        let disk = Disk::open(fs.clone(), readiness.clone(), options.log_segment_bytes);
        let identity = Arc::new(Identity::open(fs.clone(), dir, &config.cluster.name, &**runtime)?);
        identity::check_writable(&**fs, dir)?;

        let files = ClusterFiles::load(fs, config.cluster.vnodes, config.cluster.partitioner)?;
        if let Some(key) = files.partitioner_key() {
            trees.seed_labels(&RecordHasher::new(key));
        }
        options.filter_secret =
            (u128::from(runtime.random()) << 64 | u128::from(runtime.random())).to_le_bytes();

        let started = runtime.mono();
        let mut engine = tables::open_engine(fs, options, files.schema(), identity.was_rolled_back())
            .map_err(|error| store_error(config, error))?;
        if files.mark_partial_rollback(&**fs, &identity, engine.recovered_end(), now)? {
            // The generation and the engine's recovery depend on the marker. The second attempt finds it.
            drop((engine, identity, disk));
            return LocalData::open(parts, clocks, now);
        }

        create_dirs(&**fs, "system").map_err(file_error(config, ACCESS_RANGES))?;
        let replaced_files =
            find_replaced_files(&**fs, &[TIME_FILE]).map_err(file_error(config, CHECK_DIGESTS))?;
        let run = (identity.generation(), runtime.random());
        let runs = RunLog::open(&**fs, run, engine.recovered_end(), identity.was_rolled_back())
            .map_err(file_error(config, ACCESS_RUNS))?;
        engine.set_history(runs.log_history());

        let last_run = match identity.clean_predecessor() {
            Some(_) => LastRun::Clean,
            None if identity.was_rolled_back() => LastRun::RolledBack,
            None => LastRun::Unclean,
        };
        let mut states =
            RangeStates::new(StoredRanges::load(&**fs, last_run).map_err(file_error(config, ACCESS_RANGES))?);
        if let Some(horizons) = states.restored_snapshot().and_then(|taken| purge_horizons(&engine, taken)) {
            states.set_restored_horizons(horizons);
        }
        let ranges = Arc::new(Ranges::new(states));
        lose_replaced_tables(parts, &engine, &ranges, now)?;

        let store = match parts.store_mode {
            StoreMode::Threads => {
                StoreHandle::start_threaded(engine, ranges.clone(), disk, runtime, settings::threads(config))
                    .map_err(|error| anyhow!("cannot start the store's threads: {error}"))?
            }
            #[cfg(feature = "testing")]
            StoreMode::Inline => StoreHandle::start_inline(engine, ranges.clone(), disk, runtime),
        };
        let hints = HintStore::open(fs.clone(), runtime.clone(), clocks.time(), settings::hints(config))
            .map_err(|error| anyhow!("cannot open the hint store: {error}"))?;

        Ok((
            LocalData { clocks, readiness, identity, started, ranges, store, hints, replaced_files, trees },
            runs,
            files,
        ))
    }

    /// Creates the membership component from the stored token ring and schema, and checks the stored tables
    /// against that schema.
    pub(super) fn open_membership(
        &self,
        parts: &NodeParts,
        clock: Arc<HlcClock>,
        runs: RunLog,
        files: ClusterFiles,
    ) -> Result<Arc<Membership>> {
        let NodeParts { config, fs, certificates, names, entry, .. } = parts;
        let WorkerParts { runtime, transport } = &parts.workers[0];
        let settings =
            settings::membership(config, entry.clone(), certificates.loaded().has_new_ca(runtime.wall()));
        let LocalData { readiness, identity, ranges, store, .. } = self;

        let membership_parts = MembershipParts {
            runtime: runtime.clone(),
            transport: transport.clone(),
            fs: fs.clone(),
            identity: identity.clone(),
            clock,
            clocks: self.clocks.clone(),
            member: settings::member(config, identity.host(), transport.local_addr())?,
            seeds: config.cluster.seeds.clone(),
            resolver: names.clone(),
            settings: MembershipSettings {
                revision: parts.earlier_revision.unwrap_or(settings.revision),
                ..settings
            },
            tables: Arc::new(EngineTables {
                store: store.clone(),
                runtime: runtime.clone(),
                time: self.clocks.time(),
                auto_snapshot: config.storage.auto_snapshot,
                ranges: ranges.clone(),
                lineages: Arc::default(),
            }),
            readiness: readiness.clone(),
            runs,
            engine: store.engine().clone(),
            ranges: ranges.clone(),
        };
        let membership = Membership::new(membership_parts, files)?;

        for (table, directory) in tables::orphaned(store.engine(), &membership.views().load().schema) {
            tracing::warn!(
                %table, directory,
                "this table directory matches no table in the schema; keeping its files"
            );
            // Otherwise its loss would wait for a drop that never comes.
            for stored in [table, table.paxos()] {
                ranges.apply(stored, RangeEvent::Dropped);
            }
        }

        let stored = store.engine().tables();
        ranges.update(|states| states.open_tables(&stored));
        ranges.save(&**fs).map_err(file_error(config, ACCESS_RANGES))?;

        if identity.was_rolled_back() {
            tracing::warn!(
                "this node's data was restored from a snapshot or a copy: it serves no reads until it has been \
                 repaired against the other replicas"
            );
        }
        Ok(membership)
    }

    /// Builds the main worker's coordinator and the repairer, and loads the request ids of earlier starts.
    pub(super) fn open_replication(
        &self,
        parts: &NodeParts,
        membership: &Arc<Membership>,
        clock: Arc<HlcClock>,
    ) -> (Coordinator, Arc<Repairer>) {
        let NodeParts { config, fs, .. } = parts;
        let WorkerParts { runtime, transport } = &parts.workers[0];
        let LocalData { identity, ranges, store, hints, .. } = self;

        let core = ReplicationCore::new(CoreParts {
            runtime: runtime.clone(),
            time: self.clocks.time(),
            views: membership.views().clone(),
            transport: membership.gate().gated(transport.clone()),
            store: store.clone(),
            ranges: ranges.clone(),
            clock,
            actor: identity.actor(),
            dots: Arc::default(),
            config: settings::replication(config, parts.store_mode),
        });

        let repairer = Repairer::new(core.clone(), self.trees.clone(), hints.clone());
        // A checkpoint may have restored Merkle trees from before a range was lost.
        for (table, ranges) in core.node.ranges.untrusted() {
            repairer.invalidate(table, &ranges);
        }

        let coordinator = Coordinator::new(core, hints.clone());
        if let Err(error) = load_request_ids(&**fs, store.engine(), &coordinator) {
            tracing::warn!(%error, "failed to load saved request ids: writes retried now may be applied twice");
        }
        (coordinator, repairer)
    }
}

/// Invariant R15: records the tables whose files were replaced by another copy as lost, and then accepts those files.
fn lose_replaced_tables(parts: &NodeParts, engine: &Engine, ranges: &Ranges, now: Micros) -> Result<()> {
    let NodeParts { config, fs, .. } = parts;
    let runtime = &parts.workers[0].runtime;
    for table in engine.replaced_tables() {
        tracing::warn!(
            directory = engine.table_directory(table),
            "a table's files were replaced by an older copy: it is resynchronised from the other replicas before this \
             node serves it, and SSTables that the copy does not list are kept in quarantine/"
        );
        ranges.apply(table, RangeEvent::Replaced(now));
        ranges.save_file(&**fs, RangeFile::Lost).map_err(file_error(config, ACCESS_RANGES))?;
        engine.accept_replaced(table, runtime.random()).map_err(|error| store_error(config, error))?;
    }
    Ok(())
}

/// Corrects the times of the restores once a time is confirmed. The node's clock showed `own` at `started`.
pub(super) async fn correct_restore_times(core: Arc<ReplicationCore>, own: Micros, started: MonoTime) {
    let ReplicationCore { runtime, node: NodeCore { time, ranges, .. }, .. } = &*core;
    let Some(now) = time.wait_confirmed(&**runtime, Duration::MAX).await else { return };
    let confirmed = now.micros().before(runtime.mono().since(started));

    // All clocks may have been ahead, and may be corrected without a restart.
    loop {
        if let Some(now) = PurgeTime::read(time) {
            ranges.update(|states| states.correct_restore_times(own, confirmed, now));
            ranges.request_save();
        }
        runtime.sleep(RESTORE_TIMES_INTERVAL).await;
    }
}

fn file_error(config: &Config, action: &'static str) -> impl FnOnce(io::Error) -> anyhow::Error {
    let dir = config.node.data_dir.display();
    move |error| anyhow!("cannot start the node: failed to {action} in data directory {dir}: {error}")
}

fn store_error(config: &Config, error: EngineError) -> anyhow::Error {
    anyhow!("cannot open the store in {}: {error}", config.node.data_dir.display())
}

/// Request ids that release 0.2.0 or an earlier one has saved at a clean shutdown.
const REQUEST_IDS: StateFile<Vec<u8>> =
    StateFile::new("system/requests", 1, Vec::clone, |bytes| Ok(bytes.to_vec()));

/// Loads the ids that deduplicate retried writes. Those in [`REQUEST_IDS`] serve only the start that follows an upgrade.
fn load_request_ids(fs: &dyn Fs, engine: &Engine, coordinator: &Coordinator) -> Result<()> {
    let saved = REQUEST_IDS.load(fs);
    if !matches!(saved, Ok(None)) {
        fs.remove(REQUEST_IDS.path())?;
        file_digests::accept(fs, REQUEST_IDS.path())?;
    }
    let mut result = saved
        .map_err(anyhow::Error::from)
        .and_then(|saved| Ok(saved.map_or(Ok(()), |saved| coordinator.requests.decode(&saved))?));
    engine.read_notes(&mut |note| {
        if let Err(error) = coordinator.requests.replay(note) {
            result = Err(error.into());
        }
    })?;
    result
}
