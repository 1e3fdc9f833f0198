//! Hint delivery: sends stored hints to their targets once those are up.

use super::intake::is_too_old;
use super::pending::{HintKey, hint_key, weight};
use super::queue::{self, HintDeliveryProgress};
use super::sender::{HintSender, LiveOwners, SentHintBatch, is_leaving};
use super::target::{CenterId, QueueTarget};
use super::{HintOrigin, HintStore};
use crate::core::ReplicationCore;
use crate::message::hints::{HINTS_BYTES_MAX, HINTS_MAX, Hint, HintOutcome};
use crate::view::View;
use dunlin_types::{Backoff, Durability, HostId, MonoTime};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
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
            if !backing_off && !busy.contains(&target) && !core.ranges.is_everything_lost() {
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
                hints.with_queue(target, |queue| queue.rate_bytes = None);
                if done {
                    backoffs.remove(&target);
                } else {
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
    gc_grace: u64,
    table: u64,
}

/// Merges the hints for keys after `after` into one per key. Expired hints and those of dropped tables are
/// only counted.
fn merge_by_key(
    core: &ReplicationCore,
    hints: Vec<Hint>,
    after: Option<HintKey>,
) -> BTreeMap<HintKey, MergedHints> {
    let view = core.views.load();
    let mut all: BTreeMap<HintKey, MergedHints> = BTreeMap::new();
    for (number, hint) in hints.into_iter().enumerate() {
        let address = hint_key(&hint, number, core.time.bounds.send_delay);
        if after.as_ref().is_some_and(|after| address <= *after) {
            continue;
        }

        let merged = all.entry(address).or_default();
        merged.count += 1;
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

fn take_batch(merged: &mut BTreeMap<HintKey, MergedHints>) -> Vec<(HintKey, MergedHints)> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(entry) = merged.first_entry() {
        bytes += entry.get().hint.as_ref().map_or(0, weight);
        // An oversized hint is still sent, in a batch of its own.
        if batch.len() == HINTS_MAX || (bytes > HINTS_BYTES_MAX && !batch.is_empty()) {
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

            let mut merged = merge_by_key(core, read, progress.done.take());
            while !merged.is_empty() {
                if self.is_paused_for(target) {
                    return (target, false);
                }
                let mut batch = take_batch(&mut merged);
                drop_old(core, &mut batch);
                assert!(
                    batch.first().is_some_and(|(first, _)| progress.done.as_ref() < Some(first)),
                    "progress is one position, so batches must be in the order of their keys"
                );

                let started = core.runtime.mono();
                let view = core.views.load();
                let sender = HintSender { core, view: &view, config: &self.config };
                let sent = match target {
                    QueueTarget::Center { center, .. } => self.send_to_center(sender, center, &batch).await,
                    QueueTarget::Node(host) => {
                        let hints: Vec<_> = batch.iter().map(|(_, merged)| merged.hint.as_ref()).collect();
                        sender.send(host, &hints).await
                    }
                };
                let Some(sent) = sent else { return (target, false) };

                advance(&mut progress, &mut batch, &sent);
                // Saved after every batch, so that a retry after a failure does not resend the whole segment.
                self.with_queue(target, |queue| queue.set_progress(number, &progress));
                core.runtime.event("hints_delivered", target.host().short(), batch.len() as u64);

                let rate_bytes = sent.rate_bytes.map(|granted| granted / self.sharing_queues(&view, target));
                self.with_queue(target, |queue| queue.rate_bytes = rate_bytes);
                // Sleep long enough to stay within the rate that the receiver granted.
                if let Some(rate) = rate_bytes {
                    let whole = Duration::from_micros(sent.bytes.saturating_mul(1_000_000) / rate.max(1));
                    core.runtime.sleep(whole.saturating_sub(core.runtime.mono().since(started))).await;
                }
            }

            let remove =
                move |queue: &mut queue::HintQueue| Vec::from_iter(queue.remove_first(number, &progress));
            self.off_worker(move |hints| hints.remove_segments(target, remove)).await;
        }
    }

    /// Sends each hint of a batch to its owners in another data centre, and stores it again for each that misses it.
    /// Returns `None` if the batch must be retried, because a hint has reached none of the owners that were called, or
    /// would be lost.
    async fn send_to_center(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        center: CenterId,
        batch: &[(HintKey, MergedHints)],
    ) -> Option<SentHintBatch> {
        let view = sender.view;
        let mut hints = Vec::new();
        let mut owners = Vec::new();
        let mut live: Vec<LiveOwners> = Vec::new();
        for (_, merged) in batch {
            let Some(hint) = &merged.hint else { continue };
            let Some(table) = view.table(hint.at.table) else { continue };
            let mut hosts = view.replicas(table, hint.at.token).hosts;
            // If the data centre has no owner any more, the hint goes to those elsewhere.
            if hosts.iter().any(|host| center.contains(view, *host)) {
                hosts.retain(|host| center.contains(view, *host));
            }
            live.push(
                hosts
                    .iter()
                    .copied()
                    .filter(|host| view.is_alive(*host) && !self.is_paused_for(QueueTarget::Node(*host)))
                    .collect(),
            );
            hints.push(hint.clone());
            owners.push(hosts);
        }

        // Checked first, because each retry of such a batch would send and store its other hints again.
        let mut unreachable = live.iter().zip(&owners).filter(|(called, _)| called.is_empty());
        if !is_leaving(view) && unreachable.any(|(_, all)| !all.is_empty() && !self.has_room_for_any(all)) {
            return None;
        }
        let (delivered, rate_bytes) = sender.deliver_to_all(&hints, &live).await;
        for (index, called) in live.iter().enumerate() {
            if !called.is_empty() && !called.iter().any(|host| delivered.contains(&(*host, index))) {
                return None;
            }
        }

        if !self.store_missed(sender, &hints, &owners, &delivered).await {
            return None;
        }
        let bytes = hints.iter().map(weight).sum();
        Some(SentHintBatch { bytes, rate_bytes, ..SentHintBatch::default() })
    }

    /// Stores each shared hint again for those of its `owners` to which it was not `delivered`. Returns whether the
    /// shared hints may be deleted: each was delivered, has a durable copy, or has no owner.
    async fn store_missed(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        hints: &[Hint],
        owners: &[SmallVec<[HostId; 6]>],
        delivered: &BTreeSet<(HostId, usize)>,
    ) -> bool {
        let mut is_safe: Vec<bool> = owners.iter().map(|hosts| hosts.is_empty()).collect();
        let mut missed: BTreeMap<HostId, Vec<usize>> = BTreeMap::new();
        for (index, hosts) in owners.iter().enumerate() {
            for &host in hosts {
                if delivered.contains(&(host, index)) {
                    is_safe[index] = true;
                } else {
                    missed.entry(host).or_default().push(index);
                }
            }
        }

        for (host, positions) in missed {
            let copies: Vec<Hint> = positions.iter().map(|index| hints[*index].clone()).collect();
            let stored = self.store_copies(sender, host, &copies).await;
            for (index, is_stored) in positions.into_iter().zip(stored) {
                is_safe[index] |= is_stored;
            }
        }
        !is_safe.contains(&false)
    }

    /// Stores copies of shared hints for `host`, and returns for each whether it is durable. A leaving node moves those
    /// for which it has no room to another node, because the shared hints themselves may have taken all of it.
    async fn store_copies(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        host: HostId,
        copies: &[Hint],
    ) -> Vec<bool> {
        let outcomes = self.store_synced(host.into(), copies.to_vec(), HintOrigin::OtherQueue).await;
        let mut stored: Vec<bool> =
            outcomes.iter().map(|outcome| *outcome == HintOutcome::Accepted).collect();
        if stored.contains(&false) && is_leaving(sender.view) {
            let rest: Vec<Hint> =
                (0..copies.len()).filter(|at| !stored[*at]).map(|at| copies[at].clone()).collect();
            if sender.move_elsewhere(host, rest).await.is_some() {
                stored.fill(true);
            }
        }
        stored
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
    ) -> std::io::Result<Option<(u64, HintDeliveryProgress, Vec<Hint>)>> {
        let first = {
            // Exclude concurrent writes, which could append to this segment after it has been read.
            let _files = self.is_open.lock();
            self.with_queue(target, queue::HintQueue::first_segment).flatten()
        };
        let Some((number, progress)) = first else { return Ok(None) };
        Ok(Some((number, progress, queue::read(&*self.fs, target, number)?)))
    }
}
