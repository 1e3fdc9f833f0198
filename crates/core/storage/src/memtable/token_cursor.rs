//! Access to the entries of one token, borrowed from a locked shard.

use super::arena::{Arena, ArenaAddress, ArenaEntryHeader, EntryPositions};
use super::key_index::{KeyIndex, KeyLeaf, KeySlot};
use super::large::LargeRecord;
use crate::LogPosition;
use crate::cursor::{ANY_TIME, Cursor, Direction};
use crate::error::EngineError;
use crate::members::is_tombstones_key;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::raw::{self, RecordView};
use dunlin_types::{Hlc, Token};
use std::ops::RangeInclusive;

/// The entries of one token in one memtable.
#[derive(Clone, Copy)]
pub(crate) struct TokenEntries<'a> {
    pub(super) token: Token,
    pub(super) arena: &'a Arena,
    pub(super) keys: TokenKeys<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum TokenKeys<'a> {
    One(&'a ArenaAddress),
    Many(&'a KeyIndex),
}

/// A record as a memtable holds it.
pub(crate) enum StoredRecord<'a> {
    /// Encoded in the arena.
    Small(&'a [u8]),
    Large(&'a LargeRecord),
}

impl<'a> TokenEntries<'a> {
    /// Returns a key's encoded record and log position.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<(&'a [u8], LogPosition)> {
        self.find(key).map(|(at, header)| (self.arena.record(at, &header), header.positions.visible))
    }

    /// Like [`TokenEntries::get`], but leaves it to the caller in which form to read a large record.
    #[inline]
    pub(crate) fn get_stored(&self, key: &[u8]) -> Option<(StoredRecord<'a>, LogPosition)> {
        let (at, header) = self.find(key)?;
        let stored = match self.arena.large(&header) {
            Some(large) => StoredRecord::Large(large),
            None => StoredRecord::Small(self.arena.record(at, &header)),
        };
        Some((stored, header.positions.visible))
    }

    /// Returns the log position of a key's last change.
    pub(crate) fn changed(&self, key: &[u8]) -> Option<LogPosition> {
        self.find(key).map(|(_, header)| header.positions.changed)
    }

    /// Returns the size of a key's record and operands in bytes, without merging them.
    pub(crate) fn unmerged_bytes(&self, key: &[u8]) -> Option<usize> {
        let (_, header) = self.find(key)?;
        Some(self.arena.large(&header).map_or(header.record_bytes as usize, LargeRecord::unmerged_bytes))
    }

    /// Returns a key's latest write time, without merging operands. Fails if the record is malformed.
    pub(crate) fn written_max(&self, key: &[u8]) -> Result<Option<Hlc>, DecodeError> {
        self.find(key).map(|(at, _)| self.written_max_at(at)).transpose()
    }

    /// Returns the end of [`TokenEntries::written`], without reading the cells of a row.
    #[inline]
    pub(crate) fn written_until(&self) -> Hlc {
        match self.keys {
            TokenKeys::One(&at) => self.written_max_at(at).unwrap_or(ANY_TIME),
            TokenKeys::Many(index) => index.written_max,
        }
    }

    #[inline]
    fn written_max_at(&self, at: ArenaAddress) -> Result<Hlc, DecodeError> {
        let header = self.arena.header(at);
        match self.arena.large(&header) {
            Some(large) => Ok(*large.written.end()),
            None => raw::written_max(self.arena.record(at, &header)),
        }
    }

    fn written_at(&self, at: ArenaAddress) -> Result<RangeInclusive<Hlc>, DecodeError> {
        let header = self.arena.header(at);
        match self.arena.large(&header) {
            Some(large) => Ok(large.written.clone()),
            None => RecordView::parse(self.arena.record(at, &header))
                .map(|view| view.written_min..=view.written_max),
        }
    }

    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Option<(ArenaAddress, ArenaEntryHeader)> {
        let at = match self.keys {
            TokenKeys::One(at) => Some(*at).filter(|at| self.arena.key(*at) == key)?,
            TokenKeys::Many(index) => index.find(self.arena, key).found?,
        };
        Some((at, self.arena.header(at)))
    }

    /// Returns whether it is known without a search that there is no static row and no range tombstone.
    pub(crate) fn has_only_rows(&self) -> bool {
        matches!(self.keys, TokenKeys::Many(index) if index.has_only_rows)
    }

    /// Returns whether a key has the form of one of range tombstones.
    pub(crate) fn has_tombstone_keys(&self) -> bool {
        match self.keys {
            TokenKeys::One(&at) => is_tombstones_key(self.arena.key(at)),
            TokenKeys::Many(index) => index.has_tombstone_keys,
        }
    }

    /// Returns a range that contains all write times of the entries.
    pub(crate) fn written(&self) -> RangeInclusive<Hlc> {
        match self.keys {
            TokenKeys::One(&at) => self.written_at(at).unwrap_or(Hlc::default()..=ANY_TIME),
            TokenKeys::Many(index) => index.written_min..=index.written_max,
        }
    }

    /// Returns a cursor that starts at the [bound](Direction::precedes) `from`.
    pub(crate) fn cursor(&self, from: &[u8], direction: Direction) -> TokenCursor<'a> {
        let (entries, leaves, leaf_written_max, written_max) = match self.keys {
            TokenKeys::One(at) => {
                let mut entries = std::slice::from_ref(at);
                direction.skip_while(&mut entries, |at| direction.precedes(self.arena.key(*at), from));
                (entries, &[][..], ANY_TIME, ANY_TIME)
            }
            TokenKeys::Many(index) => {
                let KeySlot { leaf, offset, .. } = index.find(self.arena, from);
                let current = &index.leaves[leaf];
                let (entries, leaves) = match direction {
                    Direction::Ascending => (&current.entries[offset..], &index.leaves[leaf + 1..]),
                    Direction::Descending => (&current.entries[..offset], &index.leaves[..leaf]),
                };
                (entries, leaves, current.written_max, index.written_max)
            }
        };

        TokenCursor {
            token: self.token,
            arena: self.arena,
            direction,
            written_max,
            entries,
            leaf_written_max,
            leaves,
            key: &[],
            record: &[],
            large: None,
            positions: EntryPositions::default(),
        }
    }
}

