//! Reads of an SSTable's blocks from the block cache, the page cache or the disk, as the read mode allows.

use super::block::Block;
use super::index::IndexPartition;
use super::part::SstPart;
use super::{SsTable, unpacked};
use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::{AlignedBuffer, FsFile};
use crate::options::ReadMode;
use dunlin_types::record::raw::RecordView;
use dunlin_types::{Hlc, Token};
use std::cell::Cell;
use std::io;
use std::sync::Arc;

/// Size in bytes above which a block is read only in a mode that waits, and is not kept for the next
/// background read. Copying and verifying it would delay a worker's other requests.
const LARGE_BLOCK_BYTES: usize = 128 << 10;

impl SsTable {
    /// Looks up a key and calls `visitor` with its canonical record, borrowed from the cached block. Returns
    /// `None` if the key is absent. Call this only if [`SsTable::may_contain`] returned `true`. `visitor` must not read
    /// from the engine.
    #[inline]
    pub(crate) fn get_with<R>(
        &self,
        token: Token,
        key: &[u8],
        mode: ReadMode,
        visitor: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>, EngineError> {
        self.get_with_block(token, key, mode, |record, _| visitor(record))
    }

    /// Like [`SsTable::get_with`], and also passes the block that contains the record.
    #[inline]
    pub(crate) fn get_with_block<R>(
        &self,
        token: Token,
        key: &[u8],
        mode: ReadMode,
        visitor: impl FnOnce(&[u8], &Arc<[u8]>) -> R,
    ) -> Result<Option<R>, EngineError> {
        let index = self.index(mode)?;
        let Some(number) = index.boundaries.find(token, Some(key)) else { return Ok(None) };
        let search = |partition: &IndexPartition, block: usize, bytes: &Arc<[u8]>| {
            let found = Block::parse(bytes).and_then(|block| block.find(token, key));
            let record = found.ok_or_else(|| self.corrupt_block(partition, block))?;
            Ok(record.map(|record| visitor(record, bytes)))
        };

        // If both are cached, no reference count changes.
        if let Some(partition) = index.cached.borrow(number, mode) {
            let block = partition.find(token, Some(key));
            if let Some(bytes) = partition.cached.borrow(block - partition.blocks.start, mode) {
                return search(&partition, block, &bytes);
            }
        }
        let partition = self.partition(number, mode)?;
        let block = partition.find(token, Some(key));
        search(&partition, block, &self.block(&partition, block, mode)?)
    }

    /// Returns a block of `partition` for a point lookup, from the block cache or the file.
    pub(super) fn block(
        &self,
        partition: &IndexPartition,
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<[u8]>, EngineError> {
        if let Some(block) = partition.cached_block(number, mode) {
            return Ok(block);
        }
        if mode != ReadMode::Background {
            return self.read_block(partition, number, mode);
        }
        let last = self.last_background_block.lock().clone();
        if let Some((_, block)) = last.filter(|(last, _)| *last == number) {
            return Ok(block);
        }
        let block = self.read_block(partition, number, mode)?;
        *self.last_background_block.lock() =
            (block.len() <= LARGE_BLOCK_BYTES).then(|| (number, block.clone()));
        Ok(block)
    }

    /// Returns the latest write time of a token's entries. Reads only the first of its blocks.
    pub(crate) fn written_max(&self, token: Token, mode: ReadMode) -> Result<Option<Hlc>, EngineError> {
        let Some((partition, first)) = self.find_block(token, Some(&[]), mode)? else { return Ok(None) };
        let in_partition = (first + 1..).map_while(|block| partition.written_max(block, token));
        let boundaries = &self.index(mode)?.boundaries;
        let in_later = (partition.number + 1..).map_while(|later| boundaries.written_max(later, token));
        let mut latest = in_partition.chain(in_later).max();

        let bytes = self.block(&partition, first, mode)?;
        let corrupt = || self.corrupt_block(&partition, first);
        let block = Block::parse(&bytes).ok_or_else(corrupt)?;
        for i in block.first_at(token)..block.count() {
            let place = block.entry(i).ok_or_else(corrupt)?;
            if place.token != token {
                break;
            }
            let view = RecordView::parse(&bytes[place.record..place.end]).map_err(|_| corrupt())?;
            latest = latest.max(Some(view.written_max));
        }
        Ok(latest)
    }

    /// Returns the log position of a key's last change; zero if the key is absent.
    pub(crate) fn changed(
        &self,
        token: Token,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<LogPosition, EngineError> {
        let Some((partition, number)) = self.find_block(token, Some(key), mode)? else {
            return Ok(LogPosition(0));
        };
        let bytes = self.block(&partition, number, mode)?;
        let corrupt = || self.corrupt_block(&partition, number);
        let block = Block::parse(&bytes).ok_or_else(corrupt)?;
        let found = block.find(token, key).ok_or_else(corrupt)?;
        Ok(found.map_or(LogPosition(0), |_| self.position_of(&block, block.seek(token, key))))
    }

    /// Returns the log position of the last change of an entry in one of the SSTable's blocks.
    #[inline]
    pub(super) fn position_of(&self, block: &Block<'_>, entry: usize) -> LogPosition {
        match &self.footer {
            Some(footer) if footer.has_one_position => footer.statistics.changed_max,
            _ => block.changed(entry),
        }
    }

    /// Reads a block from the file and, if the mode does so, puts it into the cache.
    #[cold]
    fn read_block(
        &self,
        partition: &IndexPartition,
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<[u8]>, EngineError> {
        let (offset, length) = partition.location(number..number + 1);
        let block = self.read_unpacked(offset, length, mode)?;
        let accepted = block.and_then(|block| partition.accept_block(number, block, mode));
        accepted.ok_or_else(|| self.corrupt_block(partition, number))
    }

    /// Reads, verifies and decompresses a data block or term block. Returns `None` if it is corrupt.
    pub(super) fn read_unpacked(
        &self,
        offset: u64,
        length: usize,
        mode: ReadMode,
    ) -> Result<Option<Arc<[u8]>>, EngineError> {
        self.check_file_access(length, mode)?;

        if mode.waits()
            && self.reads_directly()
            && let Some(file) = &self.hold_open()?.direct
        {
            let open = |stored: &[u8]| unpacked(&SstPart::check(stored, self.salt(), offset)?);
            // On any failure, fall through to the buffered read below, which reports corruption if there is
            // any.
            if let Ok(block @ Some(_)) = read_direct(&**file, offset, length, open) {
                return Ok(block);
            }
        }

        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
        if let Some(fresh) = Arc::get_mut(&mut bytes) {
            self.read_in_mode(offset, fresh, mode)?;
        }
        let Some(part) = SstPart::check(&bytes, self.salt(), offset) else { return Ok(None) };
        // An uncompressed block is a prefix of the bytes read, so it is used without copying.
        Ok(if part.plain().is_some() { Some(bytes) } else { unpacked(&part) })
    }

    /// Returns whether single blocks are currently read with direct I/O.
    fn reads_directly(&self) -> bool {
        self.file.has_direct() && self.shared.outgrows_cache()
    }

    /// Fails with [`EngineError::WouldBlock`] if the mode allows no read of a part with this length.
    pub(super) fn check_file_access(&self, length: usize, mode: ReadMode) -> Result<(), EngineError> {
        match mode {
            ReadMode::Blocking | ReadMode::Background => Ok(()),
            // A miss makes the kernel fetch the pages, which direct reads exist to avoid.
            ReadMode::PageCache if length <= LARGE_BLOCK_BYTES && !self.reads_directly() => Ok(()),
            ReadMode::PageCache | ReadMode::Memory => Err(EngineError::WouldBlock),
        }
    }

    /// Fills `bytes` from the file, without waiting for the disk unless the mode does so.
    pub(super) fn read_in_mode(
        &self,
        offset: u64,
        bytes: &mut [u8],
        mode: ReadMode,
    ) -> Result<(), EngineError> {
        self.check_file_access(bytes.len(), mode)?;
        if mode.waits() {
            self.read_at(offset, bytes)
        } else {
            let file = self.file.descriptors(&self.path, mode)?;
            file.buffered.read_cached_at(offset, bytes).then_some(()).ok_or(EngineError::WouldBlock)
        }
    }
}

/// Maximum size of the read buffer that a thread retains.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// Reads `length` bytes at `offset`, fewer only at the end of the file, and passes them to `visitor` in a
/// reused thread-local buffer. `file` must be open for direct reads.
///
/// Through the page cache, a block costs whole pages, which must be read from disk, cached a second time and
/// later reclaimed. When tables are larger than memory, nearly every read pays that cost and few benefit.
/// Direct I/O reads in disk sectors, which are an eighth of a page on most disks.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn read_direct<R>(
    file: &dyn FsFile,
    offset: u64,
    length: usize,
    visitor: impl FnOnce(&[u8]) -> R,
) -> io::Result<R> {
    thread_local!(static BUFFER: Cell<AlignedBuffer> = const { Cell::new(AlignedBuffer::new()) });
    let block = file.block_bytes().max(1);
    // Smaller than the alignment, which is at most a page, so the cast is safe.
    let before = (offset % block as u64) as usize;
    let whole = before.saturating_add(length).next_multiple_of(block);
    let mut buffer = BUFFER.take();
    if buffer.len() < whole {
        buffer.resize(whole);
    }
    let read = file.read_at(offset - before as u64, &mut buffer[..whole]);
    let result = read.map(|read| visitor(&buffer[before.min(read)..(before + length).min(read)]));
    if buffer.len() <= BUFFER_BYTES_MAX {
        BUFFER.set(buffer);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::read_direct;
    use crate::fs::{Fs, MemFs, OpenMode, replace_file};

    #[test]
    fn direct_read_returns_requested_range_at_any_offset() {
        let fs = MemFs::new();
        let content: Vec<u8> = (0..5_000u32).map(|n| (n * 31 / 7) as u8).collect();
        replace_file(&fs, "f", &content).expect("write");
        for direct in [true, false] {
            fs.set_direct(direct);
            let file = fs.open("f", OpenMode::ReadDirect).expect("open");
            for (offset, length) in
                [(0, 1), (0, 512), (511, 2), (700, 3_000), (4_999, 1), (4_608, 392), (17, 0)]
            {
                let got = read_direct(&*file, offset as u64, length, <[u8]>::to_vec).expect("read");
                assert_eq!(got, content[offset..offset + length], "{length} at {offset}, direct: {direct}");
            }
            for (offset, length, left) in [(4_000, 3_000, 1_000), (5_000, 1, 0), (9_000, 10, 0)] {
                assert_eq!(
                    read_direct(&*file, offset, length, <[u8]>::len).expect("read"),
                    left,
                    "at the end"
                );
            }
        }
        let before = fs.statistics().bytes_read;
        fs.set_direct(true);
        let file = fs.open("f", OpenMode::ReadDirect).expect("open");
        read_direct(&*file, 1_000, 600, |_| ()).expect("read");
        assert_eq!(fs.statistics().bytes_read - before, 1_536, "only the overlapping sectors must be read");
    }
}
