//! Reads of an SSTable's [index](super::index) and Bloom filter.

use super::cache::Cache;
use super::footer::FOOTER_BYTES;
use super::index::{Index, IndexPartition};
use super::largest::PartitionSize;
use super::{FOOTER, INDEX, SsTable};
use crate::cursor::SeekPosition;
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::{Token, TokenRange};
use std::sync::Arc;

impl SsTable {
    /// Returns whether the token range and Bloom filter allow an entry with this token, and in the partition of `key` if
    /// that is given. Also `true` if they are unreadable in this mode, in which case [`SsTable::get_with`] reports any
    /// error.
    #[inline]
    pub(crate) fn may_contain(&self, token: Token, key: Option<&[u8]>, mode: ReadMode) -> bool {
        let may = self.tokens().contains(token) && self.passes_filter(token, key, mode).unwrap_or(true);
        let counter = if may { &self.shared.passed } else { &self.shared.filtered };
        counter.add();
        may
    }

    #[inline]
    fn passes_filter(&self, token: Token, key: Option<&[u8]>, mode: ReadMode) -> Option<bool> {
        let index = self.index(mode).ok()?;
        let number = index.boundaries.find(token, Some(key.unwrap_or_default()))?;
        if let Some(partition) = index.cached.borrow(number, mode) {
            return Some(partition.filter.may_contain(token, key));
        }
        Some(self.load_partition(index, number, mode).ok()?.filter.may_contain(token, key))
    }

    /// Returns the top-level index, which is loaded if necessary.
    #[inline]
    pub(super) fn index(&self, mode: ReadMode) -> Result<&Index, EngineError> {
        match self.index.get() {
            Some(Some(index)) => Ok(index),
            _ => self.load_index(mode),
        }
    }

    #[cold]
    fn load_index(&self, mode: ReadMode) -> Result<&Index, EngineError> {
        if self.index.get().is_none() {
            // Invariant E3: the read fails instead of skipping the SSTable. The index is not even loaded from the page
            // cache: that of a huge SSTable has megabytes, and another thread may be loading it.
            if !mode.waits() {
                return Err(EngineError::WouldBlock);
            }
            let _guard = self.loading.lock();
            // Another thread may have loaded it while this one waited for the lock.
            if self.index.get().is_none() {
                let index = self.read_index(&self.shared.index_cache)?;
                self.index.get_or_init(|| index);
            }
        }

        self.index.get().and_then(Option::as_ref).ok_or_else(|| match &self.footer {
            Some(footer) => self.report_corruption(footer.index.offset, INDEX),
            None => self.report_corruption(self.file_bytes.saturating_sub(FOOTER_BYTES as u64), FOOTER),
        })
    }

    /// Reads the top-level index from the file. Returns `None` if it or the footer is corrupt.
    pub(super) fn read_index(&self, cache: &Arc<Cache>) -> Result<Option<Index>, EngineError> {
        let Some(footer) = &self.footer else { return Ok(None) };
        self.decode_part(footer.index, ReadMode::Blocking, |raw| {
            Index::decode(raw, footer.index.offset, cache)
        })
    }

    /// Returns an index partition from the block cache or the file.
    #[inline]
    pub(super) fn partition(
        &self,
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<IndexPartition>, EngineError> {
        let index = self.index(mode)?;
        index.cached.get(number, mode).map_or_else(|| self.load_partition(index, number, mode), Ok)
    }

    /// Reads an index partition into the block cache. Background reads do so too, because they may look up many keys.
    #[cold]
    fn load_partition(
        &self,
        index: &Index,
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<IndexPartition>, EngineError> {
        let partition = Arc::new(self.read_partition(index, number, mode)?);
        index.cached.insert(number, partition.clone(), partition.bytes());
        Ok(partition)
    }

    /// Reads an index partition from the file.
    pub(super) fn read_partition(
        &self,
        index: &Index,
        number: usize,
        mode: ReadMode,
    ) -> Result<IndexPartition, EngineError> {
        let part = index.handles[number].part;
        self.decode_part(part, mode, |raw| IndexPartition::decode(raw, index, number, &self.shared.cache))?
            .ok_or_else(|| self.report_corruption(part.offset, INDEX))
    }

    /// Returns the index partition that lists a data block; the last one if there is no such block.
    pub(super) fn partition_of(
        &self,
        block: usize,
        mode: ReadMode,
    ) -> Result<Arc<IndexPartition>, EngineError> {
        self.partition(self.index(mode)?.partition_of(block), mode)
    }

    /// Returns the only block that may contain a key, or without a key the last block that may contain the token. Also
    /// returns its index partition.
    pub(super) fn find_block(
        &self,
        token: Token,
        key: Option<&[u8]>,
        mode: ReadMode,
    ) -> Result<Option<(Arc<IndexPartition>, usize)>, EngineError> {
        let Some(number) = self.index(mode)?.boundaries.find(token, key) else { return Ok(None) };
        let partition = self.partition(number, mode)?;
        let block = partition.find(token, key);
        Ok(Some((partition, block)))
    }

    /// Returns the start and the last token of the block that lies `fraction` / 2^64 of the way through the
    /// blocks' bytes.
    pub(crate) fn block_at(&self, fraction: u64) -> Result<(SeekPosition, Token), EngineError> {
        let index = self.index(ReadMode::Background)?;
        let (number, offset) = index.offset_at(fraction);
        let partition = self.partition(number, ReadMode::Background)?;
        let block = partition.block_at(offset);
        let tokens = self.block_range(index, &partition, block);
        let (_, separator) = partition.start(block).expect("the offset is in a block of the partition");
        Ok((SeekPosition::at(tokens.first, separator), tokens.last))
    }

    /// Returns the largest partitions with more than one record, largest first.
    pub(crate) fn largest_partitions(&self, mode: ReadMode) -> Result<&[PartitionSize], EngineError> {
        Ok(&self.index(mode)?.largest)
    }

    /// Returns the token range that a block is responsible for.
    pub(super) fn block_range(&self, index: &Index, partition: &IndexPartition, block: usize) -> TokenRange {
        partition.tokens_of(block, index.tokens_of(partition.number, self.tokens()))
    }
}
