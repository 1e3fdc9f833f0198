//! Commit log recovery.
//!
//! Invariant: data that a later frame or segment header marks as synced must be intact; otherwise the log is
//! corrupt. After the last such mark there are only the writes of roughly the last commit. These are read as
//! far as they are intact and then copied to a new file, because the pages they were read from may never have
//! reached the disk.
//!
//! One segment is in memory at a time. All workers verify its frames in parallel; then each worker scans all
//! frames and applies the records in its own token range, which preserves the order for each key.

use super::frame::{FRAME_HEADER_BYTES, LogFrame, LogRecordReader, LogRecordRef};
use super::segment::{self, HEADER_BYTES, LogOptions, SegmentHeader};
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode};
use crate::parallel::Threads;
use dunlin_types::{TableId, Token};
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// Recovery instructions appended to errors about a corrupt commit log.
const REMEDY: &str = "stop the node and run `nodetool scrub --data-dir DIR`, which quarantines the corrupt segment and keeps \
     every readable record; the node must then start a new incarnation";

/// Size of each read when loading a segment.
const READ_BYTES: usize = 1 << 20;

/// Metadata of a commit log segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogSegment {
    pub(crate) id: u64,
    pub(crate) base: u64,
    /// Log position of the end of the segment's last frame.
    pub(crate) end: u64,
    /// File size in bytes.
    pub(crate) length: u64,
}

/// Log state found by recovery, apart from the replayed records.
#[derive(Default)]
pub(crate) struct RecoveredLog {
    /// Segments, oldest first.
    pub(crate) segments: Vec<LogSegment>,
    pub(crate) spares: Vec<u64>,
    /// Records of the frames not known to be synced, re-encoded as one payload. `tail_records` is their
    /// count.
    pub(crate) tail: Vec<u8>,
    pub(crate) tail_records: u32,
    /// Position up to which the log is known to be synced.
    pub(crate) synced: u64,
    /// Log position from which no byte has ever been written, so that new frames can safely start there.
    pub(crate) unused: u64,
    pub(crate) low: u64,
    pub(crate) records: u64,
}

/// Inputs and callbacks for commit log replay.
pub(crate) struct LogReplay<'a> {
    pub(crate) fs: &'a dyn Fs,
    pub(crate) options: &'a LogOptions,
    pub(crate) parallel: Threads,
    /// Returns whether a table needs the record that ends at a position. If not, the record is in an SSTable,
    /// or was purged and must not reappear.
    pub(crate) needed: &'a (dyn Fn(TableId, u64) -> bool + Sync),
    pub(crate) apply: &'a (dyn Fn(&LogRecordRef<'_>) -> Result<(), EngineError> + Sync),
}

/// Segment file in memory, with its intact frames.
struct SegmentScan<'a> {
    header: SegmentHeader,
    frames: Vec<LogFrame>,
    /// Log position at which the intact frames end.
    end: u64,
    /// File content, as far as it is needed for recovery.
    file: &'a [u8],
    /// Length of the whole file.
    length: u64,
}

/// Listing of the commit log directory.
#[derive(Default)]
pub(crate) struct LogFiles {
    /// Id and file size of each segment, sorted by id.
    pub(crate) segments: Vec<(u64, u64)>,
    pub(super) spares: Vec<(u64, u64)>,
    pub(super) temporary: Vec<String>,
    /// Segment ids recorded by newest-segment markers; see [`super::housekeeping`].
    pub(super) markers: Vec<u64>,
}

impl LogFiles {
    /// Lists the directory, without the files that are unrelated to the log.
    pub(crate) fn list(fs: &dyn Fs) -> Result<LogFiles, EngineError> {
        let mut files = LogFiles::default();
        for entry in
            fs.list(segment::DIR).map_err(|e| EngineError::io("list the commit log directory", &e))?
        {
            let Some((stem, extension)) = entry.name.split_once('.') else { continue };
            let Some(id) = u64::from_str_radix(stem, 16).ok().filter(|_| stem.len() == 16) else { continue };
            match extension {
                "log" => files.segments.push((id, entry.bytes)),
                "spare" => files.spares.push((id, entry.bytes)),
                "tmp" => files.temporary.push(format!("{}/{}", segment::DIR, entry.name)),
                "newest" => files.markers.push(id),
                _ => {}
            }
        }
        Ok(files)
    }

    /// Returns the id of the newest segment according to the `<id>.newest` marker file, if it is higher than
    /// that of the last segment on disk.
    pub(super) fn missing_newest(&self) -> Option<u64> {
        let last = self.segments.last().map(|(id, _)| *id);
        self.markers.iter().copied().max().filter(|newest| Some(*newest) > last)
    }
}

