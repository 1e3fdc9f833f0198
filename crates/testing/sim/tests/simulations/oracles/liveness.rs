//! Hand-written requests and fault plans for the checker of liveness.

use dunlin_check::oracle::{Rule, WriteOutcome};
use dunlin_sim::fault::{PlannedFault, SimFault};
use dunlin_sim::oracle::{ForwardedWrite, TimedRequest};
use dunlin_types::time::{Nanos, SECOND};

const FAILED: Result<bool, Rule> = Err(Rule::FAILED_WITH_HEALTHY_NODES);
const EXCUSED: Result<bool, Rule> = Ok(false);

/// Returns a request at QUORUM through machine 3 that times out after two seconds.
fn timed_out(start_s: u64) -> TimedRequest {
    TimedRequest {
        description: String::new(),
        coordinator: 3,
        owners: vec![0, 1, 2],
        others: vec![3],
        required: 2,
        owners_required: 2,
        logs_required: 0,
        needs_hints: false,
        forwards: Vec::new(),
        period: start_s * SECOND..(start_s + 2) * SECOND,
        outcome: WriteOutcome::Unknown,
    }
}

/// Like [`timed_out`], for a write that is forwarded at once.
fn forwarded_to(replica: u32, start_s: u64, took: Option<Nanos>) -> TimedRequest {
    TimedRequest {
        forwards: vec![ForwardedWrite { replica, sent: start_s * SECOND, took }],
        ..timed_out(start_s)
    }
}

/// Checks a request under a fault that begins at second 10.
fn check_under(request: &TimedRequest, fault: &SimFault) -> Result<bool, Rule> {
    request
        .check(&[PlannedFault { at: 10 * SECOND, fault: fault.clone() }])
        .map_err(|violation| violation.rule)
}

/// Checks a request while the disks of the machines hang from second 10 to second 30.
fn check(request: &TimedRequest, hung: &[u32]) -> Result<bool, Rule> {
    let hang = |&machine| PlannedFault {
        at: 10 * SECOND,
        fault: SimFault::HungDisk { machine, lasts: 20 * SECOND },
    };
    let faults: Vec<_> = hung.iter().map(hang).collect();
    request.check(&faults).map_err(|violation| violation.rule)
}

#[test]
fn request_may_fail_only_while_too_few_nodes_are_healthy() {
    assert_eq!(check(&timed_out(20), &[0]), FAILED);
    assert_eq!(check(&timed_out(20), &[0, 1]), EXCUSED);
    assert_eq!(check(&timed_out(5), &[0, 1]), FAILED);
    assert_eq!(check(&timed_out(40), &[0, 1]), FAILED);
    assert_eq!(check(&TimedRequest { owners_required: 0, ..timed_out(20) }, &[0, 1]), FAILED);
}

#[test]
fn request_gets_more_time_only_if_it_needs_fallbacks() {
    let slow = TimedRequest { owners_required: 0, outcome: WriteOutcome::Acknowledged(0), ..timed_out(20) };
    assert_eq!(check(&slow, &[0]), Err(Rule::SLOW_WITH_HEALTHY_NODES));
    assert_eq!(check(&slow, &[0, 1]), Ok(true));
}

#[test]
fn restarted_coordinator_gets_more_time_only_beside_a_thin_link() {
    let slow = TimedRequest { outcome: WriteOutcome::Acknowledged(0), ..timed_out(30) };
    let restart = PlannedFault { at: 0, fault: SimFault::Kill { machine: 3, lasts: SECOND } };
    let fault = SimFault::ThinLink { group: 1, bytes_per_second: 16_000, lasts: 60 * SECOND };
    let thin = PlannedFault { at: 0, fault };
    assert!(slow.check(&[restart.clone(), thin.clone()]).is_ok());
    assert!(slow.check(&[restart]).is_err() && slow.check(&[thin]).is_err());
}

#[test]
fn node_must_coordinate_once_it_has_noticed_its_hung_disk() {
    assert_eq!(check(&timed_out(12), &[3]), EXCUSED);
    assert_eq!(check(&timed_out(15), &[3]), FAILED);
}

#[test]
fn outcome_may_be_unknown_only_if_the_write_was_forwarded_before_the_hang_was_noticed() {
    let forwarded = |start_s| forwarded_to(0, start_s, None);
    assert_eq!(check(&forwarded(10), &[0]), EXCUSED);
    assert_eq!(check(&forwarded(20), &[0]), FAILED);
    assert_eq!(check(&TimedRequest { outcome: WriteOutcome::NotApplied, ..forwarded(10) }, &[0]), FAILED);
}

