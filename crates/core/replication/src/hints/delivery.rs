//! Hint delivery: sends stored hints to their targets once those are up.

use super::intake::{apply_locally, is_too_old};
use super::pending::{HintKey, hint_key, weight};
use super::queue::{self, HintDeliveryProgress};
use super::target::{CenterId, QueueTarget};
use super::{HintConfig, HintOrigin, HintStore};
use crate::core::{CallError, ReplicationCore, decode_response};
use crate::message::hints::{
    HINTS_BYTES_MAX, HINTS_MAX, Hint, HintOutcome, HintsPurpose, HintsRequest, HintsResponse,
};
use crate::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::quorum::mask::Mask;
use crate::quorum::relay::{RelayKind, call_through_relay};
use crate::view::{LayoutPlacement, TableView, View};
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::{Backoff, Durability, HostId, MonoTime};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A batch of hints gets one extra multiple of the configured timeout per this many bytes. Otherwise a very
/// large hint could always time out and block the hints behind it.
const BYTES_PER_TIMEOUT: usize = 8 << 20;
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

/// Live owners of a token.
pub(super) type LiveOwners = SmallVec<[HostId; 6]>;

/// Returns the owners, by active ring layout, to which a hint for `target` goes instead of that node. Returns `None`
/// if `target` is up and owns the token in every active layout.
///
/// A hint may be the only record of a write (level ANY), so it counts as delivered only when every active layout has
/// it (invariant L1). Delivering it only to an owner that is about to lose the token would not be enough.
fn redirect(view: &View, table: &TableView, hint: &Hint, target: HostId) -> Option<Vec<LiveOwners>> {
    let placed = &table.keyspace.placements;
    let is_owner = |placed: &LayoutPlacement| placed.replicas(hint.at.token).contains(&target);
    if view.is_alive(target) && placed.iter().all(is_owner) {
        return None;
    }
    let owners = placed.iter().map(|placed| {
        let alive = placed.replicas(hint.at.token).iter().filter(|host| view.is_alive(**host));
        alive.copied().collect()
    });
    Some(owners.collect())
}

/// Result of a fully processed batch of hints.
#[derive(Default)]
struct SentHintBatch {
    /// Indexes of the hints that were moved to another node instead of being delivered.
    moved: Vec<usize>,
    /// Indexes of the hints that their target discarded as obsolete.
    obsolete: Vec<usize>,
    bytes: u64,
    rate_bytes: Option<u64>,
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

/// Returns whether this node is leaving the cluster or has left it.
pub(super) fn is_leaving(view: &View) -> bool {
    view.newest_layout().is_some_and(|newest| !newest.contains(view.me))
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
                    QueueTarget::Node(host) => sender.send(host, &batch).await,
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

/// Sends hints under one cluster view.
#[derive(Clone, Copy)]
pub(super) struct HintSender<'a> {
    pub core: &'a Arc<ReplicationCore>,
    pub view: &'a Arc<View>,
    pub config: &'a HintConfig,
}

impl HintSender<'_> {
    /// Sends each hint of a batch to its destination. Returns `None` if any part must be retried.
    async fn send(self, host: HostId, batch: &[(HintKey, MergedHints)]) -> Option<SentHintBatch> {
        let view = self.view;
        let mut sent = SentHintBatch::default();
        let is_up = QueueTarget::Node(host).is_up(view);
        let mut direct = Vec::new();
        let mut to_move = Vec::new();
        for (index, (_, merged)) in batch.iter().enumerate() {
            let Some(hint) = &merged.hint else { continue };
            let Some(table) = view.table(hint.at.table) else { continue };
            match redirect(view, table, hint, host) {
                None => direct.push((index, hint.clone())),
                Some(_) if !is_up => to_move.push((index, hint.clone())),
                Some(owners) => {
                    sent.bytes += weight(hint);
                    self.deliver_to_owners(hint, &owners).await?;
                }
            }
        }

        if !direct.is_empty() {
            let (positions, hints): (Vec<usize>, Vec<Hint>) = direct.into_iter().unzip();
            sent.bytes += hints.iter().map(weight).sum::<u64>();
            let response = self.call(host, HintsPurpose::Deliver, hints).await?;
            // Progress is a single position, so the whole batch is retried. Merging a hint twice is harmless.
            if response.outcomes.iter().any(|outcome| !outcome.is_done()) {
                return None;
            }
            let outcomes = positions.into_iter().zip(response.outcomes);
            sent.obsolete.extend(
                outcomes.filter_map(|(at, outcome)| (outcome == HintOutcome::Obsolete).then_some(at)),
            );
            sent.rate_bytes = Some(response.rate_bytes);
        }

        if !to_move.is_empty() {
            // The target is down. Its hints stay here unless this node is leaving.
            if !is_leaving(view) {
                return None;
            }
            let (positions, hints): (Vec<usize>, Vec<Hint>) = to_move.into_iter().unzip();
            sent.bytes += hints.iter().map(weight).sum::<u64>();
            sent.rate_bytes = Some(self.move_elsewhere(host, hints).await?);
            sent.moved = positions;
        }
        Some(sent)
    }

