//! State and settings shared by the client sessions of a worker, and their interface to the node.

use crate::FileSecret;
use crate::auth::login_throttle::LoginThrottle;
use crate::auth::passwords::Passwords;
use crate::cas::evaluate::ConditionEvaluator;
use crate::context_token::ContextTokens;
use crate::error::QueryError;
use crate::limits::admission::{Admission, AdmissionSettings};
use crate::limits::budget::{Budget, BudgetReservation};
use crate::limits::large_writes::LargeWrites;
use crate::limits::role_limits::RoleLimiters;
use crate::tracking::audit::{AuditFilter, AuditLog};
use crate::tracking::connected::ConnectionRegistry;
use crate::tracking::table_access::TableAccess;
use crate::tracking::trace_export::TraceExportQueue;
use dunlin_cas::Proposer;
use dunlin_peers::config::Reloadable;
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::View;
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::{PlanCache, PlanError};
use dunlin_replication::coordinator::Coordinator;
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::runtime::{BoxFuture, SharedRuntime, timeout};
use dunlin_types::schema::IndexDef;
use dunlin_types::{
    ClusterError, Consistency, Context, ErrorCode, HostId, Key, NotReadyReason, TableDef, TableId,
};
use dunlin_watch::WatchCoordinator;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Timeout of a schema change.
pub const SCHEMA_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of keys of one statement that are processed concurrently.
pub(crate) const KEYS_IN_PARALLEL: usize = 64;

/// The node's interface to client sessions.
pub trait ClientBackend: Send + Sync {
    /// Returns the node's readiness: whether it accepts data and schema statements now, and if not, why.
    fn readiness(&self) -> &Readiness;

    /// Applies a schema change on this node and every live node within `timeout`, and returns warnings for
    /// the client. With `if_needed` (`IF EXISTS`, `IF NOT EXISTS`), a change that has nothing to do succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the change is invalid or cannot be committed in time. The error says whether it may have been
    /// applied.
    fn change_schema(
        &self,
        change: SchemaChange,
        if_needed: bool,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Vec<String>, Box<ClusterError>>>;

    /// Returns whether an index covers all data of its table on this node. Does not wait for the disk.
    fn is_index_built(&self, table: TableId, index: &IndexDef) -> bool;

    /// Estimates the number of partitions that this node stores of a table, and their uncompressed size in bytes. Does
    /// not wait for the disk.
    fn table_size(&self, table: TableId) -> (u64, u64);

    /// Returns a node's CQL native protocol address, if it has one.
    fn native_address(&self, _host: HostId) -> Option<SocketAddr> {
        None
    }

    /// Returns the latest known generation of a node, which may be this one. It increases with each restart.
    fn generation(&self, host: HostId) -> u64;

    /// Records an executed statement for metrics. `operation` is one of a few fixed names.
    fn observe(
        &self,
        _operation: &'static str,
        _consistency: Option<Consistency>,
        _took: Duration,
        _code: Option<ErrorCode>,
        _access: &TableAccess,
    ) {
    }

    /// Records a statement that was rejected before execution: a syntax error, an unknown keyspace or table,
    /// a size limit, or overload.
    fn record_rejection(&self, _code: ErrorCode) {}
}

/// Settings of the client front ends.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Default timeout of a read by key.
    pub read_timeout: Reloadable<Duration>,
    /// Default timeout of a write.
    pub write_timeout: Reloadable<Duration>,
    /// Default timeout for each step of a scan.
    pub scan_timeout: Duration,
    /// A page of the text protocol ends after about this many bytes.
    pub page_bytes: usize,
    /// Approximate maximum size in bytes of a result without paging. A scan ends there with a warning and a page
    /// token; other reads fail. A page of the native protocol also ends there, with a warning.
    pub unpaged_bytes: usize,
    /// Admission control limits across all connections: concurrency, queue length and queueing time.
    pub admission: AdmissionSettings,
    /// Number of workers that share the limits of admission control.
    pub workers: usize,
    /// Maximum number of client connections.
    pub connections: usize,
    /// Maximum number of `WATCH` statements in progress on the node.
    pub watch_polls: usize,
    /// Maximum statement size in bytes.
    pub statement_bytes: usize,
    /// Maximum size in bytes of a written value. Larger values that are already stored remain readable.
    pub value_bytes: usize,
    /// Maximum number of pipelined statements awaiting a reply on one connection.
    pub pipeline: usize,
    /// Maximum number of statements executing concurrently on one connection.
    pub pipeline_in_parallel: usize,
    /// Bytes of input, and again of output, that a connection may buffer without drawing on a budget; at least 16 KiB.
    pub connection_bytes: usize,
    /// Memory budget in bytes for partly received large statements, for each client port.
    pub input_bytes: usize,
    /// Memory budget in bytes for large statements that are executing or queued, and for results in progress.
    pub work_bytes: usize,
    /// Memory budget in bytes for unsent responses across all connections of all protocols, beyond
    /// [`ClientSettings::connection_bytes`].
    pub unsent_bytes: usize,
    /// Time after which a connection is closed if it reads none of its response or sends no more of a large
    /// statement. Also the longest wait of a large statement for memory, or for its turn.
    pub stall_timeout: Duration,
    /// Time allowed for receiving a complete statement before the connection is closed.
    pub receive_timeout: Duration,
    /// Time after which an idle connection is closed; zero disables the timeout.
    pub idle_timeout: Duration,
    /// Whether an exporter consumes the traces in [`ClientServices::traces`].
    pub exports_traces: bool,
    /// Fraction of statements that are sampled for trace export.
    pub trace_probability: Reloadable<f64>,
    /// Initial selection of the audit log's records.
    pub audit: AuditFilter,
    /// Duration from which a statement is written to the slow query log; zero disables that log.
    pub slow_query: Reloadable<Duration>,
}

