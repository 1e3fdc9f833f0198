//! Sends a batch from a hint queue to its target, to the present owners of its keys, or to another holder.

use super::counted::is_handed_off;
use super::sender::{Deliveries, HintSender, Owners, is_leaving};
use super::target::{CenterId, QueueTarget};
use super::{HintOrigin, HintStore};
use dunlin_peers::bulk::OnStall;
use dunlin_peers::message::hints::{Hint, HintOutcome, HintsPurpose};
use dunlin_peers::view::View;
use dunlin_types::HostId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Result of a fully processed batch of hints.
#[derive(Default)]
pub(super) struct SentHintBatch {
    /// Indexes of the hints that were moved to another node instead of being delivered.
    pub moved: Vec<usize>,
    /// Indexes of the hints that their target discarded as obsolete.
    pub obsolete: Vec<usize>,
    /// Rate that a receiver has granted, in bytes per second.
    pub rate_bytes: Option<u64>,
}

/// Returns the owners of a hint in each active layout, from the oldest to the newest.
pub(super) fn owners_by_layout<'a>(view: &'a View, hint: &Hint) -> impl Iterator<Item = &'a [HostId]> {
    let placements = view.table(hint.at.table).into_iter().flat_map(|table| &table.keyspace.placements);
    placements.map(|placed| placed.replicas(hint.at.token))
}

/// Returns whether a redirected hint may be deleted once the owners for which `has_hint` holds have it.
///
/// A hint may be the only record of a write (level ANY), so every active layout must have it (invariant L1). An owner
/// that is about to lose the token would not be enough.
fn are_enough(view: &View, hint: &Hint, has_hint: &dyn Fn(HostId) -> bool) -> bool {
    match view.table(hint.at.table) {
        Some(table) if hint.is_counted => is_handed_off(view, table, hint.at.token, has_hint),
        _ => owners_by_layout(view, hint).all(|owners| owners.iter().copied().any(has_hint)),
    }
}

impl HintStore {
    /// Sends each hint of a batch for one node to its destination. Returns `None` if any part must be retried.
    pub(super) async fn send_to_node(
        &self,
        sender: HintSender<'_>,
        host: HostId,
        batch: &[Option<&Hint>],
    ) -> Option<SentHintBatch> {
        let view = sender.view;
        let is_up = QueueTarget::Node(host).is_up(view);
        if !is_up && !is_leaving(view) {
            return None;
        }

        let mut direct = Vec::new();
        let mut redirected = Vec::new();
        let mut to_move = Vec::new();
        for (index, hint) in batch.iter().enumerate() {
            let Some(hint) = hint.filter(|hint| view.table(hint.at.table).is_some()) else { continue };
            if view.is_alive(host) && owners_by_layout(view, hint).all(|owners| owners.contains(&host)) {
                direct.push((index, hint.clone()));
            } else if is_up || hint.is_counted {
                // Invariant R16: a counted hint never moves to another holder.
                redirected.push(hint.clone());
            } else {
                to_move.push((index, hint.clone()));
            }
        }

        let rate_bytes = self.redirect(sender, host, &redirected).await?.rate_bytes;
        let mut sent = SentHintBatch { rate_bytes, ..SentHintBatch::default() };

        if !direct.is_empty() {
            let (positions, hints): (Vec<usize>, Vec<Hint>) = direct.into_iter().unzip();
            let response = sender.call(host, HintsPurpose::Deliver, hints, OnStall::Wait).await?;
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
            let (positions, hints): (Vec<usize>, Vec<Hint>) = to_move.into_iter().unzip();
            sent.rate_bytes = Some(sender.move_elsewhere(host, hints).await?);
            sent.moved = positions;
        }
        Some(sent)
    }

