//! Tests of the store on the production runtime: conformance, shutdown races and background threads.
#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

use dunlin_local_replica::{Disk, StoreHandle, ThreadOptions, table_options};
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::settings::StoreMode;
use dunlin_peers::store::{ReplicaStore, StoreError, TokenRecords};
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_ranges::{RangeEvent, Ranges};
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testcluster::{FaultyStore, conformance};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::{MaybeReady, SharedRuntime};
use dunlin_types::schema::{Compression, ConflictMode};
use dunlin_types::watch::{ChangesRequest, WatchScope};
use dunlin_types::{
    Durability, HostId, Key, KeyRef, Micros, Record, RecordBytes, RecordValue, TableDef, TableId, Token,
    TokenRange,
};
use std::io::ErrorKind;
use std::sync::{Arc, mpsc};
use std::time::Duration;

fn disk(fs: &Arc<MemFs>) -> Disk {
    Disk::open(fs.clone(), Arc::default(), 0)
}

fn options() -> ThreadOptions {
    ThreadOptions {
        read_threads: 4,
        undelivered_bytes: 128 << 20,
        compaction_threads: 2,
        compaction_bytes_per_second: 0,
        flush_every_bytes: 16 << 10,
        level0_max: 48,
    }
}

fn table() -> TableDef {
    TableDef {
        compression: Compression::None,
        ..TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins)
    }
}

#[test]
fn all_stores_pass_the_conformance_suite() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio.block_on(async {
        let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
        let fs = [(); 2].map(|()| Arc::new(MemFs::new()));
        let [one, other] = fs.each_ref().map(|fs| {
            let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
            for id in [1, 2].map(TableId) {
                let def = TableDef { id, name: format!("t{}", id.0), ..table() };
                engine.create_table(id, table_options(&def)).unwrap();
            }
            engine
        });
        let threaded =
            StoreHandle::start_threaded(one, Arc::default(), disk(&fs[0]), &runtime, options()).unwrap();
        conformance::run(&*threaded, TableId(1), TableId(2)).await;
        threaded.close().await.unwrap();
        let inline = StoreHandle::start_inline(other, Arc::default(), disk(&fs[1]), &runtime);
        conformance::run(&*inline, TableId(1), TableId(2)).await;
        inline.close().await.unwrap();
        conformance::run(&FaultyStore::new(runtime), TableId(1), TableId(2)).await;
    });
}

#[test]
fn ingestion_discards_repair_times_and_lost_range_is_not_exported() {
    let (fs, ranges) = (Arc::new(MemFs::new()), Arc::new(Ranges::default()));
    let (id, range, peer) = (TableId(1), TokenRange::ALL, HostId([2; 16]));
    let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
    engine.create_table(id, table_options(&table())).unwrap();
    let deletion = RecordValue { written: Micros(5), expires: None, data: None };
    let record = Record::Latest(LwwRecord::new(peer, deletion));
    engine.merge(KeyRef::new(id, Token(7), "k"), &record, Durability::Synced).unwrap();
    let exchange = ExchangeId { peer, side: ExchangeRole::Initiator, number: 1 };
    ranges.apply(id, RangeEvent::ExchangeStarted(range, exchange, Micros(100)));
    ranges.apply(id, RangeEvent::ExchangeEnded(range, exchange));
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio.block_on(async {
        let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
        let store =
            StoreHandle::start_threaded(engine, ranges.clone(), disk(&fs), &runtime, options()).unwrap();
        let page = store.export(id, range, None, 4096).await.unwrap();
        let file = store.append_blocks(id, None, page).await.unwrap();
        assert_eq!(ranges.repaired_at(id, range, &[peer].into()), Ok(Micros(100)));
        store.ingest(file, "".into(), Box::new(|| true)).await.unwrap();
        assert_eq!(ranges.repaired_at(id, range, &[peer].into()), Err(peer));
        ranges.apply(id, RangeEvent::Corrupted(&[range]));
        assert!(matches!(store.export(id, range, None, 4096).await, Err(StoreError::Corrupt(_))));
        store.close().await.unwrap();
    });
}

