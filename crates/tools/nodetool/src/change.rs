//! Subcommands that start topology changes and wait for them to complete.

use crate::args::{ChangeArgs, NodetoolCommand, PlanCommand, WaitGoal};
use crate::hints;
use crate::render::{CommandReport, placement};
use crate::session::NodeSession;
use crate::wait::describe_progress;
use anyhow::{Context, bail};
use dunlin_admin::{
    ChangeParams, PlanParams, PlannedChange, StagedResponse, StatusResponse, endpoint as api,
};
use dunlin_admin_client::AdminReply;
use dunlin_terminal::{errln, printable};
use std::io::IsTerminal as _;

/// Executes a subcommand that changes cluster membership, or waits for such changes.
///
/// # Errors
///
/// Fails if the node rejects the change, a request fails, or the wait is interrupted, times out or ends with
/// the change aborted.
pub async fn run(node: &mut NodeSession, command: &NodetoolCommand) -> anyhow::Result<CommandReport> {
    let request = |host: Option<&String>, force: bool, args: &ChangeArgs| ChangeParams {
        host: host.cloned(),
        force,
        accept_data_loss: Some(args.keyspaces.join(",")),
    };
    let admin = &mut node.admin;

    match command {
        NodetoolCommand::Join(args) => {
            let staged = admin.call(api::Join, &request(None, false, args)).await?;
            follow_join(node, staged.read()?, args).await
        }
        NodetoolCommand::Replace { node: dead, change } => {
            let staged = admin.call(api::Replace, &request(Some(dead), false, change)).await?;
            print_warning(&staged.read()?);
            follow_join(node, staged.read()?, change).await
        }
        NodetoolCommand::Decommission { force, change } => {
            let staged = admin.call(api::Decommission, &request(None, *force, change)).await?;
            follow_leave(node, staged, change).await
        }
        NodetoolCommand::Removenode { host_id, .. } if host_id == "status" => {
            Ok(CommandReport::new(admin.call(api::Plan, &plan(None)).await?, placement::plan))
        }
        NodetoolCommand::Removenode { host_id, .. } if host_id == "force" => {
            bail!("a removal cannot be completed by force: `nodetool status` shows what it waits for")
        }
        NodetoolCommand::Removenode { host_id, force, change } => {
            let staged = admin.call(api::RemoveNode, &request(Some(host_id), *force, change)).await?;
            print_warning(&staged.read()?);
            follow_leave(node, staged, change).await
        }
        NodetoolCommand::Abort { host_id } => {
            let request = ChangeParams { host: Some(host_id.clone()), ..ChangeParams::default() };
            let aborted = admin.call(api::Abort, &request).await?;
            Ok(CommandReport::new(aborted, |change| format!("the change of {} was aborted\n", change.name)))
        }
        NodetoolCommand::Wait { .. } => {
            wait(node, None, "nodetool abort NODE").await?;
            Ok(CommandReport::done("no topology change is in progress"))
        }
        other => bail!("{} is not a membership subcommand", other.name()),
    }
}

/// Prints the warning of a change at once, while it can still be aborted.
fn print_warning(staged: &StagedResponse) {
    if let Some(warning) = &staged.warning {
        errln!("warning: {}", printable(warning));
    }
}

/// Waits until a node that has requested to join has joined: with `--wait`, or by default if standard output is a terminal.
async fn follow_join(
    node: &mut NodeSession,
    staged: StagedResponse,
    args: &ChangeArgs,
) -> anyhow::Result<CommandReport> {
    if args.wait || std::io::stdout().is_terminal() && !args.no_wait {
        return crate::wait::run(node, WaitGoal::Joined).await;
    }
    let nodes = node.admin.call(api::Status, &()).await?.read()?.nodes;
    if nodes.iter().any(|node| staged.host_id.as_ref() == Some(&node.host_id) && node.state == "normal") {
        return Ok(CommandReport::done(&format!("{} is already a member", staged.name)));
    }
    let advice = "`nodetool wait joined` returns once it has joined";
    Ok(CommandReport::done(&format!("{} has requested to join: {advice}", staged.name)))
}

