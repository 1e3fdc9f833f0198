//! Waits until the nodes' views of a local cluster match its processes and its network partition.
//!
//! The start of the cluster and every command wait for the same condition: each running node sees exactly the running
//! nodes of its group as up, serves clients if it can, and has no topology change that can proceed.

use super::listing::{LocalNodeState, NodeListing};
use super::plan::NodePlan;
use anyhow::{Context, ensure};
use dunlin_admin::{InfoResponse, NodeStatusEntry, StatusResponse, endpoint};
use dunlin_admin_client::AdminClient;
use dunlin_client::{ClientTls, ClusterPin, NodeAddress};
use dunlin_terminal::{Format, ProgressReporter, errln, explain};
use dunlin_types::NotReadyReason;
use dunlin_types::consistency::majority;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum time to wait while no data is streamed.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the queries of one node.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest and longest pause between two checks.
const PAUSE_MIN: Duration = Duration::from_millis(15);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The result of one check.
#[derive(Serialize, Deserialize)]
pub enum Convergence {
    /// There is nothing to wait for.
    Reached {
        /// The running nodes that cannot serve clients as the cluster is now, with their reasons.
        not_serving: BTreeMap<String, String>,
    },
    Pending {
        /// The first condition that does not hold yet.
        reason: String,
        /// The reason with its causes. They are normal during a start, and so are shown only after the timeout.
        details: String,
        /// Bytes that the current topology change has streamed.
        streamed_bytes: u64,
    },
}