/// The settings of tests. Those of a node come from its configuration.
#[cfg(feature = "testing")]
impl Default for ClientSettings {
    fn default() -> ClientSettings {
        use crate::limits::concurrency_limit::ConcurrencyLimitSettings;
        ClientSettings {
            read_timeout: Duration::from_secs(5).into(),
            write_timeout: Duration::from_secs(5).into(),
            scan_timeout: Duration::from_secs(10),
            page_bytes: 4 << 20,
            unpaged_bytes: 64 << 20,
            admission: AdmissionSettings {
                limit: ConcurrencyLimitSettings {
                    floor: 64,
                    ceiling: 8192,
                    target: Duration::from_millis(100),
                },
                queue: 16_384,
                wait: Duration::from_millis(250),
            },
            workers: 1,
            connections: dunlin_types::limits::CONNECTIONS_MAX,
            watch_polls: 4096,
            statement_bytes: dunlin_types::limits::STATEMENT_BYTES_MAX,
            value_bytes: dunlin_types::limits::VALUE_BYTES_MAX,
            pipeline: dunlin_types::limits::PIPELINE_MAX,
            pipeline_in_parallel: 128,
            connection_bytes: 64 << 10,
            input_bytes: 512 << 20,
            work_bytes: 512 << 20,
            unsent_bytes: 512 << 20,
            stall_timeout: Duration::from_secs(30),
            receive_timeout: Duration::from_secs(600),
            idle_timeout: Duration::ZERO,
            exports_traces: false,
            trace_probability: 0.0.into(),
            audit: AuditFilter::default(),
            slow_query: Duration::ZERO.into(),
        }
    }
}

/// Counters of a worker's client front ends.
#[derive(Debug, Default)]
pub struct FrontEndStats {
    /// Number of open connections.
    pub connections: watch::Sender<usize>,
    /// Number of connections rejected because of the connection limit.
    pub rejected: AtomicU64,
    /// Number of statements received.
    pub statements: AtomicU64,
    /// Number of sessions created since startup.
    pub sessions: AtomicU64,
    /// Bytes received from clients.
    pub bytes_in: AtomicU64,
    /// Bytes sent to clients.
    pub bytes_out: AtomicU64,
}

/// Function that returns the name and the current value of each of the node's settings.
pub type SettingsReader = Box<dyn Fn() -> Vec<(String, String)> + Send + Sync>;

/// Error message for a statement that finds the memory for large statements exhausted.
const WORK_EXHAUSTED: &str = "node overloaded: too many large statements are being executed; retry later";
/// Maximum number of long-running reads that a node coordinates.
const LONG_READS_MAX: usize = 256;
/// Maximum number of threads of a node that read system tables or describe the schema.
const CATALOG_READS_MAX: usize = 4;

