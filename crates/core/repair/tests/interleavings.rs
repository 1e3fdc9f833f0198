//! A valid leaf of the Merkle tree cache equals its records, however writes overlap the cache's other users.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../src/merkle/cached_leaf.rs"]
mod cached_leaf;
#[path = "../src/merkle/cached_tree.rs"]
mod cached_tree;
#[path = "../src/merkle/read_plan.rs"]
mod read_plan;
#[path = "../src/merkle/tree_cache.rs"]
mod tree_cache;

use dunlin_peers::message::repair::{NodeSum, RangeSums};
use dunlin_repair::merkle::{baselines, chunk_cache, leaf, tree};
use dunlin_storage::TableObserver;
use dunlin_testkit::loom_sync::{Mutex, model, spawn};
use dunlin_types::record::LwwRecord;
use dunlin_types::{HostId, KeyRef, Micros, Record, RecordValue, TableId, Token, TokenRange};
use leaf::{LeafRead, LeafWrite};
use loom::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;
use tree::HashSum;
use tree_cache::TreeCache;

const TABLE: TableId = TableId(1);
const FIRST: TokenRange = TokenRange { first: Token(0), last: Token(99) };
const SECOND: TokenRange = TokenRange { first: Token(100), last: Token(199) };
const HORIZON: Micros = Micros(0);

/// Returns the number of records in the first leaf of a range's tree, if that leaf is valid.
fn cached_records(trees: &TreeCache, range: TokenRange) -> Option<u32> {
    trees.plan(TABLE, range, HORIZON)?.cached().next()?.map(|leaf| leaf.records)
}

/// The second tree does not fit, so it has the first one folded or is evicted by it.
#[test]
fn leaf_that_is_read_during_a_write_and_a_folding_is_current_or_invalid() {
    model(2, || {
        let (trees, records) = (Arc::new(TreeCache::new(2)), Arc::new(AtomicU32::new(0)));
        let (writing, written, folding) = (trees.clone(), records.clone(), trees.clone());
        let writer = spawn(move || {
            written.store(1, Ordering::Relaxed);
            writing.invalidate_leaf(TABLE, FIRST.first);
        });
        let opener = spawn(move || drop(folding.open(TABLE, SECOND, HORIZON, 0)));
        let plan = trees.open(TABLE, FIRST, HORIZON, 1);
        trees.store_leaf(&plan, 1, LeafRead::default());
        trees.store_leaf(
            &plan,
            0,
            LeafRead { records: records.load(Ordering::Relaxed), ..Default::default() },
        );
        for thread in [writer, opener] {
            thread.join().unwrap();
        }
        assert_ne!(cached_records(&trees, FIRST), Some(0));
    });
}

#[test]
fn checkpoint_has_no_outdated_leaf_of_a_tree_that_is_being_evicted() {
    model(3, || {
        let trees = Arc::new(TreeCache::new(2));
        for range in [FIRST, SECOND] {
            trees.store_leaf(&trees.open(TABLE, range, HORIZON, 0), 0, LeafRead::default());
        }
        let evicting = trees.clone();
        let evictor = spawn(move || evicting.evict(TABLE, SECOND));
        let mut parts = Vec::new();
        // The write ends after the checkpoint has listed the second tree, and before it copies that tree.
        trees.save(TABLE, true, &mut |part| {
            parts.push(part.to_vec());
            trees.invalidate_leaf(TABLE, SECOND.first);
        });
        evictor.join().unwrap();
        let restored = TreeCache::new(2);
        restored.restore(TABLE, &[parts.iter().map(Vec::as_slice).collect()]).unwrap();
        assert_eq!([FIRST, SECOND].map(|range| cached_records(&restored, range)), [Some(0), None]);
    });
}

#[test]
fn write_that_overlaps_a_read_and_an_adoption_is_in_the_label() {
    model(2, || {
        let trees = Arc::new(TreeCache::new(2));
        trees.store_leaf(&trees.open(TABLE, FIRST, HORIZON, 0), 0, LeafRead::default());
        let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        let at = KeyRef::new(TABLE, FIRST.first, "key");
        let hash = record.with_checked(|record| LeafWrite::of(at, record, 0)).unwrap().unwrap().hash;
        let (plan, writing) = (trees.plan(TABLE, FIRST, HORIZON).unwrap(), trees.clone());
        let writer = spawn(move || record.with_checked(|record| writing.written(at, record)).unwrap());
        trees.store_leaf(&plan, 0, LeafRead::default());
        let nodes = vec![(0, Some(NodeSum { sum: [0; 16], label: Some([7; 16]) }))];
        let theirs = RangeSums { range: FIRST, horizon: HORIZON, level: 0, leads: true, nodes };
        let is_adopted = trees.adopt_labels(TABLE, &theirs) == 1;
        writer.join().unwrap();
        let before = if is_adopted { HashSum::from_digest([7; 16]) } else { HashSum::default() };
        let labels: Vec<_> = trees.plan(TABLE, FIRST, HORIZON).unwrap().labels().collect();
        assert_eq!(labels, [Some(before + hash)]);
    });
}
