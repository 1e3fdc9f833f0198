//! Model checker for the agreement on schemas and decisions while the voters change.
//!
//! Each epoch is a Paxos instance in one register, whose value is a schema and perhaps the next chain. Node 0 leaves
//! and node 3 joins, so an old and a new majority need not share a node. Two nodes propose schemas and decisions.
//!
//! An attempt is one step: a quorum promises, and then any nodes accept. That loses no behaviour, because each acceptor
//! votes in the order of the ballots, so every execution can be sorted by ballot. An acceptor checks its epoch before
//! it votes, and may adopt a later one in between. The model therefore lets it vote in any earlier epoch.

use crate::ring::{bootstrap, facts, grow, member};
use crate::search::{Model, NodeSet, has, is_subset, minimal_subsets, nodes_of, search, set_of, subsets};
use dunlin_paxos::Ballot;
use dunlin_paxos::acceptor::Promise;
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::HostId;

const NODES: usize = 4;
const ALL: NodeSet = (1 << NODES) - 1;
const ATTEMPTS_MAX: usize = 4;

const FORKED_SCHEMA: &str = "the committed schemas are not one sequence";
const WRONG_CHAIN: &str = "an epoch does not have exactly one successor";

/// A planted fault, which the model must detect.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// An acceptor reports a proposal that it accepted in an earlier epoch.
    EarlierEpochReported,
    /// A proposer treats a recovered chain like any other value.
    RecoveredChainReplaced,
    /// Ballots are ordered without regard to their epochs.
    BallotWithoutEpoch,
    /// A proposer does not wait for the schema of its chain.
    SchemaNotAwaited,
    /// A node that learns of a decision stores its ballot as that of the committed schema.
    DecisionBallotStored,
}

/// The states of the ring during one change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Ring {
    #[default]
    Staged,
    Begun,
    Switched,
    Finished,
    Aborted,
}

impl Ring {
    fn successors(self) -> &'static [Ring] {
        match self {
            Ring::Staged => &[Ring::Begun],
            Ring::Begun => &[Ring::Switched, Ring::Aborted],
            Ring::Switched => &[Ring::Finished],
            Ring::Finished | Ring::Aborted => &[],
        }
    }
}

/// A sequence of schema changes, with one bit for the attempt that made each. A later version is a higher number.
type Schema = u8;

fn is_prefix(earlier: Schema, later: Schema) -> bool {
    later & ((earlier + 1).next_power_of_two() - 1) == earlier
}

/// The parts of a layout chain that the model needs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Chain {
    ring: Ring,
    schema: Schema,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Value {
    schema: Schema,
    next: Option<Ring>,
}

/// An attempt that has sent its accept requests. Its number is the lower half of its ballot's round.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Attempt {
    /// The chain of its proposer.
    chain: Chain,
    value: Value,
    is_decided: bool,
}

/// An acceptor's state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Acceptor {
    /// Upper half of the promised round. The lower half rejects nothing, since each attempt has a higher number.
    promised: u8,
    /// Number of the accepted attempt; zero if there is none, or a later one is committed.
    accepted: u8,
    /// Number of the attempt under which the schema was committed; zero for the empty schema.
    committed: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    attempts: [Attempt; ATTEMPTS_MAX + 1],
    last: u8,
    acceptors: [Acceptor; NODES],
    /// The chains that the two proposers have saved.
    chains: [Chain; 2],
}

impl State {
    fn attempt(&self, number: u8) -> &Attempt {
        &self.attempts[usize::from(number)]
    }

    fn committed_schema(&self, node: usize) -> Schema {
        self.attempt(self.acceptors[node].committed).value.schema
    }
}

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the fields are printed in counterexamples")]
enum Step {
    Attempt { node: usize, ring: Ring, promised: NodeSet, value: Value, accepted: NodeSet },
    Learn { node: usize, attempt: u8 },
}

/// The epoch and the least quorums of a [`Ring`], taken from a real chain.
struct Voters {
    epoch: u64,
    quorums: Vec<NodeSet>,
}

struct Register {
    /// Indexed by [`Ring`].
    voters: [Voters; 5],
    proposers: [usize; 2],
    /// Number of attempts in an execution.
    attempts: u8,
    fault: Option<Fault>,
}

fn host(node: usize) -> HostId {
    member(node as u64 + 1).host
}