/// Cursor over [`TokenEntries`] in either direction.
#[derive(Clone)]
pub(crate) struct TokenCursor<'a> {
    token: Token,
    arena: &'a Arena,
    direction: Direction,
    written_max: Hlc,
    /// Unread entries of the current leaf.
    entries: &'a [ArenaAddress],
    leaf_written_max: Hlc,
    /// Unread leaves.
    leaves: &'a [KeyLeaf],
    key: &'a [u8],
    record: &'a [u8],
    /// Takes the place of `record`, so that operands are merged only if the record is read.
    large: Option<&'a LargeRecord>,
    pub(super) positions: EntryPositions,
}

impl TokenCursor<'_> {
    /// Like [`Cursor::advance`], which cannot fail here.
    #[inline(always)]
    pub(super) fn step(&mut self) -> bool {
        if self.entries.is_empty() {
            self.next_leaf();
        }
        let Some(&at) = self.direction.take(&mut self.entries) else { return false };
        let (header, key, rest) = self.arena.entry(at);
        self.key = key;
        self.large = self.arena.large(&header);
        if self.large.is_none() {
            self.record = &rest[..header.record_bytes as usize];
        }
        self.positions = header.positions;
        true
    }

    fn next_leaf(&mut self) {
        self.entries = &[];
        if let Some(leaf) = self.direction.take(&mut self.leaves) {
            self.entries = &leaf.entries;
            self.leaf_written_max = leaf.written_max;
        }
    }

    fn seek(&mut self, to: &[u8]) {
        let arena = self.arena;
        let direction = self.direction;
        let precedes = |at: &ArenaAddress| direction.precedes(arena.key(*at), to);
        if direction.last(self.entries).is_none_or(precedes) {
            direction.skip_while(&mut self.leaves, |leaf| direction.last(&leaf.entries).is_none_or(precedes));
            self.next_leaf();
        }
        direction.skip_while(&mut self.entries, precedes);
    }
}

impl Cursor for TokenCursor<'_> {
    #[inline]
    fn advance(&mut self) -> Result<bool, EngineError> {
        Ok(self.step())
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        if self.written_max <= written_max {
            return self.seek(to);
        }
        if self.leaf_written_max > written_max {
            return;
        }
        let mut target = self.clone();
        target.seek(to);
        while self.leaves.len() > target.leaves.len() {
            self.next_leaf();
            if self.leaf_written_max > written_max {
                return;
            }
        }
        *self = target;
    }

    fn token(&self) -> Token {
        self.token
    }

    fn key(&self) -> &[u8] {
        self.key
    }

    fn record(&self) -> &[u8] {
        self.large.map_or(self.record, |large| large.bytes())
    }

    fn kind(&self) -> Option<u8> {
        self.large.map_or(self.record.first().copied(), LargeRecord::kind)
    }

    fn position(&self) -> LogPosition {
        self.positions.visible
    }

    fn changed(&self) -> LogPosition {
        self.positions.changed
    }
}
