//! The admin HTTP API of a node: its endpoints, and their parameters and responses.
//!
//! Each command is declared once, in [`endpoint`]. The node and its tools (`nodetool`, `dunlin backup`,
//! `dunlin local`) share these types. Nodes and tools of different versions coexist during an upgrade, so a
//! missing field of a response takes its default and an unknown field is ignored.
//!
//! Field suffixes give the unit: `_bytes`, `_s`, `_us`. Tokens are decimal strings, because many JSON parsers
//! round numbers beyond 2^53.
//!
//! Without features this crate performs no I/O. The feature `http` adds a minimal HTTP/1 client, and `args`
//! makes parameters usable as command-line arguments. The tools call the API through `dunlin-admin-client`.

mod changes;
mod clocks;
pub mod endpoint;
#[cfg(feature = "http")]
pub mod http;
mod load_batch;
mod load_files;
mod node;
pub mod params;
mod placement;
mod requests;
mod snapshots;
mod stats;
mod status;
mod task;
mod traffic;

pub use changes::*;
pub use clocks::*;
pub use load_batch::*;
pub use load_files::*;
pub use node::*;
pub use placement::*;
pub use requests::*;
pub use snapshots::*;
pub use stats::*;
pub use status::*;
pub use task::*;
pub use traffic::*;

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    /// Checks the JSON field names of a response type, that it round-trips, and that it tolerates missing and
    /// unknown fields.
    fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug + Default>(names: &str) {
        let written = json!(T::default());
        let found: Vec<&str> = written.as_object().expect("an object").keys().map(String::as_str).collect();
        assert_eq!(found.join(" "), names);
        assert_eq!(serde_json::from_value::<T>(written).expect("the response deserialises"), T::default());
        let older: T = serde_json::from_value(json!({ "unknown": Value::Null }))
            .expect("missing and unknown fields are tolerated");
        assert_eq!(older, T::default());
    }

    #[test]
    fn json_field_names_are_stable() {
        check::<StatusResponse>("attention cluster_name layout nodes transition");
        check::<NodeStatusEntry>(
            "address admin client clock_ahead_us data_center generation host_id load_bytes name obstacle owns owns_effective rack state up \
             version vnodes",
        );
        check::<LayoutSummary>("active version");
        check::<Transition>("changes copying obstacles waits_for");
        check::<TopologyChange>("blocked change host_id name");
        check::<StreamingStatus>("bytes bytes_left eta_s node ranges ranges_copied ranges_done rate_bytes");
        check::<StagedResponse>("host_id name see staged");
        check::<PlanResponse>("change keyspaces nodes obstacles staged");
        check::<PlanNode>(
            "bytes_gained bytes_lost data_center name rack ranges_gained ranges_lost vnodes_after vnodes_before",
        );
        check::<PlanKeyspace>("bytes data_centers keyspace ranges ranges_without_copy replication");
        check::<InfoResponse>(
            "client_connections client_reads client_writes cluster_id cluster_name commit_log_bytes commit_log_syncs \
             data_center data_dir generation hints host_id incarnation layout_version load_bytes memtable_bytes name rack \
             read_repairs ready records_repaired requires_logins state store_failure tables_incomplete uptime_s version vnodes writes_waiting",
        );
        check::<RingResponse>("nodes version vnodes");
        check::<RingVnode>("first_token last_token owner replicas vnode");
        check::<EndpointsResponse>("endpoints token vnode");
        check::<ReplicaEndpoint>("address host_id name rack up");
        check::<ExplainResponse>(
            "first_token former_owners is_slice is_truncated key last_token layout_version node replicas table token \
             vnode vnodes",
        );
        check::<KeyReplica>(
            "address bytes clocks data_center down_to error expired hints host_id is_behind name rack repaired_s_ago serves_reads tombstones up \
             values why written",
        );
        check::<RowClock>("key siblings vector");
        check::<SiblingDot>("actor counter state");
        check::<ClockEntry>("actor first last");
        check::<TopPartitions>("over_s reads writes");
        check::<PaxosStatsResponse>("contended counts over_s stalled unfinished");
        check::<StalledPartition>("age_s key table");
        check::<PartitionCount>("count error key table");
        check::<ProxyHistograms>(
            "cas_read_us cas_write_us over_s range_us read_us reads_total write_us writes_total",
        );
        check::<TableHistograms>("cells read_us row_bytes sstables table write_us");
        check::<Percentiles>("count max min p50 p75 p95 p98 p99");
        check::<QueryList>("queries total");
        check::<ClientStatsResponse>("clients connections watch_polls_waiting watch_resets");
        check::<ClientGroup>("address connections driver_name driver_version protocol requests ssl user");
        check::<Setting>("key live value was");
        check::<LoggingLevel>("level was");
        check::<FailureDetectorResponse>("nodes remarks");
        check::<NodeReachability>("hears host_id name phi up");
        check::<PeerReachability>("for_s host_id name through");
        check::<HintStatusResponse>("batches counted_discarded paused targets total");
        check::<RepairStatus>(
            "bytes done error id peers preview ranges ranges_differing ranges_stale records_differing records_received \
             records_sent running total",
        );
        check::<SnapshotSummary>("age_s files name size_bytes tables");
        check::<SnapshotMetadata>(
            "archived_us cluster_id cluster_name completed_us format_version host_id in_transition keyspaces \
             layout_version members node ownership ranges requires_logins roles schema_version tables tables_stale \
             vnodes",
        );
        check::<TaskStatus>("bytes_done bytes_total error eta_s file id result running share table verb");
    }
}
