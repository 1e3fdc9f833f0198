//! Hint queue of one target: its segment files, its write buffer and its counters.

use super::index::{Frame, HintIndex, SegmentId};
use super::pending::{CountedHints, HintKey, PendingHints};
use super::segment::SegmentHints;
use super::target::QueueTarget;
use super::{HintsDropped, segment};
use crate::framing::take_frame;
use dunlin_peers::bulk::Throughput;
use dunlin_peers::message::hints::Hint;
use dunlin_storage::fs::{self, Fs, FsFile, OpenMode};
use dunlin_types::{Durability, Micros, MonoTime};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Metadata of one hint segment file.
#[derive(Clone, Debug, Default)]
pub(super) struct HintSegment {
    pub number: u64,
    count: u64,
    bytes: u64,
    oldest: Micros,
    counted: CountedHints,
    progress: HintDeliveryProgress,
}

/// Delivery progress within a segment, whose hints are sent in key address order.
#[derive(Clone, Debug, Default)]
pub(super) struct HintDeliveryProgress {
    /// Last key address processed; all hints up to and including it are done.
    pub done: Option<HintKey>,
    pub delivered: u64,
    pub moved: u64,
    pub gc_grace: u64,
    pub table: u64,
    /// Estimated size in bytes of all hints, and (below) of those that are done.
    pub weight: u64,
    pub weight_done: u64,
}

/// The segment currently being appended to.
#[derive(Default)]
pub(super) struct OpenHintSegment {
    pub number: u64,
    pub length: u64,
    file: Option<Arc<dyn FsFile>>,
    /// Whether the file has writes that are not yet fsynced.
    dirty: bool,
}

impl OpenHintSegment {
    /// Makes the written hints durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = self.file.as_ref().filter(|_| self.dirty) {
            file.sync()?;
            self.dirty = false;
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct HintQueue {
    segments: VecDeque<HintSegment>,
    open: Option<OpenHintSegment>,
    /// Closed segments that have not been fsynced.
    unsynced: Vec<OpenHintSegment>,
    pub pending: PendingHints,
    /// Oldest creation time of the hints currently being written.
    writing: Option<Micros>,
    /// The counted hints among them.
    counted_writing: CountedHints,
    /// Segments that were delivered or truncated, until their files are deleted.
    pub obsolete: Vec<HintSegment>,
    next_number: u64,
    /// Number of hints currently stored, including pending ones.
    pub count: u64,
    pub bytes: u64,
    /// Total number of hints ever stored, including those loaded at startup.
    pub added: u64,
    /// Lower bound on how many of the hints ever stored (`added`) are fsynced.
    pub synced: u64,
    /// Number of writes and fsyncs that failed, including fsyncs of hints that were written earlier.
    pub failed_writes: u64,
    pub delivered: u64,
    pub moved: u64,
    pub dropped: HintsDropped,
    /// Whether an operator has paused delivery to this host.
    pub paused: bool,
    /// Throughput of the batches that were sent.
    pub throughput: Throughput,
    /// Set from the first completed batch of a delivery until its end.
    pub running: Option<RunningDelivery>,
}

/// Measurements of a delivery.
#[derive(Clone, Copy)]
pub(super) struct RunningDelivery {
    /// Rate at which hints are sent, in bytes per second.
    pub rate_bytes: u64,
    /// Throughput of the stored hints, which may shrink much when they are merged.
    pub drained: Throughput,
    /// End of the latest batch.
    pub last_batch: MonoTime,
}

impl HintDeliveryProgress {
    /// Returns the number of hints processed, whether delivered, moved or dropped.
    fn total(&self) -> u64 {
        self.delivered + self.moved + self.gc_grace + self.table
    }
}

impl HintQueue {
    /// Loads the segments that an earlier run left for `target`, deleting those without a readable hint.
    pub(super) fn load(fs: &dyn Fs, target: QueueTarget, index: &HintIndex) -> io::Result<HintQueue> {
        let mut queue = HintQueue::default();
        for entry in fs.list(&directory(target))? {
            let Some(number) =
                entry.name.strip_suffix(".hints").and_then(|n| u64::from_str_radix(n, 16).ok())
            else {
                continue;
            };
            // Segments are created with `CreateNew`, so new numbers must be above all existing ones.
            queue.next_number = queue.next_number.max(number + 1);

            let SegmentHints { hints, unreadable } = read(fs, target, number)?;
            if unreadable > 0 {
                queue.dropped.corrupt += unreadable;
                tracing::warn!(
                    path = path(target, number),
                    unreadable,
                    readable = hints.len(),
                    "a hint segment is torn or corrupt; unless a crash or a failed write cut it short, acknowledged \
                     writes may have lost a copy: run `nodetool repair`"
                );
            }
            let Some(oldest) = hints.iter().map(|(_, hint)| hint.created).min() else {
                fs.remove(&path(target, number))?;
                continue;
            };

            let count = hints.len() as u64;
            let counted =
                hints.iter().map(|(_, hint)| hint).fold(CountedHints::default(), CountedHints::with);
            if counted.count > 0 {
                index.add((target, number), 0, &hints);
            }

            let segment =
                HintSegment { number, count, bytes: entry.bytes, oldest, counted, ..HintSegment::default() };
            queue.count += segment.count;
            queue.bytes += segment.bytes;
            queue.segments.push_back(segment);
        }
        queue.added = queue.count + queue.dropped.corrupt;
        Ok(queue)
    }

