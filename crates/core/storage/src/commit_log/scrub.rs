//! Offline scrub: salvages the readable records of a corrupt commit log.
//!
//! Readable records are written to new segments after the old ones; then corrupt files are quarantined and
//! intact ones deleted. The old files are unchanged until that last step, so an interrupted scrub can be
//! rerun. Records duplicated that way merge into one.

use super::frame::LogFrame;
use super::recovery::{LogFiles, read_header, read_segment};
use super::segment::{self, BLOCK_BYTES_MIN, LogOptions, SegmentHeader};
use crate::error::EngineError;
use crate::fs::{AlignedBuffer, Fs, create_dirs, if_found};
use crate::manifest;
use crate::options::EngineOptions;
use crate::parallel::Threads;
use dunlin_types::TableId;
use std::collections::BTreeMap;
use std::io;

/// Quarantine directory for corrupt segments.
const QUARANTINE_DIR: &str = "commitlog/quarantine";

/// A missing file, or an unreadable region of one.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct LostRegion {
    /// Path of the file before the scrub, relative to the data directory.
    pub file: String,
    /// Byte offset at which the region starts.
    pub offset: u64,
    /// Length of the region in bytes; `None` if a whole file is missing.
    pub length_bytes: Option<u64>,
    /// Description of the problem.
    pub what: String,
}

/// Result of checking the commit log, as part of [`scrub_directory`](crate::scrub_directory).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LogScrub {
    /// Number of segments examined.
    pub segments: u64,
    /// Number of readable records, which are kept if the log is rewritten.
    pub records: u64,
    /// Regions that were dropped. If empty, the log is intact and was not modified.
    pub corruption: Vec<LostRegion>,
    /// Paths of the quarantined corrupt segments.
    pub quarantined: Vec<String>,
    /// Whether synced writes that are in no SSTable may be lost. If so, the node must take a new identity in
    /// version vectors (a new generation) before it serves requests.
    pub synced_lost: bool,
}

/// Intact frames and extent of one segment examined by the scrub.
struct ScrubbedLogSegment {
    id: u64,
    base: Option<u64>,
    frames: Vec<LogFrame>,
    /// Log position of the end of the last frame.
    end: u64,
    length: u64,
}

/// Checks the commit log of a data directory that the caller has locked. If the log is corrupt, keeps every
/// readable record and quarantines the corrupt files in `commitlog/quarantine`. A torn tail, which was never
/// acknowledged as durable, is not corruption. `flushed` has the flushed position of each table with files.
///
/// All changes are durable on return. After an error or a crash, run it again.
pub(crate) fn scrub_log(
    fs: &dyn Fs,
    options: &EngineOptions,
    flushed: BTreeMap<TableId, u64>,
) -> Result<LogScrub, EngineError> {
    let files = LogFiles::list(fs)?;
    let mut scrub = LogScrubber {
        fs,
        options: LogOptions::from_engine(options).rounded(),
        report: LogScrub::default(),
        examined: Vec::new(),
        corrupt: Vec::new(),
        low: 0,
        lost_to: 0,
        flushed,
        file: Vec::new(),
    };

    if let Some((&(first, _), &(last, _))) = files.segments.first().zip(files.segments.last()) {
        for id in first..=last {
            let length = files.segments.iter().find_map(|&(present, bytes)| (present == id).then_some(bytes));
            scrub.examine_segment(id, length, id == last)?;
        }
        scrub.check_start();
        scrub.check_end(&files);
    } else if !scrub.flushed.is_empty() || fs.open(manifest::CATALOG, crate::fs::OpenMode::Read).is_ok() {
        scrub.report_missing(segment::DIR.to_owned(), "the commit log is missing");
    }

    if !scrub.report.corruption.is_empty() {
        scrub.rewrite(&files)?;
    }
    Ok(scrub.report)
}

struct LogScrubber<'a> {
    fs: &'a dyn Fs,
    options: LogOptions,
    report: LogScrub,
    /// All segments examined, with their usable frames.
    examined: Vec<ScrubbedLogSegment>,
    corrupt: Vec<u64>,
    low: u64,
    /// Highest log position at which a corrupt region ends.
    lost_to: u64,
    /// For each table, the position up to which its records are in SSTables or were purged.
    flushed: BTreeMap<TableId, u64>,
    file: Vec<u8>,
}

