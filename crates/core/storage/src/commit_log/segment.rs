//! Commit log segment files: naming, headers, creation, writes and sizes.
//!
//! A segment is created under a temporary name and renamed once its header is synced, so a bad header always
//! means corruption and never an interrupted creation.

use super::frame::{FRAME_HEADER_BYTES, FrameHeader, seal};
use crate::checksum::u64_at;
use crate::document::DocumentFormat;
use crate::error::EngineError;
use crate::fs::{AlignedBuffer, Fs, FsFile, OpenMode};
use crate::options::{EngineOptions, Stopwatch};
use std::io;
use std::sync::Arc;

/// Directory of the commit log.
pub(crate) const DIR: &str = "commitlog";
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DLOG", version: 1 };
/// Size of the segment header, excluding the padding to a full block.
pub(crate) const HEADER_BYTES: usize = 56;
/// Minimum frame alignment in bytes. `BLOCK_BYTES_MAX` is the maximum.
pub(crate) const BLOCK_BYTES_MIN: u64 = 512;
pub(crate) const BLOCK_BYTES_MAX: u64 = 64 << 10;

/// Segment header, stored in the first block of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) id: u64,
    /// Log position of the file's first byte.
    pub(crate) base: u64,
    /// Position up to which the previous segment is valid. Any later data in it was never acknowledged, or is
    /// repeated in this segment.
    pub(crate) previous_end: u64,
    /// Low watermark: all records before this position are in SSTables.
    pub(crate) low: u64,
    /// Frame alignment in bytes, a power of two.
    pub(crate) block_bytes: u64,
}

impl SegmentHeader {
    /// Appends the header block to `out`. Returns its checksum, which starts the frame checksum chain.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn encode(&self, out: &mut AlignedBuffer) -> u64 {
        let fields = [self.id, self.base, self.previous_end, self.low, self.block_bytes];
        let mut block = FORMAT.with_header(fields.map(u64::to_le_bytes).as_flattened());
        debug_assert_eq!(block.len(), HEADER_BYTES, "recovery reads only this much of the block");
        block.resize(self.block_bytes as usize, 0);
        out.extend_from_slice(&block);
        u64_at(&block, 0).expect("a header starts with its checksum")
    }

    /// Appends the segment's first frame to `out`, which holds the header block with the checksum `previous`.
    /// `synced` is the position up to which the log is durable. Returns the frame's checksum.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(super) fn append_first_frame(
        &self,
        out: &mut AlignedBuffer,
        previous: u64,
        (payload, records): (&[u8], u32),
        synced: u64,
    ) -> u64 {
        let start = out.len();
        out.resize(start + FRAME_HEADER_BYTES);
        out.extend_from_slice(payload);
        out.resize(out.len().next_multiple_of(self.block_bytes as usize));
        let position = self.base + self.block_bytes;
        let header = FrameHeader { segment: self.id, position, previous, synced, low: self.low, records };
        seal(&mut out[start..], payload.len(), &header)
    }

    /// Verifies and decodes the header of segment `id`. Also returns its checksum.
    pub(crate) fn decode(file: &[u8], id: u64) -> Result<(SegmentHeader, u64), EngineError> {
        let path = path(id);
        let corrupt = |what: &str| EngineError::corrupt(&path, 0, what);
        let bytes = file.get(..HEADER_BYTES).unwrap_or_default();
        FORMAT.verify(bytes, &path, 0, "log segment header")?;

        let read_u64 = |at| u64_at(bytes, at).ok_or_else(|| corrupt("log segment header"));
        let header = SegmentHeader {
            id: read_u64(16)?,
            base: read_u64(24)?,
            previous_end: read_u64(32)?,
            low: read_u64(40)?,
            block_bytes: read_u64(48)?,
        };

        if header.id != id {
            return Err(corrupt("header belongs to a different commit log segment"));
        }
        if !header.block_bytes.is_power_of_two()
            || !(BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&header.block_bytes)
        {
            return Err(corrupt("invalid block size in the commit log segment header"));
        }
        Ok((header, read_u64(0)?))
    }
}

/// Returns the path of a segment.
pub(crate) fn path(id: u64) -> String {
    format!("{DIR}/{id:016x}.log")
}

/// Returns the path of a spare file, which is ready for reuse as a segment.
pub(crate) fn spare_path(id: u64) -> String {
    format!("{DIR}/{id:016x}.spare")
}

/// Returns the temporary path of a segment or spare file that is being created.
pub(crate) fn temporary_path(id: u64) -> String {
    format!("{DIR}/{id:016x}.tmp")
}

/// Returns the path of the marker that names a segment as the newest.
pub(crate) fn marker_path(id: u64) -> String {
    format!("{DIR}/{id:016x}.newest")
}

/// Open segment file. Unsynced writes use the page cache and synced writes use direct I/O where possible; the
/// two never touch the same block.
pub(crate) struct SegmentFile {
    buffered: Arc<dyn FsFile>,
    direct: Option<Arc<dyn FsFile>>,
    /// Length of the file that has already been written. Syncing within it needs no new block allocation.
    pub(crate) length: u64,
    /// Whether there are writes that have not been synced.
    pub(crate) unsynced: bool,
}

