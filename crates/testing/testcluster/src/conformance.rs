//! Conformance suite for [`ReplicaStore`] implementations: the threaded production store, the single-threaded
//! simulated store and [`FaultyStore`](crate::FaultyStore).
//!
//! A failing case panics.

use dunlin_peers::store::{RecordUpdate, ReplicaStore, StoreError, TokenRecords, WriteObserver};
use dunlin_storage::BlockPageBuilder;
use dunlin_types::record::{Bundle, LwwRecord, SiblingSet};
use dunlin_types::schema::Compression;
use dunlin_types::watch::{ChangeCursor, ChangeGap, ChangesPage, ChangesRequest, WatchScope};
use dunlin_types::{
    Actor, ClusterError, Context, Dot, Durability, ErrorCode, Generation, Hlc, HostId, Key, KeyRef, Micros,
    Record, RecordBytes, RecordValue, ScannedRecord, TableId, Token, TokenRange,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::Waker;

/// Runs all cases. The store must be empty, have the tables `siblings` and `latest` (last write wins), and
/// have no observer yet.
pub async fn run(store: &dyn ReplicaStore, siblings: TableId, latest: TableId) {
    let observer = Arc::new(RecordingObserver::default());
    store.observe(observer.clone());
    unwritten_key_and_range_are_empty(store, latest).await;
    merge_is_order_independent(store, siblings, latest).await;
    record_under_a_wrong_key_is_rejected(store, latest).await;
    update_sees_the_current_record_and_is_stored(store, siblings).await;
    rejected_update_writes_nothing(store, latest).await;
    pinned_record_includes_later_writes(store, siblings).await;
    only_a_merged_update_is_reported_as_applied(store, latest).await;
    writes_under_one_lock_are_applied_up_to_the_first_error(store, siblings, latest).await;
    written_since_returns_the_last_write_time(store, latest).await;
    written_since_ignores_writes_after_the_call(store, latest).await;
    scan_returns_every_record_once_in_order(store, latest).await;
    observer.is_notified_before_and_after_each_write(store, latest).await;
    changes_follow_arrival_and_resume_after_any_entry(store, latest).await;
    only_a_change_in_the_scope_ends_a_wait(store, latest).await;
    ingested_records_merge_and_are_exported(store, latest).await;
    store.sync().await.expect("the fsync succeeds");
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a short key")
}

fn value(written: u64, data: Option<&str>) -> RecordValue {
    RecordValue { written: Micros(written), expires: None, data: data.map(|data| data.to_owned().into()) }
}

fn record(written: u64, data: Option<&str>) -> Record {
    Record::Latest(LwwRecord::new(HostId([1; 16]), value(written, data)))
}

fn sibling(host: u8, data: &str) -> Record {
    let actor = Actor { host: HostId([host; 16]), generation: Generation(1) };
    let dot = Dot { actor, counter: 1 };
    Record::Siblings(SiblingSet::detached(&Context::new(), dot, value(host.into(), Some(data))))
}

async fn merge(store: &dyn ReplicaStore, table: TableId, token: Token, key: &Key, record: &Record) {
    let merged = record
        .with_checked(|record| store.merge(KeyRef::new(table, token, &key), record, Durability::Synced))
        .expect("a valid record");
    merged.await.expect("the merge succeeds");
}

const WATCHED: WatchScope = WatchScope::Tokens(TokenRange { first: Token(70_001), last: Token(70_009) });

async fn changes(store: &dyn ReplicaStore, table: TableId, after: Option<ChangeCursor>) -> ChangesPage {
    store.changes(ChangesRequest { table, scope: WATCHED, after, rows: 9, bytes: 999 }).await.expect("a page")
}

async fn changes_follow_arrival_and_resume_after_any_entry(store: &dyn ReplicaStore, table: TableId) {
    let tokens = |page: &ChangesPage| Vec::from_iter(page.entries.iter().map(|entry| entry.token.0 - 70_000));
    merge(store, table, Token(70_001), &key("w"), &record(9, Some("before"))).await;
    let start = changes(store, table, None).await.next;
    // The first is outside the scope, and the second changes nothing.
    for token in [70_000, 70_001, 70_003, 70_002] {
        let older = RecordBytes::from_record(&record(1, (token == 70_001).then_some("older")));
        store
            .merge(
                KeyRef::new(table, Token(token), "w"),
                &older.checked().expect("a valid record"),
                Durability::Buffered,
            )
            .await
            .expect("a merge");
    }
    for (after, expected) in [(start.clone(), &[3, 2][..]), (ChangeCursor::default(), &[1, 2, 3])] {
        let page = changes(store, table, Some(after)).await;
        assert_eq!((&tokens(&page)[..], page.more, page.gap), (expected, false, None));
        for count in 1..=expected.len() {
            assert_eq!(tokens(&changes(store, table, page.cursor_after(count)).await), expected[count..]);
        }
        let first = page.entries[0].clone();
        let keys = vec![(Token(70_009), key("w")), (first.token, first.key)];
        let found = store.positions_of(table, keys, 999).await.expect("a lookup");
        assert_eq!(
            (found.epoch, found.records),
            (start.epoch, vec![None, Some((first.record, first.changed))])
        );
    }
    for forged in
        [ChangeCursor { epoch: !start.epoch, ..start.clone() }, ChangeCursor { position: u64::MAX, ..start }]
    {
        assert_eq!(changes(store, table, Some(forged)).await.gap, Some(ChangeGap::Lost));
    }
}

async fn only_a_change_in_the_scope_ends_a_wait(store: &dyn ReplicaStore, table: TableId) {
    let after = changes(store, table, None).await.next.position;
    let mut wait = store.wait_for_changes(table, &WATCHED, after);
    let mut has_ended = || wait.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_ready();
    merge(store, table, Token(70_010), &key("w"), &record(1, None)).await;
    assert!(!has_ended());
    merge(store, table, Token(70_009), &key("w"), &record(1, None)).await;
    assert!(has_ended());
    store.wait_for_changes(table, &WATCHED, after).await;
}

async fn ingested_records_merge_and_are_exported(store: &dyn ReplicaStore, table: TableId) {
    let range = TokenRange { first: Token(80_001), last: Token(80_002) };
    let (older, newer) = (record(5, Some("older")), record(9, Some("newer")));
    merge(store, table, range.first, &key("i"), &newer).await;
    for is_allowed in [false, true] {
        let mut builder = BlockPageBuilder::new(Compression::Lz4, 4096);
        for token in [range.first, range.last] {
            builder.push(token, b"i", &older.to_bytes());
        }
        let file = store.append_blocks(table, None, builder.finish()).await.expect("a valid page");
        let added = store.ingest(file, "note".into(), Box::new(move || is_allowed)).await;
        assert_eq!(added.err(), (!is_allowed).then_some(StoreError::Overloaded));
        assert_eq!(store.ingest_note(table), if is_allowed { "note" } else { "" });
        let found = store.get(KeyRef::new(table, range.last, "i")).await;
        assert_eq!(found, Ok(is_allowed.then(|| older.clone())));
    }
    let page = store.export(table, range, None, 4096).await.expect("a page");
    let mut found = Vec::new();
    let visited = page.visit(&mut |token, _, record| {
        found.push((token, Record::decode_slice(record).expect("a record")));
        Ok(())
    });
    assert_eq!(
        (visited, found, page.resume),
        (Ok(()), vec![(range.first, newer), (range.last, older)], None)
    );
    assert!(store.stored_bytes(table, vec![range]).await.expect("a size")[0] > 0);
    assert_eq!(store.check_space(1).await, Ok(()));
}

async fn unwritten_key_and_range_are_empty(store: &dyn ReplicaStore, table: TableId) {
    assert_eq!(store.get(KeyRef::new(table, Token(1), &key("nobody"))).await, Ok(None));
    let page = store.scan(table, TokenRange::ALL, None, 10, 1 << 20).await.expect("a page");
    assert_eq!((page.entries, page.more), (Vec::new(), false));
}

async fn writes_under_one_lock_are_applied_up_to_the_first_error(
    store: &dyn ReplicaStore,
    siblings: TableId,
    latest: TableId,
) {
    let (first, second) = (sibling(1, "first"), record(5, Some("second")));
    for (token, is_valid) in [(Token(12), true), (Token(13), false)] {
        let mut work = |records: &mut dyn TokenRecords| {
            first.with_checked(|first| records.merge(siblings, b"locked", first))??;
            assert_eq!(records.get(siblings, b"locked")?.as_ref(), Some(&first));
            second.with_checked(|second| {
                records.merge(latest, if is_valid { b"locked" } else { b"" }, second)
            })?
        };
        let written = store.with_token(token, &mut work, Durability::Synced);
        assert_eq!(async { written?.await }.await.is_ok(), is_valid);
        let get = |table| store.get(KeyRef::new(table, token, "locked"));
        assert_eq!(get(siblings).await, Ok(Some(first.clone())));
        assert_eq!(get(latest).await, Ok(is_valid.then(|| second.clone())));
    }
}

async fn merge_is_order_independent(store: &dyn ReplicaStore, siblings: TableId, latest: TableId) {
    let (older, newer) = (record(5, Some("older")), record(9, Some("newer")));
    let (one, other) = (sibling(1, "one"), sibling(2, "other"));
    let mut both = one.clone();
    both.merge(&other);
    for (token, first, second) in [(Token(10), 0, 1), (Token(11), 1, 0)] {
        for (table, copies, joined) in [(latest, [&older, &newer], &newer), (siblings, [&one, &other], &both)]
        {
            merge(store, table, token, &key("joined"), copies[first]).await;
            merge(store, table, token, &key("joined"), copies[second]).await;
            assert_eq!(store.get(KeyRef::new(table, token, &key("joined"))).await, Ok(Some(joined.clone())));
        }
    }
}

async fn record_under_a_wrong_key_is_rejected(store: &dyn ReplicaStore, table: TableId) {
    // The key of a bundle must be the prefix of a partition.
    let bytes = RecordBytes::from_record(&Record::Bundle(Bundle::new(Vec::new(), None)));
    let bundle = bytes.checked().expect("a valid record");
    let merged =
        store.merge(KeyRef::new(table, Token(12), &key("corrupt")), &bundle, Durability::Synced).await;
    assert!(merged.is_err());
    assert_eq!(store.get(KeyRef::new(table, Token(12), &key("corrupt"))).await, Ok(None));
}

async fn update_sees_the_current_record_and_is_stored(store: &dyn ReplicaStore, table: TableId) {
    let (before, added) = (sibling(1, "before"), sibling(2, "added"));
    merge(store, table, Token(13), &key("changed"), &before).await;
    let seen = Arc::new(Mutex::new(None));
    let mut change = {
        let (seen, added) = (seen.clone(), added.clone());
        move |old: Option<Record>| {
            let mut record = old.clone().unwrap_or_else(|| added.clone());
            *seen.lock() = old;
            record.merge(&added);
            Ok(record)
        }
    };
    let update =
        store.update(KeyRef::new(table, Token(13), &key("changed")), &mut change, Durability::Synced);
    let updated = update.expect("the update succeeds");
    updated.durable.await.expect("the update becomes durable");
    assert_eq!(seen.lock().take(), Some(before.clone()));
    let mut both = before;
    both.merge(&added);
    assert_eq!(updated.record, both);
    assert_eq!(store.get(KeyRef::new(table, Token(13), &key("changed"))).await, Ok(Some(both)));
}

async fn rejected_update_writes_nothing(store: &dyn ReplicaStore, table: TableId) {
    let rejection = Box::new(ClusterError::new(ErrorCode::Invalid, "no"));
    let mut change = |_| Err(rejection.clone());
    let update =
        store.update(KeyRef::new(table, Token(14), &key("refused")), &mut change, Durability::Synced);
    assert!(matches!(update, Err(StoreError::Rejected(_))));
    assert_eq!(store.get(KeyRef::new(table, Token(14), &key("refused"))).await, Ok(None));
}

/// Update that returns a given result, and records what the store tells it.
struct RecordingUpdate {
    result: Result<Record, Box<ClusterError>>,
    present: Option<Record>,
    is_applied: bool,
}

impl RecordingUpdate {
    fn new(result: Result<Record, Box<ClusterError>>) -> RecordingUpdate {
        RecordingUpdate { result, present: None, is_applied: false }
    }
}

impl RecordUpdate for RecordingUpdate {
    fn change(&mut self, present: Option<Record>) -> Result<Record, StoreError> {
        self.present = present;
        self.result.clone().map_err(StoreError::Rejected)
    }

    fn applied(&mut self) {
        self.is_applied = true;
    }
}

async fn pinned_record_includes_later_writes(store: &dyn ReplicaStore, table: TableId) {
    let (token, key) = (Token(17), key("pinned"));
    let (at, mut all) = (KeyRef::new(table, token, &key), sibling(1, "before"));
    merge(store, table, token, &key, &all).await;
    let _pin = store.pin(at).await.expect("the record is read");
    merge(store, table, token, &key, &sibling(2, "merged")).await;
    all.merge(&sibling(2, "merged"));
    for added in [sibling(3, "first"), sibling(4, "second")] {
        let mut update = RecordingUpdate::new(Ok(added.clone()));
        drop(store.update(at, &mut update, Durability::Buffered).expect("a pinned record is in memory"));
        assert_eq!(update.present.as_ref(), Some(&all));
        all.merge(&added);
    }
}

async fn only_a_merged_update_is_reported_as_applied(store: &dyn ReplicaStore, table: TableId) {
    let rejection = Box::new(ClusterError::new(ErrorCode::Invalid, "no"));
    for result in [Err(rejection), Ok(record(1, Some("v")))] {
        let mut update = RecordingUpdate::new(result);
        let updated =
            store.update(KeyRef::new(table, Token(18), "applied"), &mut update, Durability::Buffered);
        assert_eq!([updated.is_ok(), update.is_applied], [update.result.is_ok(); 2]);
    }
}

async fn written_since_ignores_writes_after_the_call(store: &dyn ReplicaStore, table: TableId) {
    let (token, key) = (Token(19), key("superseded"));
    merge(store, table, token, &key, &record(20, Some("v"))).await;
    let written = store.written_since(KeyRef::new(table, token, &key), Micros(10));
    merge(store, table, token, &key, &record(30, Some("w"))).await;
    assert_eq!(written.await, Ok(Some(Micros(20))));
}

async fn written_since_returns_the_last_write_time(store: &dyn ReplicaStore, table: TableId) {
    merge(store, table, Token(15), &key("timed"), &record(20, Some("v"))).await;
    for (since, found) in [(19, true), (20, true), (21, false)] {
        let written = store.written_since(KeyRef::new(table, Token(15), &key("timed")), Micros(since));
        assert_eq!(written.await, Ok(found.then_some(Micros(20))), "since {since}");
    }
}

async fn scan_returns_every_record_once_in_order(store: &dyn ReplicaStore, table: TableId) {
    let range = TokenRange { first: Token(100), last: Token(109) };
    let record = record(1, Some("as long as the others"));
    let mut written = Vec::new();
    // Two keys at each token, and one on either side of the range.
    for token in (99..=110).map(Token) {
        for name in ["a", "b"] {
            merge(store, table, token, &key(name), &record).await;
            written.push((token, key(name)));
        }
    }
    written.retain(|(token, _)| range.contains(*token));
    let length = RecordBytes::from_record(&record).length();
    for (limit, bytes) in [(usize::MAX, usize::MAX), (3, usize::MAX), (usize::MAX, 1), (7, length * 2)] {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = store.scan(table, range, after.take(), limit, bytes).await.expect("a page");
            assert!(page.entries.len() <= limit, "{} of {limit}", page.entries.len());
            found.extend(page.entries.into_iter().map(|ScannedRecord { token, key, .. }| (token, key)));
            if !page.more {
                break;
            }
            after = found.last().cloned();
            assert!(after.is_some(), "a page that is not the last has at least one entry");
        }
        assert_eq!(found, written, "pages of {limit} entries and {bytes} bytes");
    }
    let keys = [written[3].clone(), (Token(200), written[0].1.clone()), written[0].clone()];
    let all = [Some(written[3].clone()), None, Some(written[0].clone())];
    for (bytes, count) in [(usize::MAX, 3), (1, 1)] {
        let found = store.read_many(table, keys.to_vec(), bytes).await.expect("the records");
        let found: Vec<_> = found.into_iter().map(|entry| entry.map(|e| (e.token, e.key))).collect();
        assert_eq!(found, &all[..count], "keys within {bytes} bytes");
    }
}