impl LogScrubber<'_> {
    fn report_corruption(&mut self, file: String, offset: u64, bytes: Option<u64>, what: &str, end: u64) {
        tracing::warn!(%file, offset, what, "corruption found in the commit log");
        self.lost_to = self.lost_to.max(end);
        self.report.corruption.push(LostRegion { file, offset, length_bytes: bytes, what: what.to_owned() });
    }

    /// Reports missing segments, which may have had any log position.
    fn report_missing(&mut self, file: String, what: &str) {
        self.report_corruption(file, 0, None, what, u64::MAX);
    }

    /// Reads a segment and reports any corruption in it.
    fn examine_segment(&mut self, id: u64, length: Option<u64>, last: bool) -> Result<(), EngineError> {
        let path = segment::path(id);
        let Some(length) = length else {
            self.report_missing(path, "the segment is missing");
            return Ok(());
        };

        self.report.segments += 1;
        let corruption_before = self.report.corruption.len();
        read_segment(self.fs, id, length, Threads::default(), &mut self.file)?;
        let header = match SegmentHeader::decode(&self.file, id) {
            Ok((header, _)) => Some(header),
            Err(e @ EngineError::Corrupt { .. }) => {
                // Without the header, the extent of the loss is unknown.
                self.report_corruption(path.clone(), 0, Some(BLOCK_BYTES_MIN), &e.to_string(), u64::MAX);
                None
            }
            Err(e) => return Err(e),
        };

        let (mut found, gaps) = find_frames(&self.file, id, header.as_ref());
        let marked = found.frames.iter().map(|f| f.header.synced).max().unwrap_or_default();
        // A gap in synced data is corruption, and the frames after it are kept. A gap in unsynced data is a
        // torn tail and ends the log.
        let must_reach =
            if last { None } else { read_header(self.fs, id + 1).ok().map(|(h, _)| h.previous_end) };
        let synced = must_reach.unwrap_or(marked);
        let base = found.base.unwrap_or_default();
        let mut valid_end = must_reach.unwrap_or(u64::MAX);
        for (from, to) in gaps {
            if base + from >= synced {
                valid_end = valid_end.min(base + from);
                break;
            }
            let what = "corrupt or incomplete frames";
            self.report_corruption(path.clone(), from, Some(to - from), what, base + to);
        }

        found.frames.retain(|frame| frame.header.position < valid_end);
        if let Some(frame) = found.frames.last() {
            found.end =
                frame.header.position + frame.bytes(header.map_or(BLOCK_BYTES_MIN, |h| h.block_bytes));
        }

        let low = found.frames.iter().map(|f| f.header.low).max().unwrap_or_default();
        self.low = self.low.max(low).max(header.map_or(0, |h| h.low));
        self.report.records += found.frames.iter().map(|f| u64::from(f.header.records)).sum::<u64>();

        if self.report.corruption.len() > corruption_before {
            self.corrupt.push(id);
        }
        self.examined.push(found);
        Ok(())
    }

    /// Checks that the first segment does not start after the low watermark, up to which records are in
    /// SSTables.
    fn check_start(&mut self) {
        if let Some(base) = self.examined.first().and_then(|found| found.base)
            && base > self.low
        {
            let what = format!("segments from position {} to {base} are missing", self.low);
            self.report_missing(segment::DIR.to_owned(), &what);
        }
    }

    /// Checks that no segments are missing at the end of the log, by comparing it with the `<id>.newest`
    /// marker file and the tables' flushed positions.
    fn check_end(&mut self, files: &LogFiles) {
        let ends = self.examined.iter().filter_map(|found| Some(found.base? + found.length));
        // Where a newly opened log would end.
        let block_bytes = self.options.block_bytes;
        let end = ends.max().unwrap_or_default().next_multiple_of(block_bytes) + block_bytes;
        if let Some(id) = files.missing_newest() {
            self.report_missing(segment::path(id), "the segment is missing");
        } else if self.report.corruption.is_empty() && self.flushed.values().any(|flushed| *flushed > end) {
            self.report_missing(segment::DIR.to_owned(), "the newest segments are missing");
        }
    }

    fn rewrite(&mut self, files: &LogFiles) -> Result<(), EngineError> {
        self.report.synced_lost = self.lost_to > self.low;
        let fs = self.fs;

        let unused = self.examined.iter().filter_map(|f| Some(f.base? + f.length)).max().unwrap_or_default();
        // New positions must be above every flushed position, or their records would not be replayed.
        let unused = self.flushed.values().copied().max().unwrap_or_default().max(unused);
        let low = unused.next_multiple_of(self.options.block_bytes);
        let header = SegmentHeader {
            id: files.segments.last().map_or(1, |(id, _)| id + 1),
            base: low,
            previous_end: self.examined.last().map_or(0, |found| found.end),
            low,
            block_bytes: self.options.block_bytes,
        };
        let segment_bytes = self.options.segment_bytes;
        let mut new = ReplacementLogWriter { fs, segment_bytes, header, payload: Vec::new(), records: 0 };

        let mut file = std::mem::take(&mut self.file);
        for found in &self.examined {
            read_segment(fs, found.id, found.length, Threads::default(), &mut file)?;
            for frame in &found.frames {
                let needed =
                    |table, position| self.flushed.get(&table).is_none_or(|flushed| position > *flushed);
                let mut payload = Vec::with_capacity(frame.payload.len());
                let count = frame.copy_records(&file, needed, &mut payload);
                new.push(&payload, count)?;
            }
        }

        // At least one segment is created, even if it is empty, because a missing log counts as corruption.
        if new.records > 0 || new.header.id == header.id {
            new.create()?;
        }

        self.remove_old_files(files)
    }

    /// Removes the markers and segments of the old log, and quarantines the corrupt segments.
    fn remove_old_files(&mut self, files: &LogFiles) -> Result<(), EngineError> {
        let fs = self.fs;
        let failed = |what: String| move |e: io::Error| EngineError::io(what, &e);

        // The new segments may have lower ids than those that were lost.
        for marker in files.markers.iter().map(|id| segment::marker_path(*id)) {
            fs.remove(&marker).map_err(failed(format!("remove {marker}")))?;
        }
        fs.sync_dir(segment::DIR).map_err(failed(format!("sync {}", segment::DIR)))?;

        // The new segments now hold everything. Remove the old ones oldest first, so that a crash never
        // leaves a gap in the ids.
        create_dirs(fs, QUARANTINE_DIR).map_err(failed(format!("create {QUARANTINE_DIR}")))?;
        for &(id, _) in &files.segments {
            let path = segment::path(id);
            if self.corrupt.contains(&id) {
                let quarantined = format!("{QUARANTINE_DIR}/{id:016x}.log");
                fs.rename(&path, &quarantined).map_err(failed(format!("move {path}")))?;
                // After a crash both names may link to the same file, in which case the rename did nothing.
                if_found(fs.remove(&path)).map_err(failed(format!("remove {path}")))?;
                self.report.quarantined.push(quarantined);
                fs.sync_dir(QUARANTINE_DIR).map_err(failed(format!("sync {QUARANTINE_DIR}")))?;
            } else {
                fs.remove(&path).map_err(failed(format!("remove {path}")))?;
            }
            fs.sync_dir(segment::DIR).map_err(failed(format!("sync {}", segment::DIR)))?;
        }
        Ok(())
    }
}

