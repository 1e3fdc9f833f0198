//! The steps of the nodes for one write to one vnode, and the invariants.
//!
//! A node that lags can still do all that it could do after catching up. It therefore adopts a later epoch only as
//! part of a step or a response that needs it. Likewise, further copies of the write cannot violate an invariant, so
//! streaming that no decision relies on is left out.

use super::history::{Epoch, Reports};
use super::view::{Missed, VnodeView};
use super::{NODES_MAX, Scenario};
use crate::search::{Model, NodeSet, has, is_subset, nodes_of, set_of};
use dunlin_ring::{Decision, Fence};
use dunlin_types::consistency::majority;

pub(super) const STALE_READ: &str = "a read misses an acknowledged write";
pub(super) const LOST_WRITE: &str = "no owner has an acknowledged write, or will be handed it";

/// Consistency level of the write. The quorums are read at the same level, `All` at ONE, and `One` not at all.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Level {
    One,
    Quorum,
    /// A majority of the owners among these nodes, which are one data centre.
    LocalQuorum(NodeSet),
    All,
}

/// A planted fault, which the model must detect.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    /// A new owner pulls from one old owner.
    OneSource,
    /// Reads switch once any node has streamed.
    SwitchOnMinority,
    /// A change finishes before any node knows of its switch.
    EarlyFinish,
    /// A replica serves every read from a layout that it knows and has not stopped reading from.
    LenientReadFence,
    /// A replica cleans up although it has accepted a write under a layout that it does not know.
    CleansUpBehind,
    /// A former owner deletes the data that it has not handed over.
    FormerOwnerForgotten,
    /// A new owner serves a range that it has not pulled.
    MissedGainServed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Write {
    #[default]
    Unsent,
    /// Sent by a coordinator that knows `epoch`.
    Sent { epoch: u8, stored_by: NodeSet },
    /// Readers that know the epoch `since` must see it.
    Acknowledged { since: u8 },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct State {
    /// Position in the tree of the last epoch that was decided.
    last: usize,
    /// The epoch that each node has saved.
    epochs: [u8; NODES_MAX],
    /// For each node, a later epoch under whose layout it has accepted the write, or zero.
    awaited: [u8; NODES_MAX],
    /// The nodes that have streamed for the change in progress.
    streamed: NodeSet,
    /// For each node, the epoch of the missed gains that it has made up for.
    resynchronised: [u8; NODES_MAX],
    /// The same for its missed handovers.
    handed_over: [u8; NODES_MAX],
    write: Write,
    /// The nodes that have the write.
    holders: NodeSet,
}

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the fields are printed in counterexamples")]
pub(super) enum Step {
    Decide(Decision),
    Store { node: usize, sent_in: u8 },
    Pull { node: usize, sources: NodeSet },
    Push { node: usize, to: usize },
    Resynchronise { node: usize },
    HandOver { node: usize, to: usize },
    Delete { node: usize, epoch: u8 },
}

type Steps = Vec<(Step, State)>;

/// The model of one vnode.
pub(super) struct Replicas<'a> {
    pub scenario: &'a Scenario,
    pub tree: &'a [Epoch],
    /// The view of each epoch in `tree`.
    pub views: &'a [VnodeView],
    pub level: Level,
    pub fault: Option<Fault>,
}

impl State {
    fn learn(&mut self, node: usize, epoch: u8) {
        self.epochs[node] = self.epochs[node].max(epoch);
        if self.epochs[node] >= self.awaited[node] {
            self.awaited[node] = 0;
        }
    }

    fn copy(&mut self, from: NodeSet, to: usize) {
        self.holders |= NodeSet::from(self.holders & from != 0) << to;
    }
}