/// Reads all segments in order and passes every needed record to `replay.apply`.
pub(crate) fn recover(replay: &LogReplay<'_>) -> Result<RecoveredLog, EngineError> {
    let fs = replay.fs;
    let files = LogFiles::list(fs)?;
    let spares = remove_unusable_files(fs, &files, replay.options.segment_bytes)?;
    let mut recovered = RecoveredLog { spares, ..RecoveredLog::default() };

    let ids: Vec<u64> = files.segments.iter().map(|(id, _)| *id).collect();
    let Some((&first, &last)) = ids.first().zip(ids.last()) else { return Ok(recovered) };
    if let Some(missing) = (first..=last)
        .zip(&ids)
        .find_map(|(expected, &id)| (expected != id).then_some(expected))
        .or(files.missing_newest())
    {
        return Err(corruption_error(segment::path(missing), 0, "commit log segment is missing"));
    }

    let total: u64 = files.segments.iter().map(|(_, bytes)| bytes).sum();
    let mut header = read_header(fs, first)?;
    let first_base = header.0.base;
    let mut done = 0;
    let mut file = Vec::new();
    for &(id, bytes) in &files.segments {
        // The next header is read first, because it records where this segment's valid frames end.
        let next = if id < last { Some(read_header(fs, id + 1)?) } else { None };
        let valid_end = next.map(|(next, _)| next.previous_end);
        // Data after the valid end can be skipped. The last segment has no recorded end, so it is read
        // completely.
        let needed = valid_end.map_or(bytes, |end| end.saturating_sub(header.0.base).min(bytes));
        read_segment(fs, id, needed, replay.parallel, &mut file)?;

        let scan = replay.scan(header, &file, bytes);
        check_end(&scan, valid_end)?;
        replay.replay_segment(&scan, valid_end, &mut recovered)?;

        done += bytes;
        tracing::info!(
            segment = id,
            bytes = done,
            of = total,
            records = recovered.records,
            "replaying the commit log"
        );
        let Some(next) = next else { break };
        header = next;
    }

    // Segments may only be missing below the low watermark, where all records are in SSTables.
    if first_base > recovered.low {
        let what = format!(
            "commit log segments up to position {first_base} are missing, but only those below {} were flushed",
            recovered.low
        );
        return Err(corruption_error(segment::DIR.to_owned(), 0, &what));
    }
    Ok(recovered)
}

/// Removes the files that cannot become segments, and returns the ids of the spare files that can.
fn remove_unusable_files(fs: &dyn Fs, files: &LogFiles, segment_bytes: u64) -> Result<Vec<u64>, EngineError> {
    let remove = |path: &str| fs.remove(path).map_err(|e| EngineError::io(format!("remove {path}"), &e));
    // A segment is renamed before any of its records is acknowledged, so these files hold nothing of value.
    files.temporary.iter().try_for_each(|path| remove(path))?;

    let mut spares = Vec::new();
    for &(id, bytes) in &files.spares {
        // A shorter spare was created under a different segment size setting.
        if bytes >= segment_bytes {
            spares.push(id);
        } else {
            remove(&segment::spare_path(id))?;
        }
    }
    Ok(spares)
}

fn corruption_error(path: String, offset: u64, what: &str) -> EngineError {
    EngineError::corrupt(path, offset, format!("{what}; {REMEDY}"))
}

/// Reads a segment's header; also returns its checksum.
pub(crate) fn read_header(fs: &dyn Fs, id: u64) -> Result<(SegmentHeader, u64), EngineError> {
    let path = segment::path(id);
    let mut bytes = [0; HEADER_BYTES];
    let got = fs.open(&path, OpenMode::Read).and_then(|file| file.read_at(0, &mut bytes));
    let got = got.map_err(|e| EngineError::io(format!("read {path}"), &e))?;
    SegmentHeader::decode(&bytes[..got], id).map_err(|e| match e {
        EngineError::Corrupt { file, offset, what } => corruption_error(file, offset, &what),
        other => other,
    })
}

/// Reads the first `length` bytes of a segment into a reusable buffer. Uses parallel reads, which are faster
/// for files that are not cached.
pub(super) fn read_segment(
    fs: &dyn Fs,
    id: u64,
    length: u64,
    parallel: Threads,
    file: &mut Vec<u8>,
) -> Result<(), EngineError> {
    let path = segment::path(id);
    let failed = |e: io::Error| EngineError::io(format!("read {path}"), &e);
    let opened = fs.open(&path, OpenMode::Read).map_err(failed)?;
    let length = usize::try_from(length).map_err(io::Error::other).map_err(failed)?;

    if file.capacity() < length {
        // A fresh zeroed allocation from the OS is cheaper than zero-filling.
        *file = vec![0; length];
    } else {
        file.resize(length, 0);
    }

    let chunks = Mutex::new((0_u64..).step_by(READ_BYTES).zip(file.chunks_mut(READ_BYTES)));
    let results = parallel.run(|_| -> io::Result<()> {
        loop {
            let Some((offset, chunk)) = chunks.lock().next() else { return Ok(()) };
            if opened.read_at(offset, chunk)? < chunk.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    });
    results.into_iter().try_for_each(|result| result.map_err(failed))
}

/// Distinguishes a torn tail from corruption: fails if the intact frames end before a position that was
/// marked as synced.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn check_end(scan: &SegmentScan<'_>, must_reach: Option<u64>) -> Result<(), EngineError> {
    let SegmentScan { header, end, file, .. } = scan;
    let id = header.id;
    let synced = must_reach.unwrap_or_else(|| {
        // In the last segment, sync marks may be in intact frames after the broken one.
        let from = (end - header.base) as usize;
        (from..file.len())
            .step_by(header.block_bytes as usize)
            .filter_map(|at| LogFrame::parse(file, at, id, header.base + at as u64))
            .filter(|frame| frame.is_intact(file))
            .map(|frame| frame.header.synced)
            .max()
            .unwrap_or_default()
    });

    if *end < synced {
        let what = format!("invalid commit log frame before synced position {synced}");
        return Err(corruption_error(segment::path(id), end - header.base, &what));
    }
    Ok(())
}

