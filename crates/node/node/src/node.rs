//! A node: its components and their startup and shutdown order. All of this code also runs in the simulator.

mod parts;
mod startup;
mod worker;

pub use parts::{NodeParts, WorkerParts};
pub use worker::Worker;

use crate::certificates::Certificates;
use crate::config::Config;
use crate::handler::NodeHandler;
use crate::maintenance::last_backup::LastBackup;
use crate::maintenance::{
    Archiver, auto_snapshot, fold_loop, save_trees, save_trees_loop, snapshot_metadata,
};
use crate::observability::metrics::Metrics;
use crate::observability::siblings;
use crate::settings::{self, VERSION};
use crate::worker_ports;
use anyhow::Context as _;
use dunlin_cluster::Membership;
use dunlin_cluster::clocks::ClusterClock;
use dunlin_cluster::identity::Identity;
use dunlin_local_replica::warnings::{TableCorruption, backlogs, find_corruption};
use dunlin_local_replica::{StoreHandle, run_job};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::readiness::Readiness;
use dunlin_peers::store::{ClientWrite, ReplicaStore, StoreError};
use dunlin_peers::view::View;
use dunlin_query::limits::admission::AdmissionStats;
use dunlin_ranges::{RangeEvent, RangeFile, RangeStates, Ranges};
use dunlin_repair::Repairer;
use dunlin_repair::cleanup::Cleanup;
use dunlin_repair::maintenance::Maintenance;
use dunlin_repair::purge::TombstonePurger;
use dunlin_repair::streaming::lost;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::hints::{HintStore, delivery};
use dunlin_storage::Engine;
use dunlin_storage::fs::Fs;
use dunlin_transport::routing::WorkerRoutes;
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::runtime::{SharedRuntime, TaskHandle, blocking};
use dunlin_types::{HlcClock, HostId, MonoTime, NotReadyReason, TableId, TokenRange};
use parking_lot::Mutex;
use startup::LocalData;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Interval of the periodic status report, which includes gossiping the node's data size.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which compaction backlogs are announced and noticed.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(250);

/// A running node.
pub struct Node {
    /// Configuration that the node was started with.
    pub config: Config,
    /// Runtime that provides the clock (corrected to the time that the cluster agrees on), timers, tasks and
    /// randomness.
    pub runtime: SharedRuntime,
    /// The confirmed and the steady time.
    pub time: ClusterTime,
    /// The node's host id, generation (start count) and lock on its data directory.
    pub identity: Arc<Identity>,
    /// Cluster membership: gossip, token ring and schema.
    pub membership: Arc<Membership>,
    /// Local replica storage.
    pub store: Arc<StoreHandle>,
    /// State of the local ranges: trust, repair times and purge horizons.
    pub ranges: Arc<Ranges>,
    /// Total size of the SSTables in snapshots, as of the last periodic check a few seconds ago.
    pub snapshot_bytes: Arc<AtomicU64>,
    /// Time of the last backup that was completed through this node.
    pub last_backup: LastBackup,
    /// Hints stored for other nodes.
    pub hints: Arc<HintStore>,
    /// Files of hints, logged batches, the steady time or request ids that had lost content when the node started.
    pub replaced_files: Vec<String>,
    /// Anti-entropy repair service.
    pub repairer: Arc<Repairer>,
    /// The node's workers; the first is the main worker. Never empty.
    pub workers: Vec<Worker>,
    /// Routes from the workers to the workers of peers.
    pub routes: Arc<WorkerRoutes>,
    /// Request counters and latency histograms, summed over the workers.
    pub metrics: Arc<Metrics>,
    /// TLS certificates presented to other nodes and clients.
    pub certificates: Arc<Certificates>,
    /// Monotonic time at which the node started.
    pub started: MonoTime,
    /// Whether the node is serving and, if not, the reason. Membership gives one while the node knows too little
    /// about its cluster, the store while it rejects writes, and [`Node::drain`] before shutdown.
    pub readiness: Arc<Readiness>,
    /// Task that advances the purge horizons.
    pub purge: Arc<TombstonePurger>,
    /// Task that deletes the data of ranges that the node no longer owns.
    pub cleanup: Arc<Cleanup>,
    fs: Arc<dyn Fs>,
    tasks: Mutex<Vec<TaskHandle>>,
    stopped: AtomicBool,
}

