//! Streaming of the token ranges that this node gains in a topology change.

use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use dunlin_gossip::key;
use dunlin_peers::bulk::Throughput;
use dunlin_peers::store::StoreError;
use dunlin_repair::Repairer;
use dunlin_repair::streaming::transfer::{
    FAILING_AFTER, TransferError, TransferProgress, are_gains_trusted, gains, sync_layout,
};
use dunlin_ring::{Layout, LayoutStamp, MemberProgress, Obstacle};
use dunlin_types::MonoTime;
use dunlin_types::runtime::timeout;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::str::FromStr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Delay before restarting a failed range transfer.
const RETRY: Duration = Duration::from_millis(500);
/// Interval at which a node that has streamed checks whether it counts for the quorums of the change.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which streaming progress is announced through gossip.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A node's streaming progress for the current topology change, as announced through gossip
/// ([`key::COPYING`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamProgress {
    /// Total number of ranges to stream, counted once per table.
    pub ranges: u64,
    /// Number of ranges received from at least one owner.
    pub copied: u64,
    /// Number of ranges received from enough previous owners that no acknowledged write can be missing.
    pub done: u64,
    /// Number of bytes received.
    pub bytes: u64,
    /// Estimated number of bytes still to receive; zero if there is no estimate yet.
    pub left: u64,
    /// Recent rate in bytes per second, or the average rate once streaming has finished.
    pub rate: u64,
}

impl StreamProgress {
    fn new(progress: &TransferProgress, throughput: &Throughput) -> StreamProgress {
        let TransferProgress { ranges, ranges_copied: copied, ranges_done: done, bytes_left: left, .. } =
            *progress;
        StreamProgress { ranges, copied, done, bytes: progress.outcome.bytes, left, rate: throughput.rate() }
    }

    /// Returns whether `progress` is to be announced, `age` after this one. The number of ranges is announced at once,
    /// because nothing more is reported while the sources compare their first ranges.
    fn is_outdated(self, progress: &TransferProgress, age: Duration) -> bool {
        age >= PROGRESS_INTERVAL || (self.ranges == 0 && progress.ranges > 0)
    }

    /// Returns the progress that follows this one after `took`, and adds the difference to `throughput`.
    fn next(
        self,
        progress: &TransferProgress,
        took: Duration,
        throughput: &mut Throughput,
    ) -> StreamProgress {
        throughput.record(progress.outcome.bytes.saturating_sub(self.bytes), took);
        StreamProgress::new(progress, throughput)
    }
}

impl fmt::Display for StreamProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StreamProgress { ranges, copied, done, bytes, left, rate } = self;
        write!(f, "{ranges} {copied} {done} {bytes} {left} {rate}")
    }
}

impl FromStr for StreamProgress {
    type Err = ();

    fn from_str(text: &str) -> Result<StreamProgress, ()> {
        let numbers: Vec<u64> = text.split(' ').map_while(|number| number.parse().ok()).collect();
        let [ranges, copied, done, bytes, left, rate] = numbers[..] else { return Err(()) };
        Ok(StreamProgress { ranges, copied, done, bytes, left, rate })
    }
}

/// Streams the token ranges that this node gains in a topology change, then reports that it has finished so
/// that the change can complete.
pub struct RangeStreamer {
    core: Arc<MembershipCore>,
    /// Performs the range transfers. Set after construction, because the repairer itself depends on the
    /// membership service.
    pub(crate) repairer: OnceLock<Arc<Repairer>>,
    progress: Mutex<Option<(MonoTime, TransferProgress)>>,
}

impl RangeStreamer {
    pub(crate) fn new(core: &Arc<MembershipCore>) -> Arc<RangeStreamer> {
        Arc::new(RangeStreamer {
            core: core.clone(),
            repairer: OnceLock::default(),
            progress: Mutex::default(),
        })
    }

    /// Returns the time at which streaming to this node started, and its progress; `None` if it is not streaming.
    pub fn sync_progress(&self) -> Option<(MonoTime, TransferProgress)> {
        self.progress.lock().clone()
    }

