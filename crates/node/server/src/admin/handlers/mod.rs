//! Admin API endpoints: the queries and operations that a node offers to operators.
//!
//! [`status`] reports on the cluster, [`stats`] and [`metrics`] on counters, and [`storage`] has the operations
//! on local data, which run as [`tasks`] if they may take hours. [`AdminRoutes`] gives each endpoint its handler.

mod body;
mod changes;
mod config;
mod counted_hints;
mod define;
mod explain;
mod hints;
mod metrics;
mod plan;
mod queries;
mod reachability;
mod repairs;
mod restore;
mod stats;
mod status;
mod storage;
mod switches;
mod table_metrics;
mod tasks;
mod tombstones;
mod topology;
mod traffic;
mod vector_clocks;
mod warnings;
mod work;

pub use work::AdminError;

use crate::observability::sibling_counts::SiblingCounts;
use crate::observability::udp_buffers;
use bytes::Bytes;
use dunlin_admin::endpoint::{self as api, Endpoint};
use dunlin_admin::params::{self, Params};
use dunlin_admin::{
    CancelResponse, StatusResponse, StopResponse, TableReport, TableScope, TaskList, TaskParams,
};
use dunlin_frontend::ClientPort;
use dunlin_node::Node;
use dunlin_node::maintenance::restore::BackupAccess;
use dunlin_node::runtime::TokioRuntime;
use dunlin_transport::quic::QuicTransport;
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::BoxFuture;
use repairs::Repairs;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock, Weak};
use tasks::OperatorTasks;
use tokio::sync::Notify;
use work::off_worker;

/// Implementation of the admin API endpoints for a running node.
#[derive(Clone)]
pub struct AdminApi {
    pub(crate) node: Arc<Node>,
    /// Source of task statistics for `tpstats` and metrics, by worker; empty in tests.
    runtimes: Vec<Arc<TokioRuntime>>,
    /// Source of network statistics for `netstats`, by worker; empty in tests.
    transports: Vec<Arc<QuicTransport>>,
    /// Port of the native protocol, while the node has one.
    pub(crate) native_port: Weak<ClientPort>,
    /// Conflicts in each table, for the metrics; empty in tests.
    pub(crate) sibling_counts: Arc<SiblingCounts>,
    /// The means to read backup stores; `None` in tests.
    pub(crate) backups: Option<BackupAccess>,
    repairs: Arc<Repairs>,
    tasks: Arc<OperatorTasks>,
    /// Notified when an operator requests a shutdown.
    stop: Arc<Notify>,
}

impl AdminApi {
    /// Creates the admin API of a running node, given the runtime and transport of each of its workers.
    pub fn new(
        node: Arc<Node>,
        runtimes: impl IntoIterator<Item = Arc<TokioRuntime>>,
        transports: impl IntoIterator<Item = Arc<QuicTransport>>,
    ) -> AdminApi {
        AdminApi {
            node,
            runtimes: runtimes.into_iter().collect(),
            transports: transports.into_iter().collect(),
            native_port: Weak::new(),
            sibling_counts: Arc::default(),
            backups: None,
            repairs: Arc::default(),
            tasks: Arc::default(),
            stop: Arc::default(),
        }
    }

    /// Waits until an operator runs `stopdaemon`.
    pub(crate) async fn stop_requested(&self) {
        self.stop.notified().await;
    }

    /// Checks that the node is serving clients.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node is not ready.
    pub fn ready(&self) -> Result<(), String> {
        let Some(why) = self.node.readiness.summary() else { return Ok(()) };
        // A node whose certificate is rejected searches for its peers forever, so report that cause too.
        let rejected = self.node.certificates.rejection_reason(self.node.runtime.wall());
        Err([Some(why), rejected].into_iter().flatten().collect::<Vec<_>>().join("; "))
    }

    /// Like [`Self::ready`], but also accepts a node whose only fault is a full disk. It serves reads and deletions.
    ///
    /// # Errors
    ///
    /// Returns all reasons if there is another one.
    pub fn ready_or_full(&self) -> Result<(), String> {
        let is_full = |reason: &NotReadyReason| *reason == NotReadyReason::DiskFull;
        if self.node.readiness.reasons().keys().all(is_full) { Ok(()) } else { self.ready() }
    }

    /// Returns the node's metrics as OpenMetrics text. May wait for the disk.
    pub fn metrics(&self) -> String {
        let samples = metrics::samples(&self.node, &self.runtimes, &self.transports, &self.sibling_counts);
        self.node.metrics.render(samples, crate::observability::process_metrics::samples())
    }

