//! Repairs and other long tasks on a node: starts them, waits for them to finish, and shows their progress.

use crate::args::RepairArgs;
use crate::render::CommandReport;
use crate::render::format::{age, size, table};
use crate::session::NodeSession;
use anyhow::{bail, ensure};
use dunlin_admin::client::{AdminReply, AdminResult};
use dunlin_admin::endpoint::{self as api, TaskEndpoint};
use dunlin_admin::{
    CancelRepairParams, CancelResponse, RepairCounts, RepairParams, RepairStatus, TableScope, TaskList,
    TaskParams, TaskStatus,
};
use serde_json::json;
use std::fmt::Write as _;

/// Starts a task, shows its progress until it finishes, and returns its result.
///
/// # Errors
///
/// Fails if a request or the task fails, or the timeout expires.
pub async fn run<E: TaskEndpoint>(
    node: &mut NodeSession,
    endpoint: E,
    request: &E::Request,
) -> AdminResult<E::Result> {
    let mut now = node.admin.call(endpoint, request).await?.read()?;
    let kind = now.verb.clone();
    while now.running {
        let id = now.id;
        ensure!(
            node.pause(&line(&now), Some(now.share)).await,
            "{kind} did not finish within --timeout and is still running; `nodetool tasks --cancel {id}` cancels it"
        );
        now = node.admin.poll(api::Task, &TaskParams { id }).await?.read()?;
    }
    match now.error {
        Some(error) => bail!("{kind} failed: {error}"),
        None => Ok(AdminReply::new(now.result)),
    }
}

/// Runs or cancels a repair, showing its progress. Ctrl-C cancels the repair; after `--timeout` it keeps
/// running.
///
/// # Errors
///
/// Fails if a request or the repair fails, the timeout expires, or the user interrupts.
pub async fn repair(node: &mut NodeSession, args: &RepairArgs) -> anyhow::Result<CommandReport> {
    if args.cancel {
        let reply = node.admin.call(api::CancelRepairs, &CancelRepairParams { id: None }).await?;
        return Ok(CommandReport::new(reply, cancelled));
    }
    // Use one signal listener for the whole loop, so that a signal arriving during a request is not lost.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut reply = node.admin.call(api::StartRepair, &repair_params(args)).await?;
    loop {
        let RepairStatus { id, running, done, total, all, error, .. } = reply.read()?;
        if let Some(error) = error {
            bail!("the repair did not finish: {error}");
        }
        if !running {
            return Ok(CommandReport::new(reply, repaired));
        }
        let text = format!("repair: {done} of {total} exchanges, {} keys differed", all.records_differing);
        let is_in_time = tokio::select! {
            biased;
            _ = &mut interrupted => {
                node.admin.call(api::CancelRepairs, &CancelRepairParams { id: Some(id) }).await?;
                bail!("the repair was cancelled; ranges completed so far remain repaired");
            }
            is_in_time = node.pause(&text, Some(done as f64 / total.max(1) as f64)) => is_in_time,
        };
        ensure!(
            is_in_time,
            "the repair did not finish within --timeout and is still running; `nodetool repair --cancel` cancels it"
        );
        reply = node.admin.poll(api::Repair, &TaskParams { id }).await?;
    }
}

fn repair_params(args: &RepairArgs) -> RepairParams {
    let keyspace = args.keyspace.clone().or(args.only_keyspace.clone());
    let scope = TableScope { keyspace, table: args.table.clone().or(args.only_table.clone()) };
    RepairParams { scope, peer: args.peer.clone(), primary: args.primary, preview: args.preview }
}

/// Reports how many repairs were cancelled.
fn cancelled(CancelResponse { cancelled }: &CancelResponse) -> String {
    match *cancelled {
        0 => "no repair was running\n".to_owned(),
        n => format!(
            "{n} repair{} cancelled; ranges completed so far remain repaired\n",
            if n == 1 { "" } else { "s" }
        ),
    }
}