    /// Returns the creation time of the oldest hint.
    pub(super) fn oldest(&self) -> Option<Micros> {
        // Hints that are being written are in neither the buffer nor a segment, but must still count.
        self.segments.iter().map(|s| s.oldest).chain(self.writing).chain(self.pending.oldest).min()
    }

    /// Returns the totals of the counted hints, in memory and on disk.
    pub(super) fn counted(&self) -> CountedHints {
        let in_memory = self.pending.counted.plus(self.counted_writing);
        // Invariant R16: purging waits for counted hints until no restart can bring them back.
        let on_disk = self.segments.iter().chain(&self.obsolete);
        on_disk.map(|segment| segment.counted).fold(in_memory, CountedHints::plus)
    }

    /// Returns the time that the running delivery needs for the stored hints, if that is known.
    pub(super) fn time_left(&self, now: MonoTime) -> Option<Duration> {
        let RunningDelivery { drained, last_batch, .. } = self.running?;
        // Batches are measured by their estimated size, and the first segment relates that to the size on disk.
        let left = match self.segments.front().filter(|first| first.progress.weight > 0) {
            Some(HintSegment { bytes, progress, .. }) => {
                let all = u128::from(self.bytes) * u128::from(progress.weight) / u128::from(*bytes).max(1);
                u64::try_from(all).ok()?.saturating_sub(progress.weight_done)
            }
            None => self.bytes,
        };
        drained.time_left(left, now.since(last_batch))
    }

    pub(super) fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    /// Adds a hint to the write buffer.
    pub(super) fn push(&mut self, hint: Hint) {
        let before = self.pending.bytes;
        if self.pending.add(hint) {
            self.count += 1;
            self.added += 1;
        }
        self.bytes = (self.bytes + self.pending.bytes).saturating_sub(before);
    }

    /// Takes the open segment and the pending hints, so that they can be written without holding the lock.
    pub(super) fn take_pending(&mut self) -> (OpenHintSegment, PendingHints) {
        let pending = std::mem::take(&mut self.pending);
        self.writing = pending.oldest;
        self.counted_writing = pending.counted;
        let open = self.open.take().unwrap_or_else(|| {
            self.next_number += 1;
            OpenHintSegment { number: self.next_number - 1, ..OpenHintSegment::default() }
        });
        (open, pending)
    }

    /// Returns the segment to the queue after `pending` was appended to it as `bytes` bytes, and adds those hints to
    /// its count and size. Closes the segment once it is full.
    pub(super) fn put_open(
        &mut self,
        open: OpenHintSegment,
        pending: &PendingHints,
        bytes: u64,
        segment_bytes: u64,
    ) {
        self.writing = None;
        let counted = std::mem::take(&mut self.counted_writing);
        if let Some(oldest) = pending.oldest {
            // Replace the size estimate with the actual encoded size.
            self.bytes = (self.bytes + bytes).saturating_sub(pending.bytes);
            let number = open.number;
            let count = pending.count();
            match self.segments.back_mut().filter(|s| s.number == number) {
                Some(segment) => {
                    segment.count += count;
                    segment.bytes += bytes;
                    segment.oldest = segment.oldest.min(oldest);
                    segment.counted = segment.counted.plus(counted);
                }
                None => self.segments.push_back(HintSegment {
                    number,
                    count,
                    bytes,
                    oldest,
                    counted,
                    ..HintSegment::default()
                }),
            }
        }

        if open.length < segment_bytes && open.file.is_some() {
            self.open = Some(open);
        } else {
            self.close(open);
        }
    }

