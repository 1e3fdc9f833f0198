//! Tests of the tree cache as the observer of a storage engine that crashes and restarts.

use super::TABLE;
use crate::merkle::leaf::LeafRead;
use crate::merkle::tree::{RecordHasher, slice};
use crate::merkle::tree_cache::TreeCache;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_storage::fs::{Fs, OpenMode, read_file, replace_file};
use dunlin_storage::snapshot::{self, RESTORED};
use dunlin_storage::{
    ChangedTokensRequest, Engine, EngineError, EngineOptions, ReadMode, TableOptions, scrub_directory,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::{Compaction, Compression};
use dunlin_types::{
    Durability, HostId, KeyRef, Micros, PartitionerKey, Record, RecordValue, Token, TokenRange,
};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Ranges of the two trees; each has eight leaves of one token.
const RANGES: [TokenRange; 2] =
    [TokenRange { first: Token(0), last: Token(7) }, TokenRange { first: Token(8), last: Token(15) }];
const LEAVES_LOG2: u8 = 3;

struct Observed {
    engine: Engine,
    trees: Arc<TreeCache>,
}

impl Observed {
    fn open(fs: &MemFs) -> Result<Observed, EngineError> {
        let trees = Arc::new(TreeCache::default());
        let options = EngineOptions { observer: Some(trees.clone()), ..EngineOptions::small() };
        Ok(Observed { engine: Engine::open(Arc::new(fs.clone()), options)?, trees })
    }

    /// Computes the invalid leaves, as repair does.
    fn compute(&self) -> Result<(), EngineError> {
        for range in RANGES {
            let plan = self.trees.plan(TABLE, range, Micros(0));
            let plan = plan.unwrap_or_else(|| self.trees.open(TABLE, range, Micros(0), LEAVES_LOG2));
            for (leaf, _) in (0u32..).zip(plan.cached()).filter(|(_, cached)| cached.is_none()) {
                self.trees.store_leaf(&plan, leaf as usize, self.read(range, leaf)?);
            }
        }
        Ok(())
    }

    fn read(&self, range: TokenRange, leaf: u32) -> Result<LeafRead, EngineError> {
        let hasher = RecordHasher::new(PartitionerKey([1; 16]));
        let mut read = LeafRead::default();
        let tokens = slice(range, LEAVES_LOG2, leaf);
        let (page, _) = self.engine.scan(TABLE, tokens, None, 9, 9999, ReadMode::Blocking)?;
        for entry in &page.entries {
            read.add_stored(entry, &hasher, Micros(0)).unwrap();
        }
        Ok(read)
    }

    /// Returns the number of valid leaves, after asserting that each matches its records.
    fn valid_leaves(&self) -> usize {
        let mut valid = 0;
        for plan in RANGES.iter().filter_map(|range| self.trees.plan(TABLE, *range, Micros(0))) {
            for (leaf, cached) in (0u32..).zip(plan.cached()).filter(|(_, cached)| cached.is_some()) {
                assert_eq!(cached, Some(self.read(plan.range, leaf).unwrap()), "leaf {leaf} is stale");
                valid += 1;
            }
        }
        valid
    }
}

fn write(engine: &Engine, token: u64, at: u64) -> Result<(), EngineError> {
    let value = RecordValue { written: Micros(at), expires: None, data: Some("value".into()) };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    engine.merge(KeyRef::new(TABLE, Token(token), "key"), &record, Durability::Buffered).map(drop)
}

/// Returns a disk with an SSTable, a later write in the commit log, and a checkpoint of 16 valid leaves.
fn checkpointed() -> (MemFs, Observed) {
    let fs = MemFs::new();
    let node = Observed::open(&fs).unwrap();
    let (compression, compaction) = (Compression::None, Compaction::Leveled);
    let options = TableOptions {
        dir: "tables/ks/t".into(),
        compression,
        compaction,
        definition: String::new(),
        dropped_columns: Vec::new(),
    };
    node.engine.create_table(TABLE, options).unwrap();
    for token in 0..16 {
        write(&node.engine, token, 1).unwrap();
    }
    node.engine.flush(None).unwrap();
    write(&node.engine, 3, 2).unwrap();
    node.compute().unwrap();
    assert_eq!(node.engine.tables_to_checkpoint(), [TABLE]);
    node.engine.checkpoint(TABLE).unwrap();
    assert_eq!(node.engine.tables_to_checkpoint(), []);
    (fs, node)
}

fn path_ending(fs: &MemFs, suffix: &str) -> Option<String> {
    fs.files().into_iter().map(|(path, _)| path).rfind(|path| path.ends_with(suffix))
}

fn valid_after_start(fs: &MemFs) -> usize {
    Observed::open(fs).unwrap().valid_leaves()
}

fn without_observer(fs: &MemFs) -> Engine {
    Engine::open(Arc::new(fs.clone()), EngineOptions::small()).unwrap()
}

#[test]
fn replay_invalidates_only_the_leaves_written_after_the_checkpoint() {
    let (fs, node) = checkpointed();
    write(&node.engine, 9, 2).unwrap();
    node.engine.commit().unwrap();
    drop(node);
    for seed in 0..3 {
        fs.crash(seed);
        let node = Observed::open(&fs).unwrap();
        assert_eq!(node.valid_leaves(), 15, "start {seed}");
        for table in node.engine.tables_to_checkpoint() {
            node.engine.checkpoint(table).unwrap();
        }
    }
}

#[test]
fn baseline_survives_a_crash_and_finds_the_later_writes() {
    let (fs, node) = checkpointed();
    let peer = HostId([2; 16]);
    let exchange = ExchangeId { peer, side: ExchangeRole::Initiator, number: 1 };
    let plan = |node: &Observed| node.trees.plan(TABLE, RANGES[0], Micros(0)).unwrap();
    plan(&node).start_exchange(exchange, node.engine.applied_position(TABLE).unwrap());
    node.trees.complete_exchange(TABLE, RANGES[0], exchange);
    assert_eq!(node.engine.tables_to_checkpoint(), [TABLE]);
    // The second label begins after the baseline.
    node.trees.invalidate_leaf(TABLE, Token(1));
    node.compute().unwrap();
    write(&node.engine, 2, 3).unwrap();
    node.engine.flush(None).unwrap();
    write(&node.engine, 5, 3).unwrap();
    node.engine.commit().unwrap();
    drop(node);

    fs.crash(0);
    let node = Observed::open(&fs).unwrap();
    write(&node.engine, 6, 3).unwrap();
    let baseline = plan(&node).baseline(peer).unwrap();
    let covered: Vec<_> =
        plan(&node).labels_before(baseline.generation).map(|label| label.is_some()).collect();
    assert_eq!(covered, [true, false, true, true, true, true, true, true]);

    let changed = |bytes| {
        let ranges =
            vec![TokenRange { first: Token(0), last: Token(3) }, TokenRange { first: Token(5), ..RANGES[0] }];
        let mut request =
            ChangedTokensRequest { table: TABLE, since: baseline.position, ranges, after: None, bytes };
        let (mut tokens, mut entries) = (Vec::new(), 0);
        loop {
            let page = node.engine.changed_tokens(&request, ReadMode::Blocking).unwrap();
            tokens.extend(page.tokens.iter().map(|token| token.0));
            entries += page.entries;
            request.after = page.resume;
            if request.after.is_none() {
                return (tokens, entries);
            }
        }
    };
    assert_eq!(changed(usize::MAX), (vec![2, 5, 6], 4), "the first SSTable is not read");
    node.engine.flush(None).unwrap();
    node.engine.compact(None).unwrap();
    assert_eq!(changed(1), (vec![2, 5, 6], 7));
}

#[test]
fn dropping_a_column_invalidates_the_leaves_and_their_checkpoint() {
    let (fs, node) = checkpointed();
    let options = TableOptions { dropped_columns: vec![1], ..node.engine.table_options(TABLE).unwrap() };
    node.engine.create_table(TABLE, options).unwrap();
    assert_eq!(node.valid_leaves(), 0);
    drop(node);
    fs.crash(0);
    assert_eq!(valid_after_start(&fs), 0);
}

#[test]
fn labels_survive_a_crash_with_flushed_and_replayed_writes() {
    let labels = |node: &Observed| -> Vec<_> {
        node.trees.plan(TABLE, RANGES[1], Micros(0)).unwrap().labels().map(Option::unwrap).collect()
    };
    let (fs, node) = checkpointed();
    let before = labels(&node);
    write(&node.engine, 9, 2).unwrap();
    node.engine.flush(None).unwrap();
    write(&node.engine, 9, 3).unwrap();
    node.engine.commit().unwrap();
    let (durable, crashed) = (labels(&node), fs.fork());
    assert_ne!(durable, before);
    crashed.crash(1);
    assert_eq!(labels(&Observed::open(&crashed).unwrap()), durable);
}

#[test]
fn flushes_and_compactions_keep_the_leaves() {
    let (fs, node) = checkpointed();
    write(&node.engine, 9, 2).unwrap();
    node.engine.flush(None).unwrap();
    node.engine.compact(None).unwrap();
    drop(node);
    fs.crash(1);
    assert_eq!(valid_after_start(&fs), 15);
}

#[test]
fn failed_checkpoints_are_counted_and_stay_due() {
    let (fs, node) = checkpointed();
    let full = FsFault::Error(io::ErrorKind::StorageFull);
    fs.set_hook(Some(Box::new(move |operation| operation.path.contains(".trees").then_some(full))));
    node.engine.flush(None).unwrap();
    assert_eq!(
        (node.engine.stats().checkpoints_failed, node.engine.tables_to_checkpoint()),
        (1, vec![TABLE])
    );
    assert!(node.engine.checkpoint(TABLE).is_err());
    fs.set_hook(None);
    node.engine.checkpoint(TABLE).unwrap();
    assert_eq!((node.engine.stats().checkpoints_failed, node.engine.tables_to_checkpoint()), (2, vec![]));
}

/// Appends checkpoints on request and for each kind of change to the SSTables. Continues after errors.
fn workload(node: &Observed) {
    for round in 0..4 {
        let _ = write(&node.engine, round, 10 + round).and_then(|()| node.compute());
        let _ = node.engine.checkpoint(TABLE);
        let _ = write(&node.engine, 8 + round, 10 + round);
        let _ = match round {
            0 => node.engine.flush(None),
            1 => node.engine.compact(None),
            2 => node.engine.delete_range(TABLE, TokenRange { first: Token(12), last: Token(13) }),
            _ => node.engine.commit().map(drop),
        };
    }
}

#[test]
fn no_leaf_is_stale_after_a_crash_or_an_error_at_any_file_operation() {
    let (appending, node) = checkpointed();
    drop(node);
    // Bytes after the last checkpoint make the next one replace the file.
    let replacing = appending.fork();
    let file = replacing.open(&path_ending(&replacing, ".trees").unwrap(), OpenMode::Write).unwrap();
    file.write_at(file.length().unwrap(), b"torn").unwrap();
    let full = FsFault::Error(io::ErrorKind::StorageFull);
    for (disk, fault, power) in [
        (&appending, FsFault::Stop, true),
        (&appending, FsFault::Stop, false),
        (&replacing, FsFault::Stop, true),
        (&replacing, full, true),
    ] {
        for operation in 1.. {
            let fs = disk.fork();
            let at = fs.operations() + operation;
            fs.fail_at(at, fault);
            if let Ok(node) = Observed::open(&fs) {
                workload(&node);
            }
            let has_failed = fs.is_stopped() || fs.operations() >= at;
            fs.clear_faults();
            if power {
                fs.crash(operation)
            } else {
                fs.kill()
            }
            let valid = valid_after_start(&fs);
            if !has_failed {
                assert!(operation > 30 && valid == 15, "{operation} operations, {valid} valid leaves");
                break;
            }
        }
    }
}

#[test]
fn a_build_without_checkpoints_may_run_in_between() {
    let changes: [(fn(&Engine) -> Result<(), EngineError>, usize); 3] = [
        (|engine| engine.commit().map(drop), 15),
        (|engine| engine.flush(None), 0),
        (|engine| engine.delete_range(TABLE, RANGES[0]), 0),
    ];
    for (change, valid) in changes {
        let (fs, node) = checkpointed();
        node.engine.flush(None).unwrap();
        drop(node);
        let engine = without_observer(&fs);
        write(&engine, 9, 2).and_then(|()| change(&engine)).unwrap();
        drop(engine);
        assert_eq!(valid_after_start(&fs), valid);
        assert_eq!(path_ending(&fs, ".trees").is_some(), valid > 0);
    }
}

#[test]
fn range_deletion_evicts_only_its_trees() {
    let (fs, node) = checkpointed();
    node.engine.delete_range(TABLE, RANGES[0]).unwrap();
    assert_eq!(node.valid_leaves(), 8);
    assert_eq!(valid_after_start(&fs.fork()), 0, "no checkpoint names the new SSTables yet");
    assert_eq!(node.engine.tables_to_checkpoint(), [TABLE]);
    node.engine.checkpoint(TABLE).unwrap();
    assert_eq!(valid_after_start(&fs.fork()), 8);
}

#[test]
fn scrub_evicts_the_trees() {
    let (fs, node) = checkpointed();
    assert!(fs.flip_bit(&path_ending(&fs, ".sst").unwrap(), 20, 1));
    assert_eq!(
        node.engine.scrub(TABLE, |_| Ok(()), &mut |_| ControlFlow::Continue(())).unwrap().rewritten,
        1
    );
    assert_eq!((node.valid_leaves(), valid_after_start(&fs.fork())), (0, 0));
}

#[test]
fn a_log_that_lost_its_tail_invalidates_the_checkpoint_for_good() {
    let (fs, node) = checkpointed();
    let segment = path_ending(&fs, ".log").unwrap();
    let before = read_file(&fs, &segment).unwrap();
    write(&node.engine, 9, 2).and_then(|()| node.compute()).unwrap();
    node.engine.checkpoint(TABLE).unwrap();
    drop(node);
    replace_file(&fs, &segment, &before).unwrap();
    assert_eq!(valid_after_start(&fs.fork()), 0);
    // This start continues the log beyond the checkpoint's position, and leaves the file alone.
    drop(without_observer(&fs));
    assert_eq!(valid_after_start(&fs), 0);
}

#[test]
fn lost_files_restores_and_rollbacks_invalidate_the_checkpoint() {
    let changes: [fn(&MemFs); 4] = [
        |fs| replace_file(fs, RESTORED, b"").unwrap(),
        |fs| snapshot::restore(fs, "before", Micros(9)).map(|_| forget_marker(fs)).unwrap(),
        |fs| salvage_without(fs, ".sst"),
        |fs| salvage_without(fs, ".log"),
    ];
    for change in changes {
        let (fs, node) = checkpointed();
        node.engine.snapshot("before", Micros(1), None, &Vec::new).unwrap();
        write(&node.engine, 9, 2).and_then(|()| node.compute()).unwrap();
        node.engine.checkpoint(TABLE).unwrap();
        drop(node);
        change(&fs);
        assert_eq!(valid_after_start(&fs), 0);
    }
}

/// Removes the marker of a restore.
fn forget_marker(fs: &MemFs) {
    fs.remove(RESTORED).unwrap();
}

fn salvage_without(fs: &MemFs, suffix: &str) {
    fs.remove(&path_ending(fs, suffix).unwrap()).unwrap();
    assert!(scrub_directory(fs, &EngineOptions::small()).unwrap().lost_data());
    forget_marker(fs);
}

#[test]
fn a_corrupt_file_is_used_only_as_far_as_it_is_intact() {
    let (fs, node) = checkpointed();
    let path = path_ending(&fs, ".trees").unwrap();
    let first_end = read_file(&fs, &path).unwrap().len();
    write(&node.engine, 9, 2).and_then(|()| node.compute()).unwrap();
    node.engine.checkpoint(TABLE).unwrap();
    for at in (0..read_file(&fs, &path).unwrap().len()).step_by(7) {
        let copy = fs.fork();
        assert!(copy.flip_bit(&path, at as u64, 2));
        assert_eq!(valid_after_start(&copy), if at < first_end { 0 } else { 15 }, "offset {at}");
    }
}

#[test]
fn the_file_stays_small_and_goes_with_its_table() {
    let (fs, node) = checkpointed();
    for _ in 0..1000 {
        node.engine.checkpoint(TABLE).unwrap();
    }
    assert!(read_file(&fs, &path_ending(&fs, ".trees").unwrap()).unwrap().len() < 70_000);
    assert_eq!(valid_after_start(&fs.fork()), 16);
    node.engine.drop_table(TABLE).unwrap();
    assert_eq!(path_ending(&fs, ".trees"), None);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the test needs writes in parallel with checkpoints")]
fn checkpoints_are_correct_while_other_threads_write() {
    let (fs, node) = checkpointed();
    for round in 0..20 {
        std::thread::scope(|scope| {
            for thread in 0..2 {
                let engine = &node.engine;
                scope.spawn(move || (0..8).for_each(|n| write(engine, 2 * n + thread, 10 + round).unwrap()));
            }
            node.compute().unwrap();
            node.engine.checkpoint(TABLE).unwrap();
        });
        node.valid_leaves();
        let copy = fs.fork();
        copy.crash(round);
        valid_after_start(&copy);
    }
}