/// Renders one row per peer, followed by a summary.
fn repaired(repair: &RepairStatus) -> String {
    let mut out = String::new();
    if !repair.peers.is_empty() {
        let peers: Vec<_> = repair.peers.iter().map(|peer| json!(peer)).collect();
        let _ = writeln!(out, "{}\n", table(&peers, ""));
    }
    let RepairCounts { ranges, ranges_differing, ranges_stale: stale, records_differing: differing, .. } =
        repair.all;
    let _ = match (ranges, differing, repair.preview) {
        (0, ..) => writeln!(out, "nothing to compare: no other node has a replica of this data"),
        (_, 0, _) => writeln!(out, "{ranges} ranges compared, all equal"),
        (_, _, true) => writeln!(
            out,
            "{ranges} ranges compared, {differing} keys differ in {ranges_differing}; nothing was \
             transferred (--preview)"
        ),
        _ => writeln!(
            out,
            "{ranges} ranges compared, {differing} keys differed in {ranges_differing}: {} records sent, {} received, {}",
            repair.all.records_sent,
            repair.all.records_received,
            size(repair.all.bytes)
        ),
    };
    if stale > 0 {
        let _ = writeln!(
            out,
            "{stale} ranges were skipped: one of the two replicas lost data in them and must resynchronise \
             first"
        );
    }
    out
}

/// Renders one line for each task.
pub fn list(TaskList { tasks }: &TaskList) -> String {
    match tasks.is_empty() {
        true => "no tasks have been started since this node started\n".to_owned(),
        false => tasks.iter().map(|task| line(task) + "\n").collect(),
    }
}

/// Formats a task's id, kind and progress on one line.
pub fn line(TaskStatus { id, verb, running, table, share, eta_s, error, .. }: &TaskStatus) -> String {
    let state = match (running, error, eta_s) {
        (false, None, _) => "done".to_owned(),
        (false, Some(error), _) => format!("not finished: {error}"),
        (true, Some(_), _) => "being cancelled".to_owned(),
        (true, None, None) => "waiting".to_owned(),
        (true, None, Some(left)) => format!("{table} {:.0} %, {} left", share * 100.0, age(*left)),
    };
    format!("task {id}, {verb}: {}", state.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::RepairPeer;

    #[test]
    fn scope_can_be_positional_or_flags() {
        let text = |text: &str| Some(text.to_owned());
        let query = |args: &RepairArgs| dunlin_admin::params::url(api::StartRepair, &repair_params(args));
        assert_eq!(query(&RepairArgs::default()), "/api/v1/repair");
        let named =
            RepairArgs { keyspace: text("a b"), table: text("t"), primary: true, ..RepairArgs::default() };
        assert_eq!(query(&named), "/api/v1/repair?keyspace=a%20b&primary=true&table=t");
        let named =
            RepairArgs { only_table: text("t"), peer: text("n2"), preview: true, ..RepairArgs::default() };
        assert_eq!(query(&named), "/api/v1/repair?peer=n2&preview=true&table=t");
    }

    #[test]
    fn repair_shows_a_row_per_peer_and_a_summary() {
        let compared = RepairCounts {
            ranges: 85,
            ranges_differing: 2,
            records_differing: 3,
            records_sent: 1,
            records_received: 2,
            bytes: 2048,
            ..RepairCounts::default()
        };
        let peers = vec![RepairPeer { peer: "n2".to_owned(), counts: compared }];
        let shown = repaired(&RepairStatus { all: compared, peers, ..RepairStatus::default() });
        assert!(shown.contains("peer") && shown.contains("n2"), "{shown}");
        assert!(
            shown
                .ends_with("85 ranges compared, 3 keys differed in 2: 1 records sent, 2 received, 2.0 KiB\n"),
            "{shown}"
        );
        let of = |ranges| RepairStatus {
            all: RepairCounts { ranges, ..RepairCounts::default() },
            ..RepairStatus::default()
        };
        assert_eq!(repaired(&of(4)), "4 ranges compared, all equal\n");
        assert!(repaired(&of(0)).starts_with("nothing to compare"));
        assert_eq!(cancelled(&CancelResponse::default()), "no repair was running\n");
    }
}