impl Replicas<'_> {
    fn last_epoch(&self, state: &State) -> u8 {
        self.tree[state.last].path.len() as u8 - 1
    }

    fn view(&self, state: &State, epoch: u8) -> &VnodeView {
        &self.views[self.tree[state.last].path[usize::from(epoch)]]
    }

    /// Returns the first epoch that `node` has saved or can adopt in which `holds` is true.
    fn first_epoch(&self, state: &State, node: usize, holds: impl Fn(&VnodeView) -> bool) -> Option<u8> {
        (state.epochs[node]..=self.last_epoch(state)).find(|epoch| holds(self.view(state, *epoch)))
    }

    /// Returns the state in which `node` is ready to accept a write under the fence `sender`, if there is one.
    fn admit_write(&self, mut state: State, node: usize, sender: Fence) -> Option<State> {
        // A write at ONE may be lost with a node that is removed.
        if self.level == Level::One && has(self.scenario.given_up(), node) {
            return None;
        }
        let epoch = self.first_epoch(&state, node, |view| view.fence.check_write(sender).is_ok())?;
        if self.fault != Some(Fault::CleansUpBehind) {
            state.awaited[node] =
                self.first_epoch(&state, node, |view| view.fence.newest == sender.newest)?;
        }
        state.learn(node, epoch);
        Some(state)
    }

    fn admits_read(&self, replica: Fence, sender: Fence) -> bool {
        match self.fault {
            Some(Fault::LenientReadFence) => (replica.read..=replica.newest.version).contains(&sender.read),
            _ => replica.check_read(sender).is_ok(),
        }
    }

    /// Returns whether `node` is not kept from serving the vnode by a missed gain.
    fn serves(&self, state: &State, node: usize, view: &VnodeView) -> bool {
        !has(view.gains.nodes, node)
            || state.resynchronised[node] >= view.gains.epochs[node]
            || self.fault == Some(Fault::MissedGainServed)
    }

    /// Returns whether `nodes` meet the level in every layout of a coordinator.
    fn meets_level(&self, view: &VnodeView, nodes: NodeSet) -> bool {
        let is_majority = |owners: NodeSet| {
            (owners & nodes).count_ones() as usize >= majority(owners.count_ones() as usize)
        };
        view.owners.iter().all(|owners| match self.level {
            Level::One => owners & nodes != 0,
            Level::Quorum => is_majority(*owners),
            Level::LocalQuorum(center) => is_majority(owners & center),
            Level::All => is_subset(*owners, nodes),
        })
    }

    fn decide(&self, state: &State, next: &mut Steps) {
        let epoch = self.last_epoch(state);
        let view = self.view(state, epoch);
        let done = |reported: [u8; NODES_MAX], missed: &Missed| {
            set_of((0..NODES_MAX).filter(|node| reported[*node] >= missed.epochs[*node]))
        };
        let mut reports = Reports {
            know_epoch: self.scenario.all(),
            streamed: state.streamed,
            gains_marked: done(state.resynchronised, &view.gains),
            handed_over: done(state.handed_over, &view.handovers),
        };
        let is_overstated = self.fault == Some(Fault::SwitchOnMinority) && state.streamed != 0;
        if is_overstated {
            reports.streamed = self.scenario.all();
        }

        for branch in self.tree[state.last].branches.iter().filter(|branch| branch.needs.are_among(reports)) {
            let mut after = State { last: branch.next, ..*state };
            if branch.decision != Decision::CatchUp {
                if state.streamed != branch.needs.streamed && !is_overstated {
                    continue;
                }
                after.streamed = 0;
            }
            if self.fault != Some(Fault::EarlyFinish) {
                for node in nodes_of(branch.needs.know_epoch) {
                    after.learn(node, epoch);
                }
            }
            next.push((Step::Decide(branch.decision), after));
        }
    }

    /// Delivers the write to one more replica.
    fn store(&self, state: &State, next: &mut Steps) {
        let (epochs, stored_by) = match state.write {
            Write::Unsent => (0..=self.last_epoch(state), 0),
            Write::Sent { epoch, stored_by } => (epoch..=epoch, stored_by),
            Write::Acknowledged { .. } => return,
        };
        for epoch in epochs {
            let sender = self.view(state, epoch);
            for node in nodes_of((sender.owners[0] | sender.newest_owners()) & !stored_by) {
                let Some(mut after) = self.admit_write(*state, node, sender.fence) else { continue };
                let stored_by = stored_by | 1 << node;
                after.holders |= 1 << node;
                after.write = if self.meets_level(sender, stored_by) {
                    // A former owner that lags, and so does its reader, can miss a write at ALL.
                    Write::Acknowledged { since: if self.level == Level::All { epoch } else { 0 } }
                } else {
                    Write::Sent { epoch, stored_by }
                };
                next.push((Step::Store { node, sent_in: epoch }, after));
            }
        }
    }

    /// Returns whether enough replicas can still store the write for it to be acknowledged.
    fn can_succeed(&self, state: &State) -> bool {
        let Write::Sent { epoch, stored_by } = state.write else { return true };
        let sender = self.view(state, epoch);
        let waiting = nodes_of((sender.owners[0] | sender.newest_owners()) & !stored_by);
        let able = waiting.filter(|node| self.admit_write(*state, *node, sender.fence).is_some());
        self.meets_level(sender, stored_by | set_of(able))
    }

    /// Has `node` stream for the change in progress.
    fn stream(&self, state: &State, node: usize, next: &mut Steps) {
        let view = self.view(state, self.last_epoch(state));
        if !view.is_streaming || has(state.streamed, node) {
            return;
        }
        let knows_layout = |other: &VnodeView| other.fence.newest == view.fence.newest;
        let learn_layout = |state: &mut State, node| {
            state.learn(node, self.first_epoch(state, node, knows_layout).unwrap());
        };
        let mut streamed = State { streamed: state.streamed | 1 << node, ..*state };
        learn_layout(&mut streamed, node);

        if has(view.owners[0] & !view.owners[1], node) {
            let pushes = self.push(streamed, node, view);
            return next.extend(pushes.map(|(to, after)| (Step::Push { node, to }, after)));
        }
        for mut sources in view.sources[node].iter().copied() {
            if self.fault == Some(Fault::OneSource) {
                sources = set_of(nodes_of(sources).take(1));
            }
            if nodes_of(sources).all(|source| self.serves(state, source, view)) {
                let mut after = streamed;
                for source in nodes_of(sources) {
                    learn_layout(&mut after, source);
                }
                after.copy(sources, node);
                next.push((Step::Pull { node, sources }, after));
            }
        }
    }

    /// Returns each new owner that accepts the data of `node`, with the resulting state.
    fn push(&self, state: State, node: usize, view: &VnodeView) -> impl Iterator<Item = (usize, State)> {
        nodes_of(view.newest_owners()).filter_map(move |to| {
            // A node without data sends none.
            let mut after =
                if has(state.holders, node) { self.admit_write(state, to, view.fence)? } else { state };
            // Unlike a write, a push waits for the receiver to know the layout.
            after.learn(to, after.awaited[to]);
            after.copy(1 << node, to);
            Some((to, after))
        })
    }

    /// Has `node` make up for the transfers that it has missed according to `epoch`.
    fn catch_up(&self, state: &State, node: usize, epoch: u8, next: &mut Steps) {
        let view = self.view(state, epoch);
        let mut state = *state;
        state.learn(node, epoch);

        if state.resynchronised[node] < view.gains.epochs[node] {
            let peers = if has(view.gains.nodes, node) { view.read_owners & !(1 << node) } else { 0 };
            let admits = |peer: &VnodeView| self.admits_read(peer.fence, view.fence);
            let asked = nodes_of(peers).try_fold(state, |mut state, peer| {
                state.learn(peer, self.first_epoch(&state, peer, admits)?);
                Some(state)
            });
            if let Some(mut after) = asked {
                after.copy(peers, node);
                after.resynchronised[node] = view.gains.epochs[node];
                next.push((Step::Resynchronise { node }, after));
            }
        }

        if state.handed_over[node] < view.handovers.epochs[node] && !view.in_transition() {
            state.handed_over[node] = view.handovers.epochs[node];
            if has(view.handovers.nodes & !view.read_owners, node) {
                next.extend(
                    self.push(state, node, view).map(|(to, after)| (Step::HandOver { node, to }, after)),
                );
            } else {
                next.push((Step::HandOver { node, to: node }, state));
            }
        }
    }

    fn delete(&self, state: &State, node: usize, next: &mut Steps) {
        let may_delete = |view: &VnodeView| {
            let must_keep =
                has(view.handovers.nodes, node) && self.fault != Some(Fault::FormerOwnerForgotten);
            !view.in_transition() && !has(view.read_owners, node) && !must_keep
        };
        // A node that has seen a later layout in a request fetches that first.
        let mut after = State { holders: state.holders & !(1 << node), ..*state };
        after.learn(node, state.awaited[node]);
        if has(state.holders, node)
            && let Some(epoch) = self.first_epoch(&after, node, may_delete)
        {
            after.learn(node, epoch);
            next.push((Step::Delete { node, epoch }, after));
        }
    }

    /// Returns whether a read can succeed without the write, if its coordinator has the view `reader`.
    fn can_miss_write(&self, state: &State, reader: &VnodeView) -> bool {
        let responds_without = |node: usize, view: &VnodeView| {
            // A new owner that is not read from yet may respond as if it were empty.
            let is_witness = view.is_streaming && !has(view.read_owners, node);
            (is_witness || (!has(state.holders, node) && self.serves(state, node, view)))
                && self.admits_read(view.fence, reader.fence)
        };
        let is_blind =
            |node: &usize| self.first_epoch(state, *node, |view| responds_without(*node, view)).is_some();
        let blind = |owners: NodeSet| set_of(nodes_of(owners).filter(is_blind));
        match self.level {
            Level::One => false,
            Level::All => blind(reader.read_owners) != 0,
            _ => self.meets_level(reader, blind(reader.owners[0] | reader.newest_owners())),
        }
    }
}

impl Model for Replicas<'_> {
    type State = State;
    type Step = Step;

    fn steps(&self, state: &State, next: &mut Steps) {
        if !self.can_succeed(state) {
            return;
        }
        self.decide(state, next);
        self.store(state, next);
        for node in 0..self.scenario.nodes.len() {
            self.stream(state, node, next);
            self.delete(state, node, next);
            for epoch in state.epochs[node]..=self.last_epoch(state) {
                self.catch_up(state, node, epoch, next);
            }
        }
    }

    fn violation(&self, state: &State) -> Option<&'static str> {
        let Write::Acknowledged { since } = state.write else { return None };
        let last = self.last_epoch(state);
        let view = self.view(state, last);
        if state.holders & (view.read_owners | view.handovers.nodes) == 0 {
            return Some(LOST_WRITE);
        }
        (since..=last).any(|epoch| self.can_miss_write(state, self.view(state, epoch))).then_some(STALE_READ)
    }
}
