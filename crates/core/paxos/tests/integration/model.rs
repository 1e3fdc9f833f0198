//! A model of one register on three nodes, built from the crate's rules alone. A seed or a fuzzer makes its choices.
//!
//! Messages are lost, duplicated and reordered. Proposers compete, crash and read arbitrary clocks. A crash
//! loses the state that was not synced. States and data are repaired separately, and states are purged.
//! Each change is one bit of the data, and the model checks that all changes and reads form one sequence that agrees
//! with real time.

use dunlin_paxos::{
    AcceptorState, ChangeSet, NextProposal, Phase, Preempted, Proposal, Quorum, acceptor, is_quiescent,
    next_ballot,
};
use dunlin_types::paxos::Ballot;
use dunlin_types::{HostId, Micros};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};

const NODES: usize = 3;
const STEPS: usize = 600;

#[derive(Clone, Copy, Default, PartialEq)]
struct Bits(u128);

impl ChangeSet for Bits {
    fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

struct Majority;

impl Quorum<usize> for Majority {
    fn has_quorum(&self, includes: impl Fn(&usize) -> bool) -> bool {
        (0..NODES).filter(includes).count() > NODES / 2
    }
}

/// A violation of the caller's obligations, which the model must detect.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Mistake {
    ForgetsPromise,
    AppliesPending,
    DropsPending,
    DropsCommitted,
    StoresFirstPendingOnly,
    ClosesBeforeCommit,
    SyncsFirstStepOnly,
    RespondsBeforeAccept,
    ReadsWhileBusy,
    IgnoresFloor,
    PurgesChanges,
}

#[derive(Clone, Default)]
pub struct Disk {
    state: AcceptorState<Bits>,
    /// The state that a crash leaves.
    synced: AcceptorState<Bits>,
    data: u128,
    pub floor: Micros,
}

#[derive(Clone)]
enum Request {
    Prepare(Ballot),
    Accept(Proposal<Bits>),
    Read,
}

#[derive(Clone)]
enum Packet {
    Request(Request),
    Vote(Result<Disk, Preempted>),
}

/// A node's request to all acceptors.
struct Round {
    id: usize,
    request: Request,
    phase: Phase<usize, Disk>,
    /// The changes that clients had seen when the round began.
    seen_before: u128,
    /// The result that a client gets if the round succeeds, and the changes that it must include.
    result: Option<(u128, u128)>,
}

#[derive(Default)]
pub struct Model {
    /// Choices that precede the random ones.
    choices: VecDeque<u8>,
    random: DefaultHasher,
    mistake: Option<Mistake>,
    pub disks: [Disk; NODES],
    rounds: [Option<Round>; NODES],
    /// Round id, proposer, acceptor and content of the packets in flight.
    network: Vec<(usize, usize, usize, Packet)>,
    step: usize,
    /// For each change, the data that it was evaluated on and its write time.
    changes: Vec<(u128, Micros)>,
    /// The changes that clients have seen.
    pub seen: u128,
    /// Number of commits that a quorum has accepted without storing them.
    pub unstored_commits: u64,
    /// Number of crashes that have lost a state.
    pub lost_states: u64,
}

