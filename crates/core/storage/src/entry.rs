//! Merging of canonically encoded entries, and of cursors over them.

use crate::LogPosition;
use crate::cursor::{ANY_TIME, Cursor, Direction};
use crate::error::EngineError;
use bytes::Bytes;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::raw::{JoinResult, join};
use dunlin_types::{Hlc, Record, Token};

/// Decodes a record whose checksum has been verified. If it is malformed anyway, the error names `file` and
/// `offset`.
pub(crate) fn decode(record: &Bytes, file: &str, offset: u64) -> Result<Record, EngineError> {
    Record::decode(record).map_err(|e| EngineError::corrupt(file, offset + e.offset as u64, e.what))
}

/// Name used in place of a file path in errors about a record that is being merged.
pub(crate) const MERGE_SOURCE: &str = "a record being merged";

/// Returns the error for a malformed record that may come from several files.
pub(crate) fn corrupt_record(error: DecodeError) -> EngineError {
    EngineError::corrupt(MERGE_SOURCE, error.offset as u64, error.what)
}

/// Returns the error for a malformed record that was to be written.
pub(crate) fn malformed_record(error: DecodeError) -> EngineError {
    EngineError::Malformed { what: error.what, offset: error.offset }
}

/// Merges the encoded record `other` into `target`, using `scratch` as a temporary buffer. Merging is
/// commutative, so the order of calls does not matter. Returns `false` if `target` already includes `other`.
pub(crate) fn merge_into(
    target: &mut Vec<u8>,
    other: &[u8],
    scratch: &mut Vec<u8>,
    file: &str,
) -> Result<bool, EngineError> {
    match join(target, other, scratch).map_err(|e| EngineError::corrupt(file, e.offset as u64, e.what))? {
        JoinResult::First => return Ok(false),
        JoinResult::Second => {
            target.clear();
            target.extend_from_slice(other);
        }
        JoinResult::New => std::mem::swap(target, scratch),
    }
    Ok(true)
}

/// Merging iterator: combines several cursors, merging entries with the same token and key into one.
pub(crate) struct MergingCursor<C: ?Sized = dyn Cursor> {
    heads: Vec<MergeHead<C>>,
    direction: Direction,
    /// Index of the first input cursor positioned at the current key.
    first: usize,
    /// Least token of the other input cursors. Until `first` reaches it, there is nothing to compare.
    others_from: Token,
    /// Merged record, if several input cursors are positioned at the current key.
    merged: Option<Vec<u8>>,
    /// Buffer reused for the next merge.
    spare: Vec<u8>,
    scratch: Vec<u8>,
    position: LogPosition,
}

struct MergeHead<C: ?Sized> {
    cursor: Box<C>,
    token: Token,
    /// Whether this cursor is positioned at the merge's current key.
    at_current: bool,
}

impl<C: Cursor + ?Sized> MergeHead<C> {
    #[inline]
    fn advance(&mut self) -> Result<bool, EngineError> {
        let has_entry = self.cursor.advance()?;
        if has_entry {
            debug_assert!(self.token <= self.cursor.token(), "the inputs of a merge are in token order");
            self.token = self.cursor.token();
        }
        Ok(has_entry)
    }
}

impl<'a> MergingCursor<dyn Cursor + 'a> {
    /// Reads the first entry of every cursor.
    pub(crate) fn new(cursors: Vec<Box<dyn Cursor + 'a>>) -> Result<Self, EngineError> {
        MergingCursor::with_direction(cursors.into_iter(), Direction::Ascending)
    }
}

impl<C: Cursor + ?Sized> MergingCursor<C> {
    /// Like [`MergingCursor::new`], for cursors that all move in `direction`.
    pub(crate) fn with_direction(
        cursors: impl Iterator<Item = Box<C>>,
        direction: Direction,
    ) -> Result<MergingCursor<C>, EngineError> {
        let mut heads = Vec::with_capacity(cursors.size_hint().0);
        for mut cursor in cursors {
            if cursor.advance()? {
                heads.push(MergeHead { token: cursor.token(), cursor, at_current: false });
            }
        }
        Ok(MergingCursor {
            heads,
            direction,
            first: 0,
            others_from: Token(0),
            merged: None,
            spare: Vec::new(),
            scratch: Vec::new(),
            position: LogPosition(0),
        })
    }

    fn advance_current_heads(&mut self) -> Result<(), EngineError> {
        let mut i = 0;
        while let Some(head) = self.heads.get_mut(i) {
            if !head.at_current {
                i += 1;
            } else if head.advance()? {
                head.at_current = false;
                i += 1;
            } else {
                // Reordering the heads is safe because merging is commutative.
                self.heads.swap_remove(i);
            }
        }
        Ok(())
    }