/// Repeats `check` until there is nothing to wait for, and shows the progress. Prints a note for each node that cannot
/// serve clients, and returns their names.
///
/// # Errors
///
/// Fails if `check` does, or after [`WAIT_TIMEOUT`] in which no data was streamed.
pub async fn wait(
    format: Format,
    mut check: impl AsyncFnMut() -> anyhow::Result<Convergence>,
) -> anyhow::Result<Vec<String>> {
    let mut progress = ProgressReporter::for_format(format);
    let started = Instant::now();
    let mut deadline = started + WAIT_TIMEOUT;
    let mut most_streamed = 0;

    let not_serving = loop {
        match check().await? {
            Convergence::Reached { not_serving } => break not_serving,
            Convergence::Pending { reason, details, streamed_bytes } => {
                if streamed_bytes > most_streamed {
                    most_streamed = streamed_bytes;
                    deadline = Instant::now() + WAIT_TIMEOUT;
                }
                let waited = started.elapsed();
                ensure!(
                    Instant::now() < deadline,
                    "the cluster is not ready after {} s: {details}",
                    waited.as_secs()
                );

                progress.show(&reason, None);
                // Frequent checks would take the processor from nodes that are already slow.
                tokio::time::sleep((waited / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            }
        }
    };

    drop(progress);
    if format == Format::Text {
        for (name, reason) in &not_serving {
            errln!("note: {name} does not serve clients: {reason}");
        }
    }
    Ok(not_serving.into_keys().collect())
}

/// Queries the `running` nodes, and compares their views with `nodes`. The nodes in `started` must also have joined.
pub async fn check(
    running: impl Iterator<Item = &NodePlan>,
    nodes: &[NodeListing],
    started: &[String],
) -> Convergence {
    let queries = running.map(async |node| {
        let view = ReportedView::query(node).await;
        view.with_context(|| format!("waiting for {} to respond", node.name))
    });
    let views: anyhow::Result<Vec<_>> = join_all(queries).await.into_iter().collect();

    let streams = views.iter().flatten().flat_map(|view| &view.status.transition.copying);
    let streamed_bytes = streams.map(|stream| stream.bytes).sum();
    match views.and_then(|views| compare(&views, nodes, started).map(|()| views)) {
        Ok(views) => {
            let not_serving = views.into_iter().map(|view| view.info).filter(|info| !info.ready);
            Convergence::Reached { not_serving: not_serving.map(|info| (info.name, info.state)).collect() }
        }
        Err(error) => {
            Convergence::Pending { reason: error.to_string(), details: explain(&error), streamed_bytes }
        }
    }
}

/// Fails with the first condition that does not hold yet.
fn compare(views: &[ReportedView], nodes: &[NodeListing], started: &[String]) -> anyhow::Result<()> {
    // A node whose join was rejected or aborted must not delay every later command.
    let view_of = |node: &NodeListing| {
        let view = views.iter().find(|view| view.info.name == node.name);
        view.filter(|view| view.own_entry().is_some_and(is_member) || started.contains(&node.name))
    };

    for node in nodes {
        ensure!(node.state != LocalNodeState::Stopping, "waiting for {} to stop", node.name);
        view_of(node).map_or(Ok(()), ReportedView::ensure_ready)?;
    }

    for node in nodes {
        let Some(view) = view_of(node) else { continue };
        for peer in nodes {
            if peer.state == LocalNodeState::Stopped || peer.group != node.group {
                view.ensure_sees_down(&peer.name)?;
            } else if let Some(peer) = view_of(peer) {
                view.ensure_sees_up(&peer.info)?;
            }
        }
    }
    Ok(())
}

fn is_member(node: &NodeStatusEntry) -> bool {
    matches!(node.state.as_str(), "normal" | "leaving")
}

/// A node's report on itself and on the cluster.
struct ReportedView {
    info: InfoResponse,
    status: StatusResponse,
}

impl ReportedView {
    /// Queries a node's admin port, for which the environment may have enabled a token or TLS.
    async fn query(node: &NodePlan) -> anyhow::Result<ReportedView> {
        let config = dunlin_server::config::load(&node.config_file())?;
        let tls = config.admin.tls.then(|| ClientTls::from_ca_file(&config.internode.ca)).transpose()?;
        let token_file = Some(config.admin.token_file).filter(|file| !file.as_os_str().is_empty());
        let address = NodeAddress::new(node.admin.ip().to_string(), node.admin.port());
        let mut admin =
            AdminClient::connect_with(&address, Some(ADMIN_TIMEOUT), tls, token_file, &ClusterPin::default())
                .await?;

        let info = admin.call(endpoint::Info, &()).await?.read()?;
        let status = admin.call(endpoint::Status, &()).await?.read()?;
        Ok(ReportedView { info, status })
    }

    fn entry(&self, host_id: &str) -> Option<&NodeStatusEntry> {
        self.status.nodes.iter().find(|node| node.host_id == host_id)
    }

    fn own_entry(&self) -> Option<&NodeStatusEntry> {
        self.entry(&self.info.host_id)
    }

    /// Checks that the topology changes are complete and the node serves clients, as far as either is possible.
    fn ensure_ready(&self) -> anyhow::Result<()> {
        let InfoResponse { name, ready, state, .. } = &self.info;
        let transition = &self.status.transition;
        // A node whose removal is blocked holds up the other changes, but is not listed in `waits_for`.
        let has_blocked_removal =
            transition.changes.iter().any(|change| change.blocked.is_some() && change.change == "remove");
        if transition.waits_for.is_empty() && !has_blocked_removal {
            if let Some(change) = transition.changes.iter().find(|change| change.blocked.is_none()) {
                anyhow::bail!("waiting while {}", change.describe());
            }
            ensure!(self.status.layout.active <= 1, "waiting for {name} to complete a topology change");
        }

        let can_serve = match self.own_entry().filter(|own| is_member(own)) {
            Some(own) if own.obstacle.as_deref() == Some(NotReadyReason::Draining.name()) => false,
            // After its start, a member needs the ring and the schema from a majority, or from a member that serves.
            // The wait until it serves as a lone node would delay the start of the next one.
            Some(_) => {
                let members = self.status.nodes.iter().filter(|node| is_member(node));
                let mut up = members.clone().filter(|node| node.up);
                up.clone().count() >= majority(members.count()) || up.any(|node| node.obstacle.is_none())
            }
            // A change that remains is blocked, or waits for a node that is down.
            None => transition.changes.is_empty(),
        };
        if can_serve && !ready {
            return Err(anyhow::anyhow!("{state}").context(format!("waiting for {name} to become ready")));
        }
        Ok(())
    }

    fn ensure_sees_up(&self, peer: &InfoResponse) -> anyhow::Result<()> {
        // After a quick restart, the peer's previous process may still count as up.
        let current = self.entry(&peer.host_id).filter(|seen| seen.up && seen.generation == peer.generation);
        let is_seen = current.is_some_and(|seen| !peer.ready || (is_member(seen) && seen.obstacle.is_none()));
        ensure!(is_seen, "waiting for {} to mark {} as up", self.info.name, peer.name);
        Ok(())
    }

    fn ensure_sees_down(&self, peer: &str) -> anyhow::Result<()> {
        let is_up = self.status.nodes.iter().any(|seen| seen.name == peer && seen.up);
        ensure!(!is_up, "waiting for {} to mark {peer} as down", self.info.name);
        Ok(())
    }
}
