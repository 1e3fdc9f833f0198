//! The endpoint that each subcommand calls, and the way in which its response is shown.

use crate::args::{
    ConfigCommand, ControlCommand, HintsCommand, NodetoolCli, NodetoolCommand as Command, VnodesAction,
};
use crate::render::{self, CommandReport as Report, names, placement, status, storage, traffic};
use crate::session::NodeSession;
use crate::{change, controls, hints, indexes, selftest, tasks, wait};
use anyhow::{Context, anyhow, bail, ensure};
use dunlin_admin::endpoint as api;
use dunlin_admin::{
    CleanupResult, ClearSnapshotParams, ClusterSnapshot, InfoResponse, KeyspaceParams, LevelParams,
    LoggingLevel, RestoreParams, TableParams, TableScope, TaskParams, TopParams, VerifyResult,
};
use dunlin_admin_client::AdminClient;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns whether a subcommand may run on every node: it only reads, or is safe to repeat everywhere at once.
pub fn supports_all(command: &Command) -> bool {
    use Command::*;
    let shows_cluster = matches!(
        command,
        Status(_) | Ring(_) | Describering { .. } | Describecluster | Gossipinfo | Failuredetector | Layout
    );
    let shows_key = matches!(command, Explain(_) | Getendpoints(_) | Getsstables(_));
    let shows_node =
        matches!(command, Info | Ready | Netstats | Tpstats { reset: false } | Tasks { cancel: None });
    let shows_data = matches!(
        command,
        Compactionstats | Compactionhistory | Tablestats(_) | Tombstones(_) | Listsnapshots
    );
    let shows_traffic = matches!(
        command,
        Clientstats | Queries | Toppartitions { .. } | Proxyhistograms | Tablehistograms { .. } | Paxosstats
    );
    let is_safe = matches!(
        command,
        Config { .. } | Setlogginglevel { .. } | Hints { .. } | Listpendinghints | Flush(_) | Reloadssl
    ) || matches!(command, Control(control) if !matches!(control, ControlCommand::Disablebinary { .. }));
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
        Command::Status(of) => Report::new(admin.call(api::KeyspaceStatus, of).await?, status::text),
        Command::Info => Report::labelled(admin.call(api::Info, &()).await?, names::INFO),
        Command::Ready => ready(admin).await?,
        Command::Version { all: true } => Report::new(admin.call(api::Version, &()).await?, status::versions),
        Command::Version { .. } => {
            Report::new(admin.call(api::Version, &()).await?, |node| node.version.clone() + "\n")
        }
        Command::Ring(of) => Report::new(admin.call(api::Ring, of).await?, placement::ring),
        Command::Describering { keyspace } => {
            let of = KeyspaceParams { keyspace: Some(keyspace.clone()) };
            Report::new(admin.call(api::Ring, &of).await?, placement::token_ranges)
        }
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
        _ => statistics(cli, &mut node).await?,
    })
}

/// Executes a subcommand that shows statistics, or passes it on.
#[allow(clippy::disallowed_methods, reason = "command-line tools wait in real time")]
async fn statistics(cli: &NodetoolCli, node: &mut NodeSession) -> anyhow::Result<Report> {
    let admin = &mut node.admin;
    Ok(match &cli.subcommand {
        Command::Netstats => Report::labelled(admin.call(api::NetStats, &()).await?, names::NETWORK),
        Command::Tpstats { reset: false } => {
            Report::labelled(admin.call(api::TpStats, &()).await?, names::TASKS)
        }
        Command::Tpstats { .. } => Report::labelled(admin.call(api::ResetTpStats, &()).await?, names::TASKS),
        Command::Compactionstats => {
            Report::labelled(admin.call(api::CompactionStats, &()).await?, names::COMPACTIONS)
        }
        Command::Compactionhistory => {
            Report::new(admin.call(api::CompactionHistory, &()).await?, |all| storage::history(all))
        }
        Command::Tablestats(scope) => {
            Report::labelled(admin.call(api::TableStats, &scope.selection()).await?, names::TABLES)
        }
        Command::Tombstones(scope) => Report::fields(admin.call(api::Tombstones, &scope.selection()).await?),
        Command::Clientstats => Report::new(admin.call(api::ClientStats, &()).await?, traffic::clients),
        Command::Queries => Report::new(admin.call(api::Queries, &()).await?, traffic::queries),
        Command::Toppartitions { keyspace, table, duration, top } => {
            let scope = TableScope { keyspace: keyspace.clone(), table: table.clone() };
            let request = TopParams { scope, top: Some(*top) };
            if *duration > 0 {
                // Rejects an unknown table before the wait.
                admin.call(api::HotPartitions, &request).await?;
                tokio::time::sleep(Duration::from_millis(*duration)).await;
            }
            Report::new(admin.call(api::HotPartitions, &request).await?, traffic::partitions)
        }
        Command::Proxyhistograms => Report::new(admin.call(api::ProxyLatencies, &()).await?, traffic::proxy),
        Command::Tablehistograms { keyspace, table } => {
            let names = table.as_deref().map(|table| (keyspace.as_str(), table)).or(keyspace.split_once('.'));
            let (keyspace, table) = names.context("name a table, as KEYSPACE TABLE or KEYSPACE.TABLE")?;
            let table = TableParams { keyspace: keyspace.to_owned(), table: table.to_owned() };
            Report::new(admin.call(api::TableLatencies, &table).await?, traffic::table)
        }
        Command::Paxosstats => {
            Report::new(admin.call(api::PaxosStats, &TopParams::default()).await?, traffic::paxos)
        }
        Command::Listsnapshots => Report::new(admin.call(api::Snapshots, &()).await?, storage::snapshots),
        Command::Tasks { cancel: None } => Report::new(admin.call(api::Tasks, &()).await?, tasks::list),
        _ => operate(cli, node).await?,
    })
}

