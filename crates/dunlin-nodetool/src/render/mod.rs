//! Rendering of admin API responses as human-readable text.

mod clients;
mod explain;
mod format;
mod hints;
pub(crate) mod indexes;
mod names;
mod paxos;
mod plan;
mod reachability;
mod repair;
mod ring;
mod status;
mod storage;
pub(crate) mod tasks;
mod traffic;
mod versions;

pub(crate) use format::{age, size};
#[cfg(feature = "top")]
pub(crate) use format::{duration_us, lines};

use crate::args::{HintsCommand, NodetoolCommand};
use crate::hints::HintsWaitResult;
use dunlin_admin::client::read;
use dunlin_admin::{
    EndpointsResponse, LoggingLevel, ReplicaEndpoint, Setting, SstablesResponse, StagedResponse,
    VersionResponse,
};
use dunlin_terminal::printable;
use format::{or_dash, tree};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt::Write as _;

/// Result of a subcommand that reports only a completion message.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CompletionMessage {
    /// Message that says what the subcommand did, such as "n3 has left the cluster".
    pub done: String,
}

/// Renders a subcommand's response as newline-terminated text, with control characters escaped.
///
/// # Errors
///
/// Fails if the response does not have the expected structure.
pub fn text(subcommand: &NodetoolCommand, response: &Value) -> anyhow::Result<String> {
    Ok(rendered(subcommand, response)?.lines().map(|line| printable(line) + "\n").collect())
}

fn rendered(subcommand: &NodetoolCommand, response: &Value) -> anyhow::Result<String> {
    Ok(match subcommand {
        NodetoolCommand::Status => status::text(&read(response)?),
        NodetoolCommand::Failuredetector => reachability::text(&read(response)?),
        NodetoolCommand::Selftest(_) => read::<dunlin_check::real::CheckReport>(response)?.to_string(),
        NodetoolCommand::Tasks { cancel: None } => tasks::text(&read(response)?),
        NodetoolCommand::Tasks { cancel: Some(id) } => {
            format!("task {id} will stop after its current step\n")
        }
        NodetoolCommand::Ring => ring::text(&read(response)?),
        NodetoolCommand::Listsnapshots => storage::snapshots(&read(response)?),
        NodetoolCommand::Snapshot { cluster: true, .. } => storage::cluster_snapshot(&read(response)?),
        NodetoolCommand::Snapshot { .. } => storage::taken(&read(response)?),
        NodetoolCommand::Verify { .. } => storage::verified(&read(response)?),
        NodetoolCommand::Scrub { data_dir: None, .. } => storage::scrubbed(&read(response)?),
        NodetoolCommand::Hints { subcommand: Some(HintsCommand::Wait { .. }) } => {
            let HintsWaitResult { waited_for } = read(response)?;
            format!("{waited_for} hints waited for: all were delivered or dropped\n")
        }
        NodetoolCommand::Hints { .. } | NodetoolCommand::Listpendinghints => hints::text(&read(response)?),
        NodetoolCommand::Repair(what) if what.cancel => repair::cancelled(read(response)?),
        NodetoolCommand::Repair(_) => repair::text(&read(response)?),
        NodetoolCommand::Plan { .. } => plan::text(&read(response)?),
        NodetoolCommand::Wait { .. }
        | NodetoolCommand::Join { .. }
        | NodetoolCommand::Replace { .. }
        | NodetoolCommand::Stopdaemon => read::<CompletionMessage>(response)?.done + "\n",
        NodetoolCommand::Setlogginglevel { .. } => {
            let LoggingLevel { level, was } = read(response)?;
            format!("log.level is now {level} (was {was})\n")
        }
        NodetoolCommand::Decommission { .. } | NodetoolCommand::Removenode { .. } => {
            match read::<CompletionMessage>(response) {
                Ok(CompletionMessage { done }) => done + "\n",
                Err(_) => removal_started(&read(response)?),
            }
        }
        NodetoolCommand::Abort { .. } => {
            format!("the change of {} was aborted\n", read::<StagedResponse>(response)?.name)
        }
        NodetoolCommand::Config { subcommand: None } => toml(response),
        NodetoolCommand::Config { .. } => setting(&read(response)?),
        NodetoolCommand::Version { all: true } => versions::text(&read(response)?)?,
        NodetoolCommand::Version { .. } => read::<VersionResponse>(response)?.version + "\n",
        NodetoolCommand::Clientstats => clients::text(&read(response)?),
        NodetoolCommand::Toppartitions { .. } => traffic::partitions(&read(response)?),
        NodetoolCommand::Indexes { .. } => indexes::text(&read(response)?),
        NodetoolCommand::Paxosstats => paxos::text(&read(response)?),
        NodetoolCommand::Proxyhistograms => traffic::proxy(&read(response)?),
        NodetoolCommand::Tablehistograms { .. } => traffic::table(&read(response)?),
        NodetoolCommand::Explain(_) => explain::text(&read(response)?),
        NodetoolCommand::Getendpoints(_) => {
            read::<EndpointsResponse>(response)?.endpoints.iter().map(endpoint_line).collect()
        }
        NodetoolCommand::Getsstables(_) => {
            read::<SstablesResponse>(response)?.sstables.iter().map(|path| printable(path) + "\n").collect()
        }
        _ => tree(names::with_labels(subcommand.name(), response).as_ref().unwrap_or(response), 0),
    })
}

