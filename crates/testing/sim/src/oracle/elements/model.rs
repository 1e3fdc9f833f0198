//! Derives from the writes when each element must be present, and when it must be absent.

use super::history::{ElementEffect, ElementRead, ElementWrite};
use dunlin_check::oracle::{TableMode, WriteId, WriteOutcome};
use dunlin_types::time::Nanos;

/// Properties of a run that determine which guarantees its collections have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ElementAssumptions {
    /// The table's conflict resolution mode.
    pub mode: TableMode,
    /// Whether so few disks were lost that every acknowledged write survives.
    pub is_durable: bool,
    /// Whether acknowledged writes may be invisible until the replicas have converged.
    pub sloppy: bool,
    /// Whether a write finds all writes that were acknowledged before it began.
    pub in_real_time: bool,
    /// Maximum clock skew: an element with a TTL may expire this much earlier or later.
    pub clocks_apart: Nanos,
    /// Longest time between the start and the acknowledgement of a write that the grace period allows for. A
    /// slower write may arrive after a fold or purge of its timestamp, so its outcome counts as unknown.
    pub write_duration_max: Nanos,
}

impl ElementAssumptions {
    /// Returns the time from which a write has certainly taken effect.
    fn effective_at(&self, write: &ElementWrite) -> Option<Nanos> {
        let WriteOutcome::Acknowledged(at) = write.outcome else { return None };
        (self.is_durable && at - write.invoked <= self.write_duration_max).then_some(at)
    }

    /// Returns whether the coordinator of `later` must have known of `earlier`.
    fn has_seen(&self, later: &ElementWrite, earlier: &ElementWrite) -> bool {
        self.in_real_time
            && !earlier.is_retried
            && self.effective_at(earlier).is_some_and(|at| at < later.invoked)
    }

    /// Returns whether `later`, if acknowledged, is certainly ordered after `earlier`.
    fn follows(&self, later: &ElementWrite, earlier: &ElementWrite) -> bool {
        match later.timestamp.zip(earlier.timestamp) {
            Some((later, earlier)) => later > earlier,
            None => self.has_seen(later, earlier),
        }
    }

    /// Returns the time from which the element of `write` may count as expired; `None` if it has no TTL.
    fn may_expire_at(&self, write: &ElementWrite) -> Option<Nanos> {
        write.ttl.map(|ttl| write.invoked + ttl.saturating_sub(self.clocks_apart))
    }

    /// Returns whether the read that `removal` begins with must have found the element of `write`. A clock that is
    /// ahead hides an element with a TTL from that read, and the element reappears when the clock is corrected.
    fn must_find(&self, removal: &ElementWrite, write: &ElementWrite) -> bool {
        let expiry = self.may_expire_at(write).unwrap_or(Nanos::MAX);
        self.has_seen(removal, write) && self.effective_at(removal).is_some_and(|at| at < expiry)
    }

    /// Returns the time from which one of `removals` has certainly deleted or overwritten the element of `write`.
    fn removed_at(&self, write: &ElementWrite, removals: &[&ElementWrite]) -> Option<Nanos> {
        self.effective_at(write).filter(|_| !write.is_retried)?;
        let is_certain = |removal: &ElementWrite| {
            let reads_first = matches!(removal.change, ElementEffect::RemoveIfRead(_));
            self.follows(removal, write) && (!reads_first || self.must_find(removal, write))
        };
        removals
            .iter()
            .filter(|removal| is_certain(removal))
            .filter_map(|removal| self.effective_at(removal))
            .min()
    }
}

/// What the history proves about one element. A time of `Nanos::MAX` means never.
#[derive(Debug)]
pub(super) struct ModelElement<'a> {
    pub column: char,
    pub id: WriteId,
    pub write: &'a ElementWrite,
    sloppy: bool,
    /// Time from which the element has certainly been added.
    added: Nanos,
    /// Time from which it may have been removed or have expired.
    maybe_gone: Nanos,
    /// Time from which it has certainly been removed.
    removed: Nanos,
    /// Time from which it has certainly expired.
    expired: Nanos,
}

impl<'a> ModelElement<'a> {
    /// Returns the element of the write `id`; `None` if the write adds none or was rejected.
    pub fn of(
        writes: &'a [ElementWrite],
        id: WriteId,
        terms: ElementAssumptions,
    ) -> Option<ModelElement<'a>> {
        let write = &writes[id];
        let address = write.change.added().filter(|_| write.outcome != WriteOutcome::NotApplied)?;
        let may_remove = |other: &&ElementWrite| {
            other.row == write.row
                && other.change.covers(address)
                && other.outcome != WriteOutcome::NotApplied
                && !terms.follows(write, other)
        };
        let removals: Vec<_> = writes[..id].iter().chain(&writes[id + 1..]).filter(may_remove).collect();
        let added = terms.effective_at(write).unwrap_or(Nanos::MAX);
        let may_expire = terms.may_expire_at(write);
        let lifetime = write.ttl.filter(|_| !write.is_retried).unwrap_or(Nanos::MAX);
        Some(ModelElement {
            column: address.column,
            id,
            write,
            sloppy: terms.sloppy,
            added,
            maybe_gone: removals
                .iter()
                .map(|other| other.invoked)
                .chain(may_expire)
                .min()
                .unwrap_or(Nanos::MAX),
            removed: terms.removed_at(write, &removals).unwrap_or(Nanos::MAX),
            expired: added.saturating_add(lifetime).saturating_add(terms.clocks_apart),
        })
    }

    /// Returns the element as a result lists it.
    pub fn value(&self) -> (char, WriteId) {
        (self.column, self.id)
    }

    pub fn is_required(&self, read: &ElementRead) -> bool {
        self.is_visible(self.added, read) && read.completed < self.maybe_gone
    }

    pub fn is_removed(&self, read: &ElementRead) -> bool {
        self.is_visible(self.removed, read)
    }

    pub fn is_expired(&self, read: &ElementRead) -> bool {
        self.expired < read.invoked
    }

    fn is_visible(&self, acknowledged: Nanos, read: &ElementRead) -> bool {
        acknowledged < read.invoked && (read.is_converged || !self.sloppy)
    }
}