/// State shared by the client sessions of one worker. The coordinator, the counters, the plans, admission control
/// and the limit on large writes are the worker's own; the rest is common to all workers of the node.
#[repr(align(128))]
pub struct ClientServices {
    /// Index of the worker; 0 is the main worker.
    pub worker: usize,
    /// Coordinator that executes reads and writes.
    pub coordinator: Coordinator,
    /// Proposer that executes conditional statements, counter updates and serial reads.
    pub proposer: Arc<Proposer>,
    /// Coordinator of `WATCH`.
    pub watch: Arc<WatchCoordinator>,
    /// Interface to the rest of the node.
    pub backend: Arc<dyn ClientBackend>,
    /// Timeouts and limits for clients.
    pub settings: Arc<ClientSettings>,
    /// Connection, statement and traffic counters.
    pub stats: FrontEndStats,
    /// Plans of the text protocol's recent statements.
    pub plans: Mutex<PlanCache>,
    /// Registry of open connections.
    pub connected: Arc<ConnectionRegistry>,
    /// Finished traces awaiting export.
    pub traces: Arc<TraceExportQueue>,
    /// The audit log and the slow query log.
    pub audit: Arc<AuditLog>,
    /// Admission control for statements.
    pub admission: Arc<Admission>,
    /// The state of the limits of roles.
    pub role_limiters: Arc<RoleLimiters>,
    /// Memory budget for large statements that are executing or queued, and for results in progress.
    pub work_budget: Arc<Budget>,
    /// Memory budget for responses that clients have not read yet.
    pub unsent_budget: Arc<Budget>,
    /// Permits for long-running reads.
    pub long_reads: Arc<Semaphore>,
    /// Permits for `WATCH` statements.
    pub watch_polls: Arc<Semaphore>,
    /// The superuser's password. If it is set, clients must log in.
    pub superuser: Arc<OnceLock<FileSecret>>,
    /// Source of `system_views.settings`, set by the process that can change the settings.
    pub configuration: Arc<OnceLock<SettingsReader>>,
    pub(crate) large_writes: LargeWrites,
    pub(crate) catalog_reads: Arc<Semaphore>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) throttle: Arc<LoginThrottle>,
    tokens: OnceLock<ContextTokens>,
}

impl ClientServices {
    /// Creates the state of the main worker, with admission control and memory budgets sized from `settings`.
    pub fn new(
        coordinator: Coordinator,
        backend: Arc<dyn ClientBackend>,
        settings: ClientSettings,
    ) -> Arc<ClientServices> {
        let runtime = coordinator.core().runtime.clone();
        let passwords = Arc::new(Passwords::new(&*runtime));
        Arc::new(ClientServices {
            worker: 0,
            proposer: Proposer::new(coordinator.clone(), Arc::new(ConditionEvaluator)),
            watch: WatchCoordinator::new(coordinator.clone()),
            coordinator,
            backend,
            watch_polls: Arc::new(Semaphore::new(settings.watch_polls)),
            work_budget: Arc::new(Budget::new(settings.work_bytes)),
            large_writes: LargeWrites::new(runtime.clone(), settings.work_bytes),
            unsent_budget: Arc::new(Budget::new(settings.unsent_bytes)),
            audit: AuditLog::new(runtime.clone(), settings.audit.clone()),
            admission: Admission::new(runtime, settings.admission, settings.workers),
            settings: Arc::new(settings),
            stats: FrontEndStats::default(),
            plans: Mutex::default(),
            connected: Arc::default(),
            traces: Arc::default(),
            role_limiters: Arc::default(),
            long_reads: Arc::new(Semaphore::new(LONG_READS_MAX)),
            catalog_reads: Arc::new(Semaphore::new(CATALOG_READS_MAX)),
            superuser: Arc::default(),
            configuration: Arc::default(),
            passwords,
            throttle: Arc::default(),
            tokens: OnceLock::new(),
        })
    }

    /// Creates the state of another worker of the same node.
    pub fn for_worker(
        &self,
        worker: usize,
        coordinator: Coordinator,
        backend: Arc<dyn ClientBackend>,
    ) -> Arc<ClientServices> {
        Arc::new(ClientServices {
            worker,
            admission: self.admission.for_worker(coordinator.core().runtime.clone()),
            large_writes: LargeWrites::new(coordinator.core().runtime.clone(), self.settings.work_bytes),
            proposer: self.proposer.for_worker(coordinator.clone()),
            watch: self.watch.for_worker(coordinator.clone()),
            coordinator,
            backend,
            settings: self.settings.clone(),
            stats: FrontEndStats::default(),
            plans: Mutex::default(),
            connected: self.connected.clone(),
            traces: self.traces.clone(),
            audit: self.audit.clone(),
            work_budget: self.work_budget.clone(),
            watch_polls: self.watch_polls.clone(),
            role_limiters: self.role_limiters.clone(),
            long_reads: self.long_reads.clone(),
            catalog_reads: self.catalog_reads.clone(),
            unsent_budget: self.unsent_budget.clone(),
            superuser: self.superuser.clone(),
            configuration: self.configuration.clone(),
            passwords: self.passwords.clone(),
            throttle: self.throttle.clone(),
            tokens: OnceLock::new(),
        })
    }

    /// Returns the runtime, which provides the clock, timers and tasks.
    pub fn runtime(&self) -> &SharedRuntime {
        &self.coordinator.core().runtime
    }

    /// Returns the time on which the cluster agrees.
    pub fn time(&self) -> &ClusterTime {
        &self.coordinator.core().node.time
    }

    /// Returns the timeout of a write: the `given` one or the default, as far as the purge margin allows.
    pub(crate) fn write_timeout(&self, given: Option<Duration>) -> Duration {
        given.unwrap_or_else(|| self.settings.write_timeout.get()).min(self.time().bounds.timeout)
    }