    fn close(&mut self, open: OpenHintSegment) {
        // Keep the file handle, so that a later fsync of the queue also covers this segment.
        if open.dirty {
            self.unsynced.push(open);
        }
    }

    /// Takes the closed segments that have not been fsynced yet, so that the caller can fsync them.
    pub(super) fn take_unsynced(&mut self) -> Vec<OpenHintSegment> {
        std::mem::take(&mut self.unsynced)
    }

    /// Removes hints whose disk write failed from the queue's count and size, and counts them as dropped.
    /// Their segment is not appended to again.
    pub(super) fn record_failed_write(&mut self, pending: &PendingHints) {
        self.writing = None;
        self.counted_writing = CountedHints::default();
        self.count -= pending.count();
        self.bytes = self.bytes.saturating_sub(pending.bytes);
        self.dropped.failed += pending.count();
        self.failed_writes += 1;
    }

    /// Closes the oldest segment for appending, and returns its number and delivery progress.
    pub(super) fn first_segment(&mut self) -> Option<(u64, HintDeliveryProgress)> {
        let (number, progress) = self.segments.front().map(|s| (s.number, s.progress.clone()))?;
        // The segment is deleted after delivery, so a hint appended after it was read would be lost.
        if let Some(open) = self.open.take_if(|open| open.number == number) {
            self.close(open);
        }
        Some((number, progress))
    }

    /// Records the delivery progress of the oldest segment.
    pub(super) fn set_progress(&mut self, number: u64, progress: &HintDeliveryProgress) {
        if let Some(segment) = self.segments.front_mut().filter(|s| s.number == number) {
            segment.progress = progress.clone();
        }
    }

    /// Makes the oldest segment obsolete after all its readable hints have been processed, unless it was truncated.
    pub(super) fn remove_first(&mut self, number: u64, progress: &HintDeliveryProgress) {
        let Some(segment) = self.segments.pop_front_if(|s| s.number == number) else { return };
        self.count -= segment.count;
        self.bytes = self.bytes.saturating_sub(segment.bytes);
        self.delivered += progress.delivered;
        self.moved += progress.moved;
        self.dropped.gc_grace += progress.gc_grace;
        self.dropped.table += progress.table;
        // Hints that were written but never processed could not be read back.
        self.dropped.corrupt += segment.count.saturating_sub(progress.total());
        self.unsynced.retain(|closed| closed.number != number);
        self.obsolete.push(segment);
    }

    /// Drops all hints and makes their segments obsolete. Returns how many of the hints were counted.
    pub(super) fn truncate(&mut self) -> u64 {
        self.dropped.truncated += self.count;
        let counted = self
            .segments
            .iter()
            .map(|segment| segment.counted)
            .fold(self.pending.counted, CountedHints::plus);
        self.open = None;
        self.unsynced.clear();
        self.pending = PendingHints::default();
        self.count = 0;
        self.bytes = 0;
        self.obsolete.extend(self.segments.drain(..));
        counted.count
    }
}

/// Deletes the file of a segment if it exists, and durably if it has counted hints.
pub(super) fn remove_file(fs: &dyn Fs, target: QueueTarget, segment: &HintSegment) -> io::Result<()> {
    let allow_missing =
        |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) };
    fs.remove(&path(target, segment.number)).or_else(allow_missing)?;
    if segment.counted.count > 0 {
        fs.sync_dir(&directory(target)).or_else(allow_missing)?;
    }
    Ok(())
}

