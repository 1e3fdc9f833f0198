//! Logging of peers going down and coming back up, with name, address, duration and the effect on replica
//! availability.

use dunlin_peers::view::View;
use dunlin_types::schema::Replication;
use dunlin_types::{HostId, MonoTime};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of keyspaces listed in one log line.
const NAMED_MAX: usize = 5;

/// Time and manner in which a peer went down.
#[derive(Clone, Copy)]
pub(crate) struct DownPeer {
    pub(crate) since: MonoTime,
    /// Whether the peer became unreachable without announcing a shutdown.
    pub(crate) unannounced: bool,
}

/// A peer's transition between up and down, to be logged.
pub(crate) struct LivenessChange {
    pub(crate) host: HostId,
    pub(crate) name: String,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) kind: LivenessChangeKind,
}

pub(crate) enum LivenessChangeKind {
    /// The failure detector marked the peer down after this long without a heartbeat.
    Unreachable(Duration),
    /// The peer announced a graceful shutdown.
    Stopped,
    /// The peer is reachable again after being marked down for this long.
    Recovered(Duration),
    /// The peer has started, or was seen for the first time.
    Up,
}

impl LivenessChange {
    /// Logs that the peer went down or came up. `view`, the cluster snapshot used to count live replicas,
    /// must already reflect that.
    pub(crate) fn log(&self, view: &View) {
        let LivenessChange { host, name: node, address, kind: what } = self;
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        match what {
            LivenessChangeKind::Unreachable(silence) => {
                let silent_s = seconds(*silence);
                let replicas = describe_live_replicas(view, *host);
                tracing::warn!(node, address, %host, silent_s, replicas, "node is unreachable and marked down");
            }
            LivenessChangeKind::Stopped => {
                tracing::info!(node, address, %host, replicas = describe_live_replicas(view, *host), "node shut down gracefully");
            }
            // Logged as a warning too, so that a log filtered to warnings shows the end of the outage.
            LivenessChangeKind::Recovered(away) => {
                let away_s = seconds(*away);
                let replicas = describe_live_replicas(view, *host);
                tracing::warn!(node, address, %host, away_s, replicas, "unreachable node is up again");
            }
            LivenessChangeKind::Up => tracing::info!(node, address, %host, "node is up"),
        }
    }
}

/// Converts a duration to seconds, rounded to one decimal place.
fn seconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 10.0).round() / 10.0
}

/// Describes the lowest number of live replicas among the vnodes that `host` owns, grouping keyspaces with
/// equal replication settings.
fn describe_live_replicas(view: &View, host: HostId) -> String {
    let mut groups: Vec<(&Replication, Vec<&str>)> = Vec::new();
    for def in view.schema.keyspaces() {
        match groups.iter_mut().find(|(replication, _)| **replication == def.replication) {
            Some((_, names)) => names.push(&def.name),
            None => groups.push((&def.replication, vec![&def.name])),
        }
    }

    let lines = groups.into_iter().filter_map(|(_, names)| {
        let keyspace = view.keyspace(names[0])?;
        let placed = keyspace.placements.get(keyspace.read)?;
        let replicas: Vec<&[HostId]> =
            placed.placement.vnodes_of(host).map(|vnode| placed.placement.replicas(vnode)).collect();
        let up = |replicas: &&[HostId]| replicas.iter().filter(|host| view.is_alive(**host)).count();
        let (up, all) = replicas.iter().map(|replicas| (up(replicas), replicas.len())).min()?;

        let more = names.len().saturating_sub(NAMED_MAX);
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        let named = names[..names.len().min(NAMED_MAX)].join(", ");
        let here = replicas.len();
        let vnodes = placed.layout.vnodes.get();
        Some(format!("{up} of {all} are up for {here} of {vnodes} vnodes of {named}{more}"))
    });
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() { "the node owns no replicas".to_owned() } else { lines.join("; ") }
}