/// Executes a subcommand that may change something, or that waits.
async fn operate(cli: &NodetoolCli, node: &mut NodeSession) -> anyhow::Result<Report> {
    Ok(match &cli.subcommand {
        Command::Config { subcommand } => config(&mut node.admin, subcommand.as_ref()).await?,
        Command::Setlogginglevel { words } => {
            let level =
                LevelParams { logger: words.iter().rev().nth(1).cloned(), level: words.last().cloned() };
            let set = node.admin.call(api::SetLoggingLevel, &level).await?;
            Report::new(set, |LoggingLevel { level, was }| format!("log.level is now {level} (was {was})\n"))
        }
        Command::Disablelogins => Report::fields(node.admin.call(api::DisableLogins, &()).await?),
        Command::Control(command) => controls::run(node, command).await?,
        Command::Reloadssl => Report::fields(node.admin.call(api::ReloadCerts, &()).await?),
        Command::Hints { subcommand: Some(subcommand) } => hints::run(node, subcommand).await?,
        Command::Hints { .. } | Command::Listpendinghints => hints::run(node, &HintsCommand::List).await?,
        Command::Flush(scope) => Report::fields(node.run(api::Flush, &scope.selection()).await?),
        Command::Compact { task, .. } => {
            Report::fields(tasks::run(node, api::Compact, &task.scope.selection()).await?)
        }
        Command::Resethorizons => Report::fields(tasks::run(node, api::ResetHorizons, &()).await?),
        Command::Cleanup(task) => cleanup(node, &task.scope.selection()).await?,
        Command::Verify { scope, .. } => Report::checked(
            tasks::run(node, api::Verify, &scope.selection()).await?,
            storage::verified,
            check_intact,
        ),
        Command::Scrub { task, .. } => {
            Report::new(tasks::run(node, api::Scrub, &task.scope.selection()).await?, storage::scrubbed)
        }
        Command::Repair(args) => tasks::repair(node, args).await?,
        Command::Tasks { cancel: Some(id) } => {
            let cancelled = node.admin.call(api::Cancel, &TaskParams { id: *id }).await?;
            Report::new(cancelled, |_| format!("task {id} will stop after its current step\n"))
        }
        Command::Cancelquery(query) => {
            let cancelled = node.admin.call(api::CancelQuery, query).await?;
            Report::new(cancelled, |_| format!("statement {} is cancelled\n", query.id))
        }
        Command::Snapshot(args) if args.cluster => {
            let taken = node.run(api::SnapshotCluster, &args.snapshot_params()).await?;
            Report::checked(taken, storage::cluster_snapshot, check_taken)
        }
        Command::Snapshot(args) => {
            Report::new(node.run(api::Snapshot, &args.snapshot_params()).await?, storage::taken)
        }
        Command::Clearsnapshot { tag, names, .. } => clear_snapshot(node, tag.as_ref(), names).await?,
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
        Command::Selftest(args) => selftest::run(node, args, &cli.credentials).await?,
        Command::Drain => Report::fields(node.run(api::Drain, &()).await?),
        Command::Stopdaemon => wait::stop(node, &cli.address()?).await?,
        Command::Wait { goal: Some(goal) } => wait::run(node, *goal).await?,
        Command::Vnodes { action: VnodesAction::Double } => {
            Report::fields(node.admin.call(api::DoubleVnodes, &()).await?)
        }
        other => change::run(node, other).await?,
    })
}

async fn cleanup(node: &mut NodeSession, scope: &TableScope) -> anyhow::Result<Report> {
    let reply = tasks::run(node, api::Cleanup, scope).await?;
    let CleanupResult { tables_cleaned, ranges_kept_unconfirmed } = reply.read()?;
    let failure = ranges_kept_unconfirmed.filter(|_| tables_cleaned == 0).map(|ranges| {
        anyhow!(
            "{ranges} ranges were kept, because their owners have not confirmed them: see `nodetool status`"
        )
    });
    Ok(Report { failure, ..Report::fields(reply) })
}

/// Removes the snapshot `tag`, provided that it has only the keyspaces `names`; or the one in `names`; or all.
async fn clear_snapshot(
    node: &mut NodeSession,
    tag: Option<&String>,
    names: &[String],
) -> anyhow::Result<Report> {
    ensure!(tag.is_some() || names.len() <= 1, "name one snapshot, as in `clearsnapshot -t NAME`");
    if let Some(tag) = tag.filter(|_| !names.is_empty()) {
        let all = node.admin.call(api::Snapshots, &()).await?.read()?.snapshots;
        let mut tables =
            all.iter().filter(|snapshot| snapshot.name == *tag).flat_map(|snapshot| &snapshot.tables);
        if let Some(other) =
            tables.find(|table| !names.iter().any(|name| table.starts_with(&format!("{name}."))))
        {
            bail!("snapshot {tag} also has {other}, and can only be removed as a whole: omit the keyspaces");
        }
    }
    let name = tag.or(names.first()).cloned();
    let request = ClearSnapshotParams { all: name.is_none(), name };
    Ok(Report::fields(node.run(api::ClearSnapshot, &request).await?))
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
