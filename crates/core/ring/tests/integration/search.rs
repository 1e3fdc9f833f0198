//! Breadth-first search through every state of a model, and the sets of nodes that the models use.

use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// A set of up to eight nodes, with one bit for each.
pub type NodeSet = u8;

pub fn set_of(nodes: impl IntoIterator<Item = usize>) -> NodeSet {
    nodes.into_iter().fold(0, |set, node| set | 1 << node)
}

pub fn has(set: NodeSet, node: usize) -> bool {
    set & 1 << node != 0
}

pub fn nodes_of(set: NodeSet) -> impl Iterator<Item = usize> {
    (0..(NodeSet::BITS - set.leading_zeros()) as usize).filter(move |node| has(set, *node))
}

pub fn is_subset(part: NodeSet, whole: NodeSet) -> bool {
    part & !whole == 0
}

/// Returns the subsets of `set`, each after its own subsets.
pub fn subsets(set: NodeSet) -> impl Iterator<Item = NodeSet> {
    (0..=set).filter(move |part| is_subset(*part, set))
}

/// Returns the subsets of `set` that are `is_enough`, and from which no node can be left out.
pub fn minimal_subsets(set: NodeSet, is_enough: impl Fn(NodeSet) -> bool) -> Vec<NodeSet> {
    let is_minimal = |part: NodeSet| nodes_of(part).all(|node| !is_enough(part & !(1 << node)));
    subsets(set).filter(|part| is_enough(*part) && is_minimal(*part)).collect()
}

/// A finite state machine with invariants.
pub trait Model {
    type State: Copy + Eq + Hash;
    type Step: Copy + Debug;

    /// Adds to `next` each step that is possible in `state`, with its result.
    fn steps(&self, state: &Self::State, next: &mut Vec<(Self::Step, Self::State)>);

    /// Returns the invariant that `state` violates, if any.
    fn violation(&self, state: &Self::State) -> Option<&'static str>;
}

/// Checks every state that is reachable from `start`, and returns their number.
///
/// # Errors
///
/// Returns a violated invariant, followed by a shortest sequence of steps that leads there.
pub fn search<M: Model>(model: &M, start: M::State) -> Result<usize, String> {
    #[allow(clippy::disallowed_types, reason = "the hasher is fixed, and the set is never iterated")]
    let mut seen = std::collections::HashSet::<_, BuildHasherDefault<StateHasher>>::default();
    seen.insert(start);
    // Each state, with the position of its predecessor and the step from there.
    let mut states = vec![(start, None::<(usize, M::Step)>)];
    let mut next = Vec::new();

    let mut at = 0;
    while let Some((state, origin)) = states.get(at).copied() {
        if let Some(invariant) = model.violation(&state) {
            let origins = std::iter::successors(origin, |(before, _)| states[*before].1);
            let mut steps: Vec<M::Step> = origins.map(|(_, step)| step).collect();
            steps.reverse();
            return Err(format!("{invariant}: {steps:?}"));
        }
        model.steps(&state, &mut next);
        let unseen = next.drain(..).filter(|(_, state)| seen.insert(*state));
        states.extend(unseen.map(|(step, state)| (state, Some((at, step)))));
        at += 1;
    }
    Ok(states.len())
}

/// A multiplicative hash. The standard one would take most of a search's time.
#[derive(Default)]
struct StateHasher(u64);

impl Hasher for StateHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_usize(usize::from(*byte));
        }
    }

    fn write_usize(&mut self, number: usize) {
        self.0 = (self.0 ^ number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