/// Observer that records each notification: "before" or "after", and the oldest tombstone's write time.
#[derive(Default)]
struct RecordingObserver(Mutex<Vec<(&'static str, Option<Hlc>)>>);

impl WriteObserver for RecordingObserver {
    fn before_write(&self, _: TableId, _: Token, oldest_deletion: Option<Hlc>) {
        self.0.lock().push(("before", oldest_deletion));
    }

    fn after_write(&self, _: TableId, _: Token, oldest_deletion: Option<Hlc>) {
        self.0.lock().push(("after", oldest_deletion));
    }
}

impl RecordingObserver {
    async fn is_notified_before_and_after_each_write(&self, store: &dyn ReplicaStore, table: TableId) {
        for (written, data, oldest_deletion) in [(30, None, Some(Micros(30))), (31, Some("v"), None)] {
            let record = record(written, data);
            self.0.lock().clear();
            merge(store, table, Token(16), &key("watched"), &record).await;
            let mut change = |_| Ok(record.clone());
            let update = store.update(
                KeyRef::new(table, Token(16), &key("watched")),
                &mut change,
                Durability::Buffered,
            );
            update.expect("the update succeeds").durable.await.expect("the update becomes durable");
            let once = [("before", oldest_deletion), ("after", oldest_deletion)];
            assert_eq!(*self.0.lock(), [once, once].concat());
        }
    }
}
