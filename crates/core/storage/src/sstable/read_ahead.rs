//! The buffer through which a cursor reads consecutive blocks of an SSTable.

use super::SsTable;
use super::index::IndexPartition;
use crate::error::EngineError;
use crate::fs::Advice;
use crate::options::ReadMode;
use std::ops::Range;

/// Size of the reads of a compaction, and of the range that the kernel fetches ahead of a long scan.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// Maximum size of the reads of a scan. What a page reads past its end is read again for the next page, and
/// the kernel takes a page that is read twice for part of the working set.
const SCAN_READ_BYTES_MAX: usize = 32 << 10;

/// Read-ahead buffer: a contiguous range of the file.
#[derive(Default)]
pub(super) struct ReadAheadWindow {
    bytes: Vec<u8>,
    /// File offset of the buffer's first byte. `filled` is the number of valid bytes.
    offset: u64,
    filled: usize,
    /// Size of the next read in bytes, which doubles up to `ahead_max`. A read has at least one block.
    ahead: usize,
    ahead_max: usize,
    /// Whether the scan is known to be long, because it resumes an earlier one.
    is_resumed: bool,
    /// File offset up to which the kernel was asked to fetch the data.
    prefetched: u64,
}

impl ReadAheadWindow {
    pub(super) fn for_compaction() -> ReadAheadWindow {
        ReadAheadWindow { ahead: READ_AHEAD_BYTES, ahead_max: READ_AHEAD_BYTES, ..ReadAheadWindow::default() }
    }

    pub(super) fn for_scan(is_resumed: bool) -> ReadAheadWindow {
        ReadAheadWindow { ahead_max: SCAN_READ_BYTES_MAX, is_resumed, ..ReadAheadWindow::default() }
    }

    pub(super) fn for_single_blocks() -> ReadAheadWindow {
        ReadAheadWindow::default()
    }

    /// Returns a range of the buffer.
    #[inline]
    pub(super) fn get(&self, range: Range<usize>) -> &[u8] {
        self.bytes.get(range).unwrap_or_default()
    }

    /// Returns where a range of the file is in the buffer, if the buffer contains it.
    fn find(&self, offset: u64, length: usize) -> Option<Range<usize>> {
        let start = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let end = start.checked_add(length)?;
        (end <= self.filled).then_some(start..end)
    }

    /// Reads the first of `blocks`, which is in `partition`, if necessary. Returns its range in the buffer.
    pub(super) fn read(
        &mut self,
        table: &SsTable,
        partition: &IndexPartition,
        blocks: Range<usize>,
        mode: ReadMode,
    ) -> Result<Range<usize>, EngineError> {
        let (offset, length) = partition.location(blocks.start..blocks.start + 1);
        if let Some(range) = self.find(offset, length) {
            return Ok(range);
        }

        let (_, filled) = partition.location(partition.run(blocks.clone(), self.ahead));
        if self.bytes.len() < filled {
            self.bytes.resize(filled, 0);
        }
        // A failed read must not leave the buffer valid for its old offset.
        self.filled = 0;
        table.read_in_mode(offset, &mut self.bytes[..filled], mode)?;
        self.offset = offset;
        self.filled = filled;

        self.ahead = (self.ahead.max(filled) * 2).min(self.ahead_max);
        if mode.waits() && (self.ahead >= SCAN_READ_BYTES_MAX || self.is_resumed) {
            self.prefetch(table, partition, blocks.end, mode)?;
        }
        Ok(0..length)
    }

    /// Asks the kernel for what follows the buffer, up to the block `end_block`. The file has no kernel readahead.
    fn prefetch(
        &mut self,
        table: &SsTable,
        partition: &IndexPartition,
        end_block: usize,
        mode: ReadMode,
    ) -> Result<(), EngineError> {
        let end = self.offset + self.filled as u64;
        if self.prefetched >= end + READ_AHEAD_BYTES as u64 / 2 {
            return Ok(());
        }

        let index = table.index(mode)?;
        let limit = if end_block <= partition.blocks.end {
            partition.offset(end_block)
        } else {
            index.handles[index.partition_of(end_block - 1)].part.offset
        };
        let offset = self.prefetched.max(end);
        self.prefetched = limit.min(end + READ_AHEAD_BYTES as u64);
        if self.prefetched <= offset {
            return Ok(());
        }

        let file = &table.hold_open()?.buffered;
        file.advise(Advice::WillNeed { offset, bytes: self.prefetched - offset });
        // The next index partition is needed before its blocks, but is stored after them.
        if self.prefetched > partition.offset(partition.blocks.end)
            && let Some(next) = index.handles.get(partition.number + 1)
        {
            file.advise(Advice::WillNeed { offset: next.part.offset, bytes: next.part.bytes });
        }
        Ok(())
    }
}
