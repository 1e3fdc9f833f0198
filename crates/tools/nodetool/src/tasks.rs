//! Repairs and other long tasks on a node: starts them, waits for them to finish, and shows their progress.

use crate::args::{RepairArgs, joined};
use crate::render::CommandReport;
use crate::render::format::{age, size, table};
use crate::session::NodeSession;
use anyhow::{bail, ensure};
use dunlin_admin::endpoint::{self as api, TaskEndpoint};
use dunlin_admin::{
    CancelRepairParams, CancelResponse, RepairCounts, RepairParams, RepairStatus, TableScope, TaskList,
    TaskParams, TaskStatus,
};
use dunlin_admin_client::{AdminReply, AdminResult};
use dunlin_types::display::format_count;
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
        node.pause(&line(&now), Some(now.share)).await;
        let pending = format!(
            "{kind} did not finish within --timeout and is still running; `nodetool tasks --cancel {id}` cancels it"
        );
        now = node.poll_again(api::Task, &TaskParams { id }, &pending).await?.read()?;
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
        ensure!(reply.read()?.cancelled > 0, "no repair is running on this node");
        return Ok(CommandReport::new(reply, cancelled));
    }

    let mut request = repair_params(args);
    if args.in_local_dc {
        request.data_center = Some(node.admin.call(api::Info, &()).await?.read()?.data_center);
    }

    // Use one signal listener for the whole loop, so that a signal arriving during a request is not lost.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut reply = node.admin.call(api::StartRepair, &request).await?;
    loop {
        let RepairStatus { id, running, done, total, all, error, .. } = reply.read()?;
        if let Some(error) = error {
            bail!("the repair did not finish: {error}");
        }
        if !running {
            return Ok(CommandReport::checked(reply, repaired, |repair| check_compared(repair, &request)));
        }

        let text = format!("repair: {done} of {total} exchanges, {} keys differed", all.records_differing);
        tokio::select! {
            biased;
            _ = &mut interrupted => {
                node.admin.call(api::CancelRepairs, &CancelRepairParams { id: Some(id) }).await?;
                bail!("the repair was cancelled; ranges completed so far remain repaired");
            }
            () = node.pause(&text, Some(done as f64 / total.max(1) as f64)) => {}
        }

        let pending = "the repair did not finish within --timeout and is still running; `nodetool repair --cancel` \
                       cancels it";
        reply = node.poll_again(api::Repair, &TaskParams { id }, pending).await?;
    }
}

fn repair_params(args: &RepairArgs) -> RepairParams {
    let TableScope { keyspace, table } = args.task.scope.selection();
    RepairParams {
        scope: TableScope {
            keyspace: keyspace.or(args.only_keyspace.clone()),
            table: table.or(args.only_table.clone()),
        },
        peer: joined(&args.in_hosts),
        data_center: joined(&args.in_dc),
        primary: args.partitioner_range,
        preview: args.preview,
    }
}

/// Fails if a repair has skipped every range, or had none in common with the nodes that it was to repair against.
fn check_compared(repair: &RepairStatus, request: &RepairParams) -> anyhow::Result<()> {
    let RepairCounts { ranges, ranges_stale, .. } = repair.all;
    ensure!(ranges > 0 || (ranges_stale == 0 && request.peer.is_none()), "nothing was repaired");
    Ok(())
}

/// Reports how many repairs were cancelled.
fn cancelled(CancelResponse { cancelled }: &CancelResponse) -> String {
    format!("{} cancelled; ranges completed so far remain repaired\n", format_count(*cancelled, "repair"))
}

/// Renders one row per peer, followed by a summary.
fn repaired(repair: &RepairStatus) -> String {
    let mut out = String::new();
    if !repair.peers.is_empty() {
        let _ = writeln!(out, "{}\n", table(&repair.peers, ""));
    }

    let RepairCounts { ranges, ranges_differing, ranges_stale: stale, records_differing: differing, .. } =
        repair.all;
    let compared = format_count(ranges, "range") + " compared";
    let keys = format_count(differing, "key");
    let _ = match (ranges, differing, repair.preview) {
        (0, ..) => writeln!(out, "nothing to compare: no other node has a replica of this data"),
        (_, 0, _) => writeln!(out, "{compared}, all equal"),
        (_, _, true) => writeln!(
            out,
            "{compared}, {keys} differed in {ranges_differing}; nothing was transferred (--preview)"
        ),
        _ => writeln!(
            out,
            "{compared}, {keys} differed in {ranges_differing}: {} sent, {} received, {}",
            format_count(repair.all.records_sent, "record"),
            repair.all.records_received,
            size(repair.all.bytes)
        ),
    };

    if stale > 0 {
        out += &format_count(stale, "range");
        out += " skipped, in which one of the two replicas lost data and must resynchronise first\n";
    }
    out
}

/// Renders one line for each task.
pub fn list(TaskList { tasks }: &TaskList) -> String {
    if tasks.is_empty() {
        "no tasks have been started since this node started\n".to_owned()
    } else {
        tasks.iter().map(|task| line(task) + "\n").collect()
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
    use clap::{Args, FromArgMatches};
    use dunlin_admin::RepairPeer;

    #[test]
    fn scope_can_be_positional_or_flags() {
        let query = |line: &str| {
            let command = RepairArgs::augment_args(clap::Command::new("repair"));
            let args = RepairArgs::from_arg_matches(&command.get_matches_from(line.split(','))).unwrap();
            dunlin_admin::params::url(api::StartRepair, &repair_params(&args))
        };
        assert_eq!(query("repair"), "/api/v1/repair");
        assert_eq!(query("repair,a b,t,--pr"), "/api/v1/repair?keyspace=a%20b&primary=true&table=t");
        assert_eq!(
            query("repair,--table,t,--hosts,n2,--preview"),
            "/api/v1/repair?peer=n2&preview=true&table=t"
        );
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
            shown.ends_with("85 ranges compared, 3 keys differed in 2: 1 record sent, 2 received, 2.0 KiB\n"),
            "{shown}"
        );
        let of = |ranges| RepairStatus {
            all: RepairCounts { ranges, ..RepairCounts::default() },
            ..RepairStatus::default()
        };
        assert_eq!(repaired(&of(4)), "4 ranges compared, all equal\n");
        assert!(repaired(&of(0)).starts_with("nothing to compare"));
        let named = RepairParams { peer: Some("n1".to_owned()), ..RepairParams::default() };
        assert!(check_compared(&of(0), &RepairParams::default()).is_ok());
        assert!(check_compared(&of(0), &named).is_err() && check_compared(&of(4), &named).is_ok());
    }
}
