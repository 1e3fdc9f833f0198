//! Tests of what the machine remembers, saves and reports: held ranges, restores, backdated writes and effects.

use super::*;
use crate::backdated::WRITES_MIN;
use crate::horizon::RestoredTableTimes;
use crate::trust::COMMON_RESTORES_MAX;
use dunlin_storage::fs::{read_file, replace_file};
use dunlin_storage::snapshot::mark_restored;
use dunlin_types::limits::VNODES_MAX;

const OTHER_RANGE: TokenRange = range(30, 39);

/// Makes the node own `ranges`, and returns those that must be checked for old data.
fn own(states: &mut RangeStates, ranges: &[TokenRange], has_data: bool) -> TokenRanges {
    let owned = Arc::new(TokenRanges::from(ranges.to_vec()));
    states.apply(TABLE, RangeEvent::Owned(&owned, &|_| has_data)).unverified
}

#[test]
fn gained_range_is_checked_unless_it_or_the_whole_table_was_empty() {
    for (before, had_data, has_data, is_checked) in [
        (&[][..], false, true, false),
        (&[][..], true, true, true),
        (&[][..], true, false, false),
        (&[RANGE][..], false, true, true),
    ] {
        let mut states = RangeStates::default();
        assert!(own(&mut states, before, had_data).is_empty());
        let unverified = own(&mut states, &[before, &[OTHER_RANGE][..]].concat(), has_data);
        assert_eq!(unverified, is_checked.then_some(OTHER_RANGE).into_iter().collect::<TokenRanges>());
    }
}

#[test]
fn both_halves_of_a_vnode_keep_its_horizon_and_floor() {
    let (node, halves) = (TestNode::new(), [range(10, 14), range(15, 19)]);
    let purged = |node: &TestNode| {
        halves.map(|half| (node.ranges.horizon(TABLE, half).0, node.ranges.floor(TABLE, half).0))
    };
    node.apply(RangeEvent::HorizonInherited(RANGE, Micros(5)));
    node.apply(RangeEvent::FloorInherited(RANGE, Micros(7)));
    assert_eq!(purged(&node.reopen(LastRun::Unclean)), [(5, 7), (5, 7)], "the file is from before the split");

    node.apply(RangeEvent::HorizonInherited(halves[1], Micros(6)));
    assert_eq!(purged(&node.reopen(LastRun::Unclean)), [(5, 7), (6, 7)]);

    // A resynchronisation may have begun before the split.
    node.apply(RangeEvent::HorizonInherited(RANGE, Micros(9)));
    assert_eq!(purged(&node.reopen(LastRun::Unclean)), [(9, 9), (9, 9)]);
}

#[test]
fn both_halves_of_a_vnode_keep_its_repair_times() {
    let halves = [range(10, 14), range(15, 19)];
    for changed in halves {
        let node = TestNode::new();
        node.repair(1, 100);
        node.apply(RangeEvent::HorizonInherited(changed, Micros(5)));
        assert_eq!(halves.map(|half| node.status(vnode(half, &[1])).repaired_at), [Ok(Micros(100)); 2]);
    }
}

#[test]
fn gains_are_verified_in_any_order() {
    let mut states = RangeStates::default();
    let gains = [&[][..], &[RANGE][..], &[RANGE, OTHER_RANGE][..]].map(|owned| own(&mut states, owned, true));
    assert!(states.apply(TABLE, RangeEvent::Verified(&gains[2], &[])).limits.is_empty());
    assert_eq!(states.untrusted().ranges[&TABLE], TokenRanges::from(RANGE));
}

#[test]
fn released_range_is_cleaned_up_once_that_is_saved() {
    let node = TestNode::new();
    let is_due = || node.ranges.read(|states| states.is_cleanup_due(TABLE));
    node.apply(RangeEvent::Owned(&Arc::new(vec![RANGE, OTHER_RANGE].into()), &|_| true));
    node.apply(RangeEvent::CleanupStarted);
    node.apply(RangeEvent::CleanupEnded);
    node.apply(RangeEvent::Released(&range(50, 59).into()));
    assert!(!is_due(), "that range was not held");
    node.ranges.apply(TABLE, RangeEvent::Released(&OTHER_RANGE.into()));
    assert!(!is_due());
    node.ranges.update(|states| {
        states.set_held_layouts(vec![[7; 32]]);
        RangeEffects::default()
    });
    node.ranges.save(&node.fs).unwrap();
    assert!(is_due());
    let next = node.reopen(LastRun::Unclean);
    assert_eq!(*next.ranges.read(RangeStates::held)[&TABLE], TokenRanges::from(RANGE));
    assert_eq!(next.ranges.read(RangeStates::held_layouts), [[7; 32]]);
    next.apply(RangeEvent::Dropped);
    assert!(next.ranges.read(RangeStates::held).is_empty());
}