impl SegmentFile {
    /// Opens a segment file whose frames are aligned to `block_bytes`.
    pub(crate) fn open(fs: &dyn Fs, path: &str, mode: OpenMode, block_bytes: u64) -> io::Result<SegmentFile> {
        let buffered = fs.open(path, mode)?;
        let direct = fs.open(path, OpenMode::Direct)?;
        // Frames are only aligned to `block_bytes`, so direct I/O with a larger alignment would be rejected.
        let fits = (1..=block_bytes).contains(&(direct.block_bytes() as u64));
        let length = buffered.length()?;
        Ok(SegmentFile { buffered, direct: fits.then_some(direct), length, unsynced: false })
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Writes whole blocks to the page cache.
    pub(crate) fn write(&mut self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        // Set before the write, because a failed write may still have changed some pages.
        self.unsynced = true;
        self.buffered.write_at(offset, blocks)?;
        self.length = self.length.max(offset + blocks.len() as u64);
        Ok(())
    }

    /// Writes whole blocks; everything in the file is durable when this returns.
    pub(crate) fn write_synced(&mut self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        // A synced direct write does not persist earlier buffered writes, so it is only used when there are
        // none.
        if !self.unsynced && self.try_direct(|direct| direct.write_synced_at(offset, blocks))? {
            self.length = self.length.max(offset + blocks.len() as u64);
            return Ok(());
        }
        self.write(offset, blocks)?;
        self.sync()
    }

    /// Writes whole blocks, with direct I/O if possible. They are durable after [`SegmentFile::sync`].
    pub(crate) fn fill(&mut self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        self.unsynced = true;
        if !self.try_direct(|direct| direct.write_at(offset, blocks))? {
            self.buffered.write_at(offset, blocks)?;
        }
        self.length = self.length.max(offset + blocks.len() as u64);
        Ok(())
    }

    /// Attempts a direct write and returns `false` if direct I/O is unavailable. Some file systems accept the
    /// open and only reject the write.
    fn try_direct(&mut self, write: impl FnOnce(&dyn FsFile) -> io::Result<()>) -> io::Result<bool> {
        let Some(direct) = &self.direct else { return Ok(false) };
        match write(&**direct) {
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => {
                self.direct = None;
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.buffered.sync()?;
        self.unsynced = false;
        Ok(())
    }
}

/// Creates a segment that starts with `blocks` (the header and optionally frames), reusing a spare file if
/// one is given. The content and the name are durable on return. After an error the spare is deleted.
pub(crate) fn create(
    fs: &dyn Fs,
    header: &SegmentHeader,
    blocks: &[u8],
    spare: Option<u64>,
) -> Result<SegmentFile, EngineError> {
    let path = path(header.id);
    let (staging_path, mode) = match spare {
        Some(spare) => (spare_path(spare), OpenMode::Write),
        None => (temporary_path(header.id), OpenMode::Truncate),
    };

    let attempt = || {
        let mut file = SegmentFile::open(fs, &staging_path, mode, header.block_bytes)?;
        // Synced before the rename, so that a file with a segment's name always has a valid header.
        file.write_synced(0, blocks)?;
        fs.rename(&staging_path, &path)?;
        fs.sync_dir(DIR)?;
        Ok(file)
    };
    attempt().map_err(|e: io::Error| {
        // Free the space, which may be what ran out. If this fails, the next startup handles the file.
        let _ = fs.remove(&staging_path);
        EngineError::io(format!("create log segment {path}"), &e)
    })
}

/// Maximum segment size, chosen so that all records of a segment fit into one frame.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Maximum step by which a segment that was not preallocated is extended, so that most synced writes go to
/// previously written space.
const GROWTH_BYTES_MAX: u64 = 1 << 20;

/// Size of a frame, in bytes, from which no space is written in advance for it. That saves its fsync an update of the file
/// system's journal, which then costs less than writing the space twice.
pub(super) const LONG_FRAME_BYTES: u64 = 256 << 10;

/// Commit log settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOptions {
    pub(crate) segment_bytes: u64,
    /// Frame alignment in bytes. Direct I/O is not used on a disk that needs a larger alignment.
    pub(crate) block_bytes: u64,
    pub(crate) spares_max: usize,
    pub(crate) buffer_bytes: usize,
    /// Position that all new records must follow.
    pub(crate) start_min: u64,
    pub(crate) stopwatch: Option<Stopwatch>,
}

impl LogOptions {
    /// Extracts the commit log settings from the engine options.
    pub(crate) fn from_engine(options: &EngineOptions) -> LogOptions {
        LogOptions {
            segment_bytes: options.log_segment_bytes,
            block_bytes: options.log_block_bytes,
            spares_max: options.log_spares_max,
            buffer_bytes: options.log_buffer_bytes,
            start_min: 0,
            stopwatch: options.stopwatch,
        }
    }

    /// Clamps and rounds the sizes to valid values.
    pub(super) fn rounded(self) -> LogOptions {
        let block_bytes = self.block_bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX).next_power_of_two();
        let segment_bytes = self.segment_bytes.clamp(2 * block_bytes, SEGMENT_BYTES_MAX);
        LogOptions { block_bytes, segment_bytes, ..self }
    }

    /// Returns the size to which spare files are preallocated. It exceeds `segment_bytes` because the last
    /// frame may extend past that limit.
    pub(super) fn file_bytes(&self) -> u64 {
        (self.segment_bytes + self.segment_bytes / 64).next_multiple_of(self.block_bytes)
    }

    pub(super) fn growth_bytes(&self) -> u64 {
        (self.segment_bytes / 64).clamp(self.block_bytes, GROWTH_BYTES_MAX).next_multiple_of(self.block_bytes)
    }
}
