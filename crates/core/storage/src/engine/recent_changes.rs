//! Bounded index of a watched table's latest changes, which saves a watcher that keeps up from scanning.
//!
//! Writers add to it after they have applied their writes, and so not quite in log order. Readers therefore stop at
//! a position up to which no write is in progress.

// Imported from the parent, so that `tests/interleavings.rs` can substitute a model-checked version.
use super::Mutex;
use dunlin_types::watch::WatchScope;
use dunlin_types::{Record, Token};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Maximum number of changes that a reader examines while it blocks the writers.
const BATCH_CHANGES: usize = 512;
/// Number of watched partitions whose last changes are tracked, above which the tracking starts again.
const TRACKED_PARTITIONS_MAX: usize = 16_384;
/// Size in bytes above which range tombstones wake all watchers of their partition, instead of being decoded for each.
const DECODED_BYTES_MAX: usize = 1024;

/// Change of one stored record.
#[derive(Clone)]
pub(super) struct RecentChange {
    pub(super) position: u64,
    pub(super) token: Token,
    pub(super) key: SmallVec<u8, 32>,
    /// The written record if it holds range tombstones. The stored one also has all others of their period.
    pub(super) tombstones: Option<Arc<[u8]>>,
}

impl RecentChange {
    /// Creates a change that has no position yet.
    pub(super) fn new(token: Token, key: &[u8], record: &[u8]) -> RecentChange {
        let tombstones = Record::is_range_tombstones(record).then(|| record.into());
        RecentChange { position: 0, token, key: SmallVec::from(key), tombstones }
    }

    fn bytes(&self) -> u64 {
        let key = if self.key.spilled() { self.key.len() } else { 0 };
        (size_of::<RecentChange>() + key + self.tombstones.as_deref().map_or(0, <[u8]>::len)) as u64
    }

    fn may_affect(&self, scope: &WatchScope) -> bool {
        let may_overlap = |record: &[u8]| record.len() > DECODED_BYTES_MAX || scope.clip(record).is_some();
        scope.contains(self.token, &self.key) && self.tombstones.as_deref().is_none_or(may_overlap)
    }
}

/// The latest changes of one table, and the tasks that wait for more. Lock order: after the table's gate.
pub(super) struct RecentChanges(Mutex<RecentChangesState>);

#[derive(Default)]
struct RecentChangesState {
    /// All changes after `start`, except those of writes in progress, ordered by position.
    changes: VecDeque<RecentChange>,
    start: u64,
    /// Position up to which no write is in progress.
    applied: u64,
    bytes: u64,
    bytes_max: u64,
    was_read: bool,
    /// For the tokens of watched partitions, a position after which they have no change. This saves their idle
    /// watchers from examining all other changes.
    unchanged_after: BTreeMap<Token, u64>,
    waiters: ChangeWaiters,
}

impl RecentChangesState {
    fn latest(&self) -> u64 {
        self.changes.back().map_or(self.start, |change| change.position)
    }

    /// Returns the changes after a position; `None` if some are not in the index.
    fn after(&self, position: u64) -> Option<impl ExactSizeIterator<Item = &RecentChange>> {
        let first = self.changes.partition_point(|change| change.position <= position);
        (position >= self.start).then(|| self.changes.range(first..))
    }

    /// Returns a position after which the index has no change in `scope`.
    fn last_change(&mut self, scope: &WatchScope) -> u64 {
        let latest = self.latest();
        let WatchScope::Partition { token, .. } = scope else { return latest };
        if self.unchanged_after.len() > TRACKED_PARTITIONS_MAX {
            self.unchanged_after.clear();
        }
        *self.unchanged_after.entry(*token).or_insert(latest)
    }

    fn insert(&mut self, change: RecentChange) {
        debug_assert!(
            change.position > self.applied,
            "invariant D3: no cursor has passed a write in progress"
        );

        if let Some(last) = self.unchanged_after.get_mut(&change.token) {
            *last = change.position.max(*last);
        }

        self.bytes += change.bytes();
        if change.position > self.latest() {
            self.changes.push_back(change);
        } else {
            // Concurrent writers can arrive here in another order than that of the log.
            let at = self.changes.partition_point(|other| other.position < change.position);
            debug_assert!(
                self.changes.get(at).is_none_or(|next| next.position > change.position),
                "invariant D3: a cursor can stop between any two changes"
            );
            self.changes.insert(at, change);
        }
        self.evict();
    }

