//! Cursor over one of the levels 1 and deeper. Their SSTables are disjoint, so only one is open at a time.

use super::table::LsmState;
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::read_mode::ReadMode;
use crate::sstable::{BlockReadMode, SstCursor};
use dunlin_types::{Hlc, Token};
use std::sync::Arc;

pub(crate) struct LevelCursor {
    state: Arc<LsmState>,
    level: usize,
    /// Index within the level of the next SSTable to open.
    next: usize,
    from: SeekPosition,
    last: Token,
    mode: ReadMode,
    open: Option<SstCursor>,
}

impl LevelCursor {
    /// Creates a cursor over a level's entries from `from` to the token `last`. Returns `None` if no SSTable
    /// overlaps that range.
    pub(crate) fn new(
        state: &Arc<LsmState>,
        level: usize,
        from: &SeekPosition,
        last: Token,
        mode: ReadMode,
    ) -> Option<LevelCursor> {
        let sstables = state.sstables.level(level);
        let next = sstables.partition_point(|s| s.statistics().last < from.token);
        let overlaps = sstables.get(next).is_some_and(|s| s.statistics().first <= last);
        overlaps.then(|| LevelCursor {
            state: state.clone(),
            level,
            next,
            from: from.clone(),
            last,
            mode,
            open: None,
        })
    }

    fn opened(&self) -> &SstCursor {
        self.open.as_ref().expect("cursor accessed before advance() returned true")
    }
}

impl Cursor for LevelCursor {
    fn advance(&mut self) -> Result<bool, EngineError> {
        loop {
            if let Some(open) = &mut self.open {
                if open.advance()? {
                    return Ok(true);
                }
                self.open = None;
            }
            let next = self.state.sstables.level(self.level).get(self.next);
            let Some(sstable) = next.filter(|s| s.statistics().first <= self.last) else { return Ok(false) };
            self.open = Some(SstCursor::new(
                sstable.clone(),
                self.from.clone(),
                self.last,
                BlockReadMode::Cached(self.mode),
            ));
            self.next += 1;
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
