//! The `nodetool hints` subcommands.

use crate::args::HintsCommand;
use crate::poll;
use anyhow::{bail, ensure};
use dunlin_admin::client::{self, AdminClient};
use dunlin_admin::{HintStatusResponse, HintTarget, StatusResponse};
use dunlin_terminal::ProgressReporter;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Result of `nodetool hints wait`.
#[derive(Serialize, Deserialize)]
pub struct HintsWaitResult {
    /// Number of hints that were pending when the wait started, all since delivered or dropped.
    pub waited_for: u64,
}

/// Executes a `hints` subcommand. Returns the resulting hint list or, for `wait`, the number of hints waited
/// for.
///
/// # Errors
///
/// Fails if a request fails, the target is unknown or the wait times out.
pub async fn run(
    admin: &mut AdminClient,
    subcommand: &HintsCommand,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let (what, target) = match subcommand {
        HintsCommand::List => return admin.get("/api/v1/hints").await,
        HintsCommand::Wait { target } => return wait(admin, target.as_deref(), progress).await,
        HintsCommand::Pause { target } => ("pause", target),
        HintsCommand::Resume { target } => ("resume", target),
        HintsCommand::Truncate { target } => ("truncate", target),
    };
    let target = target.as_ref().map(|t| format!("&target={}", client::escape(t))).unwrap_or_default();
    admin.post(&format!("/api/v1/hints?do={what}{target}")).await
}

/// Waits until the currently stored hints are delivered or dropped, ignoring hints added meanwhile.
async fn wait(
    admin: &mut AdminClient,
    only: Option<&str>,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let mut now: HintStatusResponse = client::read(&admin.get("/api/v1/hints").await?)?;
    let wanted = |t: &&HintTarget| only.is_none_or(|only| t.target == only || t.host_id == only);
    // The list has only the nodes that have missed a write.
    if let Some(only) = only
        && !now.targets.iter().any(|t| wanted(&t))
    {
        let StatusResponse { nodes, .. } = client::read(&admin.get("/api/v1/status").await?)?;
        let is_known = nodes.iter().any(|node| node.name == only || node.host_id == only);
        ensure!(is_known, "no node has the name or host id {only:?}");
    }
    let waited_for: u64 = now.targets.iter().filter(wanted).map(|t| t.count).sum();
    let goal: BTreeMap<String, u64> =
        now.targets.iter().filter(wanted).map(|t| (t.host_id.clone(), t.kept_ever)).collect();
    loop {
        let left = |t: &HintTarget| goal.get(&t.host_id).map_or(0, |goal| goal.saturating_sub(t.gone_ever));
        let left: u64 = now.targets.iter().map(left).sum();
        if left == 0 {
            return Ok(json!(HintsWaitResult { waited_for }));
        }
        let share = waited_for.saturating_sub(left) as f64 / waited_for.max(1) as f64;
        progress.show(&format!("{left} of {waited_for} hints are still pending"), Some(share));
        poll::sleep().await;
        if admin.is_past_deadline() {
            bail!("{left} of {waited_for} hints are still pending; see `nodetool hints list`");
        }
        now = client::read(&admin.poll("/api/v1/hints").await?)?;
    }
}

/// Waits until a node that has left has replayed its logged batches, or passed them to another node.
pub(crate) async fn wait_for_batches(
    admin: &mut AdminClient,
    progress: &mut ProgressReporter,
) -> anyhow::Result<()> {
    loop {
        let HintStatusResponse { batches, .. } = client::read(&admin.poll("/api/v1/hints").await?)?;
        if batches == 0 {
            return Ok(());
        }
        progress.show(&format!("{batches} logged batches are still pending"), None);
        poll::sleep().await;
        if admin.is_past_deadline() {
            bail!("{batches} logged batches are still pending; keep the node running until another is up");
        }
    }
}
