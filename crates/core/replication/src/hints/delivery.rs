//! Hint delivery: sends stored hints to their targets once those are up.

use super::HintStore;
use super::intake::is_too_old;
use super::pending::{HintKey, hint_key, weight};
use super::queue::{self, HintDeliveryProgress, RunningDelivery};
use super::routing::SentHintBatch;
use super::segment::SegmentHints;
use super::sender::{HintSender, is_leaving};
use super::target::QueueTarget;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::hints::{HINTS_BYTES_MAX, HINTS_MAX, Hint};
use dunlin_peers::view::View;
use dunlin_types::{Backoff, Durability, HostId, MonoTime};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum backoff after a failed delivery.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Runs the hint service: writes pending hints to files, delivers those whose targets are up, and replays logged
/// batches. Never returns; drop the future to stop it. Undelivered hints and batches remain for the next run.
pub async fn run(core: Arc<ReplicationCore>, hints: Arc<HintStore>) {
    futures::future::join(deliver_hints(&core, &hints), hints.replay_batches(&core)).await;
}

async fn deliver_hints(core: &Arc<ReplicationCore>, hints: &Arc<HintStore>) {
    let mut active = FuturesUnordered::new();
    let backoff = Backoff { initial: hints.config.tick * 2, max: BACKOFF_MAX };
    // For each target whose last delivery failed: the end of its backoff and the number of retries so far.
    let mut backoffs: BTreeMap<QueueTarget, (MonoTime, u32)> = BTreeMap::new();
    let mut busy: Vec<QueueTarget> = Vec::new();

    loop {
        hints.off_worker(|hints| hints.flush(Durability::Buffered)).await;
        let now = core.runtime.mono();
        for target in hints.deliverable(&core.views.load()) {
            let backing_off = backoffs.get(&target).is_some_and(|(until, _)| now < *until);
            // At most one delivery per target: two would send the same segment and overwrite each other's
            // progress. Invariant D10: after a rollback, the tables, grace periods and owners may be outdated.
            if !backing_off && !busy.contains(&target) && !core.node.ranges.is_everything_lost() {
                busy.push(target);
                active.push(hints.deliver(core, target));
            }
        }

        // With nothing to do, wait for a new hint instead of ticking.
        let idle = active.is_empty() && hints.is_idle();
        let tick = core.runtime.sleep(hints.config.tick);
        tokio::select! {
            biased;
            Some((target, done)) = active.next() => {
                busy.retain(|b| *b != target);
                let has_advanced = hints.with_queue(target, |queue| queue.running.take()).flatten().is_some();
                if done || has_advanced {
                    backoffs.remove(&target);
                }
                if !done {
                    let retries = backoffs.get(&target).map_or(0, |(_, retries)| retries + 1);
                    backoffs.insert(target, (core.runtime.mono().after(backoff.delay(retries)), retries));
                }
            }
            () = hints.buffer_full.notified() => {}
            () = hints.wake.notified(), if idle => {}
            () = tick, if !idle => {}
        }
    }
}

/// The hints of similar age for one key in one segment, merged into one.
#[derive(Default)]
struct MergedHints {
    hint: Option<Hint>,
    count: u64,
    /// Total [`weight`] of the hints before they were merged.
    weight: u64,
    gc_grace: u64,
    table: u64,
}

/// Merges the hints for keys after `after` into one per key. Expired hints and those of dropped tables are
/// only counted.
fn merge_by_key(
    core: &ReplicationCore,
    segment: SegmentHints,
    after: Option<HintKey>,
) -> BTreeMap<HintKey, MergedHints> {
    let view = core.views.load();
    let mut all: BTreeMap<HintKey, MergedHints> = BTreeMap::new();
    for (frame, hint) in segment.hints {
        // The offset is the same in a retry, even if an earlier hint has become unreadable.
        let address = hint_key(&hint, frame.start, core.node.time.bounds.send_delay);
        if after.as_ref().is_some_and(|after| address <= *after) {
            continue;
        }

        let merged = all.entry(address).or_default();
        merged.count += 1;
        merged.weight += weight(&hint);
        if view.table(hint.at.table).is_none() {
            merged.table += 1;
        } else if is_too_old(core, &view, &hint) {
            merged.gc_grace += 1;
        } else if let Some(whole) = &mut merged.hint {
            whole.merge(&hint);
        } else {
            merged.hint = Some(hint);
        }
    }
    all
}

