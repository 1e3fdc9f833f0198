//! Subcommands that start topology changes and wait for them to complete.

use crate::args::{AcceptDataLoss, HintsCommand, NodetoolCommand, PlanCommand, WaitArgs, WaitGoal};
use crate::poll;
use crate::render::CompletionMessage;
use crate::wait::describe_progress;
use anyhow::{Context, bail};
use dunlin_admin::client::{self, AdminClient};
use dunlin_admin::{InfoResponse, StagedResponse, StatusResponse};
use dunlin_terminal::ProgressReporter;
use serde_json::{Value, json};
use std::io::IsTerminal as _;

/// Executes a subcommand that changes cluster membership.
///
/// # Errors
///
/// Fails if the node rejects the change, a request fails, or the wait is interrupted, times out or ends with
/// the change aborted.
pub async fn run(
    admin: &mut AdminClient,
    subcommand: &NodetoolCommand,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let path = |host: &str| format!("/api/v1/{}?host={}", subcommand.name(), client::escape(host));
    let accept =
        |loss: &AcceptDataLoss| format!("accept_data_loss={}", client::escape(&loss.keyspaces.join(",")));
    match subcommand {
        NodetoolCommand::Join { loss, wait_args } => {
            request_join(admin, &format!("/api/v1/join?{}", accept(loss)), wait_args, progress).await
        }
        NodetoolCommand::Replace { node, loss, wait_args } => {
            request_join(admin, &format!("{}&{}", path(node), accept(loss)), wait_args, progress).await
        }
        NodetoolCommand::Decommission { force, loss, wait_args } => {
            leave(admin, &format!("/api/v1/decommission?force={force}&{}", accept(loss)), wait_args, progress)
                .await
        }
        NodetoolCommand::Removenode { host_id, force, loss, wait_args } => {
            leave(admin, &format!("{}&force={force}&{}", path(host_id), accept(loss)), wait_args, progress)
                .await
        }
        NodetoolCommand::Abort { host_id } => admin.post(&path(host_id)).await,
        other => bail!("{} is not a membership subcommand", other.name()),
    }
}

/// Returns whether to wait for a change to complete: with `--wait`, or by default if standard output is a
/// terminal.
fn should_wait(wait_args: &WaitArgs) -> bool {
    wait_args.wait || std::io::stdout().is_terminal() && !wait_args.no_wait
}

/// Makes a new node request to join, and optionally waits until it has joined.
async fn request_join(
    admin: &mut AdminClient,
    path: &str,
    wait_args: &WaitArgs,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let StagedResponse { name, .. } = client::read(&admin.post(path).await?)?;
    match should_wait(wait_args) {
        true => crate::wait::run(admin, WaitGoal::Joined, progress).await,
        false => Ok(json!(CompletionMessage {
            done: format!("{name} has requested to join: `nodetool wait joined` returns once it has joined")
        })),
    }
}

/// Decommissions or removes a node, and optionally waits for completion. A decommissioned node must also
/// deliver its hints.
async fn leave(
    admin: &mut AdminClient,
    path: &str,
    wait_args: &WaitArgs,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let response = admin.post(path).await?;
    if !should_wait(wait_args) {
        return Ok(response);
    }
    let StagedResponse { name, host_id, .. } = client::read(&response)?;
    let host_id = host_id.unwrap_or_default();
    let status = wait(admin, Some(&host_id), &format!("nodetool abort {name}"), progress).await?;
    let node = status.nodes.iter().find(|node| node.host_id == host_id);
    if node.is_some_and(|node| node.state != "left") {
        bail!("the change was aborted: {name} remains a member");
    }
    let mut done = format!("{name} has left the cluster");
    if client::read::<InfoResponse>(&admin.poll("/api/v1/info").await?)?.host_id == host_id {
        // First, because a replay stores hints.
        crate::hints::wait_for_batches(admin, progress).await.context(done.clone())?;
        crate::hints::run(admin, &HintsCommand::Wait { target: None }, progress)
            .await
            .context(done.clone())?;
        done += ": its process can be stopped and its data directory removed";
    }
    Ok(json!(CompletionMessage { done }))
}

/// Waits until no topology change is staged or in progress.
///
/// # Errors
///
/// Fails if a request fails, the timeout expires or the wait is interrupted.
pub async fn wait_for_all(admin: &mut AdminClient, progress: &mut ProgressReporter) -> anyhow::Result<Value> {
    wait(admin, None, "nodetool abort NODE", progress).await?;
    Ok(json!(CompletionMessage { done: "no topology change is in progress".to_owned() }))
}

/// Waits for the topology change of one node, or for all changes if `host` is `None`. `abort` is the command
/// that error messages suggest for cancelling it.
async fn wait(
    admin: &mut AdminClient,
    host: Option<&str>,
    abort: &str,
    progress: &mut ProgressReporter,
) -> anyhow::Result<StatusResponse> {
    // Use one signal listener for the whole loop, so that a signal arriving during a request is not lost.
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        let status: StatusResponse = client::read(&admin.poll("/api/v1/status").await?)?;
        let changes = &status.transition.changes;
        let waits = match host {
            // An older server can still report the state of a change that it no longer lists.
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
        progress.show(&text, share);
        let advice = format!("`nodetool wait` resumes waiting, `{abort}` cancels it");
        tokio::select! {
            biased;
            _ = &mut interrupted => bail!("interrupted; the change continues in the background: {advice}"),
            () = poll::sleep() => {}
        }
        if admin.is_past_deadline() {
            bail!("the change did not complete within --timeout and continues in the background: {advice}");
        }
    }
}

/// Returns the admin API path and query for a `plan` subcommand.
pub fn plan_path(subcommand: Option<&PlanCommand>) -> String {
    let named = |name: &str, value: &str| format!("&{name}={}", client::escape(value));
    let optional =
        |name: &str, value: Option<&String>| value.map_or_else(String::new, |value| named(name, value));
    let change = match subcommand {
        None => return "/api/v1/plan".to_owned(),
        Some(PlanCommand::Decommission { node }) => {
            "decommission".to_owned() + &optional("host", node.as_ref())
        }
        Some(PlanCommand::Join { nodes, data_center, rack, weight }) => {
            let weight = optional("weight", weight.map(|weight| weight.to_string()).as_ref());
            format!(
                "join&nodes={nodes}{weight}{}{}",
                optional("data_center", data_center.as_ref()),
                optional("rack", rack.as_ref())
            )
        }
        Some(PlanCommand::Removenode { node }) => "removenode".to_owned() + &named("host", node),
        Some(PlanCommand::Replace { node }) => "replace".to_owned() + &named("host", node),
        Some(PlanCommand::Weight { node, weight }) => {
            format!("weight&weight={weight}{}", named("host", node))
        }
        Some(PlanCommand::Replication { keyspace, replicas }) => {
            let replicas = replicas.join(",");
            "replication".to_owned() + &named("keyspace", keyspace) + &named("replication", &replicas)
        }
    };
    format!("/api/v1/plan?change={change}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_path_encodes_the_change() {
        let text = str::to_owned;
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
