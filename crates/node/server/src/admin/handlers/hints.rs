//! The `hints` endpoint: shows and controls the hints that this node stores for other nodes.

use super::work::{self, age_s};
use crate::admin::AdminError;
use dunlin_admin::{HintAction, HintParams, HintStatusResponse, HintTarget};
use dunlin_node::Node;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_replication::hints::{HintStats, HintsDropped, QueueTarget};
use std::collections::BTreeSet;

/// Returns the hint statistics of each target node.
pub(super) fn show(node: &Node) -> HintStatusResponse {
    let targets = node.hints.stats().iter().map(|h| target(node, h)).collect();
    HintStatusResponse {
        total: node.hints.count(),
        batches: node.hints.batches.count(),
        paused: node.hints.is_paused(),
        targets,
        counted_discarded: 0,
    }
}

fn target(node: &Node, h: &HintStats) -> HintTarget {
    let view = node.view();
    let up = h.target.is_up(&view);
    let state = match (h.count, h.paused, h.rate_bytes, up) {
        (0, ..) => "empty",
        (_, true, ..) => "paused",
        (_, _, Some(_), _) => "delivering",
        (_, _, None, true) => "target is up",
        (_, _, None, false) => "target is down",
    };

    HintTarget {
        target: h.target.name(&view),
        host_id: h.target.to_string(),
        data_center: h.target.data_center(&view),
        state: state.to_owned(),
        count: h.count,
        counted: h.counted,
        bytes: h.bytes,
        oldest_s: h.oldest.map(|at| age_s(node, at)),
        rate_bytes: h.rate_bytes,
        eta_s: h.eta.map(|left| left.as_secs()),
        delivered: h.delivered,
        moved: h.moved,
        dropped: h.dropped.total(),
        dropped_by_rule: h
            .dropped
            .by_rule()
            .iter()
            .map(|(rule, count)| ((*rule).to_owned(), *count))
            .collect(),
        kept_ever: h.added,
        gone_ever: h.added - h.count,
    }
}

/// Returns the target with the given name or id. It need not have had hints.
fn target_named(node: &Node, name: &str) -> Result<QueueTarget, AdminError> {
    let view = node.view();
    let stored = node.hints.stats().into_iter().map(|h| h.target);
    let possible = view.peers.keys().filter_map(|host| QueueTarget::shared_by(&view, *host));
    let mut shared = stored.chain(possible).filter(|target| matches!(target, QueueTarget::Center { .. }));
    let found = shared.find(|target| target.name(&view) == name || target.to_string() == name);
    if let Some(target) = found {
        return Ok(target);
    }
    let host = work::host(node, name)?;
    let target = QueueTarget::Node(host);
    let is_known = node.membership.status().nodes().iter().any(|seen| seen.host == host);
    if is_known || node.hints.stats().iter().any(|h| h.target == target) {
        Ok(target)
    } else {
        Err(AdminError::BadRequest(format!("no node has the host id {name}")))
    }
}

/// Pauses, resumes or truncates hints, for all targets or for one.
pub(super) fn control(node: &Node, params: &HintParams) -> Result<HintStatusResponse, AdminError> {
    let only = params.target.as_deref().map(|name| target_named(node, name)).transpose()?;
    match params.action {
        Some(HintAction::Pause) => node.hints.set_paused(only, true),
        Some(HintAction::Resume) => node.hints.set_paused(only, false),
        Some(HintAction::Truncate) => {
            let counted_discarded = node.hints.truncate(only);
            if counted_discarded > 0 {
                tracing::warn!(counted_discarded, "an operator has discarded hints that acknowledged writes");
            }
            return Ok(HintStatusResponse { counted_discarded, ..show(node) });
        }
        Some(HintAction::Unknown(_)) | None => {
            return Err(AdminError::BadRequest("parameter do= must be pause, resume or truncate".to_owned()));
        }
    }
    Ok(show(node))
}

/// Writes the metrics of hints and of the batch log. Every peer gets its series, even if it never missed a write.
pub(super) fn samples(node: &Node, out: &mut SampleWriter<'_>) {
    let view = node.view();
    let stats = node.hints.stats();
    let peers = view.peers.keys().copied().filter(|host| *host != node.host());
    let targets: BTreeSet<QueueTarget> =
        peers.map(QueueTarget::Node).chain(stats.iter().map(|h| h.target)).collect();

    for target in targets {
        let h = stats.iter().find(|h| h.target == target);
        let of = |value: fn(&HintStats) -> u64| h.map_or(0, value);
        let mut out = out.with("target", target.name(&view));
        out.gauge("hints", "Pending hints for a node that missed writes", of(|h| h.count));
        let help = "Pending hints that acknowledged a write in a sloppy keyspace, and never expire";
        out.gauge("hints_counted", help, of(|h| h.counted));
        out.gauge("hints_bytes", "Size of the pending hints", of(|h| h.bytes));
        let oldest = h.and_then(|h| h.oldest).map_or(0, |at| age_s(node, at));
        out.gauge("hints_oldest_seconds", "Age of the oldest hint", oldest);
        out.counter("hints_delivered", "Hints delivered", of(|h| h.delivered));
        let help = "Hints reassigned to another node when their target left";
        out.counter("hints_moved", help, of(|h| h.moved));
    }

    for (index, (rule, _)) in HintsDropped::default().by_rule().into_iter().enumerate() {
        let help = "Hints not stored or not delivered, over all targets, by the rule that dropped them";
        let count: u64 = stats.iter().map(|h| h.dropped.by_rule()[index].1).sum();
        out.with("rule", rule).counter("hints_dropped", help, count);
    }
    lag_samples(node, out);
    super::counted_hints::samples(node, out);

    let log = &node.hints.batches;
    out.gauge("batchlog_batches", "Logged batches that may not have reached their replicas", log.count());
    out.gauge("batchlog_bytes", "Size of the logged batches", log.bytes());
    let help = "Batches that this node logged as their coordinator";
    out.counter("batchlog_coordinated", help, &log.stats.coordinated);
    let help = "Logged batches that were too old to be replayed in full";
    out.counter("batchlog_expired", help, &log.stats.expired);
    out.counter("batchlog_replayed", "Logged batches that this node replayed", &log.stats.replayed);
}

/// Writes how far each data centre is behind the writes that this node has coordinated.
fn lag_samples(node: &Node, out: &mut SampleWriter<'_>) {
    let view = node.view();
    let centers: BTreeSet<&str> = view.peers.values().map(|peer| peer.data_center.as_str()).collect();
    for center in centers {
        let oldest = node.hints.oldest_for_center(&view, center);
        let help = "Age of the oldest write that another data centre has missed; 0 for this node's own";
        out.with("data_center", center).gauge(
            "datacenter_lag_seconds",
            help,
            oldest.map_or(0, |at| age_s(node, at)),
        );
    }
}