#[test]
fn cold_record_is_read_on_the_pool_for_updates_and_timestamp_checks() {
    let fs = Arc::new(MemFs::new());
    fs.set_page_cache_misses(100, 1);
    let engine =
        Engine::open(fs.clone(), EngineOptions { block_cache_bytes: 1, ..EngineOptions::small() }).unwrap();
    engine.create_table(TableId(1), table_options(&table())).unwrap();
    let at = KeyRef::new(TableId(1), Token(7), "k");
    let record = |written| {
        let value = RecordValue { written: Micros(written), expires: None, data: Some("v".into()) };
        Record::Latest(LwwRecord::new(HostId([1; 16]), value))
    };
    engine.merge(at, &record(5), Durability::Buffered).unwrap();
    engine.flush(None).unwrap();
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio.block_on(async {
        let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
        let store =
            StoreHandle::start_threaded(engine, Arc::default(), disk(&fs), &runtime, options()).unwrap();
        let mut seen = Vec::new();
        let mut change = |present: Option<Record>| {
            seen.push(present);
            Ok(record(9))
        };
        let missed = store.update(at, &mut change, Durability::Buffered);
        assert_eq!(missed.err(), Some(StoreError::NotInMemory));
        let (pin, written) = (store.pin(at), store.written_since(at, Micros(1)));
        assert!(matches!((&pin, &written), (MaybeReady::Pending(_), MaybeReady::Pending(_))));
        let _pin = pin.await.unwrap();
        store.update(at, &mut change, Durability::Buffered).unwrap().durable.await.unwrap();
        assert_eq!(seen, [Some(record(5))]);
        assert_eq!(written.await, Ok(Some(Micros(5))));
        store.close().await.unwrap();
    });
}

#[test]
fn writes_of_other_workers_are_committed_until_the_store_is_closed() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for mode in [StoreMode::Threads, StoreMode::Inline] {
        tokio.block_on(write_on_other_workers(mode));
    }
}

async fn write_on_other_workers(mode: StoreMode) {
    let (runtime, fs): (SharedRuntime, _) = (Arc::new(TokioRuntime::new()), Arc::new(MemFs::new()));
    let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
    engine.create_table(TableId(1), table_options(&table())).unwrap();
    let store = match mode {
        StoreMode::Threads => {
            StoreHandle::start_threaded(engine, Arc::default(), disk(&fs), &runtime, options()).unwrap()
        }
        StoreMode::Inline => StoreHandle::start_inline(engine, Arc::default(), disk(&fs), &runtime),
    };
    // The store outlives a handle.
    drop(store.clone().for_worker(&runtime));
    let handles = [(); 2].map(|()| store.clone().for_worker(&runtime));
    let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    let record = RecordBytes::from_record(&record);
    let write = |worker: usize, durability| {
        handles[worker].merge(KeyRef::new(TableId(1), Token(7), "k"), &record.checked().unwrap(), durability)
    };
    let (buffered, synced) = (write(0, Durability::Buffered), write(1, Durability::Synced));
    assert_eq!((buffered.await, synced.await, store.waiting()), (Ok(()), Ok(()), 0));
    // A buffered write under a token's mutex does not wait for the committer.
    let mut work = |records: &mut dyn TokenRecords| records.merge(TableId(1), b"k", &record.checked()?);
    let locked = handles[0].with_token(Token(7), &mut work, Durability::Buffered).unwrap();
    assert_eq!((store.waiting(), locked.await), (0, Ok(())));
    // A watcher's cursor never passes a write that a crash could undo.
    write(0, Durability::Buffered).await.unwrap();
    let (written, scope) = (store.engine().written(), WatchScope::Tokens(TokenRange::ALL));
    let request = ChangesRequest { table: TableId(1), scope, after: None, rows: 1, bytes: 1 };
    handles[1].changes(request).await.unwrap();
    assert!(store.engine().durable() >= written);
    // After a commit of several writes, a task of the worker wakes the committer.
    for _ in 0..2 {
        let batch = [(); 8].map(|()| write(0, Durability::Synced));
        futures::future::try_join_all(batch).await.unwrap();
    }
    let last = write(1, Durability::Synced);
    store.close().await.unwrap();
    assert_eq!(last.await, Ok(()));
    assert_eq!(write(0, Durability::Synced).await, Err(StoreError::Stopping));
}

