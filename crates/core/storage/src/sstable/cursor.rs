//! Ordered cursor over an SSTable.

use super::block::{BlockEntryOffsets, BlockHeader};
use super::part::SstPart;
use super::{SsTable, unpacked};
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::error::EngineError;
use crate::fs::Advice;
use crate::options::ReadMode;
use dunlin_types::{Hlc, Token, TokenRange};
use parking_lot::Mutex;
use std::sync::Arc;

/// Size of the reads of a compaction, and of the range that the kernel fetches ahead of a long scan.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// Maximum size of the reads of a scan. What a page reads past its end is read again for the next page, and
/// the kernel takes a page that is read twice for part of the working set.
const SCAN_READ_BYTES_MAX: usize = 32 << 10;
/// Maximum number of blocks that one scan inserts into the cache. More would only evict blocks that other
/// reads need.
const CACHE_FILL_BLOCKS_MAX: usize = 64;

/// Shared list of unreadable data, as (SSTable path, token range).
pub type UnreadableSstRanges = Arc<Mutex<Vec<(String, TokenRange)>>>;

/// Cursor over an SSTable's entries from a start position to a last token. Entries are borrowed from their
/// block.
pub(crate) struct SstCursor {
    table: Arc<SsTable>,
    from: SeekPosition,
    last: Token,
    direction: Direction,
    /// Blocks still to be read.
    blocks: Option<std::ops::Range<usize>>,
    policy: BlockReadMode,
    /// Number of blocks that the cursor may still insert into the cache.
    cache_budget: usize,
    /// List of what could not be read; `None` if corruption is an error.
    lost: Option<UnreadableSstRanges>,
    source: BlockSource,
    number: usize,
    shape: BlockHeader,
    /// Entries of the current block that are still to be read.
    entries: std::ops::Range<usize>,
    /// Index of the current entry in its block.
    entry: usize,
    current: BlockEntryOffsets,
    /// Buffer in which the current key is assembled if the block has a shared key prefix.
    key: Vec<u8>,
    prefix: usize,
    window: ReadAheadWindow,
    /// Buffer for the current block if it had to be decompressed.
    raw: Vec<u8>,
}

/// Location of the current block's bytes.
enum BlockSource {
    Cached(Arc<[u8]>),
    /// In the read-ahead buffer, `window`.
    Window(std::ops::Range<usize>),
    /// In the decompression buffer, `raw`.
    Raw,
}

/// Read-ahead buffer: a contiguous range of the file.
struct ReadAheadWindow {
    bytes: Vec<u8>,
    /// File offset of the buffer's first byte. `filled` is the number of valid bytes.
    offset: u64,
    filled: usize,
    /// Read-ahead size for the next read, in bytes.
    ahead: usize,
    /// File offset up to which the kernel was asked to fetch the data.
    prefetched: u64,
}

impl ReadAheadWindow {
    /// Returns where a range of the file is in the buffer, if the buffer contains it.
    fn find(&self, offset: u64, length: usize) -> Option<std::ops::Range<usize>> {
        let start = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let end = start.checked_add(length)?;
        (end <= self.filled).then_some(start..end)
    }
}

/// Block read policy of an SSTable cursor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockReadMode {
    /// Uses the block cache and, if the mode fills it, inserts the first blocks that are read from the file.
    Cached(ReadMode),
    /// Reads one block at a time through the block cache, like a point lookup.
    Single(ReadMode),
    /// Reads the file in large chunks and bypasses the block cache.
    Streamed,
}

impl BlockReadMode {
    fn mode(self) -> ReadMode {
        match self {
            BlockReadMode::Cached(mode) | BlockReadMode::Single(mode) => mode,
            BlockReadMode::Streamed => ReadMode::Background,
        }
    }
}

