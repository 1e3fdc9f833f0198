//! Limits on new hints: the hint window, their size, and the free space on the disk.

use super::queue::HintQueue;
use super::target::QueueTarget;
use super::{HintOrigin, HintStore};
use dunlin_peers::disk_space;
use dunlin_peers::message::hints::Hint;
use dunlin_types::HostId;

impl HintStore {
    /// Returns whether `queue` may take a hint, and otherwise counts it as dropped. All queues together hold `total`
    /// bytes, of which `pending` are not yet written.
    pub(super) fn admits(
        &self,
        queue: &mut HintQueue,
        total: u64,
        pending: u64,
        hint: &Hint,
        origin: HintOrigin,
    ) -> bool {
        let now = self.runtime.wall();
        let age = queue.oldest().map_or(0, |oldest| now.0.saturating_sub(oldest.0));
        let has_window = origin == HintOrigin::Write && !hint.is_counted;
        // Hints that repair can replace must not take the room of those that keep a keyspace writable.
        let bytes = if hint.is_counted { queue.counted().bytes } else { queue.bytes };
        let lacks_space = if hint.is_counted { self.is_disk_full() } else { self.is_disk_nearly_full() };

        if lacks_space || pending >= self.config.pending_bytes_max {
            queue.dropped.disk += 1;
        } else if has_window && u128::from(age) > self.config.window.get().as_micros() {
            queue.dropped.window += 1;
        } else if bytes >= self.config.target_bytes_max.get()
            || total >= self.total_bytes_max
            || (hint.is_counted && self.index.bytes() >= self.config.index_bytes_max)
        {
            queue.dropped.bytes += 1;
        } else {
            return true;
        }
        self.runtime.event("hint_dropped", queue.dropped.window, queue.dropped.bytes);
        false
    }

    /// Returns whether the disk and the size limits allow another hint for one of `hosts`.
    pub(super) fn has_room_for_any(&self, hosts: &[HostId]) -> bool {
        let targets = self.targets.lock();
        let total: u64 = targets.values().map(|queue| queue.bytes).sum();
        let bytes_for = |host: HostId| targets.get(&QueueTarget::Node(host)).map_or(0, |queue| queue.bytes);
        !self.is_disk_nearly_full()
            && total < self.total_bytes_max
            && hosts.iter().any(|host| bytes_for(*host) < self.config.target_bytes_max.get())
    }

    /// Returns whether the disk and the size limits allow another counted hint for `owner`.
    pub(super) fn has_room_as_fallback(&self, owner: HostId) -> bool {
        let targets = self.targets.lock();
        let total: u64 = targets.values().map(|queue| queue.bytes).sum();
        let counted = targets.get(&owner.into()).map_or(0, |queue| queue.counted().bytes);
        !self.is_disk_full()
            && self.index.bytes() < self.config.index_bytes_max
            && total < self.total_bytes_max
            && counted < self.config.target_bytes_max.get()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        disk_space::is_full(*self.space.lock())
    }

    pub(super) fn is_disk_nearly_full(&self) -> bool {
        disk_space::is_nearly_full(*self.space.lock())
    }

    /// Queries the free space. Blocks on disk I/O.
    pub(super) fn check_disk_space(&self) {
        if let Ok(space) = self.fs.space() {
            *self.space.lock() = space;
        }
    }

    /// Returns `true` at most once per tick.
    pub(super) fn is_space_check_due(&self) -> bool {
        let now = self.runtime.mono();
        let mut checked = self.space_checked.lock();
        let is_due = checked.is_none_or(|at| now.since(at) >= self.config.tick);
        if is_due {
            *checked = Some(now);
        }
        is_due
    }
}