    /// Sends hints for `target` to all their live owners. One that is slow or fails gets a hint of its own, so that it
    /// does not hold up the others. Returns `None` if too few owners have a hint.
    async fn redirect(&self, sender: HintSender<'_>, target: HostId, hints: &[Hint]) -> Option<Deliveries> {
        let HintSender { core, view, .. } = sender;
        if !hints.iter().all(|hint| are_enough(view, hint, &|host| view.is_alive(host))) {
            return None;
        }

        // A copy may be redirected too. It goes only from a former owner to a future one, so it cannot circulate.
        let gets_copy = |hint: &Hint, host: HostId| {
            let newest = owners_by_layout(view, hint).last().unwrap_or_default();
            newest.contains(&host) && !newest.contains(&target) && host != view.me && !is_leaving(view)
        };
        // A copy for another data centre would cross the link a second time.
        let now = core.runtime.mono();
        let is_slow = |host| view.far_center(host).is_none() && core.is_slow(view, host, now);
        let can_wait = |hint: &Hint, host| view.is_stalled(host) || (is_slow(host) && gets_copy(hint, host));
        let sent = sender
            .deliver_to_enough(hints, can_wait, |hint, has_hint| are_enough(view, hint, has_hint))
            .await?;

        for (index, hint) in hints.iter().enumerate() {
            for host in sender.owners(hint) {
                if view.is_alive(host) && !sent.is_done(host, index) && gets_copy(hint, host) {
                    self.push(
                        host.into(),
                        Hint { is_counted: false, ..hint.clone() },
                        HintOrigin::OtherQueue,
                    );
                }
            }
        }
        Some(sent)
    }

    /// Sends each hint of a batch to its owners in another data centre, and stores it again for each that misses it.
    /// Returns `None` if the batch must be retried, because a hint has reached none of the owners that were called, or
    /// would be lost.
    pub(super) async fn send_to_center(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        center: CenterId,
        batch: &[Option<&Hint>],
    ) -> Option<SentHintBatch> {
        let view = sender.view;
        let is_called =
            |host: HostId| view.is_alive(host) && !view.is_stalled(host) && !self.is_paused_for(host.into());
        let mut hints = Vec::new();
        let mut owners = Vec::new();
        let mut live: Vec<Owners> = Vec::new();
        for &hint in batch.iter().flatten() {
            let Some(table) = view.table(hint.at.table) else { continue };
            let mut hosts = view.replicas(table, hint.at.token).hosts;
            // If the data centre has no owner any more, the hint goes to those elsewhere.
            if hosts.iter().any(|host| center.contains(view, *host)) {
                hosts.retain(|host| center.contains(view, *host));
            }
            live.push(hosts.iter().copied().filter(|host| is_called(*host)).collect());
            hints.push(hint.clone());
            owners.push(hosts);
        }

        // Checked first, because each retry of such a batch would send and store its other hints again.
        let mut unreachable = live.iter().zip(&owners).filter(|(called, _)| called.is_empty());
        if !is_leaving(view) && unreachable.any(|(_, all)| !all.is_empty() && !self.has_room_for_any(all)) {
            return None;
        }
        let delivered = sender.deliver_to_all(&hints, &live).await;
        for (index, called) in live.iter().enumerate() {
            if !called.is_empty() && !called.iter().any(|host| delivered.is_done(*host, index)) {
                return None;
            }
        }

        if !self.store_missed(sender, &hints, &owners, &delivered).await {
            return None;
        }
        Some(SentHintBatch { rate_bytes: delivered.rate_bytes, ..SentHintBatch::default() })
    }

    /// Stores each shared hint again for those of its `owners` to which it was not `delivered`. Returns whether the
    /// shared hints may be deleted: each was delivered, has a durable copy, or has no owner.
    async fn store_missed(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        hints: &[Hint],
        owners: &[Owners],
        delivered: &Deliveries,
    ) -> bool {
        let mut is_safe: Vec<bool> = owners.iter().map(|hosts| hosts.is_empty()).collect();
        let mut missed: BTreeMap<HostId, Vec<usize>> = BTreeMap::new();
        for (index, hosts) in owners.iter().enumerate() {
            for &host in hosts {
                if delivered.is_done(host, index) {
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
}