#[test]
fn clean_table_is_cleaned_up_again_only_when_it_gives_a_range_away() {
    let node = TestNode::new();
    let is_due_with = |owned: &[TokenRange]| {
        node.apply(RangeEvent::Owned(&Arc::new(owned.to_vec().into()), &|_| true));
        node.ranges.read(|states| states.is_cleanup_due(TABLE))
    };
    assert!(is_due_with(&[RANGE]));
    node.apply(RangeEvent::CleanupStarted);
    node.apply(RangeEvent::CleanupEnded);
    assert!(!is_due_with(&[RANGE, OTHER_RANGE]));
    assert!(is_due_with(&[OTHER_RANGE]));
}

#[test]
fn one_save_ends_the_wait_for_it() {
    let node = TestNode::new();
    node.ranges.apply(TABLE, RangeEvent::HorizonInherited(RANGE, Micros(60)));
    let mut saved = pin!(node.ranges.saved());
    assert!(saved.as_mut().now_or_never().is_none());
    node.ranges.save(&node.fs).unwrap();
    assert!(saved.now_or_never().is_some());
}

#[test]
fn event_that_changes_nothing_is_neither_saved_nor_told_to_compaction() {
    let node = TestNode::new();
    node.allow(&[], 50);
    node.apply(RangeEvent::HorizonInherited(OTHER_RANGE, Micros(60)));
    node.told.lock().clear();
    for event in [
        RangeEvent::PurgeAllowed(&[(&vnode(RANGE, &[]), steady(Micros(50)))]),
        RangeEvent::HorizonInherited(OTHER_RANGE, Micros(60)),
        RangeEvent::FloorInherited(OTHER_RANGE, Micros(60)),
        RangeEvent::Invalidated(&[OTHER_RANGE]),
        RangeEvent::Pruned(&|owned| owned == RANGE, &|_| true),
    ] {
        node.ranges.apply(TABLE, event);
        assert!(node.told.lock().is_empty() && !node.ranges.request_save());
    }
    assert!(node.ranges.save_requested().now_or_never().is_none());
    node.apply(RangeEvent::Corrupted(&[OTHER_RANGE]));
    assert!(node.told.lock().is_empty(), "that range had no limit");
    node.apply(RangeEvent::Pruned(&|_| false, &|_| true));
    assert_eq!(node.ranges.floor(TABLE, RANGE), Micros(0));
}

#[test]
fn horizons_count_as_saved_only_with_their_floors() {
    let node = TestNode::new();
    for event in
        [RangeEvent::HorizonInherited(RANGE, Micros(60)), RangeEvent::FloorInherited(RANGE, Micros(70))]
    {
        let are_saved = || node.ranges.read(|states| states.are_horizons_saved(TABLE));
        node.ranges.apply(TABLE, event);
        assert!(!are_saved());
        node.ranges.save(&node.fs).unwrap();
        assert!(are_saved());
    }
    assert_eq!(node.ranges.read(|states| states.latest_horizon(TABLE)), Micros(60));
    assert_eq!(node.ranges.read(RangeStates::repaired_tables), [TABLE]);
    assert_eq!(node.ranges.repaired_at(TABLE, RANGE, &[host(1)].into()), Err(host(1)));
}

#[test]
fn settled_repair_time_follows_the_owners_of_a_vnode() {
    let node = TestNode::new();
    let after_margins = |peers: &[u64]| {
        (0..2).for_each(|_| node.apply(RangeEvent::MarginPassed(&[vnode(RANGE, peers)])));
        node.ranges.read(|states| states.settled_repair(TABLE, RANGE)).0
    };
    assert_eq!([after_margins(&[]), after_margins(&[1])], [u64::MAX, 0]);
}

#[test]
fn longest_run_of_vnodes_is_followed_by_another() {
    let record = |token| VnodeRepairRecord {
        range: range(token, token),
        more: 0,
        with: Vec::new(),
        horizon: Micros(7),
        before_reset: Micros(0),
    };
    let runs = VnodeRepairRecord::merge((0..u64::from(u16::MAX) + 3).map(record));
    assert_eq!(Vec::from_iter(runs.iter().map(|run| run.more)), [u16::MAX, 1]);
}

#[test]
fn corrupt_or_missing_file_is_no_error() {
    let node = TestNode::new();
    node.allow(&[], 50);
    let file = String::from_utf8_lossy(&read_file(&node.fs, HORIZONS_FILE).unwrap()).into_owned();
    assert!(file.contains("\"horizon\"") && !file.contains("\"more\""), "{file}");
    replace_file(&node.fs, HORIZONS_FILE, b"corrupt").unwrap();
    assert_eq!(node.reopen(LastRun::Unclean).ranges.horizon(TABLE, RANGE), Micros(0));
    FileContent::Restored.write(&node.fs).expect("there is no marker to remove");
}

