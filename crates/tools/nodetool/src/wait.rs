//! `nodetool wait`, which waits for a node to reach a state, and `nodetool stopdaemon`, which waits for it to
//! exit.

#![allow(clippy::disallowed_methods, reason = "command-line tools run on tokio, never in the simulator")]

use crate::args::WaitGoal;
use crate::render::CommandReport;
use crate::render::format::{age, size};
use crate::session::NodeSession;
use anyhow::ensure;
use dunlin_admin::{InfoResponse, StatusResponse, StreamingStatus, Transition, endpoint as api};
use dunlin_admin_client::NodeAddress;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for a TCP connection attempt to be accepted or rejected.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

async fn listens(address: &NodeAddress) -> bool {
    matches!(timeout(CONNECT_WITHIN, TcpStream::connect(address.to_string())).await, Ok(Ok(_)))
}

/// Polls the node until it reaches `goal`.
///
/// # Errors
///
/// Fails if a request fails or the timeout expires.
pub async fn run(node: &mut NodeSession, goal: WaitGoal) -> anyhow::Result<CommandReport> {
    let mut info = node.admin.poll(api::Info, &()).await?.read()?;
    let mut status = node.admin.poll(api::Status, &()).await?.read()?;
    loop {
        let Some(missing) = missing(goal, &info, &status) else {
            let done = match goal {
                WaitGoal::Ready => "serves clients",
                WaitGoal::Joined => "is a member and has its share of the data",
                WaitGoal::Synced => "has all of its data, and no topology change is in progress",
            };
            return Ok(CommandReport::done(&format!("{} {done}", info.name)));
        };
        let (text, share) = if status.transition.changes.is_empty() {
            (missing.clone(), None)
        } else {
            describe_progress(&status.transition)
        };
        node.pause(&text, share).await;
        let pending = format!("--timeout expired: {missing}");
        info = node.poll_again(api::Info, &(), &pending).await?.read()?;
        status = node.poll_again(api::Status, &(), &pending).await?.read()?;
    }
}

/// Describes why the node has not reached `goal` yet, or returns `None` if it has.
fn missing(goal: WaitGoal, info: &InfoResponse, status: &StatusResponse) -> Option<String> {
    let InfoResponse { name, host_id, ready, state, tables_incomplete, .. } = info;
    let changes = &status.transition.changes;
    let mine = |host: &Option<String>| host.as_deref() == Some(host_id);
    let now = status.nodes.iter().find(|node| node.host_id == *host_id).map_or("unknown", |node| &node.state);
    match goal {
        WaitGoal::Ready => (!ready).then(|| format!("{name} is not ready: {state}")),
        WaitGoal::Joined if now != "normal" && !ready => Some(format!("{name} is not a member yet: {state}")),
        WaitGoal::Joined => (now != "normal" || changes.iter().any(|change| mine(&change.host_id)))
            .then(|| format!("{name} has not finished joining: {now}")),
        WaitGoal::Synced if !changes.is_empty() || status.layout.active > 1 => {
            Some("a topology change is in progress".to_owned())
        }
        WaitGoal::Synced => (*tables_incomplete > 0).then(|| {
            format!(
                "{name} is resynchronising lost data of {tables_incomplete} tables from the other replicas"
            )
        }),
    }
}

/// Describes a topology change on one line, and returns the fraction completed. Each range counts twice: once
/// when streamed, and once when repaired against the other owners.
pub fn describe_progress(transition: &Transition) -> (String, Option<f64>) {
    let Transition { changes, waits_for, obstacles, copying } = transition;
    let mut text = match changes.as_slice() {
        [] => "the remaining nodes are applying the change".to_owned(),
        [change] => change.describe(),
        [first, rest @ ..] => format!("{} and {} more", first.describe(), rest.len()),
    };
    if let Some(reason) = changes.iter().find_map(|change| change.blocked.as_ref()) {
        text += &format!("; blocked, because {reason}");
    }
    for (name, obstacle) in obstacles {
        text += &format!("; waiting for {name}, {obstacle}");
    }
    let down: Vec<&str> =
        waits_for.iter().filter(|name| !obstacles.contains_key(*name)).map(String::as_str).collect();
    if !down.is_empty() {
        text += &format!("; waiting for {}, which must be brought back or removed", down.join(", "));
    }

    let sum = |of: fn(&StreamingStatus) -> u64| copying.iter().map(of).sum::<u64>();
    let (ranges, copied, done) = (sum(|c| c.ranges), sum(|c| c.ranges_copied), sum(|c| c.ranges_done));
    if ranges == 0 {
        return (text, None);
    }

    let (bytes, rate) = (size(sum(|c| c.bytes)), size(sum(|c| c.rate_bytes)));
    text += &format!(": {copied} of {ranges} ranges, {bytes} at {rate}/s");
    if let Some(eta_s) = copying.iter().filter_map(|c| c.eta_s).max().filter(|eta_s| *eta_s > 0) {
        text += &format!(", {} left", age(eta_s));
    }
    (text, Some((copied + done) as f64 / (2 * ranges) as f64))
}