/// Drops the hints in a batch that expired while earlier batches were being sent.
fn drop_old(core: &ReplicationCore, batch: &mut [(HintKey, MergedHints)]) {
    let view = core.views.load();
    for (_, merged) in batch {
        if merged.hint.take_if(|hint| is_too_old(core, &view, hint)).is_some() {
            merged.gc_grace = merged.count - merged.table;
        }
    }
}

fn take_batch(merged: &mut BTreeMap<HintKey, MergedHints>, bytes_max: u64) -> Vec<(HintKey, MergedHints)> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(entry) = merged.first_entry() {
        bytes += entry.get().hint.as_ref().map_or(0, weight);
        // An oversized hint is still sent, in a batch of its own.
        if batch.len() == HINTS_MAX || (bytes > bytes_max && !batch.is_empty()) {
            break;
        }
        batch.push(entry.remove_entry());
    }
    batch
}

/// Moves the progress of a segment past a batch that was sent, and counts what became of its hints.
fn advance(progress: &mut HintDeliveryProgress, batch: &mut [(HintKey, MergedHints)], sent: &SentHintBatch) {
    for &index in &sent.obsolete {
        let merged = &mut batch[index].1;
        merged.gc_grace = merged.count - merged.table;
    }

    for (index, (_, merged)) in batch.iter().enumerate() {
        progress.weight_done += merged.weight;
        progress.gc_grace += merged.gc_grace;
        progress.table += merged.table;
        let done = merged.count - merged.gc_grace - merged.table;
        if sent.moved.contains(&index) {
            progress.moved += done;
        } else {
            progress.delivered += done;
        }
    }
    progress.done = batch.last().map(|(address, _)| address.clone());
}

impl HintStore {
    /// Delivers all hints for `target`. Returns `false` if delivery must be retried later.
    async fn deliver(
        self: &Arc<Self>,
        core: &Arc<ReplicationCore>,
        target: QueueTarget,
    ) -> (QueueTarget, bool) {
        loop {
            let Some(first) = self.off_worker(move |hints| hints.first_segment(target)).await else {
                return (target, false);
            };
            let (number, mut progress, read) = match first {
                Ok(Some(first)) => first,
                Ok(None) => return (target, true),
                Err(error) => {
                    tracing::warn!(node = target.name(&core.views.load()), %error, "failed to read a hint segment; delivery will be retried");
                    return (target, false);
                }
            };

            progress.weight = read.hints.iter().map(|(_, hint)| weight(hint)).sum();
            let mut merged = merge_by_key(core, read, progress.done.take());
            while !merged.is_empty() {
                if self.is_paused_for(target) {
                    return (target, false);
                }
                let throughput = self.with_queue(target, |queue| queue.throughput).unwrap_or_default();
                let mut batch = take_batch(&mut merged, throughput.batch_bytes().min(HINTS_BYTES_MAX));
                drop_old(core, &mut batch);
                assert!(
                    batch.first().is_some_and(|(first, _)| progress.done.as_ref() < Some(first)),
                    "progress is one position, so batches must be in the order of their keys"
                );

                let Some((sent, pause)) = self.send_batch(core, target, &batch).await else {
                    return (target, false);
                };
                advance(&mut progress, &mut batch, &sent);
                // Saved after every batch, so that a retry after a failure does not resend the whole segment.
                self.with_queue(target, |queue| queue.set_progress(number, &progress));
                core.runtime.event("hints_delivered", target.host().short(), batch.len() as u64);

                core.runtime.sleep(pause).await;
            }

            let remove = move |queue: &mut queue::HintQueue| queue.remove_first(number, &progress);
            self.off_worker(move |hints| hints.remove_segments(target, remove)).await;
        }
    }

