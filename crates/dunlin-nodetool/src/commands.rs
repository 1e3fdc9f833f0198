//! The endpoint that each subcommand calls, and the way in which its response is shown.

use crate::args::{ConfigCommand, HintsCommand, NodetoolCli, NodetoolCommand as Command};
use crate::render::{self, CommandReport as Report, names, placement, status, storage, traffic};
use crate::session::NodeSession;
use crate::{change, hints, indexes, selftest, tasks, wait};
use anyhow::{bail, ensure};
use dunlin_admin::client::AdminClient;
use dunlin_admin::endpoint as api;
use dunlin_admin::{
    ClearSnapshotParams, ClusterSnapshot, InfoResponse, LoggingLevel, RestoreParams, TaskParams, TopParams,
    VerifyResult,
};
use std::collections::BTreeMap;

/// Returns whether a subcommand may run on every node: it only reads, or is safe to repeat everywhere at once.
pub fn supports_all(command: &Command) -> bool {
    use Command::*;
    let shows_cluster =
        matches!(command, Status | Ring | Describecluster | Gossipinfo | Failuredetector | Layout);
    let shows_key = matches!(command, Explain(_) | Getendpoints(_) | Getsstables(_));
    let shows_node =
        matches!(command, Info | Ready | Netstats | Tpstats { reset: false } | Tasks { cancel: None });
    let shows_data = matches!(command, Compactionstats | Tablestats(_) | Tombstones(_) | Listsnapshots);
    let shows_traffic = matches!(
        command,
        Clientstats | Toppartitions { .. } | Proxyhistograms | Tablehistograms(_) | Paxosstats
    );
    let is_safe = matches!(
        command,
        Config { .. } | Setlogginglevel(_) | Hints { .. } | Listpendinghints | Flush(_) | Reloadcerts
    );
    shows_cluster || shows_key || shows_node || shows_data || shows_traffic || is_safe
}

/// Executes a subcommand on one node.
///
/// # Errors
///
/// Fails if a request or the operation fails.
pub async fn execute(cli: &NodetoolCli, mut node: NodeSession) -> anyhow::Result<Report> {
    let admin = &mut node.admin;
    Ok(match &cli.subcommand {
        Command::Status => Report::new(admin.call(api::Status, &()).await?, status::text),
        Command::Info => Report::labelled(admin.call(api::Info, &()).await?, names::INFO),
        Command::Ready => ready(admin).await?,
        Command::Version { all: true } => Report::new(admin.call(api::Version, &()).await?, status::versions),
        Command::Version { .. } => {
            Report::new(admin.call(api::Version, &()).await?, |node| node.version.clone() + "\n")
        }
        Command::Ring => Report::new(admin.call(api::Ring, &()).await?, placement::ring),
        Command::Describecluster => {
            Report::labelled(admin.call(api::DescribeCluster, &()).await?, names::CLUSTER)
        }
        Command::Gossipinfo => Report::fields(admin.call(api::Gossip, &()).await?),
        Command::Failuredetector => {
            Report::new(admin.call(api::FailureDetector, &()).await?, status::reachability)
        }
        Command::Layout => Report::fields(admin.call(api::Layouts, &()).await?),
        Command::Plan { subcommand } => {
            Report::new(admin.call(api::Plan, &change::plan(subcommand.as_ref())).await?, placement::plan)
        }
        Command::Explain(key) => Report::new(admin.call(api::Explain, key).await?, placement::explain),
        Command::Getendpoints(key) => {
            Report::new(admin.call(api::Replicas, key).await?, placement::endpoints)
        }
        Command::Getsstables(key) => Report::new(admin.call(api::Sstables, key).await?, placement::sstables),
        Command::Netstats => Report::labelled(admin.call(api::NetStats, &()).await?, names::NETWORK),
        Command::Tpstats { reset: false } => {
            Report::labelled(admin.call(api::TpStats, &()).await?, names::TASKS)
        }
        Command::Tpstats { .. } => Report::labelled(admin.call(api::ResetTpStats, &()).await?, names::TASKS),
        Command::Compactionstats => {
            Report::labelled(admin.call(api::CompactionStats, &()).await?, names::COMPACTIONS)
        }
        Command::Tablestats(scope) => {
            Report::labelled(admin.call(api::TableStats, scope).await?, names::TABLES)
        }
        Command::Tombstones(scope) => Report::fields(admin.call(api::Tombstones, scope).await?),
        Command::Clientstats => Report::new(admin.call(api::ClientStats, &()).await?, traffic::clients),
        Command::Toppartitions { scope, top } => {
            let request = TopParams { scope: scope.clone(), top: Some(*top) };
            Report::new(admin.call(api::HotPartitions, &request).await?, traffic::partitions)
        }
        Command::Proxyhistograms => Report::new(admin.call(api::ProxyLatencies, &()).await?, traffic::proxy),
        Command::Tablehistograms(table) => {
            Report::new(admin.call(api::TableLatencies, table).await?, traffic::table)
        }
        Command::Paxosstats => {
            Report::new(admin.call(api::PaxosStats, &TopParams::default()).await?, traffic::paxos)
        }
        Command::Listsnapshots => Report::new(admin.call(api::Snapshots, &()).await?, storage::snapshots),
        Command::Tasks { cancel: None } => Report::new(admin.call(api::Tasks, &()).await?, tasks::list),
        _ => operate(cli, &mut node).await?,
    })
}

