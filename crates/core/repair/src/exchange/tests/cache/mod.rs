//! Tests of the Merkle tree cache and of its checkpoints.

mod restart;

use crate::merkle::leaf::LeafRead;
use crate::merkle::tree::{HashSum, LEAF_RECORDS};
use crate::merkle::tree_cache::TreeCache;
use dunlin_peers::message::repair::{NodeSum, RangeSums};
use dunlin_storage::{ObserverState, TableObserver};
use dunlin_types::codec::DecodeError;
use dunlin_types::record::LwwRecord;
use dunlin_types::{HostId, KeyRef, Micros, Record, RecordValue, TableId, Token, TokenRange};
use proptest::prelude::*;

const TABLE: TableId = TableId(1);

fn range(first: u64, last: u64) -> TokenRange {
    TokenRange { first: Token(first), last: Token(last) }
}

fn read(records: u32) -> LeafRead {
    LeafRead { records, ..LeafRead::default() }
}

/// Returns the leaves that must be read for purge horizon `at`.
fn stale(trees: &TreeCache, range: TokenRange, at: u64) -> Vec<usize> {
    let plan = trees.plan(TABLE, range, Micros(at)).expect("a tree");
    plan.cached().enumerate().filter(|(_, leaf)| leaf.is_none()).map(|(i, _)| i).collect()
}

fn fill(trees: &TreeCache, range: TokenRange) {
    let plan = trees.plan(TABLE, range, Micros(0)).expect("a tree");
    for (i, _) in (0u32..).zip(plan.cached()).filter(|(_, leaf)| leaf.is_none()) {
        trees.store_leaf(&plan, i as usize, read(i));
    }
}

/// Reports the write of a value, or of a tombstone, at the time `at`.
fn write(trees: &TreeCache, token: u64, at: u64, is_deletion: bool) {
    let value = RecordValue { written: Micros(at), expires: None, data: (!is_deletion).then(|| "v".into()) };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    record.with_checked(|record| trees.written(KeyRef::new(TABLE, Token(token), "key"), record)).unwrap();
}

/// Offers the first leaf a label for the sum `sum`, and returns whether the leaf adopted it.
fn offer(trees: &TreeCache, range: TokenRange, level: u8, sum: u8) -> bool {
    let nodes = vec![(0, Some(NodeSum { sum: [sum; 16], label: Some([77; 16]) }))];
    trees.adopt_labels(TABLE, &RangeSums { range, horizon: Micros(0), level, leads: true, nodes }) == 1
}

#[test]
fn label_ends_where_a_purge_could_change_the_result_of_a_write() {
    let (trees, r) = (TreeCache::new(4), range(0, 99));
    let labelled = |horizon, floor| {
        let mut plan = trees.plan(TABLE, r, Micros(horizon)).expect("a tree");
        plan.floor = Micros(floor);
        plan.labels().map(|label| label.is_some()).collect::<Vec<_>>()
    };
    let plan = trees.open(TABLE, r, Micros(10), 2);
    for (leaf, from) in [0, 0, 5, 5].into_iter().enumerate() {
        trees.store_leaf(&plan, leaf, LeafRead { from: Micros(from), ..read(1) });
    }
    write(&trees, 0, 20, false);
    write(&trees, 25, 20, true);
    write(&trees, 50, 20, false);
    assert_eq!(labelled(20, 20), [true, true, false, true]);
    assert_eq!(labelled(21, 21), [true, false, false, true]);
    assert_eq!(labelled(10, 21), [true, false, false, true], "the horizon has fallen");
}

#[test]
fn label_is_adopted_only_by_a_read_leaf_with_the_same_sum() {
    let (trees, r) = (TreeCache::new(4), range(0, 99));
    trees.open(TABLE, r, Micros(0), 1);
    assert!(!offer(&trees, r, 1, 0), "the leaf is invalid");
    fill(&trees, r);
    write(&trees, 0, 20, false);
    assert!(!offer(&trees, r, 1, 0), "the leaf is written");
    fill(&trees, r);
    assert!(!offer(&trees, r, 1, 1) && !offer(&trees, r, 0, 0));
    save(&trees, true);
    assert!(offer(&trees, r, 1, 0));
    assert_eq!(trees.state(TABLE), ObserverState::Unsaved);
}