    /// Sends a batch and measures it. Also returns the pause that keeps the queue within the rate that its receiver has
    /// granted. Returns `None` if the batch must be retried.
    async fn send_batch(
        self: &Arc<Self>,
        core: &Arc<ReplicationCore>,
        target: QueueTarget,
        batch: &[(HintKey, MergedHints)],
    ) -> Option<(SentHintBatch, Duration)> {
        let started = core.runtime.mono();
        let view = core.views.load();
        let sender = HintSender { core, view: &view, config: &self.config };
        let hints: Vec<_> = batch.iter().map(|(_, merged)| merged.hint.as_ref()).collect();
        let bytes: u64 = hints.iter().copied().flatten().map(weight).sum();

        let sent = match target {
            QueueTarget::Center { center, .. } => self.send_to_center(sender, center, &hints).await,
            QueueTarget::Node(host) => self.send_to_node(sender, host, &hints).await,
        };
        let Some(sent) = sent else {
            self.with_queue(target, |queue| queue.throughput.record_failure());
            return None;
        };
        // No rate was granted if all hints had expired, which says nothing about the link.
        let Some(granted) = sent.rate_bytes else { return Some((sent, Duration::ZERO)) };

        let now = core.runtime.mono();
        let share = (granted / self.sharing_queues(&view, target)).max(1);
        let took = now.since(started);
        let pause = Duration::from_micros(bytes.saturating_mul(1_000_000) / share).saturating_sub(took);
        let stored_bytes = batch.iter().map(|(_, merged)| merged.weight).sum();
        self.with_queue(target, |queue| {
            queue.throughput.record(bytes, took + pause);
            let mut drained = queue.running.map(|running| running.drained).unwrap_or_default();
            drained.record(stored_bytes, took + pause);
            let rate_bytes = if pause.is_zero() { queue.throughput.rate() } else { share };
            queue.running = Some(RunningDelivery { rate_bytes, drained, last_batch: now });
        });
        self.backlogs.record(&view, target.host(), bytes, now);
        Some((sent, pause))
    }

    /// Returns the targets whose stored hints can be sent now: delivery is not paused, and the target
    /// [is up](QueueTarget::is_up). If this node is leaving, those that are down are included.
    fn deliverable(&self, view: &View) -> Vec<QueueTarget> {
        if self.is_paused() || view.layouts.is_empty() {
            return Vec::new();
        }
        let leaving = is_leaving(view);
        let targets = self.targets.lock();
        let waiting = targets.iter().filter(|(_, queue)| queue.has_segments() && !queue.paused);
        let ready = waiting.map(|(target, _)| *target);
        ready.filter(|target| leaving || target.is_up(view)).collect()
    }

    /// Returns the number of deliverable queues that have a receiver in common with that of `target`, including it.
    /// They share one rate, because a receiver grants it to this node as a whole.
    fn sharing_queues(&self, view: &View, target: QueueTarget) -> u64 {
        let receivers: Vec<HostId> =
            view.alive.iter().copied().filter(|host| target.includes(view, *host)).collect();
        let mut others = self.deliverable(view);
        others.retain(|other| *other != target && receivers.iter().any(|host| other.includes(view, *host)));
        1 + others.len() as u64
    }

    /// Returns the oldest segment's number, delivery progress and hints. Corrupt hints are omitted. Blocks on
    /// disk I/O.
    fn first_segment(
        &self,
        target: QueueTarget,
    ) -> std::io::Result<Option<(u64, HintDeliveryProgress, SegmentHints)>> {
        let first = {
            // Exclude concurrent writes, which could append to this segment after it has been read.
            let _files = self.is_open.lock();
            self.with_queue(target, queue::HintQueue::first_segment).flatten()
        };
        let Some((number, progress)) = first else { return Ok(None) };
        Ok(Some((number, progress, queue::read(&*self.fs, target, number)?)))
    }
}
