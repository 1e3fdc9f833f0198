//! Changes to the segment files: writes the pending hints, and deletes those that were delivered or truncated. All of
//! these block on disk I/O.

use super::HintStore;
use super::queue::{self, HintQueue};
use super::target::QueueTarget;
use dunlin_types::Durability;

impl HintStore {
    /// Writes pending hints to their files with the given durability, and retries failed deletions. Blocks on disk I/O.
    pub fn flush(&self, durability: Durability) {
        for target in self.targets_with(|queue| durability == Durability::Synced || queue.pending.count() > 0)
        {
            self.write_target(target, durability);
        }
        for target in self.targets_with(|queue| !queue.obsolete.is_empty()) {
            self.remove_segments(target, |_| ());
        }
        self.check_disk_space();
    }

    /// Makes the pending hints durable and stops all changes to the files, so that work which is still queued
    /// cannot affect the next process. Blocks on disk I/O.
    pub fn close(&self) {
        self.flush(Durability::Synced);
        *self.is_open.lock() = false;
        self.batches.close();
    }

    /// Writes a target's pending hints to its segment, fsyncing if requested. On an I/O error, drops them and
    /// returns `false`.
    pub(super) fn write_target(&self, target: QueueTarget, durability: Durability) -> bool {
        let is_open = self.is_open.lock();
        let sync = durability == Durability::Synced;
        if !*is_open {
            return false;
        }

        let taken = self.with_queue(target, |queue| {
            let closed = if sync { queue.take_unsynced() } else { Vec::new() };
            (queue.take_pending(), closed, queue.added)
        });
        let Some(((mut open, pending), closed, added)) = taken else { return true };
        // Encoding and I/O run without the `targets` lock, so that new hints can be added meanwhile.
        let (encoded, frames) = pending.encode();
        // Invariant D1: reads show counted hints, so they are durable before they are indexed.
        let has_counted = pending.counted.count > 0;
        let durability = if has_counted { Durability::Synced } else { durability };
        let synced = closed.into_iter().try_for_each(|mut segment| segment.sync());
        let written = synced.and_then(|()| queue::append(&*self.fs, target, &mut open, &encoded, durability));
        if has_counted && written.is_ok() {
            self.index.add((target, open.number), open.length - encoded.len() as u64, &frames);
        }

        let mut targets = self.targets.lock();
        let Some(queue) = targets.get_mut(&target) else { return written.is_ok() };
        match written {
            Ok(()) => {
                queue.put_open(open, &pending, encoded.len() as u64, self.config.segment_bytes);
                if sync {
                    queue.synced = added;
                }
                true
            }
            Err(error) => {
                tracing::warn!(queue = %target, %error, "failed to write hints to disk; they are dropped");
                queue.record_failed_write(&pending);
                false
            }
        }
    }

    /// Deletes the hints for one target, or for all if `only` is `None`. Returns how many of them were counted. Blocks
    /// on disk I/O.
    pub fn truncate(&self, only: Option<QueueTarget>) -> u64 {
        let selected: Vec<QueueTarget> =
            only.map_or_else(|| self.targets.lock().keys().copied().collect(), |target| vec![target]);
        selected.into_iter().filter_map(|target| self.remove_segments(target, HintQueue::truncate)).sum()
    }

    /// Calls `remove` with a queue, and deletes the files of its obsolete segments. A segment whose deletion fails stays
    /// obsolete. Returns `None` if there is no such queue, or the store is closed.
    pub(super) fn remove_segments<T>(
        &self,
        target: QueueTarget,
        remove: impl FnOnce(&mut HintQueue) -> T,
    ) -> Option<T> {
        let is_open = self.is_open.lock();
        if !*is_open {
            return None;
        }

        let mut is_failure_logged = self.with_queue(target, |queue| !queue.obsolete.is_empty())?;
        let (result, obsolete) = self.with_queue(target, |queue| (remove(queue), queue.obsolete.clone()))?;
        let numbers: Vec<u64> = obsolete.iter().map(|segment| segment.number).collect();
        self.index.remove_segments(target, &numbers);

        let mut failed = Vec::new();
        for segment in obsolete {
            let Err(error) = queue::remove_file(&*self.fs, target, &segment) else { continue };
            if !is_failure_logged {
                tracing::warn!(queue = %target, %error, "failed to delete a hint segment file; the deletion will be retried");
                is_failure_logged = true;
            }
            failed.push(segment);
        }
        self.with_queue(target, |queue| queue.obsolete = failed);
        Some(result)
    }

    /// Returns the targets whose queues meet a condition.
    fn targets_with(&self, condition: impl Fn(&HintQueue) -> bool) -> Vec<QueueTarget> {
        self.targets.lock().iter().filter(|(_, queue)| condition(queue)).map(|(target, _)| *target).collect()
    }
}