impl Register {
    fn new(proposers: [usize; 2], attempts: u8, fault: Option<Fault>) -> Register {
        let mut staged = LayoutChain::bootstrap(grow(&bootstrap(4), [2, 3]));
        staged.stage(host(0), host(0), StagedChange::Leave).unwrap();
        staged.stage(host(3), host(3), StagedChange::Join(member(4))).unwrap();
        let live = (0..NODES).map(host).collect();
        let after = |chain: &LayoutChain| chain.next_decision(&facts(chain, &live, &[])).unwrap().1;
        let begun = after(&staged);
        let switched = after(&begun);
        let finished = after(&switched);
        let mut cancelled = begun.clone();
        cancelled.abort(host(3)).unwrap();

        let voters = [staged, begun, switched, finished, after(&cancelled)].map(|chain| {
            let is_quorum =
                |set| chain.is_quorum(|voter| nodes_of(set).any(|node| host(node) == voter), |_| false);
            Voters { epoch: chain.epoch(), quorums: minimal_subsets(ALL, is_quorum) }
        });
        assert_eq!(voters[Ring::Finished as usize].quorums, [0b0110, 0b1010, 0b1100]);
        Register { voters, proposers, attempts, fault }
    }

    fn epoch(&self, chain: Chain) -> u64 {
        self.voters[chain.ring as usize].epoch
    }

    fn ballot(&self, state: &State, number: u8) -> Ballot {
        let is_plain = number == 0 || self.fault == Some(Fault::BallotWithoutEpoch);
        let epoch = if is_plain { 0 } else { self.epoch(state.attempt(number).chain) };
        Ballot { round: epoch << 32 | u64::from(number), host: HostId::NONE }
    }

    fn promise(&self, state: &State, node: usize) -> Promise {
        let Acceptor { promised, committed, .. } = state.acceptors[node];
        Promise(
            Ballot { round: u64::from(promised) << 32, host: HostId::NONE }
                .max(self.ballot(state, committed)),
        )
    }

    /// Returns what `node` reports with a promise to a proposer that has `chain`.
    fn report(&self, state: &State, node: usize, chain: Chain) -> (Ballot, Value) {
        let Acceptor { accepted, committed, .. } = state.acceptors[node];
        let is_reported = self.epoch(state.attempt(accepted).chain) == self.epoch(chain)
            || self.fault == Some(Fault::EarlierEpochReported);
        if is_reported && self.ballot(state, accepted) > self.ballot(state, committed) {
            (self.ballot(state, accepted), state.attempt(accepted).value)
        } else {
            (self.ballot(state, committed), Value { schema: state.committed_schema(node), next: None })
        }
    }

    /// Has `node` save `chain`, unless it has a later one. Only those of the proposers matter.
    fn adopt(&self, state: &mut State, node: usize, chain: Chain) {
        if let Some(at) = self.proposers.iter().position(|proposer| *proposer == node)
            && self.epoch(chain) > self.epoch(state.chains[at])
        {
            state.chains[at] = chain;
        }
    }

    /// Has `node` learn the outcome of a decided attempt, from its proposer or from any peer.
    fn learn(&self, mut state: State, node: usize, number: u8) -> State {
        let Attempt { chain, value, .. } = *state.attempt(number);
        self.adopt(&mut state, node, value.next.map_or(chain, |ring| Chain { ring, schema: value.schema }));
        let is_stored = value.next.is_none() || self.fault == Some(Fault::DecisionBallotStored);
        if is_stored && self.ballot(&state, number) > self.ballot(&state, state.acceptors[node].committed) {
            state.acceptors[node].committed = number;
            if self.ballot(&state, state.acceptors[node].accepted) <= self.ballot(&state, number) {
                state.acceptors[node].accepted = 0;
            }
        }
        state
    }

    /// Returns the values that the last attempt, of `node`, may propose after it has recovered `found`.
    fn values(&self, state: &State, node: usize, found: Value) -> Vec<Value> {
        if found.next.is_some() && self.fault != Some(Fault::RecoveredChainReplaced) {
            return vec![found];
        }
        let mut values = vec![Value { schema: found.schema | 1 << state.last, next: None }];
        if found.schema == state.committed_schema(node) {
            let successors = state.attempt(state.last).chain.ring.successors();
            values.extend(successors.iter().map(|ring| Value { next: Some(*ring), ..found }));
        } else {
            values.push(Value { next: None, ..found });
        }
        values
    }