/// Waits for a decommission or removal to complete, also in a script, whose next step may wipe a node. A decommissioned
/// node must also deliver its hints.
async fn follow_leave(
    node: &mut NodeSession,
    staged: AdminReply<StagedResponse>,
    args: &ChangeArgs,
) -> anyhow::Result<CommandReport> {
    if args.no_wait {
        return Ok(CommandReport::new(staged, removal_started));
    }
    let StagedResponse { name, host_id, .. } = staged.read()?;
    let host_id = host_id.unwrap_or_default();
    let status = wait(node, Some(&host_id), &format!("nodetool abort {name}")).await?;
    if status.nodes.iter().find(|node| node.host_id == host_id).is_some_and(|node| node.state != "left") {
        bail!("the change was aborted: {name} remains a member");
    }
    let mut done = format!("{name} has left the cluster");
    if node.admin.poll(api::Info, &()).await?.read()?.host_id == host_id {
        // First, because a replay stores hints.
        hints::wait_for_batches(node).await.context(done.clone())?;
        hints::wait(node, None).await.context(done.clone())?;
        done += ": its process can be stopped and its data directory removed";
    }
    Ok(CommandReport::done(&done))
}

/// Describes a decommission or removal that was started without waiting.
fn removal_started(StagedResponse { name, .. }: &StagedResponse) -> String {
    format!(
        "{name} is leaving the cluster: its data is first streamed to the new owners\n`nodetool status` \
         shows the progress, `nodetool wait` waits for completion, `nodetool abort {name}` cancels the \
         change\n"
    )
}

/// Waits for the topology change of one node, or for all changes if `host` is `None`. `abort` is the command
/// that error messages suggest for cancelling it.
async fn wait(node: &mut NodeSession, host: Option<&str>, abort: &str) -> anyhow::Result<StatusResponse> {
    // Use one signal listener for the whole loop, so that a signal arriving during a request is not lost.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut status = node.admin.poll(api::Status, &()).await?.read()?;
    loop {
        let changes = &status.transition.changes;
        let waits = match host {
            // Only the node's final state tells a completed change from an aborted one.
            Some(host) => {
                changes.iter().any(|change| change.host_id.as_deref() == Some(host))
                    || status.nodes.iter().any(|node| node.host_id == host && node.state == "leaving")
            }
            None => !changes.is_empty() || status.layout.active > 1,
        };
        if !waits {
            return Ok(status);
        }

        let (text, share) = describe_progress(&status.transition);
        let advice = format!("`nodetool wait` resumes waiting, `{abort}` cancels it");
        tokio::select! {
            biased;
            _ = &mut interrupted => bail!("interrupted; the change continues in the background: {advice}"),
            () = node.pause(&text, share) => {}
        }

        let pending =
            format!("the change did not complete within --timeout and continues in the background: {advice}");
        status = node.poll_again(api::Status, &(), &pending).await?.read()?;
    }
}

/// Returns the request for a `plan` subcommand.
pub fn plan(command: Option<&PlanCommand>) -> PlanParams {
    let of = |change, host: Option<&String>| PlanParams {
        change: Some(change),
        host: host.cloned(),
        ..PlanParams::default()
    };
    match command {
        None => PlanParams::default(),
        Some(PlanCommand::Join { nodes, data_center, rack, weight }) => PlanParams {
            nodes: Some((*nodes).into()),
            data_center: data_center.clone(),
            rack: rack.clone(),
            weight: *weight,
            ..of(PlannedChange::Join, None)
        },
        Some(PlanCommand::Decommission { node }) => of(PlannedChange::Decommission, node.as_ref()),
        Some(PlanCommand::Removenode { node }) => of(PlannedChange::RemoveNode, Some(node)),
        Some(PlanCommand::Replace { node }) => of(PlannedChange::Replace, Some(node)),
        Some(PlanCommand::Weight { node, weight }) => {
            PlanParams { weight: Some(*weight), ..of(PlannedChange::Weight, Some(node)) }
        }
        Some(PlanCommand::Replication { keyspace, replicas }) => PlanParams {
            keyspace: Some(keyspace.clone()),
            replication: Some(replicas.join(",")),
            ..of(PlannedChange::Replication, None)
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_path_encodes_the_change() {
        let text = str::to_owned;
        let plan_path = |command: Option<&PlanCommand>| dunlin_admin::params::url(api::Plan, &plan(command));
        assert_eq!(plan_path(None), "/api/v1/plan");
        assert_eq!(
            plan_path(Some(&PlanCommand::Decommission { node: None })),
            "/api/v1/plan?change=decommission"
        );
        let subcommand =
            PlanCommand::Replication { keyspace: text("a b"), replicas: vec![text("dc1=3"), text("dc2=2")] };
        assert_eq!(
            plan_path(Some(&subcommand)),
            "/api/v1/plan?change=replication&keyspace=a%20b&replication=dc1%3D3%2Cdc2%3D2"
        );
    }
}