    /// Returns the node's current snapshot of the cluster state: token ring, schema and peer liveness.
    pub fn view(&self) -> Arc<View> {
        self.coordinator.core().views.load()
    }

    /// Returns the codec for causal context tokens, or `None` until the node has joined a cluster. The codec
    /// is cached, because a node never changes clusters.
    pub(crate) fn tokens(&self) -> Option<&ContextTokens> {
        if let Some(tokens) = self.tokens.get() {
            return Some(tokens);
        }
        let view = self.view();
        let layout = view.read_layout()?;
        let mut material = layout.partitioner_key.0.to_vec();
        material.extend_from_slice(&layout.cluster.0);
        Some(self.tokens.get_or_init(|| ContextTokens::new(&material)))
    }

    /// Returns the causal context token of a read that has found no record under the storage key `key`, or `None` until
    /// the node has joined a cluster.
    pub fn absent_context(&self, table: &TableDef, key: &Key) -> Option<String> {
        Some(self.tokens()?.seal_read(table, key, &Context::new(), Default::default()))
    }

    /// Decodes a causal context token that a client sent for `key`.
    ///
    /// # Errors
    ///
    /// Fails if the token is corrupt or belongs to another key, or if the node has not joined a cluster.
    pub(crate) fn open_context(
        &self,
        table: &TableDef,
        key: &Key,
        token: &str,
    ) -> Result<Context, QueryError> {
        let tokens = self.tokens().ok_or_else(QueryError::no_cluster)?;
        Ok(tokens.open(table, key, token)?)
    }

    /// Encodes a causal context as a client token that is valid only for `key`. Returns `None` until the node
    /// has joined a cluster.
    pub(crate) fn seal_context(&self, table: &TableDef, key: &Key, context: &Context) -> Option<String> {
        Some(self.tokens()?.seal(table, key, context))
    }

    /// Converts the coordinator's error for a request on `key`.
    pub(crate) fn key_error(&self, error: ClusterError, table: &TableDef, key: &Key) -> QueryError {
        QueryError::from_cluster(error, |context| self.seal_context(table, key, context))
    }

    /// Checks that this node accepts data and schema statements.
    ///
    /// # Errors
    ///
    /// Fails with `NOT_READY` if it does not.
    pub fn check_serving(&self) -> Result<(), QueryError> {
        let readiness = self.backend.readiness();
        let Some(reason) = readiness.not_ready_reason() else { return Ok(()) };
        let detail = readiness.reasons().remove(&reason).unwrap_or_default();
        // A draining node will not be back soon, so the client should try another node immediately.
        let retry_after = Duration::from_millis(if reason == NotReadyReason::Draining { 0 } else { 500 });
        let message = format!("this node is not serving requests: {detail}");
        Err(QueryError {
            retry_after: Some(retry_after),
            ..QueryError::not_applied(ErrorCode::NotReady, message)
        })
    }

    /// Returns the error to report for a statement that could not be planned. `NOT_READY` replaces `INVALID`
    /// while the node is not serving: its schema may be stale, so it must not report that a table is missing.
    pub fn planning_error(&self, error: QueryError) -> QueryError {
        self.check_serving().err().filter(|_| error.code == ErrorCode::Invalid).unwrap_or(error)
    }

    /// Reserves memory for a large statement until the returned guard is dropped.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` if the budget for large statements is exhausted, and with `TOO_LARGE` if `bytes` exceed
    /// all of it.
    pub fn reserve_work(&self, bytes: usize) -> Result<BudgetReservation, QueryError> {
        self.check_work(bytes)?;
        self.work_budget.reserve(bytes).ok_or_else(|| QueryError::out_of_memory(WORK_EXHAUSTED))
    }

    /// Like [`ClientServices::reserve_work`], but waits for the memory for up to the stall timeout. The caller must hold
    /// none of it meanwhile. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` after that time, and at once with `TOO_LARGE`.
    pub async fn wait_for_work(&self, bytes: usize) -> Result<BudgetReservation, QueryError> {
        self.check_work(bytes)?;
        let reserved = self.work_budget.reserve_in_turn(bytes);
        let reserved = timeout(&**self.runtime(), self.settings.stall_timeout, reserved).await;
        reserved.ok_or_else(|| QueryError::out_of_memory(WORK_EXHAUSTED))
    }

    /// Fails with `TOO_LARGE` if `bytes` exceed the whole budget for large statements.
    pub(crate) fn check_work(&self, bytes: usize) -> Result<(), PlanError> {
        let max = self.settings.work_bytes;
        if bytes <= max {
            return Ok(());
        }
        let message = format!(
            "the statement needs more than {max} bytes of memory: send fewer values, or select less data"
        );
        Err(PlanError { code: ErrorCode::TooLarge, message })
    }
}
