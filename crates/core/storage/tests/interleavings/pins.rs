//! A pinned record equals the stored one whenever it is loaded, however its read overlaps other changes.

#[path = "../../src/engine/token_locks.rs"]
mod token_locks;

use dunlin_testkit::loom_sync::{Mutex, MutexGuard};
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, Context, Dot, Generation, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token,
};
use loom::sync::Arc;
use token_locks::TokenLocks;

const AT: KeyRef<'static> = KeyRef { table: TableId(1), token: Token(1), key: b"k" };

fn sibling(host: u8) -> Record {
    let dot = Dot { actor: Actor { host: HostId([host; 16]), generation: Generation(1) }, counter: 1 };
    let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
    Record::Siblings(SiblingSet::detached(&Context::new(), dot, value))
}

/// Minimal model of the engine: one key, which has one sibling at first.
struct LoomEngine {
    locks: TokenLocks,
    stored: Mutex<Option<Record>>,
}

impl LoomEngine {
    fn write(&self) {
        let mut pinned = self.locks.lock(AT.token);
        self.stored.lock().get_or_insert_with(|| sibling(2)).merge(&sibling(2));
        if let Some(pinned) = pinned.find(AT) {
            pinned.merge(sibling(2));
        }
    }

    fn clean_up(&self) {
        *self.stored.lock() = None;
        self.locks.unload(AT.table);
    }

    fn load(&self) {
        self.locks.load(AT, || Ok::<_, ()>(self.stored.lock().clone())).unwrap();
    }

    fn pin_briefly(&self) {
        self.locks.pin(AT);
        self.load();
        self.locks.unpin(AT);
    }
}

/// Pins and loads the key while `others` run. It must be loaded afterwards unless `may_unload`.
fn check(others: [fn(&LoomEngine); 2], may_unload: bool) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let engine = Arc::new(LoomEngine { locks: TokenLocks::new(1), stored: Mutex::new(Some(sibling(1))) });
        let threads = others.map(|other| {
            let engine = engine.clone();
            loom::thread::spawn(move || other(&engine))
        });
        engine.locks.pin(AT);
        engine.load();
        for thread in threads {
            thread.join().unwrap();
        }
        if may_unload {
            engine.load();
        }
        assert_eq!(engine.locks.lock(AT.token).loaded(AT), Some(&*engine.stored.lock()));
    });
}

#[test]
fn one_read_suffices_beside_a_write_and_another_pin() {
    check([LoomEngine::write, LoomEngine::pin_briefly], false);
}

#[test]
fn read_that_overlaps_a_cleanup_is_discarded() {
    check([LoomEngine::write, LoomEngine::clean_up], true);
}

#[test]
fn a_write_that_has_begun_is_waited_for() {
    loom::model(|| {
        let shared = Arc::new((TokenLocks::new(2), Mutex::new("idle")));
        let writing = shared.clone();
        let writer = loom::thread::spawn(move || {
            let _locked = writing.0.lock(AT.token);
            *writing.1.lock() = "begun";
            *writing.1.lock() = "finished";
        });
        let has_begun = *shared.1.lock() != "idle";
        shared.0.wait_for_holders();
        assert!(!has_begun || *shared.1.lock() == "finished");
        writer.join().unwrap();
    });
}