    /// Adds the outcomes of an attempt by `node`, which has `chain`, and to which the nodes in `promised` respond.
    fn attempt(
        &self,
        mut state: State,
        node: usize,
        chain: Chain,
        promised: NodeSet,
        next: &mut Vec<(Step, State)>,
    ) {
        state.last += 1;
        let number = state.last;
        state.attempts[usize::from(number)].chain = chain;
        let ballot = self.ballot(&state, number);
        if nodes_of(promised).any(|voter| self.promise(&state, voter).check_prepare(ballot).is_err()) {
            return;
        }
        let reports = nodes_of(promised).map(|voter| self.report(&state, voter, chain));
        let (_, found) = reports.max_by_key(|(ballot, _)| *ballot).unwrap();
        let vote = |state: &mut State, voter: usize| {
            self.adopt(state, voter, chain);
            state.acceptors[voter].promised = (ballot.round >> 32) as u8;
        };
        for voter in nodes_of(promised) {
            vote(&mut state, voter);
        }

        let quorums = &self.voters[chain.ring as usize].quorums;
        let asked = quorums.iter().fold(1 << node, |asked, quorum| asked | quorum);
        let is_decisive =
            |accepted| has(accepted, node) && quorums.iter().any(|quorum| is_subset(*quorum, accepted));
        for value in self.values(&state, node, found) {
            let accepts = |voter: &usize| {
                self.promise(&state, *voter).check_accept(ballot).is_ok()
                    && (value.next.is_none() || state.committed_schema(*voter) >= value.schema)
            };
            let willing = set_of(nodes_of(asked).filter(accepts));
            // Of the last attempt, it only matters whether it can be decided.
            let is_last = number == self.attempts;
            for accepted in subsets(willing).skip(1).filter(|accepted| !is_last || *accepted == willing) {
                let mut after = state;
                after.attempts[usize::from(number)] =
                    Attempt { chain, value, is_decided: is_decisive(accepted) };
                for voter in nodes_of(accepted) {
                    vote(&mut after, voter);
                    after.acceptors[voter].accepted = number;
                }
                if is_last {
                    after = State { attempts: after.attempts, last: number, ..State::default() };
                }
                next.push((Step::Attempt { node, ring: chain.ring, promised, value, accepted }, after));
            }
        }
    }
}

impl Model for Register {
    type State = State;
    type Step = Step;

    fn steps(&self, state: &State, next: &mut Vec<(Step, State)>) {
        if state.last == self.attempts {
            return;
        }
        for attempt in (1..=state.last).filter(|number| state.attempt(*number).is_decided) {
            next.extend(
                (0..NODES).map(|node| (Step::Learn { node, attempt }, self.learn(*state, node, attempt))),
            );
        }
        for (node, chain) in self.proposers.into_iter().zip(state.chains) {
            if state.committed_schema(node) >= chain.schema || self.fault == Some(Fault::SchemaNotAwaited) {
                for quorum in &self.voters[chain.ring as usize].quorums {
                    self.attempt(*state, node, chain, quorum | 1 << node, next);
                }
            }
        }
    }

    fn violation(&self, state: &State) -> Option<&'static str> {
        let last = state.attempt(state.last);
        if !last.is_decided {
            return None;
        }
        if last.value.next.is_some_and(|ring| !last.chain.ring.successors().contains(&ring)) {
            return Some(WRONG_CHAIN);
        }
        (1..state.last).filter(|number| state.attempt(*number).is_decided).find_map(|number| {
            let other = state.attempt(number);
            let is_other_first = self.epoch(other.chain) <= self.epoch(last.chain);
            let (earlier, later) = if is_other_first { (other, last) } else { (last, other) };
            if !is_prefix(earlier.value.schema, later.value.schema) {
                return Some(FORKED_SCHEMA);
            }
            let is_closed =
                self.epoch(earlier.chain) == self.epoch(later.chain) && earlier.value.next.is_some();
            (is_closed && earlier.value != later.value).then_some(WRONG_CHAIN)
        })
    }
}

fn explore(ring: Ring, proposers: [usize; 2], attempts: u8, fault: Option<Fault>) -> Result<usize, String> {
    let start = State { chains: [Chain { ring, schema: 0 }; 2], ..State::default() };
    search(&Register::new(proposers, attempts, fault), start)
}

fn check(ring: Ring, proposers: [usize; 2], attempts: u8) {
    let states = explore(ring, proposers, attempts, None).unwrap_or_else(|violation| panic!("{violation}"));
    println!("from {ring:?}, proposers {proposers:?}: {states} states");
}

#[test]
fn voters_agree_from_before_the_begin() {
    check(Ring::Staged, [0, 1], 3);
}

#[test]
fn voters_agree_on_a_switch_or_an_abort() {
    check(Ring::Begun, [0, 3], 3);
}

#[test]
fn old_and_new_voters_agree_across_the_finish() {
    check(Ring::Switched, [0, 3], 4);
}

#[test]
fn planted_faults_are_detected() {
    for (fault, attempts) in [
        (Fault::EarlierEpochReported, 2),
        (Fault::RecoveredChainReplaced, 2),
        (Fault::BallotWithoutEpoch, 4),
        (Fault::SchemaNotAwaited, 3),
        (Fault::DecisionBallotStored, 2),
    ] {
        let found = explore(Ring::Switched, [0, 3], attempts, Some(fault));
        println!("{fault:?}: {found:?}");
        assert!(found.is_err(), "{fault:?}");
    }
}