/// Renders configuration sections as TOML, whose strings, numbers and lists have the same syntax as in JSON.
fn toml(response: &Value) -> String {
    let mut out = String::new();
    for (section, keys) in response.as_object().into_iter().flatten() {
        let _ = writeln!(out, "{}[{section}]", if out.is_empty() { "" } else { "\n" });
        for (key, value) in keys.as_object().into_iter().flatten() {
            let _ = writeln!(out, "{key} = {value}");
        }
    }
    out
}

fn setting(Setting { key, value, was, live }: &Setting) -> String {
    let remark = match (was, live) {
        (Some(was), _) => {
            format!("was {was}; lasts until SIGHUP or a restart, so also update the configuration file")
        }
        (None, true) => "can be changed at runtime with `nodetool config set`".to_owned(),
        (None, false) => "changing it requires editing the configuration file and restarting".to_owned(),
    };
    format!("{key} = {value}  # {remark}\n")
}

/// Describes a decommission or removal that was started without waiting.
fn removal_started(StagedResponse { name, .. }: &StagedResponse) -> String {
    format!(
        "{name} is leaving the cluster: its data is first streamed to the new owners\n`nodetool status` \
         shows the progress, `nodetool wait` waits for completion, `nodetool abort {name}` cancels the \
         change\n"
    )
}

/// Formats one replica of a key. The address comes first, for scripts that need only that.
fn endpoint_line(ReplicaEndpoint { address, name, up, host_id, rack }: &ReplicaEndpoint) -> String {
    let (name, host_id, up) = (printable(name), printable(host_id), if *up { "yes" } else { "no" });
    format!("{}  host_id={host_id}  name={name}  rack={}  up={up}\n", or_dash(address), or_dash(rack))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::format::{cell, table};
    use serde_json::json;

    #[test]
    fn trees_are_aligned() {
        let text = tree(
            &json!({ "name": "n1", "load_bytes": 2048, "more": { "a": 1 }, "rows": [{ "x": 1, "y": null }] }),
            0,
        );
        for part in ["name : n1\n", "load : 2.0 KiB\n", "more:\n  a : 1\n", "rows:\n"] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }

    #[test]
    fn configuration_renders_as_toml() {
        let response = json!({ "admin": { "allow_open": false, "names": ["a", "b"] }, "node": { "name": "n\"1", "weight": 100 } });
        assert_eq!(
            toml(&response),
            "[admin]\nallow_open = false\nnames = [\"a\",\"b\"]\n\n[node]\nname = \"n\\\"1\"\nweight = 100\n"
        );
    }

    #[test]
    fn ages_use_the_two_largest_units() {
        for (seconds, expected) in
            [(0, "0 s"), (59, "59 s"), (61, "1 min 1 s"), (3_660, "1 h 1 min"), (90_000, "1 d 1 h")]
        {
            assert_eq!(age(seconds), expected);
        }
    }

    #[test]
    fn numbers_are_rounded_and_shown_with_units() {
        let response = json!({ "uptime_s": 148.737806458, "phi": 6.996477897460629e-15, "share": 0.5, "rtt_us": 1500, "up": true, "ports": [] });
        assert_eq!(
            tree(&response, 0),
            "phi    : 0\nports  : none\nrtt    : 1.5 ms\nshare  : 0.5\nup     : yes\nuptime : 2 min 28 s\n"
        );
        assert_eq!(table(&[json!({ "age_s": null }), json!({ "age_s": 90_000 })], ""), "age\n-\n1 d 1 h");
        assert_eq!(cell(&json!({ "a": 1, "b_bytes": 2048 })), "a=1 b_bytes=2.0 KiB");
        assert_eq!(cell(&json!("\u{1b}[31m")), "\\x1b[31m");
    }

    #[test]
    fn endpoints_come_with_the_address_first() {
        let (address, name) = (Some("10.0.0.1".to_owned()), "n1".to_owned());
        let line = endpoint_line(&ReplicaEndpoint { address, name, up: true, ..ReplicaEndpoint::default() });
        assert_eq!(line, "10.0.0.1  host_id=  name=n1  rack=-  up=yes\n");
    }
}