/// Finds all intact frames in a segment file, and the gaps between them as file offsets.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn find_frames(
    file: &[u8],
    id: u64,
    header: Option<&SegmentHeader>,
) -> (ScrubbedLogSegment, Vec<(u64, u64)>) {
    // Without a header, try every possible offset and derive the base position from the first frame.
    let block_bytes = header.map_or(BLOCK_BYTES_MIN, |h| h.block_bytes);
    let mut base = header.map(|h| h.base);
    let mut chain = crate::checksum::u64_at(file, 0).filter(|_| header.is_some());
    let mut frames = Vec::new();
    let mut gaps = Vec::new();
    let mut at = block_bytes;
    let mut intact_to = block_bytes;

    while at < file.len() as u64 {
        let found = LogFrame::parse_anywhere(file, at as usize, id)
            .filter(|frame| base.is_none_or(|base| frame.header.position == base + at))
            .filter(|frame| frame.is_intact(file));
        let Some(frame) = found else {
            at += block_bytes;
            continue;
        };

        // Detect gaps by the checksum chain, not by distance: without a header the frame padding is unknown.
        if chain.is_some_and(|chain| chain != frame.header.previous) {
            gaps.push((intact_to, at));
        }
        base.get_or_insert(frame.header.position - at);
        chain = Some(frame.checksum);
        at += frame.bytes(block_bytes);
        intact_to = at;
        frames.push(frame);
    }

    // The rest of the file is only corruption if it was marked as synced, which the caller checks.
    gaps.push((intact_to, file.len() as u64));
    let end = base.unwrap_or_default() + block_bytes;
    let length = file.len() as u64;
    (ScrubbedLogSegment { id, base, frames, end, length }, gaps)
}

/// Writer of the new segments that replace the scrubbed ones.
struct ReplacementLogWriter<'a> {
    fs: &'a dyn Fs,
    segment_bytes: u64,
    /// Header of the next segment.
    header: SegmentHeader,
    payload: Vec<u8>,
    records: u32,
}

impl ReplacementLogWriter<'_> {
    fn push(&mut self, payload: &[u8], records: u32) -> Result<(), EngineError> {
        if self.records > 0 && (self.payload.len() + payload.len()) as u64 > self.segment_bytes {
            self.create()?;
        }
        self.payload.extend_from_slice(payload);
        self.records += records;
        Ok(())
    }

    /// Writes the buffered records as a new segment with a single frame.
    fn create(&mut self) -> Result<(), EngineError> {
        let header = self.header;
        let mut blocks = AlignedBuffer::new();
        let previous = header.encode(&mut blocks);
        let synced = header.base + header.block_bytes;
        header.append_first_frame(&mut blocks, previous, (&self.payload, self.records), synced);
        segment::create(self.fs, &header, &blocks, None)?;
        self.payload.clear();
        self.records = 0;
        let end = header.base + blocks.len() as u64;
        self.header = SegmentHeader { id: header.id + 1, base: end, previous_end: end, ..header };
        Ok(())
    }
}