#[test]
fn write_racing_with_close_is_durable_or_rejected() {
    let fs = Arc::new(MemFs::new());
    let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
    engine.create_table(TableId(1), table_options(&table())).unwrap();
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _entered = tokio.enter();
    let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
    let store = StoreHandle::start_threaded(engine, Arc::default(), disk(&fs), &runtime, options()).unwrap();
    let (token, key) = (Token(7), Key::new("k").unwrap());
    let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    let ((inside, is_inside), (go, may_go)) = (mpsc::channel(), mpsc::channel::<()>());
    let writer = std::thread::spawn({
        let (store, key, record) = (store.clone(), key.clone(), record.clone());
        move || {
            let mut change = move |_| {
                inside.send(()).unwrap();
                may_go.recv().unwrap();
                Ok(record.clone())
            };
            store.update(KeyRef::new(TableId(1), token, &key), &mut change, Durability::Synced).is_ok()
        }
    });
    is_inside.recv().unwrap();
    let closer = {
        let tokio = tokio.handle().clone();
        std::thread::spawn(move || tokio.block_on(async { store.close().await }).is_ok())
    };
    std::thread::sleep(Duration::from_millis(100));
    go.send(()).unwrap();
    assert!(closer.join().unwrap(), "close should make all writes durable");
    let written = writer.join().unwrap();
    fs.crash(1);
    let engine = Engine::open(fs, EngineOptions::small()).unwrap();
    let found = engine.get(KeyRef::new(TableId(1), token, &key)).unwrap().map(|f| f.record);
    assert_eq!(
        found,
        written.then_some(record),
        "an accepted write must be durable, since its dot may have been sent to other replicas"
    );
}

#[test]
fn flush_and_compaction_run_during_a_long_job() {
    let fs = Arc::new(MemFs::new());
    let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
    engine.create_table(TableId(1), table_options(&table())).unwrap();
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
    let store = {
        let _entered = tokio.enter();
        StoreHandle::start_threaded(engine, Arc::default(), disk(&fs), &runtime, options()).unwrap()
    };
    // A long job must not block flushes, compactions or short jobs.
    let (end, ended) = mpsc::channel::<()>();
    let long = store.run_long(Box::new(move |_| {
        let _ = ended.recv();
        Ok(())
    }));
    tokio.block_on(async {
        let body = "v".repeat(1000);
        for i in 0..1_000u64 {
            let key = Key::new(format!("{i}")).unwrap();
            let value =
                RecordValue { written: Micros(i + 1), expires: None, data: Some(body.clone().into()) };
            let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
            let token = Token(i.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            store
                .merge(
                    KeyRef::new(TableId(1), token, &key),
                    &RecordBytes::from_record(&record).checked().unwrap(),
                    Durability::Buffered,
                )
                .await
                .unwrap();
            if i % 100 == 99 {
                store.run(Box::new(|engine| engine.flush(None))).await.unwrap();
            }
        }
        let stats = || store.engine().stats();
        while stats().compactions == 0 {
            runtime.sleep(Duration::from_millis(5)).await;
        }
        assert!(stats().flushes > 1, "{:?}", stats());
        end.send(()).unwrap();
        long.await.unwrap();
        store.close().await.unwrap();
        assert!(store.stopping());
        assert!(store.run_long(Box::new(|_| Ok(()))).await.is_err());
    });
}

#[test]
fn cold_reads_leave_the_calling_thread_and_only_gets_fill_the_block_cache() {
    let fs = Arc::new(MemFs::new());
    let engine = Engine::open(fs.clone(), EngineOptions::small()).unwrap();
    engine.create_table(TableId(1), table_options(&table())).unwrap();
    let value = RecordValue { written: Micros(1), expires: None, data: None };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    let at = KeyRef::new(TableId(1), Token(7), "key");
    engine.merge(at, &record, Durability::Buffered).unwrap();
    engine.flush(None).unwrap();
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio.block_on(async {
        let runtime: SharedRuntime = Arc::new(TokioRuntime::new());
        let store =
            StoreHandle::start_threaded(engine, Arc::default(), disk(&fs), &runtime, options()).unwrap();
        let worker = std::thread::current().id();
        let fails =
            move || (std::thread::current().id() == worker).then_some(FsFault::Error(ErrorKind::Other));
        fs.set_hook(Some(Box::new(move |_| fails())));
        fs.set_page_cache_misses(100, 0);

        let page = store.scan(TableId(1), TokenRange::ALL, None, 10, usize::MAX).await.unwrap();
        assert_eq!(page.entries.len(), 1);
        let wanted = vec![(Token(7), page.entries[0].key.clone())];
        let found = store.read_many(TableId(1), wanted, usize::MAX).await.unwrap();
        assert_eq!(found, [page.entries.first().cloned()]);
        assert_eq!(store.engine().stats().cache_misses, 0, "no data block is cached");

        assert!(matches!(store.read(at, None), MaybeReady::Pending(_)));
        assert_eq!(store.get(at).await, Ok(Some(record)));
        assert!(matches!(store.read(at, None), MaybeReady::Ready(_)), "a cached record is returned at once");
        assert_eq!(fs.statistics().faults, 0);
        fs.set_hook(None);
        store.close().await.unwrap();
    });
}