#[test]
fn only_leaves_that_were_written_to_are_read_again() {
    let trees = TreeCache::new(1 << 10);
    let r = range(0, 799);
    assert!(trees.plan(TABLE, r, Micros(0)).is_none());
    trees.open(TABLE, r, Micros(0), 3);
    assert_eq!(stale(&trees, r, 0).len(), 8);
    fill(&trees, r);
    assert_eq!(stale(&trees, r, 0), [0usize; 0]);
    trees.invalidate_leaf(TABLE, Token(0));
    trees.invalidate_leaf(TABLE, Token(799));
    trees.invalidate_leaf(TABLE, Token(800));
    trees.invalidate_leaf(TableId(2), Token(300));
    assert_eq!(stale(&trees, r, 0), [0, 7]);
}

#[test]
fn write_during_a_read_leaves_the_leaf_invalid() {
    let trees = TreeCache::new(1 << 10);
    let r = range(0, 99);
    trees.open(TABLE, r, Micros(0), 1);
    let plan = trees.plan(TABLE, r, Micros(0)).expect("a tree");
    trees.invalidate_leaf(TABLE, Token(3));
    // A second reader that starts after the write must not validate the first reader's outdated result.
    let second = trees.plan(TABLE, r, Micros(0)).expect("a tree");
    trees.store_leaf(&plan, 0, read(1));
    assert_eq!(stale(&trees, r, 0), [0, 1]);
    trees.store_leaf(&second, 0, read(2));
    assert_eq!(stale(&trees, r, 0), [1]);
    trees.open(TABLE, r, Micros(0), 1);
    trees.store_leaf(&second, 1, read(2));
    assert_eq!(stale(&trees, r, 0), [0, 1], "a result planned for a replaced tree is discarded");
}

#[test]
fn leaf_is_valid_for_horizons_between_its_deletion_times() {
    let trees = TreeCache::new(1 << 10);
    let r = range(0, 99);
    let plan = trees.open(TABLE, r, Micros(0), 0);
    let mut read = LeafRead::default();
    for gone_at in [None, Some(10), Some(5), Some(30), Some(20)] {
        read.add(gone_at.map(Micros), Micros(15), HashSum::default);
    }
    assert_eq!(read.records, 5);
    trees.store_leaf(&plan, 0, read);
    for (horizon, known) in [(0, false), (10, false), (11, true), (20, true), (21, false)] {
        assert_eq!(stale(&trees, r, horizon).is_empty(), known, "horizon {horizon}");
    }
}

#[test]
fn full_cache_folds_trees_and_then_evicts_them() {
    let trees = TreeCache::new(8);
    let (a, b) = (range(0, 99), range(100, 199));
    trees.open(TABLE, a, Micros(0), 2);
    fill(&trees, a);
    trees.invalidate_leaf(TABLE, Token(0));
    trees.open(TABLE, b, Micros(0), 3);
    // Even fully folded, the first tree does not fit alongside the second.
    assert_eq!(trees.plan(TABLE, a, Micros(0)).map(|p| p.cached().count()), None);
    assert_eq!(trees.leaves(), 8);
    trees.open(TABLE, a, Micros(0), 2);
    assert_eq!(trees.leaves(), 8, "the larger tree was halved");
    assert_eq!(trees.plan(TABLE, b, Micros(0)).map(|p| p.leaves_log2), Some(2));
    assert!(trees.leaf_records() > LEAF_RECORDS);
    fill(&trees, a);
    trees.invalidate_leaf(TABLE, Token(0));
    trees.open(TABLE, range(200, 299), Micros(0), 0);
    let folded = trees.plan(TABLE, a, Micros(0)).expect("a tree");
    assert_eq!(folded.cached().collect::<Vec<_>>(), [None, Some(read(5))]);
}

#[test]
fn trees_of_a_table_are_disjoint() {
    let trees = TreeCache::new(1 << 10);
    trees.open(TABLE, range(0, 99), Micros(0), 0);
    trees.open(TABLE, range(100, 199), Micros(0), 0);
    trees.open(TABLE, range(50, 149), Micros(0), 0);
    assert!(trees.plan(TABLE, range(0, 99), Micros(0)).is_none());
    assert!(trees.plan(TABLE, range(100, 199), Micros(0)).is_none());
    assert_eq!(trees.leaves(), 1);
    trees.retain(TABLE, |range| range.first > Token(50));
    assert_eq!(trees.leaves(), 0);
}

#[test]
fn writes_find_a_tree_in_every_stripe_that_it_overlaps() {
    let trees = TreeCache::new(1 << 10);
    trees.open(TABLE, TokenRange::ALL, Micros(0), 2);
    fill(&trees, TokenRange::ALL);
    trees.invalidate_leaf(TABLE, Token(u64::MAX / 2));
    trees.invalidate_leaf(TABLE, Token(u64::MAX));
    assert_eq!(stale(&trees, TokenRange::ALL, 0), [1, 3]);
    trees.removed(TABLE, range(5, 5));
    assert!(trees.are_stripes_empty());
}