    /// Streams for `layout`, and then keeps this node's report up to date until the task is aborted.
    async fn sync(self: Arc<Self>, repairer: Arc<Repairer>, layout: Arc<Layout>) {
        let runtime = &self.core.runtime;
        tracing::info!(version = layout.version, "streaming data for the new ring layout");
        let (stream, watch) = (pin!(self.stream(&repairer, &layout)), pin!(self.report_unsaved(&repairer)));
        futures::future::select(stream, watch).await;
        *self.progress.lock() = None;

        // Invariant R16: purging waits only for the counted hints of members. A leaving node accepts no new ones.
        while !layout.contains(self.core.me()) && repairer.hints().counted() > 0 {
            runtime.sleep(RETRY).await;
        }
        if runtime.buggify("synced_late") {
            runtime.sleep(Duration::from_millis(700)).await;
        }

        // Invariant R3: a replica that has lost data, or may have been rolled back, does not count for the quorums.
        // The change waits for it as long as its resynchronisation advances.
        let mut advanced_at = runtime.mono();
        loop {
            let is_checked = self.core.state.lock().is_rollback_checked();
            let counts = is_checked && are_gains_trusted(repairer.core(), LayoutStamp::of(&layout));
            if counts || (is_checked && repairer.is_resyncing.load(Ordering::Relaxed)) {
                advanced_at = runtime.mono();
            }
            let is_failing = runtime.mono().since(advanced_at) >= FAILING_AFTER;
            self.report(if counts { layout.version } else { 0 }, is_failing.then_some(Obstacle::Failure));
            runtime.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Reports a failure while the state of the ranges cannot be saved, which the transfer waits for. Never returns.
    async fn report_unsaved(&self, repairer: &Repairer) {
        let runtime = &*self.core.runtime;
        loop {
            runtime.sleep(RETRY).await;
            if timeout(runtime, FAILING_AFTER, repairer.core().node.ranges.saved()).await.is_none() {
                self.report(0, Some(Obstacle::Failure));
            }
        }
    }

    /// Gossips the version of the layout for which this node has streamed, and what keeps it from doing so.
    fn report(&self, streamed: u64, obstacle: Option<Obstacle>) {
        let updated = |own| MemberProgress { streamed, obstacle, ..own };
        let own = self.core.state.lock().progress;
        if updated(own) == own {
            return;
        }
        if streamed > 0 {
            self.core.runtime.event("layout_synced", streamed, self.core.me().short());
        }
        self.core.update_state(|state| state.progress = updated(state.progress));
    }

    /// Streams the data for `layout`, and retries until that succeeds.
    async fn stream(&self, repairer: &Repairer, layout: &Layout) {
        let version = layout.version;
        let lost: BTreeSet<_> = layout.removed.iter().copied().collect();
        // Invariant L1: that schema has every table that may have writes under the old layout alone.
        self.core.views.wait_until(|_| self.core.state.lock().has_schema_of_epoch()).await;

        let mut obstacle = None;
        loop {
            let started = self.core.runtime.mono();
            let last_announced = Mutex::new((started, StreamProgress::default(), Throughput::default()));
            let progress = |p: &TransferProgress| {
                *self.progress.lock() = Some((started, p.clone()));
                // The obstacle of the last attempt counts until this one has received data.
                let earlier = obstacle.filter(|_| p.outcome.bytes == 0);
                self.report(0, earlier.or(p.is_failing.then_some(Obstacle::Failure)));
                let now = self.core.runtime.mono();
                let (at, last, mut throughput) = *last_announced.lock();
                if last.is_outdated(p, now.since(at)) {
                    let next = last.next(p, now.since(at), &mut throughput);
                    *last_announced.lock() = (now, next, throughput);
                    self.announce_progress(next);
                }
            };

            match sync_layout(repairer, LayoutStamp::of(layout), &lost, &progress).await {
                Ok(done) => {
                    let took = self.core.runtime.mono().since(started);
                    let whole = StreamProgress::default().next(&done, took, &mut Throughput::default());
                    self.announce_progress(whole);
                    // Invariants P7 and R14: the floors and horizons that came with the data must be durable.
                    repairer.core().node.ranges.saved().await;
                    tracing::info!(
                        version,
                        ranges = done.ranges,
                        bytes = done.outcome.bytes,
                        "finished streaming data for the new ring layout"
                    );
                    return;
                }
                // The next layout starts its own task.
                Err(TransferError::Superseded(_)) => {}
                Err(error) => {
                    tracing::warn!(version, %error, "streaming failed; retrying");
                    let gains = gains(&self.core.views.load(), LayoutStamp::of(layout));
                    let needs_space = gains.iter().any(|gain| !gain.owners.contains(&self.core.me()));
                    obstacle = Some(match error {
                        TransferError::Store(StoreError::DiskFull(_)) if needs_space => Obstacle::NoSpace,
                        _ => Obstacle::Failure,
                    });
                    self.report(0, obstacle);
                }
            }
            self.core.runtime.sleep(RETRY).await;
        }
    }

    /// Announces streaming progress through gossip. The value stays until the topology change completes, so
    /// that every node can compute the overall progress.
    fn announce_progress(&self, progress: StreamProgress) {
        self.core.update_state(|state| state.gossip.set(key::COPYING, progress.to_string()));
    }

    /// Implements [`SyncControl::follow_chain`](crate::membership::shared::SyncControl::follow_chain).
    pub(crate) fn follow_chain(self: &Arc<Self>, state: &mut MembershipState) {
        let Some(repairer) = self.repairer.get() else { return };
        let wanted = state.layout_to_sync().filter(|_| !state.stopping).cloned();
        if wanted.as_ref().map(|layout| layout.digest()) == state.syncing.as_ref().map(|(digest, _)| *digest)
        {
            return;
        }
        if let Some((_, task)) = state.syncing.take() {
            task.abort();
        }
        *self.progress.lock() = None;
        let Some(layout) = wanted else { return };
        let nothing_yet = TransferProgress { version: layout.version, ..TransferProgress::default() };
        *self.progress.lock() = Some((self.core.runtime.mono(), nothing_yet));
        let digest = layout.digest();
        let task = self
            .core
            .runtime
            .spawn("transfer", Box::pin(Arc::clone(self).sync(Arc::clone(repairer), layout)));
        state.syncing = Some((digest, task));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_progress_is_announced_at_once_and_later_progress_at_intervals() {
        let (none, progress) =
            (StreamProgress::default(), TransferProgress { ranges: 8, ..TransferProgress::default() });
        assert!(!none.is_outdated(&TransferProgress::default(), Duration::ZERO));
        assert!(none.is_outdated(&progress, Duration::ZERO));
        let first = none.next(&progress, Duration::ZERO, &mut Throughput::default());
        assert!(!first.is_outdated(&progress, PROGRESS_INTERVAL / 2));
        assert!(first.is_outdated(&progress, PROGRESS_INTERVAL));
    }
}
