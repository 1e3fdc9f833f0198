//! Copies that are built from pages of changes equal the table, through flushes, purges and power failures.

use super::changes::{ALL, page, slice};
use super::model::PartitionModel;
use super::{TABLE, allow_purge, open, range, suffix};
use crate::support::EngineTestRng;
use dunlin_storage::{Engine, MaintenanceLane, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::BundleMember;
use dunlin_types::watch::{ChangeCursor, ChangeGap, ChangedRecord, ChangesRequest, WatchScope};
use dunlin_types::{Key, Record, Token, TokenRange};
use std::collections::BTreeMap;

struct EngineMirror {
    scope: WatchScope,
    cursor: ChangeCursor,
    rows: BTreeMap<Key, Record>,
    resets: u32,
}

impl EngineMirror {
    /// Applies some entries of one page. Returns whether the mirror has caught up.
    fn step(&mut self, engine: &Engine, rng: &mut EngineTestRng) -> bool {
        let (rows, bytes) = (1 << rng.below(10), 1 << rng.below(30));
        let page = page(engine, ChangesRequest { rows, bytes, ..self.request() }, rng.below(4) == 0);
        if let Some(gap) = page.gap {
            assert_eq!(gap, ChangeGap::Purged);
            (self.cursor, self.rows) = Default::default();
            self.resets += 1;
            return false;
        }
        assert!(page.entries.len() <= rows as usize);
        let count = 1 << rng.below(12);
        for entry in page.entries.iter().take(count) {
            self.apply(entry);
        }
        self.cursor = page.cursor_after(count).expect("at least one entry");
        !page.more && count >= page.entries.len()
    }

    fn request(&self) -> ChangesRequest {
        ChangesRequest {
            table: TABLE,
            scope: self.scope.clone(),
            after: Some(self.cursor.clone()),
            rows: 1,
            bytes: 1,
        }
    }

    fn apply(&mut self, entry: &ChangedRecord) {
        let (prefix, _) = key::split(entry.key.as_bytes()).expect("the key of a member");
        match entry.record.decode().expect("a record") {
            Record::RangeTombstones(deleted) => self.rows.retain(|key, row| {
                let deleted = key.as_bytes().strip_prefix(prefix).and_then(|row| deleted.deleted_at(row));
                deleted.is_none_or(|deleted| row.retain_after(deleted))
            }),
            row => drop(self.rows.insert(entry.key.clone(), row)),
        }
    }

    fn check(&self, engine: &Engine) {
        let live = |(key, record): (Key, Record)| {
            let Record::Latest(record) = record else { return None };
            let cells = record.to_row().expect("a row").cells().to_vec();
            (!cells.is_empty()).then_some((key, cells))
        };
        let stored = engine
            .scan(TABLE, self.scope.tokens(), None, 9999, usize::MAX, ReadMode::Blocking)
            .expect("scan")
            .0
            .entries;
        let stored =
            stored.into_iter().filter(|entry| self.scope.contains(entry.token, entry.key.as_bytes()));
        let stored = stored.filter_map(|entry| live((entry.key, entry.record.decode().expect("a record"))));
        let mirrored = self.rows.clone().into_iter().filter_map(live);
        assert_eq!(BTreeMap::from_iter(mirrored), BTreeMap::from_iter(stored), "{:?}", self.scope);
        let again = page(engine, self.request(), true);
        assert_eq!((again.entries, again.more, again.gap), (Vec::new(), false, None));
    }
}

/// Runs a random history, which purges if the seed is odd, and returns the number of resets.
fn run_history(seed: u64) -> u32 {
    let (fs, mut model, mut rng) = (MemFs::new(), PartitionModel::new(seed), EngineTestRng(!seed));
    let scopes = [
        ALL,
        WatchScope::Tokens(TokenRange { first: Token(8), last: Token(99) }),
        slice([KeyRange::statics(), range(20, 60), range(250, 290)]),
        slice([KeyRange::single(&suffix(140))]),
    ];
    let mut mirrors = scopes.map(|scope| EngineMirror {
        scope,
        cursor: ChangeCursor::default(),
        rows: BTreeMap::new(),
        resets: 0,
    });
    let mut engine = open(&fs);
    for now in 1..150 {
        model.write(&engine, now);
        allow_purge(&engine, now * (seed % 2));
        match rng.below(24) {
            0..4 => engine.flush(None).expect("flush"),
            4..6 => engine.compact(None).expect("compact"),
            6..9 => {
                for _ in 0..1 << rng.below(8) {
                    engine.maintenance(MaintenanceLane::Any).expect("maintenance");
                }
            }
            9 => engine.release_unwatched(),
            10 => {
                drop(engine);
                fs.crash(now);
                engine = open(&fs);
            }
            _ => {}
        }
        let mirror = &mut mirrors[rng.below(4) as usize];
        if (0..1 << rng.below(6)).any(|_| mirror.step(&engine, &mut rng)) {
            mirror.check(&engine);
        }
    }
    for mirror in &mut mirrors {
        assert!((0..1_000).any(|_| mirror.step(&engine, &mut rng)), "seed {seed}");
        mirror.check(&engine);
    }
    mirrors.iter().map(|mirror| mirror.resets).sum()
}

#[test]
fn mirrors_equal_the_table_and_are_reset_only_after_a_purge() {
    assert_eq!([0, 2].map(run_history), [0; 2]);
    assert_ne!([1, 3, 5].map(run_history), [0; 3]);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn mirrors_equal_the_table_in_many_histories() {
    for seed in 6..100 {
        assert!(run_history(seed) == 0 || seed % 2 == 1);
    }
}
