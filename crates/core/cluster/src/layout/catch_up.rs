//! The tasks by which a member makes up for the topology changes that went on without it, and reports that.

use crate::membership::shared::MembershipCore;
use dunlin_peers::view::View;
use dunlin_repair::Repairer;
use dunlin_repair::streaming::handover::hand_over_missed;
use dunlin_ring::{MemberProgress, MissedRanges};
use std::sync::Arc;

/// Runs both tasks until the future is dropped.
pub(crate) async fn catch_up_loop(core: Arc<MembershipCore>, repairer: Arc<Repairer>) {
    futures::join!(report_marked_gains(&core, &repairer), hand_over(&core, &repairer));
}

/// Invariant L13: reports when the missed gains are saved as lost. They were marked before their view was published.
async fn report_marked_gains(core: &MembershipCore, repairer: &Repairer) {
    loop {
        let (_, epoch) =
            next_missed(core, |view| view.missed.gains.get(&view.me), |own| own.gains_marked).await;
        tracing::info!(
            "this node has gained ranges while it was absent: it resynchronises them before it serves them"
        );
        repairer.core().node.ranges.saved().await;
        core.update_state(|state| state.progress.gains_marked = epoch);
    }
}

/// Invariant L3: hands over the former ranges, whenever no change is in progress.
async fn hand_over(core: &MembershipCore, repairer: &Repairer) {
    fn due(view: &View) -> Option<&MissedRanges> {
        view.missed.handovers.get(&view.me).filter(|_| view.layouts.len() == 1)
    }

    loop {
        let (view, epoch) = next_missed(core, due, |own| own.handed_over).await;
        if hand_over_missed(repairer, &view).await {
            tracing::info!("handed over the ranges that this node has lost while it was absent");
            core.runtime.event("missed_handover_done", epoch, core.me().short());
            core.update_state(|state| state.progress.handed_over = epoch);
        }
    }
}

/// Waits for a view with `missed` ranges beyond the epoch that this node has `reported`, and with all their tables.
/// Returns it with the epoch of those ranges.
async fn next_missed(
    core: &MembershipCore,
    missed: fn(&View) -> Option<&MissedRanges>,
    reported: fn(&MemberProgress) -> u64,
) -> (Arc<View>, u64) {
    loop {
        // Views are published under this lock, so the view has the schema by which the node reports its epoch.
        let (view, own) = {
            let state = core.state.lock();
            (core.views.load(), state.progress)
        };
        match missed(&view).map(|missed| missed.epoch) {
            Some(epoch) if reported(&own) < epoch && epoch <= own.epoch => return (view, epoch),
            _ => drop(core.views.wait_until(|next| !std::ptr::eq(next, &*view)).await),
        }
    }
}