    fn evict(&mut self) {
        while let Some(oldest) =
            self.changes.pop_front_if(|oldest| self.bytes > self.bytes_max || oldest.position <= self.start)
        {
            self.bytes -= oldest.bytes();
            self.start = self.start.max(oldest.position);
        }
    }
}

impl RecentChanges {
    /// Creates an index of the changes after `start`, up to which all writes must have been applied.
    pub(super) fn new(start: u64, bytes_max: u64) -> RecentChanges {
        RecentChanges(Mutex::new(RecentChangesState {
            start,
            applied: start,
            bytes_max,
            ..Default::default()
        }))
    }

    /// Adds the changes of the log record whose last byte is at `logged`, and wakes their watchers. They get the
    /// positions of the record's last bytes, so that a reader can stop between the members of a bundle.
    pub(super) fn add(&self, logged: u64, changes: impl ExactSizeIterator<Item = RecentChange>) {
        let mut state = self.0.lock();
        let mut woken = Vec::new();
        for (position, change) in (logged + 1 - changes.len() as u64..).zip(changes) {
            state.waiters.take(change.token, |scope| change.may_affect(scope), &mut woken);
            state.insert(RecentChange { position, ..change });
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Returns a position that includes every finished write, and up to which none is in progress.
    /// `wait_for_writers` must return once the writes in progress at its call have finished.
    pub(super) fn applied(&self, wait_for_writers: impl FnOnce()) -> u64 {
        let mut state = self.0.lock();
        state.was_read = true;
        let latest = state.latest();
        if latest > state.applied {
            drop(state);
            wait_for_writers();
            state = self.0.lock();
            state.applied = state.applied.max(latest);
        }
        latest
    }

    /// Returns the position of the latest change, or a later one.
    pub(super) fn latest(&self) -> u64 {
        self.0.lock().latest()
    }

    /// Returns whether the index has all changes after a position.
    pub(super) fn covers(&self, after: u64) -> bool {
        after >= self.0.lock().start
    }

    /// Examines some of the changes after `after`, up to `until`. Returns those in `scope` and the position reached,
    /// or `None` if they have been evicted.
    pub(super) fn read(
        &self,
        scope: &WatchScope,
        after: u64,
        until: u64,
    ) -> Option<(Vec<RecentChange>, u64)> {
        let mut state = self.0.lock();
        let last = state.last_change(scope).min(until);
        let mut changes = state.after(after)?.take_while(|change| change.position <= last);
        let batch = changes.by_ref().take(BATCH_CHANGES);
        let found = batch.filter(|change| scope.contains(change.token, &change.key)).cloned().collect();
        Some((found, changes.next().map_or(until, |next| next.position - 1)))
    }

    /// Starts to wait for a change in `scope` after a position.
    pub(super) fn wait(self: &Arc<Self>, scope: &WatchScope, after: u64) -> ChangeWait {
        let mut state = self.0.lock();
        let unread = state.after(after).filter(|unread| unread.len() <= 8 * BATCH_CHANGES);
        if unread.is_none_or(|mut unread| unread.any(|change| change.may_affect(scope))) {
            return ChangeWait::default();
        }
        ChangeWait(Some((Arc::clone(self), state.waiters.add(scope.clone()))))
    }

    /// Records a change at `position` that the index cannot list, so that earlier cursors need a scan. No write may be
    /// in progress.
    pub(super) fn skip_to(&self, position: u64) {
        let mut state = self.0.lock();
        state.start = position;
        state.evict();
        drop(state);
        self.wake_all();
    }

    /// Ends all waits.
    pub(super) fn wake_all(&self) {
        let woken = std::mem::take(&mut self.0.lock().waiters.waiting);
        for (_, waker) in woken.into_values() {
            waker.wake();
        }
    }

    /// Changes the size limit, in bytes.
    pub(super) fn resize(&self, bytes_max: u64) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.bytes_max, bytes_max) > bytes_max {
            state.evict();
            state.changes.shrink_to_fit();
        }
    }