impl Node {
    /// Starts a node, replaying the commit log on the caller's thread. The node joins its cluster in the
    /// background and serves clients once it is ready.
    ///
    /// # Errors
    ///
    /// Fails, with a message for the operator, if the configuration is invalid, the data directory or its contents
    /// cannot be used, or the store's threads cannot be started.
    pub fn start(mut parts: NodeParts) -> anyhow::Result<Arc<Node>> {
        let main = parts.workers.first().context("a node needs at least one worker")?;
        let clocks = ClusterClock::new(main.runtime.clone(), settings::clocks(&parts.config));
        for worker in &mut parts.workers {
            worker.runtime = clocks.for_worker(worker.runtime.clone());
        }
        parts.config.validate()?;
        let routes = parts.route_workers();
        let (wall, mono) = (parts.workers[0].runtime.wall(), parts.workers[0].runtime.mono());
        let (local, runs, files) = LocalData::open(&parts, clocks, wall)?;
        let clock = Arc::new(HlcClock::default());
        let membership = local.open_membership(&parts, clock.clone(), runs, files)?;
        let (coordinator, repairer) = local.open_replication(&parts, &membership, clock);
        let workers = Worker::build_all(&parts, &local, &membership, &coordinator, &repairer);
        let NodeParts { config, fs, certificates, .. } = parts;
        let LocalData { readiness, identity, started, ranges, store, hints, replaced_files, .. } = local;
        let runtime = coordinator.core().runtime.clone();
        let metrics =
            Arc::new(Metrics::new(store.meters(), workers.iter().map(|w| w.metrics.clone()).collect()));
        let maintenance = Maintenance { repairer: repairer.clone(), store: store.clone() };
        let (purge, cleanup) = (TombstonePurger::new(maintenance.clone()), Cleanup::new(maintenance));
        let node = Arc::new(Node {
            config,
            runtime,
            time: coordinator.core().node.time.clone(),
            identity,
            membership,
            store,
            ranges,
            snapshot_bytes: Arc::default(),
            last_backup: LastBackup::load(fs.clone()),
            hints,
            replaced_files,
            repairer,
            workers,
            routes,
            metrics,
            certificates,
            started,
            readiness,
            purge,
            cleanup,
            fs,
            tasks: Mutex::new(Vec::new()),
            stopped: AtomicBool::new(false),
        });
        node.start_tasks();
        if node.ranges.read(RangeStates::has_restore_times) {
            let task = startup::correct_restore_times(coordinator.core().clone(), wall, mono);
            node.spawn_background("restore-times", task);
        }
        Ok(node)
    }