    /// Marks the heads that have the first key of the token `least`, and returns whether there are several.
    #[inline]
    fn select_current_heads(&mut self, least: Token) -> bool {
        // Keys are compared only where the tokens are equal.
        let mut first: Option<usize> = None;
        let mut several = false;
        for i in 0..self.heads.len() {
            if self.heads[i].token != least {
                continue;
            }
            let order =
                first.map(|f| self.direction.compare(self.heads[i].cursor.key(), self.heads[f].cursor.key()));
            match order {
                None => first = Some(i),
                Some(std::cmp::Ordering::Less) => {
                    for head in &mut self.heads {
                        head.at_current = false;
                    }
                    first = Some(i);
                    several = false;
                }
                Some(std::cmp::Ordering::Equal) => several = true,
                Some(std::cmp::Ordering::Greater) => continue,
            }
            self.heads[i].at_current = true;
        }

        self.first = first.unwrap_or_default();
        several
    }

    fn merge_current(&mut self) -> Result<(), EngineError> {
        let mut merged = std::mem::take(&mut self.spare);
        merged.clear();
        merged.extend_from_slice(self.heads[self.first].cursor.record());
        for (i, head) in self.heads.iter().enumerate() {
            if head.at_current && i != self.first {
                debug_assert!(head.cursor.key() == self.key(), "only versions of one key are merged");
                merge_into(&mut merged, head.cursor.record(), &mut self.scratch, MERGE_SOURCE)?;
                self.position = self.position.max(head.cursor.position());
            }
        }
        self.merged = Some(merged);
        Ok(())
    }
}

impl<C: Cursor + ?Sized> Cursor for MergingCursor<C> {
    fn advance(&mut self) -> Result<bool, EngineError> {
        // Fast path: while one input stays below the tokens of all others, nothing is compared or merged.
        if let Some(head) = self.heads.get_mut(self.first).filter(|head| head.token < self.others_from) {
            if head.advance()? {
                head.at_current = head.token < self.others_from;
                if head.at_current {
                    self.position = head.cursor.position();
                    return Ok(true);
                }
            } else {
                self.heads.swap_remove(self.first);
            }
        }

        self.others_from = Token(0);
        if let Some(buffer) = self.merged.take() {
            self.spare = buffer;
        }
        self.advance_current_heads()?;
        let Some(least) = self.heads.iter().map(|h| h.token).min() else { return Ok(false) };
        let several = self.select_current_heads(least);

        self.position = self.heads[self.first].cursor.position();
        let others = self.heads.iter().enumerate().filter(|(i, _)| *i != self.first);
        self.others_from = others.fold(Token(u64::MAX), |least, (_, head)| least.min(head.token));
        if several {
            self.merge_current()?;
        }
        Ok(true)
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        let token = self.token();
        for head in self.heads.iter_mut().filter(|head| head.token == token) {
            // An input that is ahead holds an unread entry of unknown time.
            head.at_current |= written_max == ANY_TIME && self.direction.precedes(head.cursor.key(), to);
            if head.at_current {
                head.cursor.skip(to, written_max);
            }
        }
    }

    fn token(&self) -> Token {
        self.heads[self.first].token
    }

    fn key(&self) -> &[u8] {
        self.heads[self.first].cursor.key()
    }

    fn record(&self) -> &[u8] {
        self.merged.as_deref().unwrap_or_else(|| self.heads[self.first].cursor.record())
    }

    fn position(&self) -> LogPosition {
        self.position
    }

    fn changed(&self) -> LogPosition {
        let versions = self.heads.iter().filter(|head| head.at_current);
        versions.map(|head| head.cursor.changed()).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{HostId, Micros, RecordValue};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    struct VecCursor(Vec<(u64, u8, Vec<u8>)>, usize);

    impl Cursor for VecCursor {
        fn advance(&mut self) -> Result<bool, EngineError> {
            self.1 += 1;
            Ok(self.1 <= self.0.len())
        }
        fn token(&self) -> Token {
            Token(self.0[self.1 - 1].0)
        }
        fn key(&self) -> &[u8] {
            std::slice::from_ref(&self.0[self.1 - 1].1)
        }
        fn record(&self) -> &[u8] {
            &self.0[self.1 - 1].2
        }
        fn changed(&self) -> LogPosition {
            LogPosition(0)
        }
    }

    fn record(written: u64) -> Vec<u8> {
        let value = RecordValue { written: Micros(written), expires: None, data: Some(vec![7].into()) };
        Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes().into()
    }

    proptest! {
        #[test]
        fn merging_cursor_matches_btree_map(lists in prop::collection::vec(prop::collection::btree_map((0..6u64, 0..3u8), 0..9u64, 0..12), 0..5)) {
            let mut expected: BTreeMap<(u64, u8), u64> = BTreeMap::new();
            for (place, written) in lists.iter().flatten() {
                let held = expected.entry(*place).or_default();
                *held = (*held).max(*written);
            }
            let cursors = lists.iter().map(|list| {
                let entries = list.iter().map(|(&(token, key), &written)| (token, key, record(written)));
                Box::new(VecCursor(entries.collect(), 0)) as Box<dyn Cursor>
            });
            let mut merge = MergingCursor::new(cursors.collect()).unwrap();
            for ((token, key), written) in expected {
                prop_assert!(merge.advance().unwrap());
                prop_assert_eq!((merge.token(), merge.key()), (Token(token), &[key][..]));
                prop_assert_eq!(merge.record(), &record(written)[..]);
            }
            prop_assert!(!merge.advance().unwrap() && !merge.advance().unwrap());
        }
    }
}