impl SstCursor {
    pub(crate) fn new(
        table: Arc<SsTable>,
        from: SeekPosition,
        last: Token,
        policy: BlockReadMode,
    ) -> SstCursor {
        let ahead = if policy == BlockReadMode::Streamed { READ_AHEAD_BYTES } else { 0 };
        let blocks = if last < from.token { Some(0..0) } else { None };
        // A scan that resumes after a key has already used its cache budget.
        let fills = policy.mode() != ReadMode::Background && from.key.is_empty();
        let cache_budget = if fills { CACHE_FILL_BLOCKS_MAX } else { 0 };

        SstCursor {
            table,
            from,
            last,
            direction: Direction::Ascending,
            blocks,
            policy,
            cache_budget,
            lost: None,
            source: BlockSource::Raw,
            number: 0,
            shape: BlockHeader::default(),
            entries: 0..0,
            entry: 0,
            current: BlockEntryOffsets::default(),
            key: Vec::new(),
            prefix: 0,
            window: ReadAheadWindow { bytes: Vec::new(), offset: 0, filled: 0, ahead, prefetched: 0 },
            raw: Vec::new(),
        }
    }

    /// Creates a cursor that reads only the token of `from`, in either direction.
    pub(crate) fn within_token(
        table: Arc<SsTable>,
        from: SeekPosition,
        direction: Direction,
        mode: ReadMode,
    ) -> SstCursor {
        let token = from.token;
        SstCursor { direction, ..SstCursor::new(table, from, token, BlockReadMode::Single(mode)) }
    }

    /// Makes a cursor that bypasses the cache skip corrupt blocks and record them in `lost`.
    pub(crate) fn skip_corruption(mut self, lost: &UnreadableSstRanges) -> SstCursor {
        // Disable read-ahead, so that an unreadable sector loses only its own block.
        self.window.ahead = 0;
        self.lost = Some(Arc::clone(lost));
        self
    }

    /// Moves forward to an entry of a block. Returns `false` if it is not between the cursor's bounds.
    pub(super) fn move_to(&mut self, block: usize, entry: usize) -> Result<bool, EngineError> {
        if self.blocks.is_none() || self.number != block {
            self.blocks = Some(block..block + 1);
            self.next_block()?;
        }
        if !self.entries.contains(&entry) {
            return Ok(false);
        }
        self.entries.start = entry;
        self.advance()
    }

    /// Makes the cursor read `blocks` sequentially, from the entry `entry` of the first.
    pub(super) fn scan_from(
        &mut self,
        blocks: std::ops::Range<usize>,
        entry: usize,
    ) -> Result<(), EngineError> {
        self.policy = BlockReadMode::Cached(self.policy.mode());
        self.blocks = Some(blocks);
        self.next_block()?;
        self.entries.start = self.entries.start.max(entry);
        Ok(())
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        match &self.source {
            BlockSource::Cached(block) => block,
            BlockSource::Window(range) => self.window.bytes.get(range.clone()).unwrap_or_default(),
            BlockSource::Raw => &self.raw,
        }
    }

    /// Moves to the next block. Returns `false` if there is none.
    fn next_block(&mut self) -> Result<bool, EngineError> {
        let table = self.table.clone();
        if self.blocks.is_none() {
            self.blocks = Some(self.first_blocks(&table)?);
        }

        while let Some(number) = self.blocks.as_mut().and_then(|blocks| self.direction.next(blocks)) {
            match self.load_block(&table, number) {
                Ok(()) => {
                    let mut key = std::mem::take(&mut self.key);
                    let block = self.shape.with_bytes(self.bytes());
                    key.clear();
                    key.extend_from_slice(block.prefix());
                    self.number = number;
                    self.prefix = key.len();
                    self.key = key;
                    self.seek_in_block();
                    return Ok(true);
                }
                Err(error) => self.skip_or_fail(number, error)?,
            }
        }
        Ok(false)
    }

    /// Selects the entries of the current block that lie beyond `from`.
    fn seek_in_block(&mut self) {
        let at = self.shape.with_bytes(self.bytes()).seek(self.from.token, &self.from.key);
        self.entries = if self.direction == Direction::Ascending { at..self.shape.count() } else { 0..at };
    }