    /// Returns whether [`RecentChanges::applied`] was called since the last call of this method.
    pub(super) fn take_was_read(&self) -> bool {
        std::mem::take(&mut self.0.lock().was_read)
    }
}

/// Future returned by [`Engine::wait_for_changes`](crate::Engine::wait_for_changes). The default is ready.
#[derive(Default)]
pub struct ChangeWait(Option<(Arc<RecentChanges>, ChangeWaiterId)>);

impl Future for ChangeWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &self.0 {
            Some((recent, id)) if recent.0.lock().waiters.set_waker(*id, context.waker()) => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for ChangeWait {
    fn drop(&mut self) {
        if let Some((recent, id)) = &self.0 {
            recent.0.lock().waiters.waiting.remove(id);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeWaiterId {
    /// Base-2 logarithm of the size of the aligned range.
    bits: u32,
    /// The high bits that its tokens share.
    prefix: u64,
    number: u64,
}

impl ChangeWaiterId {
    fn new(bits: u32, token: Token, number: u64) -> ChangeWaiterId {
        ChangeWaiterId { bits, prefix: token.0.unbounded_shr(bits), number }
    }
}

/// The tasks that wait for a change, indexed so that a write examines few of those that it does not wake.
///
/// Each is filed under the smallest aligned range of 2^n tokens that contains its scope. A token lies in one such
/// range for each n, and a partition has n = 0.
#[derive(Default)]
struct ChangeWaiters {
    waiting: BTreeMap<ChangeWaiterId, (WatchScope, Waker)>,
    added: u64,
}

impl ChangeWaiters {
    fn add(&mut self, scope: WatchScope) -> ChangeWaiterId {
        let tokens = scope.tokens();
        let bits = u64::BITS - (tokens.first.0 ^ tokens.last.0).leading_zeros();
        self.added += 1;
        let id = ChangeWaiterId::new(bits, tokens.first, self.added);
        self.waiting.insert(id, (scope, Waker::noop().clone()));
        id
    }

    /// Returns `false` if the waiter has been taken.
    fn set_waker(&mut self, id: ChangeWaiterId, waker: &Waker) -> bool {
        let Some((_, stored)) = self.waiting.get_mut(&id) else { return false };
        stored.clone_from(waker);
        true
    }

    /// Moves the waiters that a change of `token` affects to `woken`.
    fn take(&mut self, token: Token, affects: impl Fn(&WatchScope) -> bool, woken: &mut Vec<Waker>) {
        let mut from = ChangeWaiterId::new(0, Token(0), 0);
        while let Some(bits) = self.waiting.range(from..).next().map(|(id, _)| id.bits) {
            let range = ChangeWaiterId::new(bits, token, 0)..=ChangeWaiterId::new(bits, token, u64::MAX);
            let affected = self.waiting.extract_if(range, |_, (scope, _)| affects(scope));
            woken.extend(affected.map(|(_, (_, waker))| waker));
            from.bits = bits + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::TokenRange;

    #[test]
    fn takes_exactly_the_ranges_that_contain_the_token() {
        let tokens = [0, 1, 2, 7, 8, u64::MAX / 2, u64::MAX / 2 + 1, u64::MAX - 1, u64::MAX].map(Token);
        for token in tokens {
            let mut waiters = ChangeWaiters::default();
            let ranges = tokens.into_iter().flat_map(|first| tokens.map(|last| TokenRange { first, last }));
            let added = Vec::from_iter(ranges.map(|range| (range, waiters.add(WatchScope::Tokens(range)))));
            waiters.take(token, |scope| scope.contains(token, b"k"), &mut Vec::new());
            for (range, id) in added {
                assert_eq!(
                    waiters.set_waker(id, Waker::noop()),
                    !range.contains(token),
                    "{range:?} {token:?}"
                );
            }
        }
    }
}