    /// Returns the response of a GET endpoint. May wait for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint is unknown, a parameter is invalid, or the node cannot provide the data now.
    pub fn show(&self, name: &str, params: &Params) -> Result<Value, AdminError> {
        find(&ROUTES.queries, name, params)?(self, params)
    }

    /// Starts a GET endpoint that runs on the worker. Returns `None` for those of [`Self::show`].
    pub fn show_async(&self, name: &str, params: &Params) -> Option<AdminResponseFuture> {
        Some(find(&ROUTES.async_queries, name, params).ok()?(self.clone(), params, Bytes::new()))
    }

    /// Runs the operation of a POST endpoint. `body` is empty unless the endpoint takes an upload.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint is unknown, a parameter is invalid, or the operation is rejected or fails.
    pub fn execute(&self, name: &str, params: &Params, body: Bytes) -> AdminResponseFuture {
        match find(&ROUTES.operations, name, params) {
            Ok(handler) => handler(self.clone(), params, body),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    /// Returns the cluster's status, with warnings about this node's disabled functions and UDP buffers.
    fn cluster_status(&self, keyspace: Option<&str>) -> Result<StatusResponse, AdminError> {
        let mut response = status::status(&self.node, keyspace)?;
        response.attention.extend(switches::reminders(&self.node, &self.native_port));
        response.attention.extend(udp_buffers::warning(&self.node, &self.transports));
        Ok(response)
    }

    /// Returns the statistics of tables. Names that are not tables of the keyspace are tried as further keyspaces.
    fn table_report(&self, scope: TableScope) -> Result<TableReport, AdminError> {
        let found = work::tables(&self.node, &scope).or_else(|error| {
            let names: Vec<String> = scope.keyspace.into_iter().chain(scope.table).collect();
            work::tables(&self.node, &TableScope { keyspace: Some(names.join(",")), table: None })
                .map_err(|_| error)
        });
        Ok(stats::tables(&self.node, &found?))
    }

    /// Lists the tasks and the repairs.
    fn all_tasks(&self) -> TaskList {
        let mut tasks = [self.tasks.all(), self.repairs.as_tasks(self.node.runtime.mono())].concat();
        tasks.sort_by_key(|task| task.id);
        TaskList { tasks }
    }

    /// Cancels a task or a repair.
    fn cancel(&self, TaskParams { id }: TaskParams) -> Result<CancelResponse, AdminError> {
        if self.tasks.cancel(id) || self.repairs.cancel(Some(id)).cancelled > 0 {
            Ok(CancelResponse { cancelled: 1 })
        } else {
            Err(AdminError::Conflict(format!(
                "no task {id} is running on this node: `nodetool tasks` lists the running tasks"
            )))
        }
    }
}

/// The response of an endpoint that runs on the worker.
type AdminResponseFuture = BoxFuture<'static, Result<Value, AdminError>>;
type BlockingHandler = Box<dyn Fn(&AdminApi, &Params) -> Result<Value, AdminError> + Send + Sync>;
type AsyncHandler = Box<dyn Fn(AdminApi, &Params, Bytes) -> AdminResponseFuture + Send + Sync>;

/// The handler of each endpoint, by its path.
#[derive(Default)]
struct AdminRoutes {
    queries: Vec<(&'static str, BlockingHandler)>,
    async_queries: Vec<(&'static str, AsyncHandler)>,
    operations: Vec<(&'static str, AsyncHandler)>,
}

static ROUTES: LazyLock<AdminRoutes> =
    LazyLock::new(|| AdminRoutes::default().with_queries().with_operations().with_switches());

/// Returns the handler of a request. Among those of one name, a path that requires a parameter is the longer one.
fn find<'a, H>(routes: &'a [(&str, H)], name: &str, params: &Params) -> Result<&'a H, AdminError> {
    let matching = routes.iter().filter(|(path, _)| params::selects(path, name, params));
    let found = matching.max_by_key(|(path, _)| path.len());
    found.map(|(_, handler)| handler).ok_or_else(|| AdminError::UnknownEndpoint(name.to_owned()))
}

impl AdminRoutes {
    /// Adds a query that may wait for the disk.
    fn query<E: Endpoint>(
        mut self,
        _: E,
        handler: fn(&AdminApi, E::Request) -> Result<E::Response, AdminError>,
    ) -> Self {
        assert!(!E::IS_POST, "{} would run without the admin token", E::PATH);
        let handle = move |api: &AdminApi, params: &Params| Ok(json!(handler(api, params::parse(params)?)?));
        self.queries.push((E::PATH, Box::new(handle)));
        self
    }

    /// Adds an endpoint that runs on the worker, and so must not wait for the disk. The handler also gets the body.
    fn run<E: Endpoint, F>(mut self, _: E, handler: fn(AdminApi, E::Request, Bytes) -> F) -> Self
    where
        F: Future<Output = Result<E::Response, AdminError>> + Send + 'static,
    {
        let handle = move |api: AdminApi, params: &Params, body: Bytes| -> AdminResponseFuture {
            let started = params::parse(params).map(|request| handler(api, request, body));
            Box::pin(async move { started?.await.map(|response| json!(response)) })
        };
        let routes = if E::IS_POST { &mut self.operations } else { &mut self.async_queries };
        assert!(routes.iter().all(|(path, _)| *path != E::PATH), "{} has two handlers", E::PATH);
        routes.push((E::PATH, Box::new(handle)));
        self
    }

    fn with_queries(self) -> Self {
        self.query(api::Status, |a, ()| a.cluster_status(None))
            .query(api::KeyspaceStatus, |a, of| a.cluster_status(of.keyspace.as_deref()))
            .query(api::DescribeCluster, |a, ()| Ok(status::describe_cluster(&a.node)))
            .query(api::Gossip, |a, ()| Ok(status::gossip_info(&a.node)))
            .query(api::FailureDetector, |a, ()| Ok(reachability::failure_detector(&a.node)))
            .query(api::Version, |a, ()| Ok(status::versions(&a.node)))
            .query(api::Ring, |a, of| status::ring(&a.node, of.keyspace.as_deref()))
            .query(api::Replicas, |a, key| status::endpoints(&a.node, &key))
            .query(api::Sstables, |a, key| status::sstables_of(&a.node, &key))
            .run(api::Explain, |a, key, _| async move { explain::explain(&a.node, &key).await })
            .query(api::Layouts, |a, ()| Ok(status::layout(&a.node)))
            .run(api::Plan, |a, change, _| async move {
                off_worker(&a.node, move |node| plan::plan(node, &change)).await
            })
            .query(api::Info, |a, ()| Ok(status::info(&a.node)))
            .query(api::AllSettings, |a, ()| Ok(json!(config::effective_config(&a.node))))
            .query(api::GetSetting, |a, setting| config::setting(&a.node, &setting.key))
            .query(api::Hints, |a, ()| Ok(hints::show(&a.node)))
            .query(api::NetStats, |a, ()| Ok(stats::network(&a.node, &a.transports)))
            .query(api::TpStats, |a, ()| Ok(stats::tasks(&a.node, &a.runtimes)))
            .query(api::CompactionStats, |a, ()| Ok(stats::compactions(&a.node, &a.tasks)))
            .query(api::TableStats, AdminApi::table_report)
            .query(api::CompactionHistory, |a, ()| Ok(stats::compaction_history(&a.node)))
            .query(api::Tombstones, |a, scope| tombstones::tombstones(&a.node, &scope))
            .query(api::Indexes, |a, ()| Ok(stats::indexes(&a.node)))
            .query(api::ClientStats, |a, ()| Ok(traffic::clients(&a.node)))
            .query(api::Queries, |a, ()| Ok(queries::list(&a.node)))
            .query(api::HotPartitions, |a, top| traffic::top_partitions(&a.node, &top))
            .query(api::PaxosStats, |a, top| traffic::paxos_stats(&a.node, &top))
            .query(api::ProxyLatencies, |a, ()| Ok(traffic::proxy_histograms(&a.node)))
            .run(api::TableLatencies, |a, table, _| async move {
                traffic::table_histograms(&a.node, &table).await
            })
            .query(api::Task, |a, task| a.tasks.show(task.id))
            .query(api::MaintenanceTasks, |a, ()| Ok(TaskList { tasks: a.tasks.all() }))
            .query(api::Tasks, |a, ()| Ok(a.all_tasks()))
            .query(api::Repair, |a, repair| a.repairs.show(repair.id))
            .query(api::Repairs, |a, ()| Ok(a.repairs.list()))
            .query(api::Snapshots, |a, ()| storage::list_snapshots(&a.node))
    }

    fn with_switches(self) -> Self {
        self.query(api::Binary, |a, ()| Ok(switches::binary(&a.node, &a.native_port)))
            .run(api::SetBinary, |a, switch, _| async move {
                switches::set_binary(&a.node, &a.native_port, !switch.disable)
            })
            .query(api::AutoCompaction, |a, scope| switches::auto_compaction(&a.node, &scope))
            .run(api::SetAutoCompaction, |a, switch, _| async move {
                off_worker(&a.node, move |node| switches::set_auto_compaction(node, &switch)).await
            })
    }

    fn with_operations(self) -> Self {
        self.run(api::Join, |a, change, _| async move { topology::join(&a.node, &change).await })
            .run(api::Replace, |a, change, _| async move { topology::replace(&a.node, &change).await })
            .run(
                api::Decommission,
                |a, change, _| async move { topology::decommission(&a.node, &change).await },
            )
            .run(api::RemoveNode, |a, change, _| async move { topology::remove(&a.node, &change).await })
            .run(api::Abort, |a, change, _| async move { topology::abort(&a.node, &change).await })
            .run(api::DoubleVnodes, |a, (), _| async move { topology::double_vnodes(&a.node).await })
            .run(api::SetSetting, |a, change, _| async move { config::set(&a.node, &change) })
            .run(api::SetLoggingLevel, |a, level, _| async move { config::set_logging_level(&a.node, level) })
            .run(api::DisableLogins, |a, (), _| async move { config::disable_logins(&a.node).await })
            .run(api::ReloadCerts, |a, (), _| async move {
                off_worker(&a.node, |node| config::reload_certificates(node)).await
            })
            .run(api::ControlHints, |a, action, _| async move {
                off_worker(&a.node, move |node| hints::control(node, &action)).await
            })
            .run(api::Drain, |a, (), _| async move { storage::drain(&a.node).await })
            .run(api::Stop, |a, (), _| async move {
                a.stop.notify_one();
                Ok(StopResponse { stopping: true })
            })
            .run(api::ResetTpStats, |a, (), _| async move {
                let before = stats::tasks(&a.node, &a.runtimes);
                for runtime in &a.runtimes {
                    runtime.reset_step_stats();
                }
                Ok(before)
            })
            .run(api::Flush, |a, scope, _| async move { storage::flush(&a.node, &scope).await })
            .run(api::Compact, |a, scope, _| async move { storage::compact(&a.node, &a.tasks, &scope).await })
            .run(api::Verify, |a, scope, _| async move { storage::verify(&a.node, &a.tasks, &scope).await })
            .run(api::Scrub, |a, scope, _| async move { storage::scrub(&a.node, &a.tasks, &scope).await })
            .run(api::Cleanup, |a, scope, _| async move { storage::cleanup(&a.node, &a.tasks, &scope).await })
            .run(api::ResetHorizons, |a, (), _| async move { tombstones::reset_horizons(&a.node, &a.tasks) })
            .run(api::Cancel, |a, task, _| async move { a.cancel(task) })
            .run(api::CancelQuery, |a, query, _| async move { queries::cancel(&a.node, &query) })
            .run(api::StartRepair, |a, repair, _| async move { a.repairs.start(&a.node, &a.tasks, &repair) })
            .run(api::CancelRepairs, |a, repair, _| async move { Ok(a.repairs.cancel(repair.id)) })
            .run(
                api::Snapshot,
                |a, snapshot, _| async move { storage::snapshot_node(&a.node, snapshot).await },
            )
            .run(api::SnapshotCluster, |a, snapshot, _| async move {
                storage::take_snapshot(&a.node, snapshot, |_| true).await
            })
            .run(
                api::ClearSnapshot,
                |a, which, _| async move { storage::clear_snapshot(&a.node, which).await },
            )
            .run(
                api::RecordBackup,
                |a, backup, _| async move { storage::record_backup(&a.node, backup).await },
            )
            .run(api::Restore, |a, table, _| async move { restore::start(&a.node, &a.tasks, table) })
            .run(
                api::Define,
                |a, options, body| async move { define::define(&a.node, &options, &body).await },
            )
            .run(api::LoadTarget, |a, table, _| async move { restore::load_target(&a.node, &table).await })
            .run(api::Load, |a, table, body| async move { restore::load(&a.node, &table, body).await })
            .run(api::LoadFiles, |a, table, body| async move {
                restore::load_files(&a.node, a.backups.as_ref(), &table, body).await
            })
            .run(api::LoadRole, |a, (), body| async move { define::role(&a.node, &body).await })
    }
}