    /// Leaves the current block, and makes `number` the next one.
    fn continue_at(&mut self, number: usize) {
        self.entries = 0..0;
        match (&mut self.blocks, self.direction) {
            (Some(blocks), Direction::Ascending) => blocks.start = number,
            (Some(blocks), Direction::Descending) => blocks.end = number + 1,
            (None, _) => {}
        }
    }

    /// Records an unreadable block as lost, or returns `error` if the cursor does not skip corruption.
    fn skip_or_fail(&mut self, number: usize, error: EngineError) -> Result<(), EngineError> {
        if self.lost.is_none() {
            // Rewind, so that a retry fails again instead of silently skipping the block.
            self.continue_at(number);
            return Err(error);
        }
        self.record_loss(self.table.block_range(number));
        Ok(())
    }

    fn record_loss(&self, range: TokenRange) {
        let Some(mut lost) = self.lost.as_ref().map(|lost| lost.lock()) else { return };
        match lost.iter_mut().rfind(|(path, _)| *path == self.table.path) {
            Some((_, before)) if before.last.0.saturating_add(1) >= range.first.0 => before.last = range.last,
            _ => lost.push((self.table.path.clone(), range)),
        }
    }

    /// Returns the blocks between the cursor's bounds.
    pub(super) fn first_blocks(&mut self, table: &SsTable) -> Result<std::ops::Range<usize>, EngineError> {
        let statistics = &table.statistics;
        if self.last < statistics.first || self.from.token > statistics.last {
            return Ok(0..0);
        }

        match table.index(self.policy.mode()) {
            Ok(index) => {
                let start = index.find(self.from.token, &self.from.key);
                let (first, last) = match self.direction {
                    Direction::Ascending => (start, index.last_of(self.last)),
                    Direction::Descending => (index.find(self.last, &[]), start),
                };
                Ok(first.unwrap_or(0)..last.map_or(0, |last| last + 1))
            }
            Err(error) if self.lost.is_none() => Err(error),
            Err(_) => {
                self.record_loss(table.tokens());
                Ok(0..0)
            }
        }
    }

    /// Loads a block and makes it the current one.
    fn load_block(&mut self, table: &SsTable, number: usize) -> Result<(), EngineError> {
        let whole = match self.policy {
            BlockReadMode::Cached(mode) => table.cached(number, mode),
            BlockReadMode::Single(mode) => Some(table.block(number, mode)?),
            BlockReadMode::Streamed => None,
        };
        if let Some(block) = whole {
            self.shape = BlockHeader::parse(&block).ok_or_else(|| table.corrupt_block(number))?;
            self.source = BlockSource::Cached(block);
            return Ok(());
        }

        let range = self.read(table, number)?;
        let offset = self.window.offset + range.start as u64;
        let corrupt = || table.corrupt_block(number);
        let stored = self.window.bytes.get(range.clone()).unwrap_or_default();
        let part = SstPart::check(stored, table.salt(), offset).ok_or_else(corrupt)?;

        if self.cache_budget > 0 {
            self.cache_budget -= 1;
            let block =
                unpacked(&part).and_then(|block| table.accept_block(number, block, self.policy.mode()));
            self.source = BlockSource::Cached(block.ok_or_else(corrupt)?);
        } else if let Some(plain) = part.plain() {
            self.source = BlockSource::Window(range.start..range.start + plain.len());
        } else {
            self.raw.resize(part.raw_bytes(), 0);
            part.unpack(&mut self.raw).ok_or_else(corrupt)?;
            self.source = BlockSource::Raw;
        }

        self.shape = BlockHeader::parse(self.bytes()).ok_or_else(corrupt)?;
        Ok(())
    }

