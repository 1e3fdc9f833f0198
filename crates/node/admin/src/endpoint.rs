//! The endpoints of the admin API. The node's router and every client take the path, the method, the access level
//! and the types of a command from here.

use crate::changes::{LayoutResponse, PlanResponse, StagedResponse, VnodesResponse};
use crate::load_files::LoadFilesResponse;
use crate::node::*;
use crate::placement::{EndpointsResponse, ExplainResponse, RingResponse, SstablesResponse};
use crate::requests::*;
use crate::snapshots::*;
use crate::stats::*;
use crate::status::{ClusterDescription, FailureDetectorResponse, GossipInfo, StatusResponse};
use crate::task::*;
use crate::traffic::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The start of the path of every endpoint.
pub const PREFIX: &str = "/api/v1/";

/// Who may call an endpoint. An *operator* is a caller with the admin token. If no token is configured, it is any
/// caller with `admin.allow_open`, or else any caller on the node's machine unless clients must log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone. The endpoint changes nothing, and reveals no key, value, statement or role name, not even in an error.
    Public,
    /// An operator, or a caller that the client ports would serve without a login. The endpoint changes nothing.
    Sensitive,
    /// Only an operator.
    Change,
}

/// One command of the admin API.
pub trait Endpoint: Copy + 'static {
    /// The path below [`PREFIX`]. Endpoints that share a name and a method differ in one parameter: `NAME?p=value`
    /// takes the requests with that value, `NAME?p` those with any value, and `NAME` the rest.
    const PATH: &'static str;
    /// Who may call the command.
    const ACCESS: Access;
    /// Whether the command changes anything. It then uses POST instead of GET.
    const IS_POST: bool = matches!(Self::ACCESS, Access::Change);
    /// The parameters, which are sent in the query string ([`crate::params`]).
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// The JSON body of a successful response.
    type Response: Serialize + DeserializeOwned + 'static;
}

/// An endpoint that starts a task, whose progress [`Task`] reports.
pub trait TaskEndpoint: Endpoint<Response = TaskStatus> {
    /// The type of [`TaskStatus::result`] once the task has succeeded.
    type Result: Serialize + DeserializeOwned + 'static;
}

macro_rules! endpoints {
    (@access GET Public) => { Access::Public };
    (@access GET Sensitive) => { Access::Sensitive };
    (@access GET) => { compile_error!("state who may read it: GET(Public) or GET(Sensitive)") };
    (@access POST) => { Access::Change };
    ($(
        $name:ident: $method:ident $(($access:ident))? $path:literal,
        $request:ty => $response:ty $(, then $result:ty)?;
    )*) => {
        /// The path and the access level of every endpoint.
        pub const ALL: &[(&str, Access)] = &[$(($path, $name::ACCESS)),*];

        $(
            #[doc = concat!("`", stringify!($method), " /api/v1/", $path, "`")]
            #[derive(Clone, Copy, Debug)]
            pub struct $name;

            impl Endpoint for $name {
                const PATH: &'static str = $path;
                const ACCESS: Access = endpoints!(@access $method $($access)?);
                type Request = $request;
                type Response = $response;
            }

            $(impl TaskEndpoint for $name { type Result = $result; })?
        )*
    };
}

