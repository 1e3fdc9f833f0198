//! Fuzz target for the changes of one replica, which `WATCH` reads.

use super::support::{Records, TABLE, contents, latest, open};
use dunlin_storage::{ChangeSource, Engine, EngineError, LogHistory, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::watch::{ChangeCursor, ChangesRequest, WatchScope};
use dunlin_types::{Durability, KeyRef, Token, TokenRange};

/// Maximum number of steps that one input takes.
const STEPS_MAX: usize = 128;

/// A reader of the changes, with its copy of the table.
#[derive(Default)]
struct ChangeReader {
    cursor: ChangeCursor,
    copy: Records,
}

impl ChangeReader {
    /// Reads a page of up to `rows` changes, and applies the first `used`. Returns whether the reader has caught up.
    fn read(&mut self, engine: &Engine, (rows, used): (u8, usize), must_scan: bool) -> bool {
        let (scope, after) = (WatchScope::Tokens(TokenRange::ALL), Some(self.cursor.clone()));
        let request = ChangesRequest { table: TABLE, scope, after, rows: rows.into(), bytes: u32::MAX };
        let mut begun = engine.begin_changes(request).expect("the table exists");
        if must_scan {
            begun.source = ChangeSource::Scan;
        }
        let (page, durable_at) = engine.read_changes(begun, ReadMode::Blocking).expect("the disk works");
        if engine.durable() < durable_at {
            engine.commit().expect("the disk works");
        }
        assert_eq!(page.gap, None, "nothing was purged or lost");
        assert!(page.entries.len() <= usize::from(rows.max(1)));
        assert!(page.next.position >= self.cursor.position, "a cursor must not go back");
        for entry in page.entries.iter().take(used) {
            let record = entry.record.decode().expect("a stored record decodes");
            if let Some(mut earlier) =
                self.copy.insert((entry.token, entry.key.as_bytes().to_vec()), record.clone())
            {
                earlier.merge(&record);
                assert_eq!(earlier, record, "a row must not return to an earlier state");
            }
        }
        if let Some(cursor) = page.cursor_after(used) {
            self.cursor = cursor;
        }
        !page.more && used >= page.entries.len()
    }
}

/// Lets each pair of bytes write, flush, compact, crash the engine or read a part of its changes. The reader must miss
/// none, and see none that a crash undoes (invariant D3).
pub fn changes(data: &[u8]) {
    let (fs, mut reader) = (MemFs::new(), ChangeReader::default());
    let mut history = LogHistory { current: 1 << 32, ..LogHistory::default() };
    let mut engine = open(&fs);
    engine.set_history(history.clone());
    for (step, &[action, choice]) in (16_u64..).zip(data.as_chunks::<2>().0.iter().take(STEPS_MAX)) {
        match action % 16 {
            // Four keys share each token, and a write may be older than those before it.
            kind @ 0..=6 => {
                let record = latest(step - u64::from(choice >> 4), (kind > 0).then(|| step.to_string()));
                let key = [b'a' + (choice >> 2) % 4];
                let at = KeyRef::new(TABLE, Token(u64::from(choice % 4) << 62), &key);
                let written = engine.merge(at, &record, Durability::Synced);
                assert!(matches!(written, Ok(_) | Err(EngineError::Overloaded { .. })), "{written:?}");
            }
            7 => engine.flush(None).expect("the disk works"),
            8 => engine.compact(None).expect("the disk works"),
            9 => engine.release_unwatched(),
            10 => {
                drop(engine);
                fs.crash(choice.into());
                engine = open(&fs);
                history.earlier.insert(history.current, engine.recovered_end());
                history.current += 1 << 32;
                engine.set_history(history.clone());
            }
            kind => {
                reader.read(&engine, (choice % 8, usize::from(choice >> 5)), kind == 11);
            }
        }
    }
    assert!((0..STEPS_MAX).any(|_| reader.read(&engine, (3, usize::MAX), false)), "the reader must catch up");
    assert_eq!(contents(&engine), Ok(reader.copy));
}
