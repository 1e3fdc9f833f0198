//! Reads: of one key, of a range.

use super::Engine;
use super::level_cursor::LevelCursor;
use super::levels::Levels;
use super::table::State;
use crate::compaction::LEVEL_MAX;
use crate::entry::{Cursor, Merge, decode, join_into};
use crate::error::EngineError;
use crate::memtable::{MemtableCursor, Place};
use crate::sstable::{Blocks, FilterHash, SstCursor};
use crate::{Found, FoundBytes, LogPosition, RangeDigest, Scanned};
use bytes::Bytes;
use dunlin_types::view::RecordView;
use dunlin_types::{Hlc, Key, KeyRef, Record, RecordBytes, TableId, Token, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;

/// What memtables are called where a file would be named.
const MEMTABLE: &str = "the memtable";
/// A scan makes room for so many entries before it has seen one.
const SCAN_AHEAD: usize = 512;
/// What an entry of a scan is taken to have.
const ENTRY_BYTES: usize = 192;

impl Engine {
    /// The record of a key as of now, and from when on it may be shown.
    pub fn get(&self, at: KeyRef<'_>) -> Result<Option<Found>, EngineError> {
        let Some(found) = self.get_bytes(at)? else { return Ok(None) };
        let record = decode(&found.record, MEMTABLE, 0)?;
        Ok(Some(Found { record, visible_at: found.visible_at }))
    }

    /// As [`Engine::get`], without building the record.
    pub fn get_bytes(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
    ) -> Result<Option<FoundBytes>, EngineError> {
        let tables = self.tables.load();
        let table = tables.get(&table).ok_or(EngineError::UnknownTable(table))?;
        let found = gather(&table.state(), token, key)?;
        Ok(found.map(|(record, position)| FoundBytes { record, visible_at: self.visible_at(position) }))
    }

    /// When what is stored under a key was written last, if not before `since`, durable or not. SSTables whose
    /// writes are all older are not looked into: that is all of them, unless a clock was wrong.
    pub fn written_since(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
        since: Hlc,
    ) -> Result<Option<Hlc>, EngineError> {
        let tables = self.tables.load();
        let state = tables.get(&table).ok_or(EngineError::UnknownTable(table))?.state();
        let written = |record: &[u8], file: &str| {
            let view = RecordView::parse(record);
            view.map(|view| view.written_max).map_err(|e| EngineError::damaged(file, e.offset as u64, e.what))
        };
        let mut latest = None;
        let memtables = std::iter::once(&state.active).chain(state.frozen.iter().map(|f| &f.memtable));
        for memtable in memtables {
            let found = memtable.get(token, key, |record, _| written(record, MEMTABLE));
            latest = latest.max(found.transpose()?);
        }
        let hash = FilterHash::new(token);
        let sstables = state.sstables.covering(token).filter(|s| s.statistics().written_max >= since);
        for sstable in sstables.filter(|s| s.may_hold(token, hash)) {
            let found = sstable.get_with(token, key, |record| written(record, sstable.path()))?;
            latest = latest.max(found.transpose()?);
        }
        Ok(latest.filter(|latest| *latest >= since))
    }

    /// Records of a token range in (token, key) order, strictly after `after`: at most `limit` of them, and
    /// about `bytes` bytes (always one if there is any).
    pub fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &Key)>,
        limit: usize,
        bytes: usize,
    ) -> Result<Scanned, EngineError> {
        // The page is one piece of memory, which its keys and values share.
        let ahead = limit.min(SCAN_AHEAD);
        let mut page = Vec::with_capacity((ahead * ENTRY_BYTES).min(bytes));
        let (mut places, mut more) = (Vec::with_capacity(ahead), false);
        let after = after.map(|(token, key)| (token, key.as_bytes()));
        // One more tells whether there is more.
        let expected = limit.saturating_add(1);
        let visible_at = self.visit(table, range, after, expected, |token, key, record| {
            let full = page.len().saturating_add(key.len() + record.len()) > bytes && !places.is_empty();
            if places.len() >= limit || full {
                more = true;
                return ControlFlow::Break(());
            }
            let length = page.len() + key.len() + record.len();
            if length > page.capacity() && places.len() < ahead {
                // At once what the rest will take if it is like these: doubling copies, and fresh memory is dear.
                page.reserve((length / (places.len() + 1) * ahead).min(bytes).max(length) - page.len());
            }
            page.extend_from_slice(key);
            let key_end = page.len();
            page.extend_from_slice(record);
            places.push((token, key_end, page.len()));
            ControlFlow::Continue(())
        })?;
        let (page, mut start) = (Bytes::from(page), 0);
        let mut entries = Vec::with_capacity(places.len());
        for (token, key_end, end) in places {
            let Ok(key) = Key::new(page.slice(start..key_end)) else {
                return Err(EngineError::damaged(MEMTABLE, 0, "a key has 1 to 65535 bytes"));
            };
            entries.push((token, key, RecordBytes::new(page.slice(key_end..end))));
            start = end;
        }
        Ok(Scanned { entries, more, visible_at })
    }

    /// Shows keys and canonical records of a token range, in (token, key) order, strictly after `after`, until
    /// `show` breaks; `expected` is about how many it will take. What is shown is one state of the SSTables;
    /// flushes and compactions that end meanwhile change nothing. Returns as [`Found::visible_at`], for all that
    /// was shown.
    pub fn visit(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &[u8])>,
        expected: usize,
        mut show: impl FnMut(Token, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<LogPosition, EngineError> {
        let state = self.table(table)?.state();
        let from = match after {
            Some((token, key)) if token >= range.first => {
                Place { token, after: Some(Bytes::copy_from_slice(key)) }
            }
            _ => Place { token: range.first, after: None },
        };
        let mut position = LogPosition::default();
        let mut cursor = Merge::new(cursors(&state, &from, range.last, expected))?;
        while cursor.advance()? {
            if show(cursor.token(), cursor.key(), cursor.record()).is_break() {
                break;
            }
            position = position.max(cursor.position());
        }
        Ok(self.visible_at(position))
    }

    /// What a token range holds, durable or not, as one digest (BLAKE3 over tokens, keys and records in order).
    pub fn digest(&self, table: TableId, range: TokenRange) -> Result<RangeDigest, EngineError> {
        let mut hasher = blake3::Hasher::new();
        let (mut entries, mut bytes) = (0, 0);
        self.visit(table, range, None, usize::MAX, |token, key, record| {
            hasher.update(&token.0.to_le_bytes());
            hasher.update(&(key.len() as u32).to_le_bytes());
            hasher.update(key);
            hasher.update(&(record.len() as u32).to_le_bytes());
            hasher.update(record);
            entries += 1;
            bytes += (key.len() + record.len()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(RangeDigest { entries, bytes, digest: hasher.finalize().into() })
    }

    fn visible_at(&self, position: LogPosition) -> LogPosition {
        if position <= self.log.durable() { LogPosition::default() } else { position }
    }
}

fn cursors(state: &Arc<State>, from: &Place, last: Token, expected: usize) -> Vec<Box<dyn Cursor>> {
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::with_capacity(8);
    let memtables = std::iter::once(&state.active).chain(state.frozen.iter().map(|f| &f.memtable));
    for memtable in memtables.filter(|m| !m.is_empty()) {
        cursors.push(Box::new(MemtableCursor::new(memtable.clone(), from.clone(), last, expected)));
    }
    let range = TokenRange { first: from.token, last };
    for sstable in state.sstables.level0().iter().filter(|s| Levels::meets(s, range)) {
        cursors.push(Box::new(SstCursor::new(sstable.clone(), from.clone(), last, Blocks::Cached)));
    }
    for level in 1..=usize::from(LEVEL_MAX) {
        if let Some(cursor) = LevelCursor::new(state, level, from, last) {
            cursors.push(Box::new(cursor));
        }
    }
    cursors
}

/// What is known of a key so far.
#[derive(Default)]
struct Gathered {
    /// The first copy found, as it is stored.
    first: Option<Bytes>,
    /// What it is together with further ones.
    joined: Option<Vec<u8>>,
    scratch: Vec<u8>,
    position: LogPosition,
}

impl Gathered {
    fn held(&self) -> Option<&[u8]> {
        self.joined.as_deref().or(self.first.as_deref())
    }

    fn add(&mut self, record: &[u8], file: &str) -> Result<(), EngineError> {
        match (&mut self.joined, &self.first) {
            (Some(joined), _) => join_into(joined, record, &mut self.scratch, file)?,
            (None, Some(first)) => {
                let mut joined = first.to_vec();
                join_into(&mut joined, record, &mut self.scratch, file)?;
                self.joined = Some(joined);
            }
            (None, None) => self.first = Some(Bytes::copy_from_slice(record)),
        }
        Ok(())
    }

    /// When a last_write_wins record was written: an SSTable whose writes are all older cannot change it.
    fn outranks(&self, written_max: Hlc) -> bool {
        let latest = self.held().filter(|record| record.first() == Some(&Record::LATEST));
        latest
            .and_then(|record| RecordView::parse(record).ok())
            .is_some_and(|view| view.written_max > written_max)
    }
}

/// Joins everything stored under a key; the position is that of the last synced write in a memtable.
pub(crate) fn gather(
    state: &State,
    token: Token,
    key: &[u8],
) -> Result<Option<(Bytes, LogPosition)>, EngineError> {
    let mut found = Gathered::default();
    let memtables = std::iter::once(&state.active).chain(state.frozen.iter().rev().map(|f| &f.memtable));
    for memtable in memtables {
        let added = memtable.get(token, key, |record, position| {
            found.position = found.position.max(position);
            found.add(record, MEMTABLE)
        });
        added.transpose()?;
    }
    let hash = FilterHash::new(token);
    for sstable in state.sstables.covering(token) {
        if !sstable.may_hold(token, hash) || found.outranks(sstable.statistics().written_max) {
            continue;
        }
        sstable.get_with(token, key, |record| found.add(record, sstable.path()))?.transpose()?;
    }
    let position = found.position;
    Ok(found.joined.map(Bytes::from).or(found.first).map(|record| (record, position)))
}