    fn start_tasks(&self) {
        let core = self.coordinator().core();
        tracing::info!(
            name = self.config.node.name, host = %self.identity.host(), generation = self.identity.generation().0,
            incarnation = self.identity.actor().generation.0, version = VERSION, "node starting"
        );

        let following = self.cleanup.clone();
        // Invariant R3: registered first, because it marks the gained ranges that no request may read.
        self.membership.observe_views(move |view| following.follow(view));

        debug_assert!(
            core.node.dots.load(Ordering::Relaxed) == 0,
            "invariant V1: an incarnation writes nothing before it has started"
        );
        for worker in &self.workers {
            worker.transport.listen(worker.handler.clone());
        }
        self.membership.start(self.repairer.clone());

        self.spawn_background("disk-monitor", self.store.clone().monitor_disk());
        self.spawn_background("hints", delivery::run(core.clone(), self.hints.clone()));
        let routing = worker_ports::run(self.routes.clone(), self.membership.clone(), self.runtime.clone());
        self.spawn_background("worker-ports", routing);

        self.spawn_background("repair", self.repairer.clone().run());
        self.spawn_background("verify-trees", self.repairer.clone().verify_trees());
        let checkpoints = save_trees_loop(self.store.clone(), self.runtime.clone());
        self.spawn_background("save-trees", checkpoints);

        let other_workers = self.workers.iter().skip(1).map(|worker| worker.runtime.clone()).collect();
        self.spawn_background("purge", self.purge.clone().run(self.membership.clone(), other_workers));
        self.spawn_background("fold", fold_loop(self.coordinator().clone()));
        let recovery =
            dunlin_cas::recovery::run(self.main().clients.proposer.clone(), self.readiness.clone());
        self.spawn_background("paxos-recovery", recovery);
        self.spawn_background("cleanup", self.cleanup.clone().run());

        let views = Arc::clone(&self.coordinator().core().views);
        let config = self.config.clone();
        let describe = Box::new(move |table| snapshot_metadata::of_table(&views.load(), &config, table));
        self.spawn_background("resync", lost::run(self.maintenance(), self.membership.clone(), describe));
        self.spawn_background("save-ranges", self.maintenance().save_ranges(self.fs.clone()));

        let reporter = StatusReporter {
            membership: self.membership.clone(),
            store: self.store.clone(),
            snapshot_bytes: self.snapshot_bytes.clone(),
            hints: self.hints.clone(),
            metrics: self.metrics.clone(),
            cores: self.workers.iter().map(|worker| worker.coordinator.core().clone()).collect(),
            keep_dropped: Duration::from_secs(self.config.storage.auto_snapshot_keep_s),
        };
        self.spawn_background("report", reporter.run());
        if let Some(archiver) = self.archiver() {
            self.spawn_background("archive", archiver.run());
        }
    }

    fn archiver(&self) -> Option<Arc<Archiver>> {
        self.store.engine().archive_stats()?;
        Some(Arc::new(Archiver {
            engine: self.store.engine().clone(),
            views: self.membership.views().clone(),
            readiness: self.readiness.clone(),
            runtime: self.runtime.clone(),
            time: self.time.clone(),
            config: self.config.clone(),
        }))
    }

    /// Returns the components that cleanup, purging and resynchronisation work with.
    pub fn maintenance(&self) -> Maintenance {
        Maintenance { repairer: self.repairer.clone(), store: self.store.clone() }
    }

    /// Returns the node's host id.
    pub fn host(&self) -> HostId {
        self.identity.host()
    }

    /// Returns the node's current snapshot of the cluster state: token ring, schema and peer liveness.
    pub fn view(&self) -> Arc<View> {
        self.membership.views().load()
    }

    /// Returns the main worker, which also runs membership and all background work.
    pub fn main(&self) -> &Worker {
        &self.workers[0]
    }