#[test]
fn stutter_excuses_only_a_write_that_the_replica_had_when_a_pause_began() {
    let stutter =
        SimFault::Stutter { machine: 0, paused: 2 * SECOND, running: 3 * SECOND, lasts: 9 * SECOND };
    for (start_s, expected) in
        [(9, EXCUSED), (11, FAILED), (12, FAILED), (14, EXCUSED), (16, FAILED), (19, FAILED)]
    {
        assert_eq!(check_under(&forwarded_to(0, start_s, None), &stutter), expected, "{start_s}");
    }
    assert_eq!(check_under(&timed_out(14), &stutter), FAILED);
    assert_eq!(check_under(&forwarded_to(1, 14, None), &stutter), FAILED);
}

#[test]
fn write_may_be_refused_if_a_hung_replica_has_used_up_its_time() {
    let pause = SimFault::Pause { machine: 0, lasts: 4 * SECOND };
    let refused_at = |end_s: u64| TimedRequest {
        period: 10 * SECOND..end_s * SECOND,
        outcome: WriteOutcome::NotApplied,
        ..forwarded_to(0, 10, None)
    };
    assert_eq!(check_under(&refused_at(12), &pause), FAILED);
    assert_eq!(check_under(&refused_at(14), &pause), EXCUSED);
}

#[test]
fn thin_link_excuses_only_the_time_that_a_write_spent_behind_it() {
    let link = SimFault::ThinLink { group: 1, bytes_per_second: 4000, lasts: 20 * SECOND };
    assert_eq!(check_under(&forwarded_to(0, 20, None), &link), EXCUSED);
    assert_eq!(check_under(&forwarded_to(0, 20, Some(SECOND)), &link), FAILED);
    assert_eq!(check_under(&forwarded_to(1, 20, None), &link), FAILED);
}

#[test]
fn cut_excuses_only_a_write_that_was_already_forwarded_over_that_link() {
    let cut_from = |b| SimFault::Cut { a: 0, b, lasts: 20 * SECOND };
    assert_eq!(check_under(&forwarded_to(0, 9, None), &cut_from(3)), EXCUSED);
    assert_eq!(check_under(&forwarded_to(0, 11, None), &cut_from(3)), FAILED);
    assert_eq!(check_under(&forwarded_to(0, 9, None), &cut_from(4)), FAILED);
}

#[test]
fn lone_node_must_not_be_slow_during_or_after_its_partition() {
    let faults =
        [SimFault::Kill { machine: 0, lasts: SECOND }, SimFault::Split { group: 1, lasts: 60 * SECOND }]
            .map(|fault| PlannedFault { at: 0, fault });
    let check = |start_s, faults| {
        let outcome = WriteOutcome::Acknowledged(0);
        TimedRequest { coordinator: 0, required: 1, owners_required: 1, outcome, ..timed_out(start_s) }
            .check(faults)
            .map_err(|violation| violation.rule)
    };
    let slow = Err(Rule::SLOW_WITH_HEALTHY_NODES);
    assert_eq!([50, 61, 62].map(|start_s| check(start_s, &faults[..])), [slow; 3]);
}

#[test]
fn node_that_restarts_in_a_partition_may_wait_before_it_serves() {
    let faults =
        [SimFault::Kill { machine: 3, lasts: SECOND }, SimFault::Split { group: 1 << 3, lasts: 60 * SECOND }]
            .map(|fault| PlannedFault { at: 0, fault });
    let check = |start_s, faults| {
        TimedRequest { required: 1, owners_required: 0, ..timed_out(start_s) }
            .check(faults)
            .map_err(|violation| violation.rule)
    };
    assert_eq!(check(9, &faults[..]), EXCUSED);
    assert_eq!(check(9, &faults[..1]), FAILED);
    assert_eq!(check(20, &faults[..]), FAILED);

    let pause = PlannedFault { at: 2 * SECOND, fault: SimFault::Pause { machine: 3, lasts: 10 * SECOND } };
    let with_pause = [&faults[..], &[pause]].concat();
    assert_eq!(check(20, &with_pause[..]), EXCUSED);
    assert_eq!(check(30, &with_pause[..]), FAILED);
}
