//! The endpoints of the admin API. The node's router and every client take the path, the method and the types of a
//! command from here.

use crate::changes::{LayoutResponse, PlanResponse, StagedResponse};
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

/// One command of the admin API.
pub trait Endpoint: Copy + 'static {
    /// The path below [`PREFIX`]. Endpoints that share a name and a method differ in one parameter: `NAME?p=value`
    /// takes the requests with that value, `NAME?p` those with any value, and `NAME` the rest.
    const PATH: &'static str;
    /// Whether the command changes anything. It then uses POST instead of GET, and needs the admin token.
    const IS_POST: bool;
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
    (@is_post GET) => { false };
    (@is_post POST) => { true };
    ($($name:ident: $method:ident $path:literal, $request:ty => $response:ty $(, then $result:ty)?;)*) => {$(
        #[doc = concat!("`", stringify!($method), " /api/v1/", $path, "`")]
        #[derive(Clone, Copy, Debug)]
        pub struct $name;

        impl Endpoint for $name {
            const PATH: &'static str = $path;
            const IS_POST: bool = endpoints!(@is_post $method);
            type Request = $request;
            type Response = $response;
        }

        $(impl TaskEndpoint for $name { type Result = $result; })?
    )*};
}

endpoints! {
    // The cluster.
    Status: GET "status", () => StatusResponse;
    DescribeCluster: GET "describecluster", () => ClusterDescription;
    Gossip: GET "gossipinfo", () => GossipInfo;
    FailureDetector: GET "failuredetector", () => FailureDetectorResponse;
    Version: GET "version", () => VersionResponse;
    Ring: GET "ring", () => RingResponse;
    Replicas: GET "getendpoints", KeyParams => EndpointsResponse;
    Sstables: GET "getsstables", KeyParams => SstablesResponse;
    Explain: GET "explain", KeyParams => ExplainResponse;

    // Topology changes.
    Layouts: GET "layout", () => LayoutResponse;
    Plan: GET "plan", PlanParams => PlanResponse;
    Join: POST "join", ChangeParams => StagedResponse;
    Replace: POST "replace", ChangeParams => StagedResponse;
    Decommission: POST "decommission", ChangeParams => StagedResponse;
    RemoveNode: POST "removenode", ChangeParams => StagedResponse;
    Abort: POST "abort", ChangeParams => StagedResponse;

    // The node. The whole configuration has the sections and keys of the configuration file.
    Info: GET "info", () => InfoResponse;
    AllSettings: GET "config", () => serde_json::Value;
    GetSetting: GET "config?key", SettingKey => Setting;
    SetSetting: POST "config", SettingChange => Setting;
    SetLoggingLevel: POST "setlogginglevel", LevelParams => LoggingLevel;
    ReloadCerts: POST "reloadcerts", () => CertificateList;
    Hints: GET "hints", () => HintStatusResponse;
    ControlHints: POST "hints", HintParams => HintStatusResponse;
    Drain: POST "drain", () => DrainResponse;
    Stop: POST "stopdaemon", () => StopResponse;

    // Statistics.
    NetStats: GET "netstats", () => NetworkStats;
    TpStats: GET "tpstats", () => ThreadPoolStats;
    ResetTpStats: POST "tpstats", () => ThreadPoolStats;
    CompactionStats: GET "compactionstats", () => CompactionReport;
    TableStats: GET "tablestats", TableScope => TableReport;
    Tombstones: GET "tombstones", TableScope => TombstoneReport;
    Indexes: GET "indexes", () => Vec<IndexStatus>;
    ClientStats: GET "clientstats", () => ClientStatsResponse;
    HotPartitions: GET "toppartitions", TopParams => TopPartitions;
    PaxosStats: GET "paxosstats", TopParams => PaxosStatsResponse;
    ProxyLatencies: GET "proxyhistograms", () => ProxyHistograms;
    TableLatencies: GET "tablehistograms", TableParams => TableHistograms;

    // Maintenance. `Tasks` and `Cancel` include repairs.
    Flush: POST "flush", TableScope => FlushResponse;
    Compact: POST "compact", TableScope => TaskStatus, then CompactResult;
    Verify: POST "verify", TableScope => TaskStatus, then VerifyResult;
    Scrub: POST "scrub", TableScope => TaskStatus, then ScrubResult;
    Cleanup: POST "cleanup", TableScope => TaskStatus, then CleanupResult;
    Task: GET "task?id", TaskParams => TaskStatus;
    MaintenanceTasks: GET "task", () => TaskList;
    Tasks: GET "tasks", () => TaskList;
    Cancel: POST "cancel", TaskParams => CancelResponse;
    StartRepair: POST "repair", RepairParams => RepairStatus;
    CancelRepairs: POST "repair?cancel=true", CancelRepairParams => CancelResponse;
    Repair: GET "repair?id", TaskParams => RepairStatus;
    Repairs: GET "repair", () => RepairList;

    // Snapshots and backups. The last three have a body.
    Snapshots: GET "listsnapshots", () => SnapshotList;
    Snapshot: POST "snapshot", SnapshotParams => SnapshotSummary;
    SnapshotCluster: POST "snapshot?cluster=true", SnapshotParams => ClusterSnapshot;
    ClearSnapshot: POST "clearsnapshot", ClearSnapshotParams => SnapshotsCleared;
    Restore: POST "restore", RestoreParams => TaskStatus, then RestoreResult;
    LoadTarget: POST "loadtarget", LoadTargetParams => LoadTargetResponse;
    Define: POST "define", DefineParams => DefineResponse;
    Load: POST "load", LoadParams => LoadResponse;
    LoadRole: POST "loadrole", () => DefineResponse;
}

/// Returns the name in an endpoint's path.
pub fn name(path: &str) -> &str {
    path.split_once('?').map_or(path, |(name, _)| name)
}