impl LogReplay<'_> {
    /// Parses the frames of a segment, up to the first one that is not intact.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn scan<'a>(
        &self,
        (header, mut chain): (SegmentHeader, u64),
        file: &'a [u8],
        length: u64,
    ) -> SegmentScan<'a> {
        let mut frames: Vec<LogFrame> = Vec::new();
        let mut at = header.block_bytes;
        // Only the headers are followed here, which is sequential. The checksums are verified in parallel
        // below.
        while let Some(frame) = LogFrame::parse(file, at as usize, header.id, header.base + at)
            && frame.header.previous == chain
        {
            at += frame.bytes(header.block_bytes);
            chain = frame.checksum;
            frames.push(frame);
        }

        let broken = self.parallel.run(|worker| {
            (worker..frames.len()).step_by(self.parallel.workers()).find(|i| !frames[*i].is_intact(file))
        });
        // The lowest index wins, because no frame after a broken one may be replayed.
        frames.truncate(broken.into_iter().flatten().min().unwrap_or(usize::MAX));

        at = frames.last().map_or(header.block_bytes, |f| f.at as u64 + f.bytes(header.block_bytes));
        SegmentScan { header, frames, end: header.base + at, file, length }
    }

    fn replay_segment(
        &self,
        scan: &SegmentScan<'_>,
        valid_end: Option<u64>,
        recovered: &mut RecoveredLog,
    ) -> Result<(), EngineError> {
        let SegmentScan { header, end, file, length, .. } = scan;
        let end = valid_end.map_or(*end, |valid| valid.min(*end));
        let count = scan.frames.partition_point(|frame| frame.header.position < end);
        let frames = &scan.frames[..count];
        self.apply_records(scan, frames)?;

        recovered.low = recovered.low.max(header.low);
        recovered.synced = header.base + header.block_bytes;
        for frame in frames {
            recovered.low = recovered.low.max(frame.header.low);
            recovered.synced = recovered.synced.max(frame.header.synced);
        }

        // Frames after the last sync mark may be only in the page cache, so they are copied for the new segment.
        for frame in frames {
            recovered.records += u64::from(frame.header.records);
            if valid_end.is_none() && frame.header.position >= recovered.synced {
                recovered.tail_records += frame.copy_records(file, self.needed, &mut recovered.tail);
            }
        }

        recovered.segments.push(LogSegment { id: header.id, base: header.base, end, length: *length });
        // A segment started because the disk was full begins within the previous file's position range.
        recovered.unused = (header.base + length).max(end).max(recovered.unused);
        Ok(())
    }

    /// Applies the records of `frames` in parallel, each on the worker responsible for its token.
    fn apply_records(&self, scan: &SegmentScan<'_>, frames: &[LogFrame]) -> Result<(), EngineError> {
        let failed = AtomicBool::new(false);
        let failures = self.parallel.run(|worker| {
            frames
                .iter()
                .take_while(|_| !failed.load(Ordering::Relaxed))
                .find_map(|frame| Some((frame.at, self.apply_frame(scan, frame, worker).err()?)))
                .inspect(|_| failed.store(true, Ordering::Relaxed))
        });
        // Workers advance at different speeds, so prefer the error that is earliest in the log.
        failures.into_iter().flatten().min_by_key(|(at, _)| *at).map_or(Ok(()), |(_, error)| Err(error))
    }

    fn apply_frame(
        &self,
        scan: &SegmentScan<'_>,
        frame: &LogFrame,
        worker: usize,
    ) -> Result<(), EngineError> {
        let mut records = LogRecordReader::new(scan.file, frame);
        while let Some(record) = records.next_record() {
            match record {
                Ok(record) if worker_of(record.token, self.parallel.workers()) != worker => {}
                Ok(record) if (self.needed)(record.table, record.position) => (self.apply)(&record)?,
                Ok(_) => {}
                Err(e) => {
                    let offset = (frame.at + FRAME_HEADER_BYTES + e.offset) as u64;
                    return Err(EngineError::corrupt(segment::path(scan.header.id), offset, e.what));
                }
            }
        }
        Ok(())
    }
}

/// Returns the worker for a token. Workers own contiguous token ranges, like the memtable shards, so they
/// rarely contend.
#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
fn worker_of(token: Token, workers: usize) -> usize {
    ((u128::from(token.0) * workers as u128) >> 64) as usize
}