endpoints! {
    // The cluster.
    Status: GET(Sensitive) "status", () => StatusResponse;
    KeyspaceStatus: GET(Sensitive) "status?keyspace", KeyspaceParams => StatusResponse;
    DescribeCluster: GET(Public) "describecluster", () => ClusterDescription;
    Gossip: GET(Public) "gossipinfo", () => GossipInfo;
    FailureDetector: GET(Public) "failuredetector", () => FailureDetectorResponse;
    Version: GET(Public) "version", () => VersionResponse;
    Ring: GET(Public) "ring", KeyspaceParams => RingResponse;
    Replicas: GET(Sensitive) "getendpoints", KeyParams => EndpointsResponse;
    Sstables: GET(Sensitive) "getsstables", KeyParams => SstablesResponse;
    Explain: GET(Sensitive) "explain", KeyParams => ExplainResponse;

    // Topology changes.
    Layouts: GET(Public) "layout", () => LayoutResponse;
    Plan: GET(Public) "plan", PlanParams => PlanResponse;
    Join: POST "join", ChangeParams => StagedResponse;
    Replace: POST "replace", ChangeParams => StagedResponse;
    Decommission: POST "decommission", ChangeParams => StagedResponse;
    RemoveNode: POST "removenode", ChangeParams => StagedResponse;
    Abort: POST "abort", ChangeParams => StagedResponse;
    DoubleVnodes: POST "doublevnodes", () => VnodesResponse;

    // The node. The whole configuration has the sections and keys of the configuration file.
    Info: GET(Public) "info", () => InfoResponse;
    AllSettings: GET(Sensitive) "config", () => serde_json::Value;
    GetSetting: GET(Sensitive) "config?key", SettingKey => Setting;
    SetSetting: POST "config", SettingChange => Setting;
    SetLoggingLevel: POST "setlogginglevel", LevelParams => LoggingLevel;
    ReloadCerts: POST "reloadcerts", () => CertificateList;
    DisableLogins: POST "disablelogins", () => LoginStatus;
    Hints: GET(Public) "hints", () => HintStatusResponse;
    ControlHints: POST "hints", HintParams => HintStatusResponse;
    Binary: GET(Public) "binary", () => BinaryStatus;
    SetBinary: POST "binary", SwitchParams => BinaryStatus;
    Drain: POST "drain", () => DrainResponse;
    Stop: POST "stopdaemon", () => StopResponse;

    // Statistics.
    NetStats: GET(Public) "netstats", () => NetworkStats;
    TpStats: GET(Public) "tpstats", () => ThreadPoolStats;
    ResetTpStats: POST "tpstats", () => ThreadPoolStats;
    CompactionStats: GET(Public) "compactionstats", () => CompactionReport;
    CompactionHistory: GET(Public) "compactionhistory", () => Vec<PastCompaction>;
    TableStats: GET(Sensitive) "tablestats", TableScope => TableReport;
    Tombstones: GET(Public) "tombstones", TableScope => TombstoneReport;
    Indexes: GET(Public) "indexes", () => Vec<IndexStatus>;
    ClientStats: GET(Sensitive) "clientstats", () => ClientStatsResponse;
    Queries: GET(Sensitive) "queries", () => QueryList;
    CancelQuery: POST "cancelquery", QueryParams => CancelResponse;
    HotPartitions: GET(Sensitive) "toppartitions", TopParams => TopPartitions;
    PaxosStats: GET(Sensitive) "paxosstats", TopParams => PaxosStatsResponse;
    ProxyLatencies: GET(Public) "proxyhistograms", () => ProxyHistograms;
    TableLatencies: GET(Public) "tablehistograms", TableParams => TableHistograms;

    // Maintenance. `Tasks` and `Cancel` include repairs.
    Flush: POST "flush", TableScope => FlushResponse;
    AutoCompaction: GET(Public) "autocompaction", TableScope => AutoCompactionStatus;
    SetAutoCompaction: POST "autocompaction", SwitchParams => AutoCompactionStatus;
    Compact: POST "compact", TableScope => TaskStatus, then CompactResult;
    Verify: POST "verify", TableScope => TaskStatus, then VerifyResult;
    Scrub: POST "scrub", TableScope => TaskStatus, then ScrubResult;
    Cleanup: POST "cleanup", TableScope => TaskStatus, then CleanupResult;
    ResetHorizons: POST "resethorizons", () => TaskStatus, then ResetHorizonsResult;
    Task: GET(Sensitive) "task?id", TaskParams => TaskStatus;
    MaintenanceTasks: GET(Sensitive) "task", () => TaskList;
    Tasks: GET(Sensitive) "tasks", () => TaskList;
    Cancel: POST "cancel", TaskParams => CancelResponse;
    StartRepair: POST "repair", RepairParams => RepairStatus;
    CancelRepairs: POST "repair?cancel=true", CancelRepairParams => CancelResponse;
    Repair: GET(Sensitive) "repair?id", TaskParams => RepairStatus;
    Repairs: GET(Sensitive) "repair", () => RepairList;

    // Snapshots and backups. The last four have a body.
    Snapshots: GET(Public) "listsnapshots", () => SnapshotList;
    Snapshot: POST "snapshot", SnapshotParams => SnapshotSummary;
    SnapshotCluster: POST "snapshot?cluster=true", SnapshotParams => ClusterSnapshot;
    ClearSnapshot: POST "clearsnapshot", ClearSnapshotParams => SnapshotsCleared;
    RecordBackup: POST "recordbackup", CompleteBackup => CompleteBackup;
    Restore: POST "restore", RestoreParams => TaskStatus, then RestoreResult;
    LoadTarget: POST "loadtarget", LoadTargetParams => LoadTargetResponse;
    Define: POST "define", DefineParams => DefineResponse;
    Load: POST "load", LoadParams => LoadResponse;
    LoadFiles: POST "loadfiles", LoadParams => LoadFilesResponse;
    LoadRole: POST "loadrole", () => DefineResponse;
}

/// Returns the name in an endpoint's path.
pub fn name(path: &str) -> &str {
    path.split_once('?').map_or(path, |(name, _)| name)
}

/// Returns whether every GET endpoint at the path of a URL is [`Access::Public`]. An unknown path is not, so another
/// spelling of a name cannot lower its level.
pub fn is_public(url_path: &str) -> bool {
    let wanted = url_path.strip_prefix(PREFIX);
    let has = |level| ALL.iter().any(|(path, access)| *access == level && Some(name(path)) == wanted);
    has(Access::Public) && !has(Access::Sensitive)
}
