//! Access to the entries of one token, borrowed from a locked shard.

use super::arena::{Arena, ArenaAddress};
use super::key_index::{KeyIndex, KeyLeaf, KeySlot};
use crate::LogPosition;
use crate::cursor::{ANY_TIME, Cursor, Direction};
use crate::error::EngineError;
use dunlin_types::raw_record::RecordView;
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

impl<'a> TokenEntries<'a> {
    /// Returns a key's encoded record and log position.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<(&'a [u8], LogPosition)> {
        let at = match self.keys {
            TokenKeys::One(at) => Some(*at).filter(|at| self.arena.key(*at) == key)?,
            TokenKeys::Many(index) => index.find(self.arena, key).found?,
        };
        let header = self.arena.header(at);
        Some((self.arena.record(at, &header), header.position))
    }

    /// Returns whether it is known without a search that there is no static row and no range tombstone.
    pub(crate) fn has_only_rows(&self) -> bool {
        matches!(self.keys, TokenKeys::Many(index) if index.has_only_rows)
    }

    /// Returns a range that contains all write times of the entries.
    pub(crate) fn written(&self) -> RangeInclusive<Hlc> {
        match self.keys {
            TokenKeys::One(&at) => RecordView::parse(self.arena.record(at, &self.arena.header(at)))
                .map_or(Hlc::default()..=ANY_TIME, |view| view.written_min..=view.written_max),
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
            position: LogPosition::default(),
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
    position: LogPosition,
}

impl TokenCursor<'_> {
    /// Like [`Cursor::advance`], which cannot fail here.
    #[inline]
    pub(super) fn step(&mut self) -> bool {
        if self.entries.is_empty() {
            self.next_leaf();
        }
        let Some(&at) = self.direction.take(&mut self.entries) else { return false };
        let header = self.arena.header(at);
        (self.key, self.record) = (self.arena.key(at), self.arena.record(at, &header));
        self.position = header.position;
        true
    }

    fn next_leaf(&mut self) {
        self.entries = &[];
        if let Some(leaf) = self.direction.take(&mut self.leaves) {
            (self.entries, self.leaf_written_max) = (&leaf.entries, leaf.written_max);
        }
    }

    fn seek(&mut self, to: &[u8]) {
        let (arena, direction) = (self.arena, self.direction);
        let precedes = |at: &ArenaAddress| direction.precedes(arena.key(*at), to);
        if direction.last(self.entries).is_none_or(precedes) {
            direction.skip_while(&mut self.leaves, |leaf| direction.last(&leaf.entries).is_none_or(precedes));
            self.next_leaf();
        }
        direction.skip_while(&mut self.entries, precedes);
    }
}

impl Cursor for TokenCursor<'_> {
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
        self.record
    }

    fn position(&self) -> LogPosition {
        self.position
    }
}