    /// Returns the sum of a counter over all workers.
    pub fn total(&self, counter: impl Fn(&Worker) -> &AtomicU64) -> u64 {
        self.workers.iter().map(|worker| counter(worker).load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of open client connections of all workers.
    pub fn client_connections(&self) -> usize {
        self.workers.iter().map(|worker| *worker.clients.stats.connections.borrow()).sum()
    }

    /// Returns the statistics of admission control over all workers.
    pub fn admission(&self) -> AdmissionStats {
        let mut all = AdmissionStats::default();
        for stats in self.workers.iter().map(|worker| worker.clients.admission.stats()) {
            all.in_flight += stats.in_flight;
            all.limit = (all.limit + stats.limit).min(self.config.statements_max());
            all.waiting += stats.waiting;
            all.rejected += stats.rejected;
        }
        all
    }

    /// Returns the main worker's coordinator.
    pub fn coordinator(&self) -> &Coordinator {
        &self.main().coordinator
    }

    /// Spawns a background task that is aborted when the node stops.
    pub fn spawn_background(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(self.runtime.spawn(name, Box::pin(work)));
    }

    /// Stops accepting client statements; statements in progress continue.
    pub fn drain(&self) {
        self.readiness.set_not_ready(NotReadyReason::Draining, "the node is shutting down; use another node");
    }

    /// Shuts the node down cleanly: notifies its peers, makes all writes durable and records a clean
    /// shutdown. Clients should be drained first. Later calls do nothing.
    pub async fn stop(&self) {
        if self.stopped.swap(true, Ordering::AcqRel) {
            return;
        }
        self.drain();
        self.membership.stop().await;
        self.stop_tasks();
        // Requests from peers may still write, so they must finish before the store closes.
        let handlers: Vec<&NodeHandler> = self.workers.iter().map(|worker| &*worker.handler).collect();
        NodeHandler::wait_idle(&self.runtime, &handlers).await;
        let hints = self.hints.clone();
        blocking(&*self.runtime, move || hints.close()).await;
        save_trees(&self.store, || true).await;
        match self.store.close().await {
            Ok(()) => blocking(&*self.runtime, self.final_save()).await.unwrap_or_default(),
            Err(error) => tracing::error!(%error, "failed to make the last writes durable"),
        }
        for worker in &self.workers {
            worker.transport.close();
        }
        // Released last, so that no other process opens the data directory while this one still writes to it.
        self.identity.release();
    }

    /// Aborts the background tasks, and rejects further requests from other nodes.
    fn stop_tasks(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        for worker in &self.workers {
            worker.handler.stop();
        }
    }

    /// Returns the work that saves the node's state and records a clean shutdown, blocking on disk I/O. The
    /// store must have closed with all writes durable, so that no write can follow what is saved here.
    fn final_save(&self) -> impl FnOnce() + Send + use<> {
        let archiver = self.archiver();
        let ranges = self.ranges.clone();
        let fs = self.fs.clone();
        let identity = self.identity.clone();

        move || {
            if let Some(Err(error)) = archiver.map(|archiver| archiver.write_chunk(None)) {
                tracing::warn!(%error, "failed to archive the last writes; they will be archived at the next start");
            }
            if let Err(error) = ranges.save_at_shutdown(&*fs) {
                tracing::warn!(
                    %error,
                    "failed to save repair times: after the restart, tombstones are kept until their ranges \
                     have been repaired again"
                );
            }

            // The clean flag is written last. After a loss or a cleanup, the next start counts as a crash recovery.
            match ranges.read(RangeStates::is_intact).then(|| identity.record_clean_shutdown()) {
                None | Some(Ok(())) => tracing::info!("node stopped"),
                Some(Err(error)) => tracing::warn!(
                    %error,
                    "failed to record the clean shutdown: the next start will be treated as a crash recovery"
                ),
            }
        }
    }

    /// Records that this node lost data in ranges of a table. The ranges serve no client reads until they are
    /// refetched from the other replicas, and the next start is treated as a crash recovery however this run
    /// ends. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the lost ranges cannot be persisted.
    pub fn mark_lost(&self, table: TableId, ranges: &[TokenRange]) -> io::Result<()> {
        self.repairer.discard(table, ranges, RangeEvent::Corrupted(ranges));
        self.ranges.save_file(&*self.fs, RangeFile::Lost)
    }

    /// Flushes every memtable to an SSTable.
    ///
    /// # Errors
    ///
    /// Fails if the store is closed or has failed, or an SSTable cannot be written.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.store.run(Box::new(|engine| engine.flush(None))).await
    }

    /// Returns the time since the node started.
    pub fn uptime(&self) -> Duration {
        self.runtime.mono().since(self.started)
    }
}

#[cfg(feature = "testing")]
impl Node {
    /// Creates a client session on the main worker.
    pub fn session(&self) -> dunlin_frontend::text::TextSession {
        self.main().session()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.membership.abort();
        self.stop_tasks();
    }
}

/// Periodic task that gossips this node's data size, expires automatic snapshots, and logs conditions that
/// need an operator.
struct StatusReporter {
    membership: Arc<Membership>,
    store: Arc<StoreHandle>,
    snapshot_bytes: Arc<AtomicU64>,
    hints: Arc<HintStore>,
    metrics: Arc<Metrics>,
    /// The replication core of each worker; the first is the main worker's.
    cores: Vec<Arc<ReplicationCore>>,
    /// Retention period of the automatic snapshots of dropped tables.
    keep_dropped: Duration,
}

impl StatusReporter {
    async fn run(self) {
        futures::future::join3(self.rotate_statistics(), self.report(), self.share_backlogs()).await;
    }