fn save(trees: &TreeCache, whole: bool) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    trees.save(TABLE, whole, &mut |part| parts.push(part.to_vec()));
    parts
}

fn restore(leaves_max: usize, checkpoints: &[Vec<Vec<u8>>]) -> Result<TreeCache, DecodeError> {
    let trees = TreeCache::new(leaves_max);
    let checkpoints: Vec<Vec<&[u8]>> =
        checkpoints.iter().map(|parts| parts.iter().map(Vec::as_slice).collect()).collect();
    trees.restore(TABLE, &checkpoints).map(|()| trees)
}

#[test]
fn only_changes_that_replay_cannot_reproduce_need_a_checkpoint() {
    let (trees, r) = (TreeCache::new(1 << 10), range(0, 9999));
    assert_eq!(trees.state(TABLE), ObserverState::Empty);
    trees.open(TABLE, r, Micros(0), 10);
    fill(&trees, r);
    assert_eq!(trees.state(TABLE), ObserverState::Unsaved);
    assert!(save(&trees, true)[0].len() > 1024 * 16);
    trees.invalidate_leaf(TABLE, Token(5000));
    assert_eq!(trees.state(TABLE), ObserverState::Saved);
    fill(&trees, r);
    assert_eq!(trees.state(TABLE), ObserverState::Unsaved);
    assert!(save(&trees, false)[0].len() < 64, "unchanged leaves are not saved again");
}

/// Returns everything about the trees that a checkpoint must preserve.
fn content(
    trees: &TreeCache,
) -> Vec<(TokenRange, Option<(usize, Micros)>, Vec<(Option<LeafRead>, Option<HashSum>)>)> {
    let of_range = |range| {
        let plan = trees.plan(TABLE, range, Micros(50)).expect("a tree");
        (range, trees.verification(TABLE, range), plan.cached().zip(plan.labels()).collect())
    };
    trees.ranges(TABLE).into_iter().map(of_range).collect()
}

proptest! {
    #[test]
    fn checkpoints_restore_the_trees(steps in prop::collection::vec((0u8..9, 0u8..4, any::<u8>()), 0..80)) {
        let (mut trees, mut file) = (TreeCache::new(24), Vec::new());
        for (step, tree, n) in steps {
            let r = range(u64::from(tree) << 8, (u64::from(tree) << 8) + 255);
            match (step, trees.plan(TABLE, r, Micros(50))) {
                (0, _) | (1..4, None) => drop(trees.open(TABLE, r, Micros(50), n % 5)),
                (1..4, Some(plan)) => {
                    let (sum, upto) = (HashSum::from_digest([n; 16]), Micros(u64::MAX - u64::from(n % 2)));
                    let leaf = LeafRead { sum, records: n.into(), from: Micros((n % 3 * 30).into()), upto };
                    trees.store_leaf(&plan, usize::from(n) % plan.cached().count(), leaf);
                    if step == 3 {
                        offer(&trees, r, plan.leaves_log2, n);
                    }
                }
                (4, _) if n < 192 => write(&trees, r.first.0 + u64::from(n), n.into(), n > 96),
                (4, _) => trees.invalidate_leaf(TABLE, Token(r.first.0 + u64::from(n))),
                (5, _) if n < 64 => trees.removed(TABLE, r),
                (5, _) => trees.set_verified(TABLE, r, Micros(n.into())),
                _ => {
                    if n < 32 {
                        file.clear();
                    }
                    file.push(save(&trees, file.is_empty()));
                    let restored = restore(24, &file).expect("valid checkpoints");
                    prop_assert_eq!(content(&restored), content(&trees));
                    prop_assert!(trees.leaves() == 0 || restored.leaf_records() == trees.leaf_records());
                    if step == 8 {
                        trees = restored;
                    }
                }
            }
        }
    }

    #[test]
    fn corrupt_checkpoints_stay_within_the_size_limit(changes in prop::collection::vec(any::<(u8, u8)>(), 1..4)) {
        let trees = TreeCache::new(64);
        trees.open(TABLE, TokenRange::ALL, Micros(0), 2);
        fill(&trees, TokenRange::ALL);
        let mut parts = save(&trees, true);
        for (at, byte) in changes {
            let at = usize::from(at) % parts[0].len();
            parts[0][at] = byte;
        }
        prop_assert!(restore(64, &[parts]).map_or(0, |trees| trees.leaves()) <= 64);
    }
}