    /// Reads a stored block into the read-ahead buffer if necessary, and returns its range in the buffer.
    fn read(&mut self, table: &SsTable, number: usize) -> Result<std::ops::Range<usize>, EngineError> {
        let index = table.index(self.policy.mode())?;
        let (offset, length) = index.location(number).ok_or_else(|| table.corrupt_block(number))?;
        if let Some(range) = self.window.find(offset, length) {
            return Ok(range);
        }

        let window = &mut self.window;
        let last = self.blocks.as_ref().map_or(number, |blocks| blocks.end.saturating_sub(1));
        let end = index.read_ahead_end(number, last, window.ahead);
        let filled = usize::try_from(end - offset).map_err(|_| table.corrupt_block(number))?;
        if window.bytes.len() < filled {
            window.bytes.resize(filled, 0);
        }
        // A failed read must not leave the buffer valid for its old offset.
        window.filled = 0;
        table.read_in_mode(offset, &mut window.bytes[..filled], self.policy.mode())?;
        window.offset = offset;
        window.filled = filled;

        // A scrub does not read ahead, so that an unreadable block does not take its neighbours with it.
        if self.lost.is_some() {
            return Ok(0..length);
        }

        // Double the read-ahead as the scan continues.
        let is_streamed = self.policy == BlockReadMode::Streamed;
        window.ahead = (filled * 2).min(if is_streamed { READ_AHEAD_BYTES } else { SCAN_READ_BYTES_MAX });
        let is_long = window.ahead >= SCAN_READ_BYTES_MAX || !self.from.key.is_empty();
        if is_long && self.policy.mode().waits() && window.prefetched < end + READ_AHEAD_BYTES as u64 / 2 {
            // The file has no kernel readahead, so ask for what follows, up to the end of the range.
            let offset = window.prefetched.max(end);
            window.prefetched = index.read_ahead_end(number, last, filled + READ_AHEAD_BYTES);
            if window.prefetched > offset {
                table.file.advise(Advice::WillNeed { offset, bytes: window.prefetched - offset });
            }
        }
        Ok(0..length)
    }
}

impl Cursor for SstCursor {
    fn advance(&mut self) -> Result<bool, EngineError> {
        loop {
            let Some(next) = self.direction.next(&mut self.entries) else {
                if self.next_block()? {
                    continue;
                }
                return Ok(false);
            };

            let Some(place) = self.shape.with_bytes(self.bytes()).entry(next) else {
                self.entries = 0..0;
                self.skip_or_fail(self.number, self.table.corrupt_block(self.number))?;
                continue;
            };
            if !(self.from.token..=self.last).contains(&place.token) {
                self.blocks = Some(0..0);
                self.entries = 0..0;
                return Ok(false);
            }

            self.entry = next;
            self.current = place;
            if self.prefix > 0 {
                let mut key = std::mem::take(&mut self.key);
                key.truncate(self.prefix);
                key.extend_from_slice(&self.bytes()[place.suffix..place.record]);
                self.key = key;
            }
            return Ok(true);
        }
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        let token = self.current.token;
        let number = self.number;
        let Ok(index) = self.table.index(ReadMode::Memory) else { return };

        let is_all_older = self.table.statistics.written_max <= written_max;
        let may_be_newer = |block: &usize| index.written_max(*block, token).is_none_or(|at| at > written_max);
        if !is_all_older && may_be_newer(&number) {
            return;
        }

        let Some(target) = index.find(token, to) else { return };
        let newer = match self.direction {
            _ if is_all_older => None,
            Direction::Ascending => (number..=target).find(may_be_newer),
            Direction::Descending => (target..=number).rfind(may_be_newer),
        };
        if let Some(block) = newer {
            return self.continue_at(block);
        }

        self.from = SeekPosition::at(token, to);
        if target == number { self.seek_in_block() } else { self.continue_at(target) }
    }

    fn token(&self) -> Token {
        self.current.token
    }

    #[inline]
    fn key(&self) -> &[u8] {
        if self.prefix > 0 { &self.key } else { &self.bytes()[self.current.suffix..self.current.record] }
    }

    #[inline]
    fn record(&self) -> &[u8] {
        &self.bytes()[self.current.record..self.current.end]
    }

    fn changed(&self) -> LogPosition {
        self.table.position_of(&self.shape.with_bytes(self.bytes()), self.entry)
    }
}
