//! Hand-written histories of a watcher of one key.

use dunlin_check::oracle::{
    Basis, CheckAssumptions, HistoryRead, HistoryWrite, Rule, RunHistory, TableMode, WriteId, WriteOutcome,
    value_of,
};
use dunlin_sim::oracle::{WatchHistory, check_watchers};
use dunlin_types::Consistency::Quorum;

const TERMS: CheckAssumptions = CheckAssumptions {
    mode: TableMode::LastWriteWins,
    copies: [3, 0],
    disks_lost: 0,
    sloppy: false,
    clocks_apart: 2_000_000,
    in_real_time: true,
    fixed_replicas: true,
};

/// Returns the write with the given id: 0 and 1 are acknowledged; 2 and the deletion 3 have unknown outcomes.
fn write(id: u64) -> HistoryWrite {
    HistoryWrite {
        key: 0,
        is_delete: id == 3,
        basis: Basis::Timestamp(id + 1),
        level: Quorum,
        center: 0,
        is_buffered: false,
        may_be_double: false,
        ttl: None,
        invoked: 20 * id + 10,
        outcome: if id < 2 { WriteOutcome::Acknowledged(20 * id + 20) } else { WriteOutcome::Unknown },
    }
}

/// Returns the poll with the given number, which follows all writes.
fn poll(number: u64, shown: &[WriteId]) -> HistoryRead {
    HistoryRead {
        key: 0,
        level: Quorum,
        center: 0,
        invoked: 20 * number + 90,
        completed: 20 * number + 100,
        values: shown.iter().map(|id| value_of(*id)).collect(),
        after: None,
        is_scan: false,
        filter: None,
    }
}

#[test]
fn a_watcher_may_skip_versions_but_neither_go_back_nor_stay_behind() {
    let history = RunHistory { writes: (0..4).map(write).collect(), ..RunHistory::default() };
    let rules = |delivered: &[&[WriteId]], mirror: &[WriteId]| {
        let watcher = WatchHistory {
            delivered: (0..).zip(delivered).map(|(number, shown)| poll(number, shown)).collect(),
            caught_up: vec![poll(delivered.len() as u64, mirror)],
            start: None,
        };
        check_watchers(&history, &[watcher], TERMS, None).first().map(|violation| violation.rule)
    };
    assert_eq!(rules(&[&[1], &[1], &[]], &[]), None);
    assert_eq!(rules(&[&[2], &[1]], &[1]), Some(Rule::WATCH_WENT_BACK));
    assert_eq!(rules(&[&[1], &[], &[1]], &[1]), Some(Rule::WATCH_WENT_BACK));
    assert_eq!(rules(&[], &[0]), Some(Rule::CHANGE_MISSED));
}

#[test]
fn caught_up_need_not_wait_for_a_write_that_was_in_progress_at_the_start() {
    // Write 0 lasts from 10 to 20, and write 1 from 30 to 40.
    let history = RunHistory { writes: (0..2).map(write).collect(), ..RunHistory::default() };
    let is_missed = |start| {
        let watcher =
            WatchHistory { delivered: Vec::new(), caught_up: vec![poll(0, &[0])], start: Some(start) };
        !check_watchers(&history, &[watcher], TERMS, None).is_empty()
    };
    assert_eq!([22..24, 32..34, 42..44].map(is_missed), [true, false, true]);
}
