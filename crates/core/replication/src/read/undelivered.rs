//! The search for undelivered hints that precedes a deletion without a context (invariant V8).
//!
//! A read that misses such a hint is stale for a while, but a deletion that misses it is undone by the handoff. The hints
//! are read before the owners, so that one which is delivered meanwhile is found in either place.

use super::found_hints::UndeliveredHints;
use super::hinted::merge;
use super::sloppy::{HOLDERS_MAX, hint_request, live_holders, read_on_fallback};
use crate::coordinator::Coordinator;
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::failure::Failure;
use crate::quorum::fallback::silence_limit;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumTally;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::levels::is_strong;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::partition::Slice;
use dunlin_types::runtime::timeout;
use dunlin_types::{ClusterError, ErrorCode, HostId, Key, MonoTime};
use futures::FutureExt;
use std::collections::BTreeSet;

impl UndeliveredHints {
    /// Asks the nodes that may have hints for a key or slice of `target`, for at most a third of the time that is left.
    ///
    /// Fails with UNAVAILABLE if too few owners are up to make up for the [missing](Self::missing) nodes.
    pub async fn read(
        coordinator: &Coordinator,
        target: &RequestTarget,
        (key, slice): (&Key, Option<&Slice>),
        deadline: MonoTime,
    ) -> Result<UndeliveredHints, Box<Failure>> {
        let core = &*coordinator.core;
        let view = &*target.view;
        let now = core.runtime.mono();
        let left = deadline.since(now);
        let mut found = UndeliveredHints { missing: reported_holders(core, target), ..Default::default() };

        let request = hint_request(core, target.address(key.clone()), slice);
        let mut reads = ReplicaCalls::default();
        for &host in possible_holders(core, target).union(&found.missing).filter(|host| view.is_alive(**host))
        {
            let mut wait = left / 3;
            if !found.missing.contains(&host) {
                wait = wait.min(core.hedge_delay(view, host, HedgedOperation::Read));
            }
            let read = read_on_fallback(coordinator, view, host, request.clone(), now.after(wait));
            reads.push(read.map(move |reply| (host, reply)));
        }

        let silent_at = now.after(silence_limit(left));
        let late_at = now.after(core.hedge_delay(view, view.me, HedgedOperation::Read)).min(silent_at);
        loop {
            let until = if !found.has_enough_owners(target) {
                deadline
            } else if found.missing.iter().all(|host| core.is_slow(view, *host, now)) {
                late_at
            } else {
                silent_at
            };
            match timeout(&*core.runtime, core.remaining(until), reads.next()).await.flatten() {
                Some((host, Ok(record))) => {
                    found.missing.remove(&host);
                    found.holders += u32::from(record.is_some());
                    found.record = merge(found.record, record.as_slice())?;
                }
                Some((_, Err(_))) => {}
                None if found.has_enough_owners(target) => return Ok(found),
                None => {
                    count(&core.stats.unavailable);
                    return Err(found.unavailable(target).into());
                }
            }
        }
    }

    /// Returns whether the live owners can make up for the missing nodes.
    fn has_enough_owners(&self, target: &RequestTarget) -> bool {
        self.missing.is_empty()
            || QuorumTally::new(&target.needs_without(&self.missing)).possible_with(target.replicas.alive)
    }

    fn unavailable(&self, target: &RequestTarget) -> Box<ClusterError> {
        let names: Vec<String> = self.missing.iter().map(|host| target.view.name_of(*host)).collect();
        let message = format!(
            "the write must first read what it deletes or changes, and there is no response from {}, whose hints may \
             have it: retry later, or ignore hints with USING STRICT",
            names.join(", ")
        );
        Box::new(ClusterError::new(ErrorCode::Unavailable, message))
    }
}

/// Returns the nodes other than the owners, in the order of the ring.
fn successors(target: &RequestTarget) -> impl Iterator<Item = HostId> {
    let ring = target.view.layouts.first().into_iter().flat_map(|layout| layout.walk(target.token));
    ring.filter(|host| target.replicas.index_of(*host).is_none())
}

/// Returns the nodes that have reported counted hints, among the first few after the owners. A report names no keys, so
/// without that bound two failures anywhere in a large cluster would stop all deletions.
fn reported_holders(core: &ReplicationCore, target: &RequestTarget) -> BTreeSet<HostId> {
    let is_global = is_strong(target.level) && !target.level.is_local();
    let nodes = successors(target).filter(|host| is_global || target.view.far_center(*host).is_none());
    nodes.take(HOLDERS_MAX).filter(|host| core.node.handoff.is_pending_on(*host)).collect()
}

/// Returns the nodes that a read would ask, and the first fallback replicas, whose reports may be outdated.
fn possible_holders(core: &ReplicationCore, target: &RequestTarget) -> BTreeSet<HostId> {
    let is_near = |host: &HostId| target.view.far_center(*host).is_none();
    let owners = target.replicas.hosts.iter().copied().filter(is_near).count();
    let first = successors(target).filter(|host| is_near(host) && target.view.is_alive(*host)).take(owners);
    first.chain(live_holders(core, target).take(HOLDERS_MAX)).collect()
}