    /// Delivers a hint to the given owners. Succeeds if at least one owner in each active ring layout accepts
    /// it.
    async fn deliver_to_owners(self, hint: &Hint, owners: &[LiveOwners]) -> Option<()> {
        let hosts: BTreeSet<HostId> = owners.iter().flatten().copied().collect();
        let mut accepted: BTreeSet<HostId> = BTreeSet::new();
        for host in hosts {
            let result = self.call(host, HintsPurpose::Deliver, vec![hint.clone()]).await;
            if result.is_some_and(|response| response.outcomes.iter().all(|outcome| outcome.is_done())) {
                accepted.insert(host);
            }
        }
        let enough = |owners: &LiveOwners| owners.iter().any(|host| accepted.contains(host));
        owners.iter().all(enough).then_some(())
    }

    /// Moves hints for a down target to another member, because this node is leaving. Returns the rate, in
    /// bytes per second, at which that member accepts hints.
    async fn move_elsewhere(self, target: HostId, hints: Vec<Hint>) -> Option<u64> {
        let HintSender { core, view, .. } = self;
        let members = view.newest_layout()?.members.iter().map(|member| member.host);
        for holder in members.filter(|host| *host != target && *host != core.me() && view.is_alive(*host)) {
            let response = self.call(holder, HintsPurpose::Move(target), hints.clone()).await;
            if let Some(response) = response.filter(HintsResponse::has_accepted_all) {
                core.runtime.event("hints_moved", target.short(), hints.len() as u64);
                return Some(response.rate_bytes);
            }
        }
        None
    }

    /// Sends each hint to all of its `owners`, and to those in another data centre through a relay. Returns the owners
    /// that need a hint no more, each with its index, and the lowest rate that one of them has granted.
    pub async fn deliver_to_all(
        self,
        hints: &[Hint],
        owners: &[LiveOwners],
    ) -> (BTreeSet<(HostId, usize)>, Option<u64>) {
        let mut by_group: BTreeMap<LiveOwners, Vec<usize>> = BTreeMap::new();
        for (index, hosts) in owners.iter().enumerate() {
            let far = self.view.far_groups(hosts, Mask::ALL);
            let relayed = far.iter().fold(Mask::EMPTY, |all, group| all | *group);
            let single = (0..hosts.len()).filter(|at| !relayed.contains(*at)).map(Mask::single);
            for group in far.into_iter().chain(single) {
                let mut group: LiveOwners = group.indexes().map(|at| hosts[at]).collect();
                group.sort_unstable();
                by_group.entry(group).or_default().push(index);
            }
        }

        let send = |(group, positions): (LiveOwners, Vec<usize>)| async move {
            let mut delivered = Vec::new();
            let mut rates = Vec::new();
            for positions in positions.chunks(HINTS_MAX) {
                let batch = positions.iter().map(|index| hints[*index].clone()).collect();
                let responses = self.call_group(&group, batch).await;
                if responses.iter().all(Option::is_none) {
                    break;
                }
                for (host, response) in group.iter().zip(responses) {
                    let Some(HintsResponse { outcomes, rate_bytes }) = response else { continue };
                    let done = positions.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_done());
                    delivered.extend(done.map(|(index, _)| (*host, *index)));
                    rates.push(rate_bytes);
                }
            }
            (delivered, rates)
        };

