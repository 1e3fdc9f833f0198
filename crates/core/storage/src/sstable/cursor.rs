//! Ordered cursor over an SSTable.

use super::block::{BlockEntryOffsets, BlockHeader};
use super::file::Descriptors;
use super::index::IndexPartition;
use super::part::SstPart;
use super::read_ahead::ReadAheadWindow;
use super::{SsTable, unpacked};
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::{Hlc, Token, TokenRange};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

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
    blocks: Option<Range<usize>>,
    policy: BlockReadMode,
    /// Number of blocks that the cursor may still insert into the cache.
    cache_budget: usize,
    /// List of what could not be read; `None` if corruption is an error.
    lost: Option<UnreadableSstRanges>,
    /// The file, held open while corruption is skipped, so that a failure to open it does not count as a loss.
    held_open: Option<Arc<Descriptors>>,
    /// The index partition that was used last: that of the current block, if there is one.
    partition: Option<Arc<IndexPartition>>,
    source: BlockSource,
    number: usize,
    shape: BlockHeader,
    /// Entries of the current block that are still to be read.
    entries: Range<usize>,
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
    Window(Range<usize>),
    /// In the decompression buffer, `raw`.
    Raw,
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
        let window = match policy {
            BlockReadMode::Streamed => ReadAheadWindow::for_compaction(),
            _ => ReadAheadWindow::for_scan(!from.key.is_empty()),
        };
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
            held_open: None,
            partition: None,
            source: BlockSource::Raw,
            number: 0,
            shape: BlockHeader::default(),
            entries: 0..0,
            entry: 0,
            current: BlockEntryOffsets::default(),
            key: Vec::new(),
            prefix: 0,
            window,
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
        self.window = ReadAheadWindow::for_single_blocks();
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
    pub(super) fn scan_from(&mut self, blocks: Range<usize>, entry: usize) -> Result<(), EngineError> {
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
            BlockSource::Window(range) => self.window.get(range.clone()),
            BlockSource::Raw => &self.raw,
        }
    }

    /// Moves to the next block. Returns `false` if there is none.
    fn next_block(&mut self) -> Result<bool, EngineError> {
        let table = self.table.clone();
        if self.blocks.is_none() {
            if self.lost.is_some() {
                self.held_open = Some(table.hold_open()?);
            }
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

    /// Records an unreadable block or index partition as lost, or returns `error` if the cursor does not skip corruption.
    fn skip_or_fail(&mut self, number: usize, error: EngineError) -> Result<(), EngineError> {
        if self.lost.is_none() {
            // Rewind, so that a retry fails again instead of silently skipping the block.
            self.continue_at(number);
            return Err(error);
        }

        let table = self.table.clone();
        let index = table.index(self.policy.mode())?;
        match self.partition.as_ref().filter(|partition| partition.blocks.contains(&number)) {
            Some(partition) => self.record_loss(table.block_range(index, partition, number)),
            None => {
                let unreadable = index.partition_of(number);
                self.record_loss(index.tokens_of(unreadable, table.tokens()));
                self.continue_at(index.blocks_of(unreadable).end);
            }
        }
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
    pub(super) fn first_blocks(&mut self, table: &SsTable) -> Result<Range<usize>, EngineError> {
        let statistics = &table.statistics;
        if self.last < statistics.first || self.from.token > statistics.last {
            return Ok(0..0);
        }

        if let Err(error) = table.index(self.policy.mode()) {
            if self.lost.is_none() {
                return Err(error);
            }
            self.record_loss(table.tokens());
            return Ok(0..0);
        }

        // The bound at which the cursor starts comes second, so that its index partition is kept.
        let key = std::mem::take(&mut self.from.key);
        let from = (self.from.token, Some(&key[..]));
        let bounds = match self.direction {
            Direction::Ascending => (self.locate(table, (self.last, None)), self.locate(table, from)),
            Direction::Descending => (self.locate(table, (self.last, Some(&[]))), self.locate(table, from)),
        };
        self.from.key = key;
        let (end, start) = (bounds.0?, bounds.1?);
        Ok(if self.direction == Direction::Ascending { start.start..end.end } else { end.start..start.end })
    }

    /// Returns the block that [`SsTable::find_block`] does, as a range. If its index partition is unreadable, returns
    /// all blocks of that, so that the cursor fails only when it gets there.
    fn locate(
        &mut self,
        table: &SsTable,
        (token, key): (Token, Option<&[u8]>),
    ) -> Result<Range<usize>, EngineError> {
        let index = table.index(self.policy.mode())?;
        if key.is_none() && token >= table.statistics.last {
            return Ok(index.blocks() - 1..index.blocks());
        }
        let Some(number) = index.boundaries.find(token, key) else { return Ok(0..0) };
        match self.enter_partition(table, number) {
            Ok(partition) => {
                let block = partition.find(token, key);
                Ok(block..block + 1)
            }
            Err(EngineError::WouldBlock) => Err(EngineError::WouldBlock),
            Err(_) => Ok(index.blocks_of(number)),
        }
    }

    /// Makes an index partition the cursor's, and returns it.
    fn enter_partition(&mut self, table: &SsTable, number: usize) -> Result<&IndexPartition, EngineError> {
        let kept = self.partition.take().filter(|partition| partition.number == number);
        let partition = kept.map_or_else(|| table.partition(number, self.policy.mode()), Ok)?;
        Ok(self.partition.insert(partition))
    }

    /// Loads a block and makes it the current one.
    fn load_block(&mut self, table: &SsTable, number: usize) -> Result<(), EngineError> {
        let mode = self.policy.mode();
        if self.partition.as_ref().is_none_or(|partition| !partition.blocks.contains(&number)) {
            self.enter_partition(table, table.index(mode)?.partition_of(number))?;
        }
        let partition = self.partition.as_deref().expect("the cursor has entered the block's partition");
        let corrupt = || table.corrupt_block(partition, number);

        let whole = match self.policy {
            BlockReadMode::Cached(_) => partition.cached_block(number, mode),
            BlockReadMode::Single(_) => Some(table.block(partition, number, mode)?),
            BlockReadMode::Streamed => None,
        };
        if let Some(block) = whole {
            self.shape = BlockHeader::parse(&block).ok_or_else(corrupt)?;
            self.source = BlockSource::Cached(block);
            return Ok(());
        }

        let end = self.blocks.as_ref().map_or(0, |blocks| blocks.end).max(number + 1);
        let range = self.window.read(table, partition, number..end, mode)?;
        let stored = self.window.get(range.clone());
        let part = SstPart::check(stored, table.salt(), partition.offset(number)).ok_or_else(corrupt)?;

        if self.cache_budget > 0 {
            self.cache_budget -= 1;
            let block = unpacked(&part).and_then(|block| partition.accept_block(number, block, mode));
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
                let partition = self.partition.as_deref().expect("the current block has a partition");
                self.skip_or_fail(self.number, self.table.corrupt_block(partition, self.number))?;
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
        let (Ok(index), Some(partition)) = (self.table.index(ReadMode::Memory), &self.partition) else {
            return;
        };

        let is_all_older = self.table.statistics.written_max <= written_max;
        let may_be_newer = |latest: Option<Hlc>| !is_all_older && latest.is_none_or(|at| at > written_max);
        let block_may_be_newer = |block: &usize| may_be_newer(partition.written_max(*block, token));
        if block_may_be_newer(&number) {
            return;
        }

        let is_ascending = self.direction == Direction::Ascending;
        let Some(last_partition) = index.boundaries.find(token, Some(to)) else { return };
        let edge = if is_ascending { partition.blocks.end - 1 } else { partition.blocks.start };
        let target = if last_partition == partition.number { partition.find(token, Some(to)) } else { edge };
        if let Some(block) = first_between(self.direction, number, target, block_may_be_newer) {
            return self.continue_at(block);
        }

        // No file is read here. The cursor moves to the edge of another partition, and can skip again from there.
        if last_partition != partition.number {
            let next = if is_ascending { partition.number + 1 } else { partition.number.saturating_sub(1) };
            let is_newer = |other: &usize| may_be_newer(index.boundaries.written_max(*other, token));
            let stop =
                first_between(self.direction, next, last_partition, is_newer).unwrap_or(last_partition);
            let blocks = index.blocks_of(stop);
            return self.continue_at(if is_ascending { blocks.start } else { blocks.end - 1 });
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

/// Returns the first number from `from` to `to`, inclusive and in `direction`, that `matches`.
fn first_between(
    direction: Direction,
    from: usize,
    to: usize,
    matches: impl Fn(&usize) -> bool,
) -> Option<usize> {
    match direction {
        Direction::Ascending => (from..=to).find(matches),
        Direction::Descending => (to..=from).rfind(matches),
    }
}
