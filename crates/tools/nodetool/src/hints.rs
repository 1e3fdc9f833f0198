//! The `nodetool hints` subcommands.

use crate::args::{HintTargetArgs, HintsCommand};
use crate::render::CommandReport;
use crate::render::format::{age, grid, size};
use crate::session::NodeSession;
use anyhow::ensure;
use dunlin_admin::{HintAction, HintParams, HintStatusResponse, HintTarget, endpoint as api};
use dunlin_terminal::printable;
use dunlin_types::display::format_count;
use std::collections::BTreeMap;

/// Executes a `hints` subcommand. Returns the resulting hint list or, for `wait`, the number of hints waited
/// for.
///
/// # Errors
///
/// Fails if a request fails, the target is unknown or the wait times out.
pub async fn run(node: &mut NodeSession, subcommand: &HintsCommand) -> anyhow::Result<CommandReport> {
    let (action, HintTargetArgs { target }) = match subcommand {
        HintsCommand::List => return Ok(CommandReport::new(node.admin.call(api::Hints, &()).await?, text)),
        HintsCommand::Wait(HintTargetArgs { target }) => {
            let count = wait(node, target.as_deref()).await?;
            let text = format!("{} waited for: all were delivered or dropped\n", format_count(count, "hint"));
            return Ok(CommandReport::of(&BTreeMap::from([("waited_for", count)]), &text));
        }
        HintsCommand::Pause(args) => (HintAction::Pause, args),
        HintsCommand::Resume(args) => (HintAction::Resume, args),
        HintsCommand::Truncate(args) => (HintAction::Truncate, args),
    };
    let request = HintParams { action: Some(action), target: target.clone() };
    Ok(CommandReport::new(node.admin.call(api::ControlHints, &request).await?, text))
}

/// Waits until the currently stored hints are delivered or dropped, ignoring hints added meanwhile. Returns their
/// number.
pub async fn wait(node: &mut NodeSession, only: Option<&str>) -> anyhow::Result<u64> {
    let mut now = node.admin.call(api::Hints, &()).await?.read()?;
    let is_only = |t: &HintTarget| only.is_none_or(|only| t.target == only || t.host_id == only);
    let mut shared: Vec<HintTarget> =
        now.targets.iter().filter(|t| t.count > 0 && t.data_center.is_some()).cloned().collect();
    // The list has only the nodes that have missed a write.
    let is_listed = now.targets.iter().any(is_only);
    if let Some(only) = only
        && !(is_listed && shared.is_empty())
    {
        let nodes = node.admin.call(api::Status, &()).await?.read()?.nodes;
        let member = nodes.iter().find(|node| node.name == only || node.host_id == only);
        ensure!(is_listed || member.is_some(), "no node has the name or host id {only:?}");
        shared.retain(|t| t.data_center.as_ref() == member.and_then(|node| node.data_center.as_ref()));
    }
    let mut waited_for = 0;
    // The hints for a data centre come first, because they become hints for those of its nodes that miss them.
    if !shared.is_empty() {
        waited_for =
            wait_for_targets(node, now, |t| shared.iter().any(|one| one.host_id == t.host_id)).await?;
        now = node.admin.poll(api::Hints, &()).await?.read()?;
    }
    Ok(waited_for + wait_for_targets(node, now, is_only).await?)
}

/// Waits until the hints that `now` lists for the selected targets are gone. Returns their number.
async fn wait_for_targets(
    node: &mut NodeSession,
    mut now: HintStatusResponse,
    is_selected: impl Fn(&HintTarget) -> bool,
) -> anyhow::Result<u64> {
    let waited_for: u64 = now.targets.iter().filter(|t| is_selected(t)).map(|t| t.count).sum();
    let goal: BTreeMap<String, u64> =
        now.targets.iter().filter(|t| is_selected(t)).map(|t| (t.host_id.clone(), t.kept_ever)).collect();
    loop {
        let left = |t: &HintTarget| goal.get(&t.host_id).map_or(0, |goal| goal.saturating_sub(t.gone_ever));
        let left: u64 = now.targets.iter().map(left).sum();
        if left == 0 {
            return Ok(waited_for);
        }
        let share = waited_for.saturating_sub(left) as f64 / waited_for.max(1) as f64;
        let pending = format!("{left} of {waited_for} hints are still pending");
        node.pause(&pending, Some(share)).await;
        let pending = format!("{pending}; see `nodetool hints list`");
        now = node.poll_again(api::Hints, &(), &pending).await?.read()?;
    }
}

/// Waits until a node that has left has replayed its logged batches, or passed them to another node.
pub async fn wait_for_batches(node: &mut NodeSession) -> anyhow::Result<()> {
    let mut batches = node.admin.poll(api::Hints, &()).await?.read()?.batches;
    while batches > 0 {
        let pending = format!("{batches} logged batches are still pending");
        node.pause(&pending, None).await;
        let pending = format!("{pending}; keep the node running until another is up");
        batches = node.poll_again(api::Hints, &(), &pending).await?.read()?.batches;
    }
    Ok(())
}

const COLUMNS: [&str; 10] =
    ["target", "state", "hints", "size", "oldest", "rate", "eta", "delivered", "moved", "dropped"];

/// Renders one row per node that hints are stored for, ending with the number of hints dropped for each
/// reason.
fn text(hints: &HintStatusResponse) -> String {
    let paused = if hints.paused {
        "Hint delivery is paused; run `nodetool hints resume` to resume it.\n"
    } else {
        ""
    };
    if hints.targets.is_empty() {
        return format!("{paused}No hints.\n");
    }
    grid(COLUMNS, hints.targets.iter().map(row)) + paused
}

fn row(target: &HintTarget) -> [String; 10] {
    let rate = target.rate_bytes.map_or("-".to_owned(), |rate| format!("{}/s", size(rate)));
    let time = |seconds: Option<u64>| seconds.filter(|_| target.count > 0).map_or("-".to_owned(), age);
    let rules = target.dropped_by_rule.iter().filter(|(_, count)| **count > 0);
    let dropped: Vec<String> = rules.map(|(rule, count)| format!("{}={count}", printable(rule))).collect();
    [
        printable(&target.target),
        printable(&target.state),
        target.count.to_string(),
        size(target.bytes),
        time(target.oldest_s),
        rate,
        time(Some(target.eta_s)),
        target.delivered.to_string(),
        target.moved.to_string(),
        if dropped.is_empty() { "-".to_owned() } else { dropped.join(" ") },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_one_line() {
        let dropped = [("window", 2), ("disk", 0), ("bytes", 1)];
        let target = HintTarget {
            target: "n2".to_owned(),
            state: "delivering".to_owned(),
            count: 3,
            bytes: 2048,
            oldest_s: Some(90),
            rate_bytes: Some(1 << 20),
            eta_s: 5,
            delivered: 7,
            dropped_by_rule: dropped.map(|(rule, count)| (rule.to_owned(), count)).into(),
            ..HintTarget::default()
        };
        let text = text(&HintStatusResponse { targets: vec![target], ..HintStatusResponse::default() });
        let fields: Vec<&str> = text.lines().nth(1).expect("a line").split_whitespace().collect();
        let line = fields.join(" ");
        for part in
            ["n2", "delivering", "3", "2.0 KiB", "1 min 30 s", "1.0 MiB/s", "5 s", "7", "bytes=1 window=2"]
        {
            assert!(line.contains(part), "{part:?} in {line:?}");
        }
        assert!(
            super::text(&HintStatusResponse { paused: true, ..HintStatusResponse::default() })
                .contains("paused")
        );
    }
}