        let results = join_all(by_group.into_iter().map(send)).await;
        let rate_bytes = results.iter().flat_map(|(_, rates)| rates).min().copied();
        (results.into_iter().flat_map(|(delivered, _)| delivered).collect(), rate_bytes)
    }

    /// Delivers one batch of hints to a single node, or to several in another data centre. Returns their responses.
    async fn call_group(self, hosts: &[HostId], hints: Vec<Hint>) -> Vec<Option<HintsResponse>> {
        if let [host] = *hosts {
            return vec![self.call(host, HintsPurpose::Deliver, hints).await];
        }
        let count = hints.len();
        let (body, timeout) = self.encode(HintsPurpose::Deliver, hints);
        let deadline = self.core.runtime.mono().after(timeout);
        let calls = call_through_relay(self.core, self.view, hosts, (body, RelayKind::Hints), deadline);
        let responses = join_all(calls).await.into_iter().map(decode_response);
        hosts
            .iter()
            .zip(responses)
            .map(|(host, response)| self.check_response(*host, count, response))
            .collect()
    }

    /// Sends one batch of hints to `host`. Hints for this node are applied directly.
    async fn call(self, host: HostId, purpose: HintsPurpose, hints: Vec<Hint>) -> Option<HintsResponse> {
        let HintSender { core, view, config } = self;
        let count = hints.len();
        if host == core.me() {
            let outcomes = apply_locally(core, (host, view.fence), hints).await.ok()?;
            return Some(HintsResponse { outcomes, rate_bytes: config.rate_bytes.get() });
        }
        let peer = view.peers.get(&host)?;
        let (body, timeout) = self.encode(purpose, hints);
        let response = core.call(peer, Lane::Bulk, body, timeout).await;
        self.check_response(host, count, response)
    }

    /// Returns the request for a batch of hints, and its timeout.
    fn encode(self, purpose: HintsPurpose, hints: Vec<Hint>) -> (Bytes, Duration) {
        debug_assert!(hints.len() <= HINTS_MAX, "the receiver would reject this batch every time");
        let body = self.view.encode(ReplicaRequest::Hints(HintsRequest { purpose, hints }));
        let periods = u32::try_from(body.len() / BYTES_PER_TIMEOUT + 1).unwrap_or(u32::MAX);
        (body, self.config.timeout.saturating_mul(periods))
    }

    /// Returns the response of `host` to a batch of `count` hints, if it has an outcome for each.
    fn check_response(
        self,
        host: HostId,
        count: usize,
        response: Result<ReplicaResponse, CallError>,
    ) -> Option<HintsResponse> {
        let HintSender { core, view, .. } = self;
        match response {
            Ok(ReplicaResponse::Hints(response)) if response.outcomes.len() == count => Some(response),
            Ok(ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(stamp))) => {
                if stamp != view.fence.newest {
                    core.views.report(host, stamp);
                }
                None
            }
            Ok(other) => {
                tracing::debug!(
                    node = view.name_of(host),
                    ?other,
                    "hint delivery failed: the receiver did not accept the batch"
                );
                None
            }
            Err(error) => {
                tracing::debug!(
                    node = view.name_of(host),
                    outcome = error.outcome().name(),
                    "hint delivery failed: no valid response from the receiver"
                );
                None
            }
        }
    }
}
