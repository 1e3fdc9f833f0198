//! The rules whose violation needs more coincidences than the model produces.

use crate::acceptor::{FLOOR_HOST, accept, may_be_lost, prepare};
use crate::{AcceptorState, Ballot, ChangeSet, NextProposal, Phase, Preempted, Proposal, Quorum};
use crate::{is_quiescent, next_ballot};
use dunlin_types::{HostId, Micros};

#[derive(Clone, Default, PartialEq, Debug)]
struct Letters(&'static str);

impl ChangeSet for Letters {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

struct TwoOfThree;

impl Quorum<u8> for TwoOfThree {
    fn has_quorum(&self, includes: impl Fn(&u8) -> bool) -> bool {
        (0..3).filter(includes).count() >= 2
    }
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, host: HostId([1; 16]) }
}

fn proposal(round: u64, committed: &'static str, pending: &'static str) -> Proposal<Letters> {
    let (committed, pending) = (Letters(committed), Letters(pending));
    Proposal { ballot: ballot(round), committed, pending, ..Proposal::default() }
}

#[test]
fn rejections_and_duplicates_do_not_count() {
    let mut phase = Phase::new(0);
    phase.record(0, Ok(()));
    phase.record(0, Ok(()));
    phase.record(1, Err(Preempted(ballot(9))));
    phase.record(2, Err(Preempted(ballot(7))));
    assert!(!phase.has_succeeded(&TwoOfThree));
    assert_eq!(phase.preempted_by(), Some(ballot(9)));
    assert_eq!(phase.into_granted(), [(0, ())]);
}

#[test]
fn phase_needs_the_proposers_own_vote() {
    let mut phase = Phase::new(0);
    for acceptor in [1, 2, 0] {
        assert!(!phase.has_succeeded(&TwoOfThree));
        phase.record(acceptor, Ok(()));
    }
    assert!(phase.has_succeeded(&TwoOfThree));
}

#[test]
fn ballot_is_promised_once_and_only_above_the_floor() {
    let (mut state, floor) = (AcceptorState::default(), Micros(5));
    assert!(accept(&mut state, proposal(5, "", "a"), floor).is_err());
    let Preempted(seen) = prepare(&mut state, ballot(5), floor).unwrap_err();
    assert_eq!(state, AcceptorState::default());
    let next = next_ballot(HostId([1; 16]), seen, 0);
    assert_eq!(prepare(&mut state, next, floor), Ok(()));
    assert_eq!(prepare(&mut state, next, floor), Err(Preempted(ballot(6))));
}

#[test]
fn step_that_only_commits_is_checked_but_not_stored() {
    let mut state = AcceptorState::default();
    let commit = Proposal { step: 1, ..proposal(1, "a", "") };
    assert_eq!(accept(&mut state, proposal(1, "", "a"), Micros(0)), Ok(()));
    assert_eq!(accept(&mut state, commit.clone(), Micros(0)), Ok(()));
    assert_eq!(state.accepted, proposal(1, "", "a"));
    assert!(accept(&mut state, commit.clone(), Micros(1)).is_err());
    assert_eq!(prepare(&mut state, ballot(2), Micros(0)), Ok(()));
    assert_eq!(accept(&mut state, commit, Micros(0)), Err(Preempted(ballot(2))));
}

#[test]
fn first_and_last_steps_are_stored_without_pending_changes() {
    let mut state = AcceptorState { promised: ballot(1), accepted: proposal(1, "a", "undecided") };
    for next in [proposal(2, "a", ""), Proposal { step: 1, closed: true, ..proposal(2, "", "") }] {
        assert_eq!(accept(&mut state, next.clone(), Micros(0)), Ok(()));
        assert_eq!(state.accepted, next);
    }
}

#[test]
fn unanimous_proposal_stays_pending() {
    let next = NextProposal::recover(ballot(2), vec![proposal(1, "a", "b"); 3]);
    assert_eq!(next.finish(false), proposal(2, "a", "b"));
}

#[test]
fn ballot_in_the_future_raises_counters_but_not_write_times() {
    const FUTURE: u64 = 9_000_000;
    let mut first = NextProposal::<Letters>::recover(ballot(FUTURE), []);
    let version = first.next_version(Micros(70));
    assert_eq!((version.written, version.counter), (Micros(70), FUTURE + 1));
    assert_eq!(first.next_version(Micros(FUTURE - 5)).written, Micros(FUTURE + 1));
    first.use_version(version);
    let version = NextProposal::recover(ballot(FUTURE), [first.finish(false)]).next_version(Micros(60));
    assert_eq!((version.written, version.counter), (Micros(71), FUTURE + 2));
}

#[test]
fn higher_promise_prevents_a_quick_read() {
    let state = |promised, round, closed| AcceptorState {
        promised: ballot(promised),
        accepted: Proposal { closed, ..proposal(round, "", "") },
    };
    assert!(is_quiescent(&[AcceptorState::<Letters>::default(), AcceptorState::default()]));
    assert!(is_quiescent(&[state(1, 1, true), state(1, 1, true)]));
    assert!(!is_quiescent(&[state(1, 1, true), state(2, 1, true)]));
    assert!(!is_quiescent(&[state(1, 1, true), state(2, 2, true)]));
    assert!(!is_quiescent(&[state(1, 1, false), state(1, 1, false)]));
}

#[test]
fn only_a_step_that_does_nothing_but_close_its_ballot_may_be_lost() {
    let step = |step, committed, closed| Proposal { step, closed, ..proposal(1, committed, "") };
    assert!(may_be_lost(&step(1, "", true)));
    assert!(![step(0, "", true), step(1, "", false), step(1, "a", true)].iter().any(may_be_lost));
}

#[test]
fn ballot_is_closed_only_without_changes_and_waiting_statements() {
    let is_closed = |(pending, has_waiting): (&'static str, bool)| {
        NextProposal::recover(ballot(2), [proposal(1, "", pending)]).finish(has_waiting).closed
    };
    assert_eq!([("", false), ("", true), ("a", false)].map(is_closed), [true, false, false]);
}

#[test]
fn register_has_a_version_from_its_first_change() {
    let mut next = NextProposal::<Letters>::recover(ballot(1), []);
    assert!(!next.has_version());
    next.use_version(next.next_version(Micros(0)));
    assert!(next.has_version());
}

#[test]
fn ballot_exceeds_only_a_floor_in_the_future_by_an_hour() {
    const FUTURE: u64 = 9_000_000;
    let round = |seen, now| next_ballot(HostId([2; 16]), seen, now).round;
    let floor = Ballot { round: FUTURE, host: FLOOR_HOST };
    assert_eq!(round(floor, 0), FUTURE + 3_600_000_000);
    assert_eq!([round(floor, FUTURE - 5), round(ballot(FUTURE), 0)], [FUTURE + 1; 2]);
}
