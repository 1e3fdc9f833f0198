//! Cursors over canonically encoded entries, shared by memtables, SSTables and readers.

use crate::LogPosition;
use crate::error::EngineError;
use dunlin_types::partition::KeyRange;
use dunlin_types::{Hlc, Micros, Token};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::ops::Range;

/// Owned key that needs no allocation unless it is long.
pub(crate) type KeyBuffer = SmallVec<u8, 64>;

/// Time with which [`Cursor::skip`] passes over entries whenever they were written.
pub(crate) const ANY_TIME: Hlc = Micros(u64::MAX);

/// Iterator over entries in (token, key) order that yields each key once and does not allocate per entry.
/// Within a single token, the order may be [descending](Direction).
pub(crate) trait Cursor: Send {
    /// Moves to the next entry. Returns `false` at the end and on every later call.
    fn advance(&mut self) -> Result<bool, EngineError>;
    /// Allows the cursor to pass over the entries of the current token that precede the bound `to` and have no
    /// write after `written_max`. It does so where that is cheap. The current entry must precede `to`, and
    /// `advance` must be the next call.
    fn skip(&mut self, _to: &[u8], _written_max: Hlc) {}
    /// Returns the current entry's token. This and the other accessors may only be called after `advance`
    /// returned `true`.
    fn token(&self) -> Token;
    /// Returns the current entry's key.
    fn key(&self) -> &[u8];
    /// Returns the current entry's record in canonical encoding.
    fn record(&self) -> &[u8];
    /// Returns the kind byte of the current entry's record. Unlike [`Cursor::record`], it merges no operands.
    fn kind(&self) -> Option<u8> {
        self.record().first().copied()
    }
    /// Returns the log position of the current entry's last synced write, or zero if the entry is in an
    /// SSTable.
    fn position(&self) -> LogPosition {
        LogPosition(0)
    }
    /// Returns the log position of the last write that changed the current entry.
    fn changed(&self) -> LogPosition;
}

/// Concatenation of the cursors of disjoint SSTables in key order, of which only one is open at a time.
pub(crate) struct ConcatCursor<I: Iterator> {
    rest: I,
    open: Option<I::Item>,
    /// Prefix of the keys that are read. Each cursor ends at its first key without it.
    prefix: KeyBuffer,
}

impl<I: Iterator> ConcatCursor<I> {
    pub(crate) fn new(cursors: I) -> Self {
        ConcatCursor { rest: cursors, open: None, prefix: KeyBuffer::new() }
    }

    /// Ends each of the cursors at its first key that does not start with `prefix`.
    pub(crate) fn within(mut self, prefix: KeyBuffer) -> Self {
        self.prefix = prefix;
        self
    }

    fn opened(&self) -> &I::Item {
        self.open.as_ref().expect("cursor accessed before advance() returned true")
    }
}

impl<I: Iterator<Item: Cursor> + Send> Cursor for ConcatCursor<I> {
    fn advance(&mut self) -> Result<bool, EngineError> {
        loop {
            if let Some(open) = &mut self.open
                && open.advance()?
                && (self.prefix.is_empty() || open.key().starts_with(&self.prefix))
            {
                return Ok(true);
            }
            self.open = self.rest.next();
            if self.open.is_none() {
                return Ok(false);
            }
        }
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        if let Some(open) = &mut self.open {
            open.skip(to, written_max);
        }
    }

    fn token(&self) -> Token {
        self.opened().token()
    }

    fn key(&self) -> &[u8] {
        self.opened().key()
    }

    fn record(&self) -> &[u8] {
        self.opened().record()
    }

    fn changed(&self) -> LogPosition {
        self.opened().changed()
    }
}

/// Start position of a cursor: just below a key of a token. The key need not be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SeekPosition {
    pub(crate) token: Token,
    pub(crate) key: KeyBuffer,
}

impl SeekPosition {
    pub(crate) fn start_of(token: Token) -> SeekPosition {
        SeekPosition::at(token, &[])
    }

    pub(crate) fn at(token: Token, key: &[u8]) -> SeekPosition {
        SeekPosition { token, key: KeyBuffer::from(key) }
    }

    pub(crate) fn after(token: Token, key: &[u8]) -> SeekPosition {
        let mut position = SeekPosition::at(token, key);
        position.key.push(0);
        position
    }

    /// Returns the position after an entry, unless there is none or it precedes the token `first`.
    pub(crate) fn resume(first: Token, after: Option<(Token, &[u8])>) -> SeekPosition {
        let after = after.filter(|(token, _)| *token >= first);
        after.map_or(SeekPosition::start_of(first), |(token, key)| SeekPosition::after(token, key))
    }
}

/// Order in which the keys of a token are read. In its methods, "first", "last", "start" and "end" refer to that
/// order, and lists are sorted in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    #[inline]
    pub(crate) fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        if self == Direction::Ascending { a.cmp(b) } else { b.cmp(a) }
    }

    /// Returns whether `key` is read before `bound` is reached. Like the ends of a half-open range, a bound lies
    /// just below the key with the same bytes.
    #[inline]
    pub(crate) fn precedes(self, key: &[u8], bound: &[u8]) -> bool {
        (key < bound) == (self == Direction::Ascending)
    }

    pub(crate) fn start(self, range: &KeyRange) -> &[u8] {
        if self == Direction::Ascending { &range.start } else { &range.end }
    }

    pub(crate) fn end(self, range: &KeyRange) -> &[u8] {
        if self == Direction::Ascending { &range.end } else { &range.start }
    }

    pub(crate) fn first<T>(self, list: &[T]) -> Option<&T> {
        if self == Direction::Ascending { list.first() } else { list.last() }
    }

    pub(crate) fn last<T>(self, list: &[T]) -> Option<&T> {
        if self == Direction::Ascending { list.last() } else { list.first() }
    }

    /// Removes and returns the first item.
    pub(crate) fn take<'a, T>(self, list: &mut &'a [T]) -> Option<&'a T> {
        if self == Direction::Ascending { list.split_off_first() } else { list.split_off_last() }
    }

    /// Removes and returns the first number.
    #[inline]
    pub(crate) fn next(self, numbers: &mut Range<usize>) -> Option<usize> {
        if self == Direction::Ascending { numbers.next() } else { numbers.next_back() }
    }

    /// Removes the items for which `is_passed` holds, which must be the first ones, by binary search.
    #[inline]
    pub(crate) fn skip_while<T>(self, list: &mut &[T], is_passed: impl Fn(&T) -> bool) {
        if self.first(list).is_some_and(&is_passed) {
            *list = match self {
                Direction::Ascending => &list[list.partition_point(is_passed)..],
                Direction::Descending => &list[..list.partition_point(|item| !is_passed(item))],
            };
        }
    }
}
