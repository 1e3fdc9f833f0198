//! The `nodetool hints` subcommands.

use crate::args::{HintTargetArgs, HintsCommand};
use crate::render::CommandReport;
use crate::render::format::{age, grid, size};
use crate::session::NodeSession;
use anyhow::ensure;
use dunlin_admin::{HintAction, HintParams, HintStatusResponse, HintTarget, endpoint as api};
use dunlin_terminal::{errln, printable};
use dunlin_types::display::format_count;
use serde::Serialize;
use std::collections::BTreeMap;

/// Executes a `hints` subcommand. Returns the resulting hint list or, for `wait`, what became of the hints.
///
/// # Errors
///
/// Fails if a request fails, the target is unknown or the wait times out.
pub async fn run(node: &mut NodeSession, subcommand: &HintsCommand) -> anyhow::Result<CommandReport> {
    let (action, HintTargetArgs { target }) = match subcommand {
        HintsCommand::List => return Ok(CommandReport::new(node.admin.call(api::Hints, &()).await?, text)),
        HintsCommand::Wait(HintTargetArgs { target }) => {
            let outcome = wait(node, target.as_deref()).await?;
            return Ok(CommandReport::of(&outcome, &outcome.text()));
        }
        HintsCommand::Pause(args) => (HintAction::Pause, args),
        HintsCommand::Resume(args) => (HintAction::Resume, args),
        HintsCommand::Truncate(args) => (HintAction::Truncate, args),
    };
    let request = HintParams { action: Some(action), target: target.clone() };
    let reply = node.admin.call(api::ControlHints, &request).await?;

    let discarded = reply.read()?.counted_discarded;
    if discarded > 0 {
        errln!(
            "warning: discarded {}: an acknowledged write to a sloppy keyspace is lost if no other node has stored it",
            format_count(discarded, "counted hint")
        );
    }
    Ok(CommandReport::new(reply, text))
}

/// The outcome of the hints that left their queues during a wait.
#[derive(Default, Serialize)]
pub struct HintWaitOutcome {
    /// Sum of the other fields.
    waited_for: u64,
    delivered: u64,
    /// Hints that were reassigned to other nodes.
    moved: u64,
    dropped: u64,
}

impl HintWaitOutcome {
    /// Adds the hints that left a queue between two reports of it.
    fn add(&mut self, before: &HintTarget, after: &HintTarget) {
        let gone = after.gone_ever.saturating_sub(before.gone_ever);
        let delivered = after.delivered.saturating_sub(before.delivered);
        let moved = after.moved.saturating_sub(before.moved);

        self.waited_for += gone;
        self.delivered += delivered;
        self.moved += moved;
        // The queue's own count of dropped hints includes those that it never stored.
        self.dropped += gone.saturating_sub(delivered + moved);
    }

    fn text(&self) -> String {
        let &HintWaitOutcome { waited_for, delivered, moved, dropped } = self;
        if waited_for == 0 {
            return "0 hints waited for: none was pending; `nodetool hints list` shows what became of earlier ones\n".to_owned();
        }

        let hints = format_count(waited_for, "hint");
        let moved = if moved > 0 { format!(", {moved} moved to other nodes") } else { String::new() };
        let advice = if dropped > 0 { "; `nodetool hints list` shows why" } else { "" };
        format!("{hints} waited for: {delivered} delivered{moved}, {dropped} dropped{advice}\n")
    }
}

/// Waits until the currently stored hints are delivered or dropped, but not for hints added meanwhile.
pub async fn wait(node: &mut NodeSession, only: Option<&str>) -> anyhow::Result<HintWaitOutcome> {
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
    let mut outcome = HintWaitOutcome::default();
    // The hints for a data centre come first, because they become hints for those of its nodes that miss them.
    if !shared.is_empty() {
        wait_for_targets(node, now, |t| shared.iter().any(|one| one.host_id == t.host_id), &mut outcome)
            .await?;
        now = node.admin.poll(api::Hints, &()).await?.read()?;
    }
    wait_for_targets(node, now, is_only, &mut outcome).await?;
    Ok(outcome)
}

/// Waits until the hints that `now` lists for the selected targets are gone, and adds them to `outcome`.
async fn wait_for_targets(
    node: &mut NodeSession,
    mut now: HintStatusResponse,
    is_selected: impl Fn(&HintTarget) -> bool,
    outcome: &mut HintWaitOutcome,
) -> anyhow::Result<()> {
    let selected = now.targets.iter().filter(|t| is_selected(t));
    let first: BTreeMap<String, HintTarget> = selected.map(|t| (t.host_id.clone(), t.clone())).collect();
    let waited_for: u64 = first.values().map(|t| t.count).sum();
    loop {
        let reports = now.targets.iter().filter_map(|after| Some((first.get(&after.host_id)?, after)));
        let left: u64 =
            reports.clone().map(|(before, after)| before.kept_ever.saturating_sub(after.gone_ever)).sum();
        if left == 0 {
            for (before, after) in reports {
                outcome.add(before, after);
            }
            return Ok(());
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
    grid(COLUMNS, hints.targets.iter().map(row)) + &counted_note(&hints.targets) + paused
}

/// Returns a line with the counted hints of each target, or nothing if there are none.
fn counted_note(targets: &[HintTarget]) -> String {
    let counted = targets.iter().filter(|target| target.counted > 0);
    let parts: Vec<String> =
        counted.map(|target| format!("{} for {}", target.counted, printable(&target.target))).collect();
    if parts.is_empty() {
        return String::new();
    }
    format!("Counted hints, which acknowledged writes and never expire: {}.\n", parts.join(", "))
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
        time(target.eta_s),
        target.delivered.to_string(),
        target.moved.to_string(),
        if dropped.is_empty() { "-".to_owned() } else { dropped.join(" ") },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_tells_delivered_from_dropped_hints() {
        let report =
            |gone_ever, delivered, moved| HintTarget { gone_ever, delivered, moved, ..HintTarget::default() };
        let mut outcome = HintWaitOutcome::default();
        assert!(outcome.text().starts_with("0 hints waited for: none was pending"));

        outcome.add(&report(5, 4, 0), &report(8, 7, 0));
        assert_eq!(outcome.text(), "3 hints waited for: 3 delivered, 0 dropped\n");
        outcome.add(&report(0, 0, 0), &report(3, 0, 1));
        assert!(
            outcome.text().starts_with("6 hints waited for: 3 delivered, 1 moved to other nodes, 2 dropped;")
        );
    }

    #[test]
    fn note_lists_only_the_targets_with_counted_hints() {
        let target =
            |name: &str, counted| HintTarget { target: name.to_owned(), counted, ..HintTarget::default() };
        assert_eq!(counted_note(&[target("n2", 0)]), "");
        assert!(counted_note(&[target("n2", 0), target("n3", 5)]).ends_with("never expire: 5 for n3.\n"));
    }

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
            eta_s: Some(5),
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
