//! Messages for operators about counted hints: the members for which purging waits, and the commands that discard such
//! hints.

use dunlin_node::Node;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_peers::view::{TableView, View};
use dunlin_types::display::format_count;
use dunlin_types::{HostId, Micros};

/// Returns the warnings of `nodetool status`.
pub(super) fn warnings(node: &Node) -> Vec<String> {
    let view = node.view();
    let mut lines = Vec::new();
    for (host, report) in reports_of_members(node, &view) {
        if report.counted > 0
            && view.is_alive(host)
            && view.newest_layout().is_some_and(|newest| !newest.contains(host))
        {
            lines.push(format!("the decommission waits for {}", describe(&view, host, report)));
        }
    }

    let sloppy = view.tables().filter(|table| table.may_have_counted_hints());
    if let Some(table) = sloppy.min_by_key(|table| table.def.gc_grace_s) {
        let members = awaited_members(node, &view, table).into_iter();
        lines.extend(members.map(|(host, report)| {
            format!("purging of tombstones in sloppy keyspaces waits for {}", describe(&view, host, report))
        }));
    }
    lines
}

/// Returns the reasons of `nodetool tombstones` for keeping a table's tombstones beyond its grace period.
pub(super) fn purge_obstacles(node: &Node, view: &View, table: &TableView) -> Vec<String> {
    if !table.may_have_counted_hints() {
        let reason =
            "most members are down, so tombstones from after that are kept: the schema may have changed";
        return Vec::from_iter(view.is_in_minority().then(|| reason.to_owned()));
    }

    let members = awaited_members(node, view, table).into_iter();
    members.map(|(host, report)| format!("purging waits for {}", describe(view, host, report))).collect()
}

/// Returns the members that delay purging in a table which may have counted hints.
fn awaited_members(node: &Node, view: &View, table: &TableView) -> Vec<(HostId, HandoffReport)> {
    let bounds = &node.time.bounds;
    let due = table.def.grace_start(bounds.margin, node.time.marks().highest);
    let is_awaited = |(host, report): &(HostId, HandoffReport)| {
        // The report of a healthy member lags a little too.
        (report.counted > 0 || !view.is_alive(*host)) && report.handed_off.before(bounds.date_error) < due
    };
    reports_of_members(node, view).filter(is_awaited).collect()
}

/// Returns the last report of each member. That of a node which has left is discarded a few seconds after the view.
fn reports_of_members(node: &Node, view: &View) -> impl Iterator<Item = (HostId, HandoffReport)> {
    node.coordinator().core().node.handoff.all().into_iter().filter(|(host, _)| view.peers.contains_key(host))
}

fn describe(view: &View, host: HostId, report: HandoffReport) -> String {
    let name = view.name_of(host);
    if view.is_alive(host) {
        let hints = format_count(report.counted, "counted hint");
        format!("{name}, which holds acknowledged writes in {hints}: see `nodetool hints` there")
    } else {
        format!(
            "{name}, which is down and may hold acknowledged writes as hints: start, replace or remove it"
        )
    }
}

/// Returns the warning for the removal or replacement of a dead node, unless it cannot have counted hints.
pub(super) fn removal_warning(node: &Node, host: HostId, name: &str) -> Option<String> {
    let report = node.membership.gossiper().handoff_report(host);
    if report.is_none() && !node.view().tables().any(TableView::may_have_counted_hints) {
        return None;
    }

    // The node may have stored more after its last report.
    let known = report.map_or_else(String::new, |report| format!(" ({} at its last report)", report.counted));
    Some(format!(
        "the counted hints on {name}{known} are discarded with it: an acknowledged write to a sloppy keyspace is lost \
         if no other node has stored it"
    ))
}

/// Writes the age of the earliest time that a member has reported.
pub(super) fn samples(node: &Node, out: &mut SampleWriter<'_>) {
    let reports = node.coordinator().core().node.handoff.all();
    let earliest = reports.values().map(|report| report.handed_off).filter(|time| *time > Micros(0)).min();
    let lag_s = earliest.map_or(0, |time| node.time.marks().highest.0.saturating_sub(time.0) / 1_000_000);

    let help = "Age of the oldest counted hint that any member may have, by the reports received; sloppy keyspaces \
                purge no younger tombstone";
    out.gauge("hints_handoff_lag_seconds", help, lag_s);
}