/// Executes a subcommand that may change something, or that waits.
async fn operate(cli: &NodetoolCli, node: &mut NodeSession) -> anyhow::Result<Report> {
    Ok(match &cli.subcommand {
        Command::Config { subcommand } => config(&mut node.admin, subcommand.as_ref()).await?,
        Command::Setlogginglevel(level) => {
            let set = node.admin.call(api::SetLoggingLevel, level).await?;
            Report::new(set, |LoggingLevel { level, was }| format!("log.level is now {level} (was {was})\n"))
        }
        Command::Disablelogins => Report::fields(node.admin.call(api::DisableLogins, &()).await?),
        Command::Reloadcerts => Report::fields(node.admin.call(api::ReloadCerts, &()).await?),
        Command::Hints { subcommand: Some(subcommand) } => hints::run(node, subcommand).await?,
        Command::Hints { .. } | Command::Listpendinghints => hints::run(node, &HintsCommand::List).await?,
        Command::Flush(scope) => Report::fields(node.run(api::Flush, scope).await?),
        Command::Compact(scope) => Report::fields(tasks::run(node, api::Compact, scope).await?),
        Command::Cleanup(scope) => Report::fields(tasks::run(node, api::Cleanup, scope).await?),
        Command::Verify(scope) => {
            Report::checked(tasks::run(node, api::Verify, scope).await?, storage::verified, check_intact)
        }
        Command::Scrub { scope, .. } => {
            Report::new(tasks::run(node, api::Scrub, scope).await?, storage::scrubbed)
        }
        Command::Repair(args) => tasks::repair(node, args).await?,
        Command::Tasks { cancel: Some(id) } => {
            let cancelled = node.admin.call(api::Cancel, &TaskParams { id: *id }).await?;
            Report::new(cancelled, |_| format!("task {id} will stop after its current step\n"))
        }
        Command::Snapshot { request, cluster: true } => {
            let taken = node.run(api::SnapshotCluster, request).await?;
            Report::checked(taken, storage::cluster_snapshot, check_taken)
        }
        Command::Snapshot { request, .. } => {
            Report::new(node.run(api::Snapshot, request).await?, storage::taken)
        }
        Command::Clearsnapshot { name, .. } => {
            let request = ClearSnapshotParams { name: name.clone(), all: name.is_none() };
            Report::fields(node.run(api::ClearSnapshot, &request).await?)
        }
        Command::Restore { name, table, allow_missing_nodes, include_stale, merge, .. } => {
            let table = table.clone().unwrap_or_default();
            let request = RestoreParams {
                name: name.clone(),
                table,
                allow_missing_nodes: *allow_missing_nodes,
                include_stale: *include_stale,
                merge: *merge,
            };
            Report::fields(tasks::run(node, api::Restore, &request).await?)
        }
        Command::Indexes { wait } => indexes::run(cli, node, *wait).await?,
        Command::Selftest(args) => selftest::run(node, args).await?,
        Command::Drain => Report::fields(node.run(api::Drain, &()).await?),
        Command::Stopdaemon => wait::stop(node, &cli.address()?).await?,
        Command::Wait { goal: Some(goal) } => wait::run(node, *goal).await?,
        other => change::run(node, other).await?,
    })
}

async fn config(admin: &mut AdminClient, command: Option<&ConfigCommand>) -> anyhow::Result<Report> {
    let setting = match command {
        None => return Ok(Report::new(admin.call(api::AllSettings, &()).await?, render::toml)),
        Some(ConfigCommand::Get(key)) => admin.call(api::GetSetting, key).await?,
        Some(ConfigCommand::Set(change)) => admin.call(api::SetSetting, change).await?,
    };
    Ok(Report::new(setting, render::setting))
}

async fn ready(admin: &mut AdminClient) -> anyhow::Result<Report> {
    let InfoResponse { ready, state, .. } = admin.call(api::Info, &()).await?.read()?;
    if !ready {
        bail!("this node is not ready: {state}");
    }
    Ok(Report::of_fields(&BTreeMap::from([("ready", true)])))
}

fn check_intact(verified: &VerifyResult) -> anyhow::Result<()> {
    ensure!(
        verified.corrupt_locations == 0,
        "corruption found: run `nodetool scrub` on this node to restore the data from the other replicas"
    );
    Ok(())
}

fn check_taken(ClusterSnapshot { name, nodes }: &ClusterSnapshot) -> anyhow::Result<()> {
    ensure!(nodes.iter().all(|node| node.error.is_none()), "snapshot {name} was not taken on every node");
    Ok(())
}
