//! The state machine of the ranges as the workers share it: behind one lock, with copies of what requests read.

use super::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use super::files::{FileContent, RangeFile, RangesByTable};
use super::horizon::{DeferredWrite, PurgeTime, Purged, WriteAdmission};
use super::purge::PurgeLimits;
use super::states::{RangeEffects, RangeEvent, RangeStates};
use super::trust::{IncompleteRanges, UntrustedRanges};
use super::{Mutex, RwLock};
use arc_swap::ArcSwap;
use dunlin_storage::fs::Fs;
use dunlin_types::{Hlc, HostId, Micros, RecordBytes, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Receiver of a table's purge limits. It runs under the lock of the [`Ranges`], which it must not call.
pub type OnPurgeLimits = Box<dyn Fn(TableId, PurgeLimits) + Send + Sync>;

/// What requests read. It changes only under the lock of the machine, with which it shares no cache line.
#[repr(align(128))]
struct PublishedRanges {
    /// Whether `untrusted` is not empty, so that a node which trusts all its data takes no lock.
    has_untrusted: AtomicBool,
    untrusted: RwLock<UntrustedRanges>,
    incomplete: ArcSwap<IncompleteRanges>,
    late_before: AtomicU64,
    highest_horizon: AtomicU64,
    resyncs: AtomicU64,
}

/// A node's [`RangeStates`], shared by its workers. Only [`Ranges::save`], [`Ranges::save_file`] and
/// [`Ranges::save_at_shutdown`] wait for the disk.
pub struct Ranges {
    published: PublishedRanges,
    states: Mutex<RangeStates>,
    receiver: OnceLock<OnPurgeLimits>,
    last_backdated: AtomicU64,
    /// Number of deferred writes in each table that were [`WriteAdmission::Undone`] since the node started.
    undone: Mutex<BTreeMap<TableId, u64>>,
    /// Held while a file is written. Lock order: before `states`.
    writing: Mutex<()>,
    /// Number of calls of [`Ranges::save`], and the highest of those numbers whose call has succeeded.
    saves_begun: AtomicU64,
    saves_ended: AtomicU64,
    save_requested: Notify,
    save_ended: Notify,
}

impl Default for Ranges {
    fn default() -> Ranges {
        Ranges::new(RangeStates::default())
    }
}

impl Ranges {
    /// Shares `states`.
    pub fn new(states: RangeStates) -> Ranges {
        let untrusted = states.untrusted();
        Ranges {
            published: PublishedRanges {
                has_untrusted: AtomicBool::new(!untrusted.is_empty()),
                untrusted: RwLock::new(untrusted),
                incomplete: ArcSwap::from_pointee(states.incomplete().clone()),
                late_before: AtomicU64::new(states.late_before().0),
                highest_horizon: AtomicU64::new(states.highest_horizon().0),
                resyncs: AtomicU64::new(0),
            },
            states: Mutex::new(states),
            receiver: OnceLock::new(),
            last_backdated: AtomicU64::new(0),
            undone: Mutex::new(BTreeMap::new()),
            writing: Mutex::new(()),
            saves_begun: AtomicU64::new(0),
            saves_ended: AtomicU64::new(0),
            save_requested: Notify::new(),
            save_ended: Notify::new(),
        }
    }

    /// Registers the receiver of purge limits, which is called whenever one changes. Only the first call has an effect.
    pub fn on_purge_limits(&self, receiver: OnPurgeLimits) {
        let _ = self.receiver.set(receiver);
    }

    /// Applies an event of one table.
    pub fn apply(&self, table: TableId, event: RangeEvent<'_>) {
        self.update(|states| states.apply(table, event));
    }

    /// Takes a step of the machine and carries out its effects.
    pub fn update(&self, step: impl FnOnce(&mut RangeStates) -> RangeEffects) {
        let mut states = self.states.lock();
        let late_before = states.late_before();
        let highest_horizon = states.highest_horizon();
        let RangeEffects { limits, has_trust_changed, has_resynced, .. } = step(&mut states);

        let published = &self.published;
        if states.late_before() > late_before {
            published.late_before.store(states.late_before().0, Ordering::Relaxed);
        }
        if states.highest_horizon() != highest_horizon {
            published.highest_horizon.store(states.highest_horizon().0, Ordering::Relaxed);
        }
        // Pairs with the fence in `note_tombstone`: either a write sees the new bound, or whatever reads the replica
        // after this call sees the write.
        fence(Ordering::SeqCst);

        if has_resynced {
            published.resyncs.fetch_add(1, Ordering::SeqCst);
        }
        if has_trust_changed {
            published.incomplete.store(Arc::new(states.incomplete().clone()));
            let mut untrusted = published.untrusted.write();
            *untrusted = states.untrusted();
            published.has_untrusted.store(!untrusted.is_empty(), Ordering::Release);
        }

        // Invariant S5: compaction is told under the lock. Otherwise a second late tombstone could find the limit
        // lowered already, and be applied before compaction knows of that.
        if let Some(receiver) = self.receiver.get() {
            for (table, limits) in limits {
                receiver(table, limits);
            }
        }
    }

    /// Applies [`RangeEvent::Tombstone`]. Takes no lock unless the tombstone may be late.
    pub fn note_tombstone(&self, table: TableId, token: Token, written: Hlc) {
        fence(Ordering::SeqCst);
        if written.0 < self.published.late_before.load(Ordering::Relaxed) {
            self.apply(table, RangeEvent::Tombstone(token, written));
        }
    }

    /// Returns [`RangeStates::is_before_horizon`]. Costs one atomic load unless `date` is before some horizon.
    #[inline]
    pub fn is_before_horizon(&self, table: TableId, token: Token, date: Micros) -> bool {
        date.0 < self.published.highest_horizon.load(Ordering::Relaxed)
            && self.states.lock().is_before_horizon(table, token, date)
    }

    /// Invariant R14: returns whether a record that was read from another replica at `read_at` must be read again.
    ///
    /// Its source may have lacked a tombstone then, which can be purged a margin later. So a copy is safe if it was read
    /// at `fresh_from` or later, or if no purged tombstone can delete it.
    pub fn is_stale_copy(
        &self,
        table: TableId,
        token: Token,
        record: &RecordBytes,
        read_at: Micros,
        fresh_from: Micros,
    ) -> bool {
        if read_at >= fresh_from {
            return false;
        }
        let live = record.view().ok().filter(|view| !view.tombstone);
        self.is_before_horizon(table, token, live.map_or(read_at, |view| view.written_min.min(read_at)))
    }

    /// Records that this node is about to send a write with an old timestamp, which a resynchronisation must wait for.
    pub fn note_backdated(&self, now: Micros) {
        self.last_backdated.store(now.0, Ordering::SeqCst);
    }

    /// Returns the time of the last [`Ranges::note_backdated`], or zero.
    pub fn last_backdated(&self) -> Micros {
        Micros(self.last_backdated.load(Ordering::SeqCst))
    }

    /// Runs a query under the lock.
    pub fn read<T>(&self, query: impl FnOnce(&RangeStates) -> T) -> T {
        query(&self.states.lock())
    }

    /// Returns [`RangeStates::horizon`].
    pub fn horizon(&self, table: TableId, range: TokenRange) -> Micros {
        self.states.lock().horizon(table, range)
    }

    /// Returns the purge horizon of one token.
    pub fn horizon_at(&self, table: TableId, token: Token) -> Micros {
        self.horizon(table, TokenRange::single(token))
    }

    /// Returns [`RangeStates::floor`].
    pub fn floor(&self, table: TableId, range: TokenRange) -> Micros {
        self.states.lock().floor(table, range)
    }

    /// Returns [`RangeStates::purged`].
    pub fn purged(&self, table: TableId, range: TokenRange) -> Purged {
        self.states.lock().purged(table, range)
    }

    /// Takes the step [`RangeStates::admit`].
    pub fn admit(&self, table: TableId, write: DeferredWrite, time: PurgeTime) -> WriteAdmission {
        let mut admission = WriteAdmission::Later;
        self.update(|states| {
            let effects;
            (admission, effects) = states.admit(table, write, time);
            effects
        });
        admission
    }

    /// Counts a write for [`Ranges::undone_writes`], and returns whether it is the table's first.
    pub fn count_undone_write(&self, table: TableId) -> bool {
        let mut undone = self.undone.lock();
        let count = undone.entry(table).or_default();
        *count += 1;
        *count == 1
    }

    /// Returns the number of deferred writes that a restore has undone since the node started, for each table with a range
    /// of which all owners were restored. Elsewhere another replica accepts them.
    pub fn undone_writes(&self) -> BTreeMap<TableId, u64> {
        let mut undone = self.undone.lock().clone();
        undone.retain(|table, _| self.read(|states| !states.restores(*table).common.is_empty()));
        undone
    }

    /// Records that a vnode's data came from a replica that has purged this much.
    pub fn inherit(&self, table: TableId, range: TokenRange, purged: Purged) {
        self.apply(table, RangeEvent::HorizonInherited(range, purged.horizon));
        self.apply(table, RangeEvent::FloorInherited(range, purged.floor));
    }

    /// Returns [`RangeStates::repaired_at`].
    ///
    /// # Errors
    ///
    /// Returns a peer with which the vnode has not been repaired yet.
    pub fn repaired_at(
        &self,
        table: TableId,
        range: TokenRange,
        peers: &BTreeSet<HostId>,
    ) -> Result<Micros, HostId> {
        self.states.lock().repaired_at(table, range, peers)
    }

    /// Invariants R2 and R3: returns whether the replica's data in all of `range` may be read by clients or sent to
    /// peers. Costs one atomic load while the node trusts all its data.
    #[inline]
    pub fn may_serve(&self, table: TableId, range: TokenRange) -> bool {
        self.is_all_trusted() || self.published.untrusted.read().may_serve(table, range)
    }

    /// Returns whether all of the replica's data may be served.
    #[inline]
    pub fn is_all_trusted(&self) -> bool {
        !self.published.has_untrusted.load(Ordering::Acquire)
    }

    /// Returns [`UntrustedRanges::is_everything`].
    pub fn is_everything_lost(&self) -> bool {
        self.published.untrusted.read().is_everything
    }

    /// Returns the lost and the unverified ranges.
    pub fn untrusted(&self) -> RangesByTable {
        self.published.untrusted.read().ranges.clone()
    }

    /// Returns whether this incarnation has deleted or lost its data for `token`. Takes no lock.
    pub fn is_incomplete(&self, table: TableId, token: Token) -> bool {
        let range = TokenRange::single(token);
        self.published.incomplete.load().get(&table).is_some_and(|ranges| ranges.overlaps(range))
    }

    /// Returns how often lost ranges were resynchronised. The number rises before they are served again.
    pub fn resyncs(&self) -> u64 {
        self.published.resyncs.load(Ordering::SeqCst)
    }

    /// Has the changes so far saved soon. Returns whether there are any.
    pub fn request_save(&self) -> bool {
        let is_needed = self.read(|states| RangeFile::ALL.iter().any(|file| states.needs_save(*file)));
        if is_needed {
            self.save_requested.notify_one();
        }
        is_needed
    }

    /// Has the changes so far saved, and waits until they are durable, for however long the disk fails. Cancel-safe.
    pub async fn saved(&self) {
        // A save that has already begun may have missed the changes.
        let wanted = self.saves_begun.load(Ordering::SeqCst) + 1;
        if !self.request_save() {
            return;
        }
        loop {
            // Created before the check, so that no notification in between is missed.
            let ended = self.save_ended.notified();
            if self.saves_ended.load(Ordering::SeqCst) >= wanted {
                return;
            }
            ended.await;
        }
    }

    /// Waits until a save is requested. One task of the node must then call [`Ranges::save`] until that succeeds.
    pub async fn save_requested(&self) {
        self.save_requested.notified().await;
    }

    /// Writes every file that has changed.
    ///
    /// # Errors
    ///
    /// Fails if any file cannot be written. The others are written all the same.
    pub fn save(&self, fs: &dyn Fs) -> io::Result<()> {
        let number = self.saves_begun.fetch_add(1, Ordering::SeqCst) + 1;
        RangeFile::ALL.map(|file| self.save_file(fs, file)).into_iter().collect::<io::Result<()>>()?;
        self.saves_ended.fetch_max(number, Ordering::SeqCst);
        self.save_ended.notify_waiters();
        Ok(())
    }

    /// Writes one file, if it has changed.
    ///
    /// # Errors
    ///
    /// Fails if it cannot be written.
    pub fn save_file(&self, fs: &dyn Fs, file: RangeFile) -> io::Result<()> {
        let _writing = self.writing.lock();
        let Some(content) = self.states.lock().begin_save(file) else { return Ok(()) };
        content.write(fs)?;
        self.update(|states| states.end_save(file));
        Ok(())
    }

    /// Writes the repair times, for the start after a clean shutdown. No write to the replica may follow.
    ///
    /// # Errors
    ///
    /// Fails if `system/repaired` cannot be written.
    pub fn save_at_shutdown(&self, fs: &dyn Fs) -> io::Result<()> {
        let _writing = self.writing.lock();
        FileContent::Horizons(self.read(RangeStates::records)).write(fs)
    }
}