/// Appends encoded hints to the open segment, creating its file if necessary.
pub(super) fn append(
    fs: &dyn Fs,
    target: QueueTarget,
    open: &mut OpenHintSegment,
    encoded: &[u8],
    durability: Durability,
) -> io::Result<()> {
    if encoded.is_empty() && open.file.is_none() {
        return Ok(());
    }

    let file = match &open.file {
        Some(file) => Arc::clone(file),
        None => {
            let directory = directory(target);
            fs::create_dirs(fs, &directory)?;
            let file = fs.open(&path(target, open.number), OpenMode::CreateNew)?;
            file.write_at(0, &segment::header(target.host()))?;
            // Without this, a crash could lose the new file even after its contents are fsynced.
            fs.sync_dir(&directory)?;
            open.length = segment::HEADER_BYTES as u64;
            open.file = Some(Arc::clone(&file));
            file
        }
    };

    file.write_at(open.length, encoded)?;
    open.length += encoded.len() as u64;
    open.dirty |= !encoded.is_empty();
    if durability == Durability::Synced {
        open.sync()?;
    }
    Ok(())
}

/// Reads the hints of a segment. A missing file has none, so that it does not block the later segments.
pub(super) fn read(fs: &dyn Fs, target: QueueTarget, number: u64) -> io::Result<SegmentHints> {
    match fs::read_file(fs, &path(target, number)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SegmentHints::default()),
        bytes => Ok(segment::read_hints(bytes?.into(), target.host())),
    }
}

/// Reads single hints from the segment files.
pub(super) struct HintFrameReader<'a> {
    fs: &'a dyn Fs,
    /// The file that was read last.
    open: Option<(SegmentId, Arc<dyn FsFile>)>,
    /// The hint that was read last. Neighbouring rows often share a bundle.
    last: Option<(Frame, Hint)>,
}

impl<'a> HintFrameReader<'a> {
    pub(super) fn new(fs: &'a dyn Fs) -> Self {
        HintFrameReader { fs, open: None, last: None }
    }

    /// Reads one hint. Returns `None` if it is corrupt, or if its segment has just been deleted.
    pub(super) fn read(&mut self, frame: &Frame) -> io::Result<Option<&Hint>> {
        if self.last.as_ref().is_none_or(|(last, _)| last != frame) {
            let Some(file) = self.file(*frame.segment)? else { return Ok(None) };
            let mut bytes = vec![0; frame.length];
            file.read_at(frame.offset, &mut bytes)?;
            self.last = take_frame(&mut bytes.into()).map(|hint| (frame.clone(), hint));
        }
        Ok(self.last.as_ref().map(|(_, hint)| hint))
    }

    fn file(&mut self, segment: SegmentId) -> io::Result<Option<&dyn FsFile>> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != segment) {
            self.open = match self.fs.open(&path(segment.0, segment.1), OpenMode::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                file => Some((segment, file?)),
            };
        }
        Ok(self.open.as_ref().map(|(_, file)| &**file))
    }
}

fn directory(target: QueueTarget) -> String {
    format!("{DIR}/{target}")
}

fn path(target: QueueTarget, number: u64) -> String {
    format!("{DIR}/{target}/{number:016x}.hints")
}

/// Root directory of the hint files.
pub(super) const DIR: &str = dunlin_storage::snapshot::HINTS;

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::{HostId, Key, KeyAddress, Record, TableId, Token};

    #[test]
    fn delivered_segment_is_closed_and_the_next_still_awaits_fsync() {
        let (fs, host, mut target) = (MemFs::new(), HostId([1; 16]), HintQueue::default());
        let [delivered, next] = [1, 2].map(|token| {
            let (key, record) = (Key::new("k").unwrap(), Record::Siblings(SiblingSet::default()));
            target.push(Hint {
                created: Micros(1),
                marks: Default::default(),
                at: KeyAddress { table: TableId(1), token: Token(token), key },
                record,
                is_counted: false,
            });
            let (mut open, pending) = target.take_pending();
            let (encoded, _) = pending.encode();
            append(&fs, host.into(), &mut open, &encoded, Durability::Buffered).unwrap();
            let file = Arc::downgrade(open.file.as_ref().unwrap());
            target.put_open(open, &pending, encoded.len() as u64, 1);
            file
        });
        let (number, progress) = target.first_segment().unwrap();
        target.remove_first(number, &progress);
        assert_eq!(target.obsolete[0].number, number);
        assert_eq!((delivered.strong_count(), next.strong_count()), (0, 1));
        assert_eq!(target.take_unsynced().len(), 1);
    }
}