#[test]
fn restored_snapshot_is_remembered_until_its_tables_are_resynchronised() {
    let restored = |node: &TestNode| {
        let times = node.ranges.read(|states| states.restored_table(TABLE));
        times.map(|RestoredTableTimes { taken, horizon }| (taken.0, horizon.0))
    };
    let node = TestNode::new();
    assert!(!node.ranges.read(RangeStates::has_restore_times) && !node.ranges.is_everything_lost());
    mark_restored(&node.fs, Some(Micros(100)), Micros(200)).unwrap();
    let node = node.reopen(LastRun::RolledBack);
    node.ranges.update(|states| {
        states.set_restored_horizons([(TABLE, Micros(50))].into());
        states.open_tables(&[TABLE])
    });
    assert!(node.ranges.is_everything_lost() && node.ranges.untrusted().contains_key(&TABLE));
    node.ranges.save(&node.fs).unwrap();
    assert!(
        node.ranges.read(RangeStates::has_restore_times) && node.ranges.read(RangeStates::marks).is_empty()
    );
    assert_eq!(node.ranges.read(|states| states.restores(TABLE)).own, Micros(200));
    assert_eq!(restored(&node.reopen(LastRun::RolledBack)), Some((100, 50)));

    let other_snapshot = node.fs.fork();
    mark_restored(&other_snapshot, Some(Micros(150)), Micros(300)).unwrap();
    assert_eq!(restored(&TestNode::open(other_snapshot, LastRun::RolledBack)), Some((150, 0)));

    node.ranges.update(|states| states.catch_up(&[TABLE]));
    node.ranges.save(&node.fs).unwrap();
    node.apply(RangeEvent::Corrupted(&[RANGE]));
    assert!(!node.ranges.is_everything_lost());
    assert_eq!([restored(&node), restored(&node.reopen(LastRun::Unclean))], [Some((100, 50)); 2]);
    node.apply(RangeEvent::Resynced(&node.mark()));
    assert_eq!((restored(&node), node.ranges.resyncs()), (None, 1));
}

#[test]
fn time_of_a_restore_is_saved_again_only_if_it_is_corrected() {
    let node = TestNode::new();
    node.apply(RangeEvent::Replaced(Micros(500)));
    assert!(node.ranges.read(RangeStates::has_restore_times));
    for (confirmed, is_corrected) in [(500, false), (400, true)] {
        node.ranges.update(|states| states.correct_restore_times(Micros(500), Micros(confirmed), time(1)));
        assert_eq!(node.ranges.request_save(), is_corrected);
    }
}

#[test]
fn earliest_restores_of_all_owners_are_forgotten() {
    let restores = (0..=COMMON_RESTORES_MAX as u64).map(|at| (Micros(at), TokenRanges::from(RANGE)));
    let (mut restores, node) = (BTreeMap::from_iter(restores), TestNode::new());
    node.apply(RangeEvent::AllRestored(&restores, None));
    restores.pop_first();
    assert_eq!(node.ranges.read(|states| states.restores(TABLE)).common, restores);
}

#[test]
fn loss_is_resynchronised_only_once_it_is_saved_and_by_its_latest_mark() {
    let node = TestNode::new();
    node.ranges.apply(TABLE, RangeEvent::Corrupted(&[RANGE]));
    assert!(node.ranges.read(RangeStates::marks).is_empty());
    node.apply(RangeEvent::ScrubStarted);
    let first = node.mark();
    node.apply(RangeEvent::Corrupted(&[RANGE]));
    node.apply(RangeEvent::ScrubEnded);
    node.apply(RangeEvent::Resynced(&first));
    assert!(!node.ranges.is_all_trusted());
}

#[test]
fn backdated_write_is_remembered_until_its_range_is_trusted() {
    let node = TestNode::new();
    let write = |written| BackdatedWrite::new(RANGE.first, b"k", Micros(written));
    let is_known = |written| node.ranges.read(|states| states.was_backdated(TABLE, write(written)));
    node.ranges.apply(TABLE, RangeEvent::Corrupted(&[RANGE]));
    node.apply(RangeEvent::Backdated(write(1)));
    assert_eq!([is_known(1), is_known(2)], [true, false]);
    node.apply(RangeEvent::Resynced(&node.mark()));
    assert!(!is_known(1));
    node.ranges.note_backdated(Micros(7));
    assert_eq!(node.ranges.last_backdated(), Micros(7));
}

#[test]
fn horizons_are_kept_for_many_tables_with_the_most_vnodes() {
    let vnode = |index: u32| range(10 * u64::from(index), 10 * u64::from(index) + 9);
    let mut states = RangeStates::default();
    for table in (1..=17).map(TableId) {
        for index in 0..VNODES_MAX {
            let _ = states.apply(table, RangeEvent::HorizonInherited(vnode(index), Micros(5)));
        }
        assert_eq!(states.horizon(table, vnode(VNODES_MAX - 1)), Micros(5), "{table:?}");
    }
}

#[test]
fn full_memory_of_backdated_writes_keeps_the_earlier_ones_for_one_rotation() {
    let write = |token: usize| BackdatedWrite::new(Token(token as u64), b"k", Micros(1));
    let mut states = RangeStates::default();
    for token in 0..=WRITES_MIN {
        assert_eq!(states.backdated_rotations(), 0);
        let _ = states.apply(TABLE, RangeEvent::Backdated(write(token)));
    }
    assert_eq!((states.backdated_rotations(), states.was_backdated(TABLE, write(0))), (1, true));
}