/// Stops the node and waits until its admin port closes, just before the process exits.
///
/// # Errors
///
/// Fails if the request fails or the node does not stop within the timeout.
pub async fn stop(node: &mut NodeSession, address: &NodeAddress) -> anyhow::Result<CommandReport> {
    node.admin.call(api::Stop, &()).await?;
    while listens(address).await {
        let is_in_time = !node.admin.is_past_deadline();
        ensure!(is_in_time, "the node at {address} did not stop within --timeout and is still shutting down");
        node.pause(&format!("the node at {address} is stopping"), None).await;
    }
    Ok(CommandReport::done(&format!("the node at {address} has stopped")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::{NodeStatusEntry, TopologyChange};

    #[test]
    fn a_goal_is_reached_when_nothing_is_missing() {
        let id = || "0f".to_owned();
        let mut info = InfoResponse {
            name: "n1".into(),
            host_id: id(),
            state: "joining".into(),
            ..InfoResponse::default()
        };
        let node = |state: &str| NodeStatusEntry {
            host_id: id(),
            state: state.into(),
            ..NodeStatusEntry::default()
        };
        let change = TopologyChange { host_id: Some(id()), ..TopologyChange::default() };
        let mut status = StatusResponse {
            nodes: vec![node("joining")],
            transition: Transition { changes: vec![change], ..Transition::default() },
            ..StatusResponse::default()
        };
        for goal in [WaitGoal::Ready, WaitGoal::Joined, WaitGoal::Synced] {
            assert!(missing(goal, &info, &status).is_some(), "{goal:?}");
        }
        info.ready = true;
        status.nodes = vec![node("normal")];
        assert_eq!(missing(WaitGoal::Ready, &info, &status), None);
        assert!(missing(WaitGoal::Joined, &info, &status).is_some(), "the join is still in progress");
        status.transition = Transition::default();
        assert_eq!(missing(WaitGoal::Joined, &info, &status), None);
        info.tables_incomplete = 2;
        assert!(missing(WaitGoal::Synced, &info, &status).is_some_and(|why| why.contains("2 tables")));
        info.tables_incomplete = 0;
        assert_eq!(missing(WaitGoal::Synced, &info, &status), None);
    }

    #[test]
    fn progress_is_described_on_one_line() {
        let change = |name: &str, change: &str| TopologyChange {
            name: name.to_owned(),
            host_id: Some("0f".to_owned()),
            change: change.to_owned(),
            blocked: None,
        };
        let mut all = Transition { changes: vec![change("n4", "leave")], ..Transition::default() };
        assert_eq!(describe_progress(&all), ("n4 leaves".to_owned(), None));
        let copying = |ranges_copied, ranges_done| StreamingStatus {
            ranges: 100,
            ranges_copied,
            ranges_done,
            bytes: 1 << 20,
            rate_bytes: 1 << 19,
            eta_s: Some(75),
            ..StreamingStatus::default()
        };
        all.copying = vec![copying(60, 0), copying(100, 40)];
        let (text, share) = describe_progress(&all);
        assert_eq!(text, "n4 leaves: 160 of 200 ranges, 2.0 MiB at 1.0 MiB/s, 1 min 15 s left");
        assert_eq!(share, Some(0.5));
        all = Transition { waits_for: vec!["n2".to_owned()], ..all };
        all.changes.push(change("n5", "join"));
        assert!(
            describe_progress(&all).0.starts_with("n4 leaves and 1 more; waiting for n2, which"),
            "{}",
            describe_progress(&all).0
        );
    }
}
