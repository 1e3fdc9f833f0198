//! Tests of the store's internals. Those that need real threads and tasks are in `dunlin-server`.

use crate::commit::StoreCore;
use crate::{Disk, table_options};
use dunlin_peers::store::DurabilityFuture;
use dunlin_ranges::Ranges;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::{InstantRuntime, run};
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{
    Durability, HostId, KeyRef, Micros, Record, RecordBytes, RecordValue, TableDef, TableId, Token,
};
use std::sync::Arc;

#[test]
fn write_that_starts_to_wait_after_the_last_commit_completes() {
    let (runtime, fs): (SharedRuntime, _) = (Arc::new(InstantRuntime::default()), Arc::new(MemFs::new()));
    let engine = Arc::new(Engine::open(fs.clone(), EngineOptions::small()).unwrap());
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    engine.create_table(table.id, table_options(&table)).unwrap();
    let ranges = Arc::new(Ranges::default());
    let disk = Disk::open(fs, Arc::default(), 0);
    let core = StoreCore::new(
        engine,
        ranges,
        disk,
        runtime.clone(),
        runtime,
        crate::read_pool::ReadPoolLimits { threads: 1, undelivered_bytes: usize::MAX },
    );
    let queue = core.add_queue(|| ());
    let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
    let record = RecordBytes::from_record(&Record::Latest(LwwRecord::new(HostId([1; 16]), value)));
    let at = KeyRef::new(TableId(1), Token(7), "k");
    let position = core.apply_merge(at, &record.checked().unwrap(), Durability::Synced, &queue).unwrap();
    let wait = core.wait(position, Durability::Synced, &queue);
    assert!(matches!(wait, DurabilityFuture::Log(_)));
    core.finish().unwrap();
    assert_eq!(run(wait), Ok(()));
}