    /// Announces this node's compaction backlog, and tells admission control whether any node has one. That must not
    /// wait for the disk either.
    async fn share_backlogs(&self) {
        let core = &self.cores[0];
        let gossiper = self.membership.gossiper();
        let mut announced = 0;
        loop {
            let behind = backlogs(&self.store, &core.views.load(), core.runtime.mono());
            if announced == 0 {
                for line in &behind {
                    tracing::warn!("{line}");
                }
            }
            if std::mem::replace(&mut announced, behind.len()) != behind.len() {
                gossiper.announce_backlog(behind.len());
            }
            core.foreground.set_backpressure(!behind.is_empty() || gossiper.has_peer_with_backlog());
            core.runtime.sleep(BACKLOG_INTERVAL).await;
        }
    }

    /// Advances the windows of the request statistics. Unlike a report, this goes on while the disk has stalled.
    async fn rotate_statistics(&self) {
        let runtime = &self.cores[0].runtime;
        loop {
            self.metrics.checkpoint(runtime.mono());
            for core in &self.cores {
                core.foreground.sampler.rotate(runtime.mono());
            }
            runtime.sleep(REPORT_INTERVAL).await;
        }
    }

    async fn report(&self) {
        // Number of corrupt SSTables already logged, by table.
        let mut logged: BTreeMap<TableId, usize> = BTreeMap::new();
        let core = &self.cores[0];

        loop {
            // Inspecting all tables and deleting expired snapshots can block, so it runs off the node's
            // thread.
            let snapshots = self.snapshot_bytes.clone();
            let view = self.membership.views().load();
            self.metrics.retain_tables(&view.schema.tables().map(|table| table.lineage).collect());
            let keep = self.keep_dropped;
            let now = core.node.time.steady_for(keep).unwrap_or_default();
            let is_full =
                matches!(self.store.check_client_write(ClientWrite::Value), Err(StoreError::DiskFull(_)));

            let job = move |engine: &Engine| {
                let found = (load_bytes(engine), find_corruption(engine, &view));
                let mut all = engine.snapshots().unwrap_or_default();
                auto_snapshot::expire(engine, &mut all, now, keep, is_full);
                let bytes = all.iter().flat_map(|s| &s.tables).map(|t| t.bytes()).sum();
                snapshots.store(bytes, Ordering::Relaxed);
                found
            };
            let (load, corruption) = run_job(&self.store, job).await.ok().unzip();

            if let Some(load) = load {
                self.membership.gossiper().announce_load(load, self.hints.count());
            }
            if let Some(found) = &corruption {
                let names = found.iter().map(TableCorruption::table_name);
                self.membership.gossiper().announce_corruption(names);
            }
            for corruption in corruption.into_iter().flatten() {
                let files = corruption.files.len();
                // Every check finds the same files again, so log only when their number grows.
                if logged.insert(corruption.table, files).is_none_or(|before| before < files) {
                    tracing::error!("{corruption}");
                }
            }
            self.membership.status().log_clock_skew(true);
            siblings::check(core, &self.store).await;
            core.runtime.sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Returns the total bytes of data in SSTables and memtables.
pub fn load_bytes(engine: &Engine) -> u64 {
    let stats = engine.stats();
    stats.memtable_bytes + stats.tables.iter().map(|t| t.sstable_bytes).sum::<u64>()
}