type Verdict = Result<(), &'static str>;

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        if let Some(choice) = self.choices.pop_front() {
            return usize::from(choice) % bound;
        }
        self.random.write_u8(0);
        usize::try_from(self.random.finish() % bound as u64).unwrap_or(0)
    }

    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn step(&mut self) -> Verdict {
        self.step += 1;
        let (node, other) = (self.below(NODES), self.below(NODES));
        match self.below(100) {
            // A new round replaces the current one, as after a crash or a timeout.
            0..=1 => self.prepare(node),
            2 => self.send(node, Request::Read, None),
            3..=4 => {
                // The rule by which the records of two states merge.
                let theirs = self.disks[other].state.clone();
                let state = &mut self.disks[node].state;
                state.promised = state.promised.max(theirs.promised);
                if theirs.accepted.rank() > state.accepted.rank() {
                    state.accepted = theirs.accepted;
                }
            }
            5 => self.disks[node].data |= self.disks[other].data,
            6..=15 => self.purge(node),
            16..=40 if self.network.is_empty() => self.prepare(node),
            41..=42 => {
                let disk = &mut self.disks[node];
                self.lost_states += u64::from(disk.state != disk.synced);
                disk.state = disk.synced.clone();
            }
            _ if self.network.is_empty() => {}
            _ => return self.deliver(),
        }
        Ok(())
    }

    fn prepare(&mut self, node: usize) {
        let clock = self.below(self.step) as u64;
        let Disk { state, floor, .. } = &self.disks[node];
        let ballot = next_ballot(HostId::from_words(1, node as u64), state.promised, clock.max(floor.0));
        self.send(node, Request::Prepare(ballot), None);
    }

    fn send(&mut self, node: usize, request: Request, result: Option<(u128, u128)>) {
        let id = self.step;
        self.network.extend((0..NODES).map(|to| (id, node, to, Packet::Request(request.clone()))));
        self.rounds[node] =
            Some(Round { id, request, phase: Phase::new(node), seen_before: self.seen, result });
    }

    /// Purges a state without changes that all acceptors have.
    fn purge(&mut self, node: usize) {
        let state = self.disks[node].state.clone();
        let is_repaired = self.disks.iter().all(|disk| disk.state == state);
        if is_repaired && (!state.has_changes() || self.makes(Mistake::PurgesChanges)) {
            let floor = if self.makes(Mistake::IgnoresFloor) { Micros(0) } else { state.latest_time() };
            for disk in &mut self.disks[..=node] {
                (disk.state, disk.floor) = (AcceptorState::default(), disk.floor.max(floor));
            }
            // A repair counts only when both sides have synced.
            for disk in &mut self.disks {
                disk.synced = disk.state.clone();
            }
        }
    }

    fn deliver(&mut self) -> Verdict {
        let index = self.below(self.network.len());
        let (id, proposer, at, packet) = match self.below(10) {
            0 => self.network[index].clone(),
            _ => self.network.swap_remove(index),
        };
        match packet {
            _ if self.below(10) == 0 => {}
            Packet::Request(request) => {
                let vote = self.vote(at, request);
                self.network.push((id, proposer, at, Packet::Vote(vote)));
            }
            Packet::Vote(vote) => {
                let Some(round) = self.rounds[proposer].as_mut().filter(|r| r.id == id) else {
                    return Ok(());
                };
                round.phase.record(at, vote);
                if let Some(round) = self.rounds[proposer].take_if(|r| r.phase.has_succeeded(&Majority)) {
                    return self.advance(proposer, round);
                }
            }
        }
        Ok(())
    }

    fn vote(&mut self, at: usize, request: Request) -> Result<Disk, Preempted> {
        let disk = &mut self.disks[at];
        match request {
            Request::Prepare(ballot) => {
                acceptor::prepare(&mut disk.state, ballot, disk.floor)?;
                disk.synced = disk.state.clone();
            }
            Request::Accept(mut proposal) => {
                match self.mistake {
                    Some(Mistake::ForgetsPromise) => disk.state.promised = disk.state.accepted.ballot,
                    Some(Mistake::AppliesPending) => disk.data |= proposal.pending.0,
                    Some(Mistake::StoresFirstPendingOnly) if proposal.step > 0 => proposal.pending.0 = 0,
                    _ => {}
                }
                disk.data |= proposal.committed.0;
                let is_synced = match self.mistake {
                    Some(Mistake::SyncsFirstStepOnly) => proposal.step == 0,
                    _ => acceptor::is_stored(&proposal) && !acceptor::may_be_lost(&proposal),
                };
                acceptor::accept(&mut disk.state, proposal, disk.floor)?;
                if is_synced {
                    disk.synced = disk.state.clone();
                }
            }
            Request::Read => {}
        }
        Ok(disk.clone())
    }

    /// The proposer's loop: `round` has succeeded.
    fn advance(&mut self, node: usize, round: Round) -> Verdict {
        round.result.map_or(Ok(()), |(data, required)| self.respond(data, required))?;
        let votes: Vec<Disk> = round.phase.into_granted().into_iter().map(|(_, vote)| vote).collect();
        let mut data = votes.iter().fold(0, |data, vote| data | vote.data);
        let next = match round.request {
            Request::Prepare(ballot) => {
                let mut next =
                    NextProposal::recover(ballot, votes.into_iter().map(|vote| vote.state.accepted));
                match self.mistake {
                    Some(Mistake::DropsPending) => next.pending_mut().0 = 0,
                    Some(Mistake::DropsCommitted) => next.committed_mut().0 = 0,
                    _ => {}
                }
                Some(next)
            }
            Request::Accept(proposal) => {
                self.unstored_commits += u64::from(proposal.has_changes() && !acceptor::is_stored(&proposal));
                NextProposal::after(proposal)
            }
            Request::Read => {
                let is_idle = is_quiescent(votes.iter().map(|vote| &vote.state));
                if (is_idle || self.makes(Mistake::ReadsWhileBusy)) && votes.iter().all(|v| v.data == data) {
                    self.respond(data, round.seen_before)?;
                }
                None
            }
        };
        let Some(mut next) = next else { return Ok(()) };
        data |= next.committed().0 | next.pending().0;
        while self.changes.len() < 128 && self.below(3) == 0 {
            let (bit, clock) = (1 << self.changes.len(), Micros(self.below(self.step) as u64));
            let version = next.next_version(clock);
            next.use_version(version);
            self.changes.push((data, version.written));
            next.pending_mut().0 |= bit;
            data |= bit;
        }
        if self.makes(Mistake::RespondsBeforeAccept) {
            self.respond(data, round.seen_before)?;
        }
        let proposal = next.finish(self.below(4) == 0);
        if self.makes(Mistake::ClosesBeforeCommit) && !acceptor::is_stored(&proposal) {
            let closing = NextProposal::after(proposal.clone()).map(|next| next.finish(false));
            self.send(node, Request::Accept(closing.unwrap_or_default()), None);
            self.step += 1;
        }
        self.send(node, Request::Accept(proposal), Some((data, round.seen_before)));
        Ok(())
    }

    /// Checks the data that a client sees.
    fn respond(&mut self, data: u128, required: u128) -> Verdict {
        if data & required != required {
            return Err("a result is stale");
        }
        self.seen |= data;
        self.check_sequence(data)?;
        self.check_sequence(self.seen)
    }

    /// Checks that each change in `data` was evaluated on exactly the earlier ones.
    fn check_sequence(&self, data: u128) -> Verdict {
        let (mut earlier, mut time) = (0, Micros(0));
        for (index, (basis, written)) in self.changes.iter().enumerate().filter(|(i, _)| data >> i & 1 == 1) {
            if *basis != earlier {
                return Err("the history forks");
            } else if *written <= time {
                return Err("a write time does not rise");
            }
            (earlier, time) = (earlier | 1 << index, *written);
        }
        Ok(())
    }
}

/// Takes a fixed number of random steps. Fails with the first guarantee that is broken.
pub fn run(seed: u64, mistake: Option<Mistake>) -> Result<Model, &'static str> {
    let mut model = Model { mistake, ..Model::default() };
    model.random.write_u64(seed);
    (0..STEPS).try_for_each(|_| model.step()).map(|()| model)
}

/// Like [`run`], with one byte for each choice, until those are used up.
pub fn follow(choices: &[u8]) -> Result<Model, &'static str> {
    let mut model = Model { choices: choices.iter().copied().collect(), ..Model::default() };
    while !model.choices.is_empty() {
        model.step()?;
    }
    Ok(model)
}
