//! Model checker for the layout chain: verifies its guarantees for every order of events in a small cluster.
//!
//! Runs a breadth-first search over the states of a few nodes. In each state any node may propose (assuming
//! the others are down, which covers every partition), acknowledge, sync, advance, abort a staged change,
//! stage it again, or receive the full chain of any other node. Messages may therefore be lost, delayed and
//! duplicated. In each state, every QUORUM write must be seen by every QUORUM read, using the same layouts,
//! placements and fences as a real node.

mod scenarios;

use crate::ring::{fence, keyspace};
use dunlin_ring::{Fence, Layout, LayoutChain, LayoutDigest, Placement, StagedChange};
use dunlin_types::HostId;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One model state: the chains of all nodes, plus global history that no node sees.
#[derive(Clone)]
struct ModelState {
    chains: Vec<Arc<HashedChain>>,
    proposals: usize,
    aborts: usize,
    removals: RemovalRequests,
    /// Layouts that each node has ever acknowledged, and (below) has actually synced.
    acked: BTreeSet<(usize, LayoutDigest)>,
    synced: BTreeSet<(usize, LayoutDigest)>,
    /// Layouts that each node has ever sync-acked.
    sync_acked: BTreeSet<(usize, LayoutDigest)>,
    /// Layouts that some node saw complete, by version.
    completed: BTreeMap<u64, Arc<Layout>>,
}

/// Sets of nodes that requested the removal of the dead node.
#[derive(Clone, Default)]
struct RemovalRequests {
    /// All nodes that requested the removal.
    all: NodeSet,
    /// For each node, the requests that it has observed.
    observed: Vec<NodeSet>,
    /// Requests that were observed, and thus cancelled, by an abort.
    cancelled: NodeSet,
}

impl RemovalRequests {
    fn is_pending(&self) -> bool {
        self.all & !self.cancelled != 0
    }
}

/// A node's chain with its cached digest. Immutable: a change creates a new value.
struct HashedChain {
    chain: LayoutChain,
    digest: [u8; 32],
}

impl std::ops::Deref for HashedChain {
    type Target = LayoutChain;
    fn deref(&self) -> &LayoutChain {
        &self.chain
    }
}

/// A change of a chain, with all that its result depends on besides the chain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChainStep {
    /// Merges the chain with this digest.
    Merge(LayoutDigest),
    Propose(HostId),
    Acknowledge(HostId),
    SetSynced(HostId),
    Advance(HostId),
    Abort,
    Remove(HostId),
}

/// Results that are computed once, by the digests of the chains that they depend on. The states are combinations of far
/// fewer chains.
#[derive(Default)]
struct ChainCache {
    /// One copy of each chain.
    chains: BTreeMap<LayoutDigest, Arc<HashedChain>>,
    /// The chain after a step, or `None` if the step changes nothing.
    steps: BTreeMap<(LayoutDigest, ChainStep), Option<Arc<HashedChain>>>,
    /// Results of [`Model::converged`], by the node that is down and the chains of the others.
    converged: BTreeMap<(usize, Vec<LayoutDigest>), Arc<HashedChain>>,
}

fn hashed(chain: LayoutChain) -> Arc<HashedChain> {
    let digest = chain.digest();
    Arc::new(HashedChain { chain, digest })
}

/// Change that the model may abort.
#[derive(Clone, Copy)]
enum Aborted {
    /// The change staged for the given host.
    Of(usize),
    /// The change of the keyspace's replication factor.
    Replication,
}

struct Model {
    hosts: Vec<HostId>,
    proposals_max: usize,
    aborts_max: usize,
    /// Change that node 0 may abort.
    abort: Option<Aborted>,
    /// Host whose removal node 0 requested at the start, and node 1 may request once more.
    dead: Option<usize>,
    states: usize,
    completions: BTreeSet<LayoutDigest>,
    /// Cached replicas of each vnode, by layout and replication factor.
    owners: BTreeMap<(LayoutDigest, u32), Vec<NodeSet>>,
    /// Request routings already verified, cached to avoid checking them again.
    sound: BTreeSet<(u32, [NodeSet; 2], Vec<RequestRouting>)>,
    /// Inputs of the routings already verified: the removed nodes, and each node's read layout and write layouts.
    routed: BTreeSet<(NodeSet, Vec<(LayoutDigest, Vec<LayoutDigest>)>)>,
    cache: RefCell<ChainCache>,
}

impl Model {
    /// Returns the state after `step` of the chain of `node`, or `None` if nothing changed. `change` performs the step,
    /// unless its result is known.
    fn after(
        &self,
        world: &ModelState,
        node: usize,
        step: ChainStep,
        change: impl FnOnce(&mut LayoutChain) -> bool,
    ) -> Option<ModelState> {
        let mut cache = self.cache.borrow_mut();
        let ChainCache { chains, steps, .. } = &mut *cache;
        let changed = steps.entry((world.chains[node].digest, step)).or_insert_with(|| {
            let mut chain = world.chains[node].chain.clone();
            change(&mut chain)
                .then(|| Arc::clone(chains.entry(chain.digest()).or_insert_with(|| hashed(chain))))
        });
        changed.as_ref().map(|chain| {
            let mut next = world.clone();
            next.chains[node] = Arc::clone(chain);
            next
        })
    }

    fn explore(&mut self, start: ModelState, states_max: usize) {
        let mut seen: BTreeSet<[u8; 16]> = BTreeSet::new();
        seen.insert(key(&start));
        let mut front = vec![start];
        while !front.is_empty() {
            let mut next_front = Vec::new();
            for world in &front {
                self.check(world);
                for next in self.successors(world) {
                    if seen.insert(key(&next)) {
                        next_front.push(next);
                    }
                }
            }
            self.states = seen.len();
            assert!(
                self.states <= states_max,
                "more than {states_max} states: the model is not small any more"
            );
            front = next_front;
        }
    }

    fn successors(&self, world: &ModelState) -> Vec<ModelState> {
        let mut found = Vec::new();
        for node in 0..self.hosts.len() {
            self.local_steps(world, node, &mut found);
            for from in 0..self.hosts.len() {
                if world.chains[from].digest != world.chains[node].digest {
                    let theirs = &world.chains[from];
                    let merged =
                        self.after(world, node, ChainStep::Merge(theirs.digest), |chain| chain.merge(theirs));
                    found.extend(merged.map(|mut next| {
                        next.removals.observed[node] |= world.removals.observed[from];
                        self.advance(next, node)
                    }));
                }
            }
        }
        found
    }

    /// Advances a node's chain as far as possible, as a real node does before it publishes a change.
    fn advance(&self, mut world: ModelState, node: usize) -> ModelState {
        let me = self.hosts[node];
        while let Some(mut next) = self.after(&world, node, ChainStep::Advance(me), |chain| chain.advance(me))
        {
            self.completed(&mut next, node, &world);
            let marks = next.chains[node].watermarks(me);
            if marks.ack_digest != marks.base && marks.sync_acked(&marks.ack_digest) {
                next.sync_acked.insert((node, marks.ack_digest));
            }
            world = next;
        }
        world
    }

    fn local_steps(&self, world: &ModelState, node: usize, found: &mut Vec<ModelState>) {
        let me = self.hosts[node];
        if let Some(mut next) =
            self.after(world, node, ChainStep::Acknowledge(me), |chain| chain.acknowledge(me))
        {
            next.acked.insert((node, next.chains[node].watermarks(me).ack_digest));
            found.push(self.advance(next, node));
        }
        if let Some(candidate) = world.chains[node].candidate_to_sync(me).cloned() {
            for host in world.chains[node].required(&candidate) {
                let at = self.hosts.iter().position(|h| *h == host).unwrap();
                assert!(
                    world.acked.contains(&(at, candidate.digest())),
                    "data was streamed before all members acknowledged"
                );
            }
            let next = self.after(world, node, ChainStep::SetSynced(me), |chain| {
                chain.set_synced(me, &candidate.digest())
            });
            let mut next = next.expect("set_synced accepts the candidate that is due for syncing");
            next.synced.insert((node, candidate.digest()));
            found.push(self.advance(next, node));
        }
        if world.proposals < self.proposals_max {
            // The node assumes that all lower members are down, which makes it the proposer.
            let chain = &world.chains[node];
            let lower = |host: &HostId| *host < me && chain.completed().contains(*host);
            let replaced =
                |host: &HostId| matches!(chain.staging().change(*host), Some(StagedChange::Replace(_)));
            let live = self.hosts.iter().filter(|host| !lower(host) && !replaced(host));
            let live: BTreeSet<HostId> = live.copied().collect();
            if let Some(mut next) =
                self.after(world, node, ChainStep::Propose(me), |chain| chain.propose(me, &live, &[]))
            {
                next.proposals += 1;
                found.push(self.advance(next, node));
            }
        }
        self.operate(world, node, found);
    }

    /// Adds the successor states produced by operator commands at `node`.
    fn operate(&self, world: &ModelState, node: usize, found: &mut Vec<ModelState>) {
        let me = self.hosts[node];
        if let Some(aborted) = self.abort
            && node == 0
            && world.aborts < self.aborts_max
            && let Some(mut next) = self.after(world, node, ChainStep::Abort, |chain| match aborted {
                Aborted::Of(host) => chain.abort(self.hosts[host]).is_ok(),
                Aborted::Replication => chain.abort_keyspace("ks"),
            })
        {
            next.aborts += 1;
            next.removals.cancelled |= next.removals.observed[node];
            let next = self.advance(next, node);
            if !next.removals.is_pending() {
                for down in 1..self.hosts.len() {
                    self.assert_abort_takes_effect(&next, aborted, down);
                }
            }
            found.push(next);
        }
        if let Some(dead) = self.dead
            && node == 1
            && world.removals.all & 1 << node == 0
            && let Some(mut next) = self.after(world, node, ChainStep::Remove(me), |chain| {
                chain.stage(me, self.hosts[dead], StagedChange::Remove).is_ok()
            })
        {
            next.removals.all |= 1 << node;
            next.removals.observed[node] |= 1 << node;
            let next = self.advance(next, node);
            let chain = &self.converged(&next, dead).chain;
            assert!(!chain.in_transition(), "the removal made no progress: {chain:#?}");
            assert!(!chain.completed().contains(self.hosts[dead]), "the removal was lost: {chain:#?}");
            found.push(next);
        }
    }

    /// Returns the chain of node 0, which must be up, after [`Self::converge`].
    fn converged(&self, world: &ModelState, down: usize) -> Arc<HashedChain> {
        let live = world.chains.iter().enumerate().filter(|(node, _)| *node != down);
        let mut cache = self.cache.borrow_mut();
        let known = cache.converged.entry((down, live.map(|(_, chain)| chain.digest).collect()));
        Arc::clone(known.or_insert_with(|| hashed(self.converge(world, down).swap_remove(0))))
    }

    /// Returns the chains after all nodes except `down` have exchanged them until nothing changes.
    fn converge(&self, world: &ModelState, down: usize) -> Vec<LayoutChain> {
        let mut chains: Vec<LayoutChain> = world.chains.iter().map(|known| known.chain.clone()).collect();
        let live: Vec<usize> = (0..self.hosts.len()).filter(|node| *node != down).collect();
        let up: BTreeSet<HostId> = live.iter().map(|node| self.hosts[*node]).collect();
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for &node in &live {
                let (me, chain) = (self.hosts[node], &mut chains[node]);
                changed |= chain.propose(me, &up, &[]) | chain.acknowledge(me);
                if let Some(digest) = chain.candidate_to_sync(me).map(|layout| layout.digest()) {
                    changed |= chain.set_synced(me, &digest);
                }
                while chain.advance(me) {
                    changed = true;
                }
                let update = chain.clone();
                for &other in &live {
                    changed |= chains[other].merge(&update);
                }
            }
        }
        chains
    }

    /// Asserts that an abort takes effect while a node is down: once the other nodes converge, none writes to
    /// the aborted layout. The exception is when all of them had sync-acked it, because the down node may
    /// then be reading from it.
    fn assert_abort_takes_effect(&self, world: &ModelState, aborted: Aborted, down: usize) {
        let chain = &self.converged(world, down).chain;
        let base = chain.completed();
        let is_over = |layout: &Layout| match aborted {
            Aborted::Of(host) => layout.contains(self.hosts[host]) == base.contains(self.hosts[host]),
            Aborted::Replication => layout.altered == base.altered,
        };
        for layout in chain.write_layouts().iter().filter(|layout| !is_over(layout)) {
            let mut others = chain.required(layout).filter(|host| *host != self.hosts[down]);
            let has_sync_acked = |host| {
                let node = self.hosts.iter().position(|h| *h == host).unwrap();
                world.sync_acked.contains(&(node, layout.digest()))
            };
            assert!(
                others.all(has_sync_acked),
                "with node {down} down, {layout:?} is still active after the abort: {chain:#?}"
            );
        }
    }

    /// Checks a newly completed layout: every required member must have acknowledged and synced it, and it
    /// must descend from the previously completed layout.
    fn completed(&self, next: &mut ModelState, node: usize, before: &ModelState) {
        let layout = Arc::clone(next.chains[node].completed());
        let old = before.chains[node].completed();
        if layout.digest() == old.digest() {
            return;
        }
        assert_eq!(layout.parent, old.digest());
        for host in before.chains[node].required(&layout) {
            let at = self.hosts.iter().position(|h| *h == host).unwrap();
            assert!(before.acked.contains(&(at, layout.digest())), "completed without an acknowledgement");
            assert!(before.synced.contains(&(at, layout.digest())), "completed without a member's data");
        }
        next.completed.insert(layout.version, Arc::clone(&layout));
        if let Some(other) = before.completed.get(&layout.version) {
            assert_eq!(
                other.digest(),
                layout.digest(),
                "two layouts completed as version {}",
                layout.version
            );
        }
    }

    fn check(&mut self, world: &ModelState) {
        let mut parent = None;
        for layout in world.completed.values() {
            if let Some(parent) = parent {
                assert_eq!(layout.parent, parent, "completed layouts do not form a chain");
            }
            parent = Some(layout.digest());
            self.completions.insert(layout.digest());
        }
        if let Some(dead) = self.dead {
            let mut all = world.chains[0].chain.clone();
            for chain in &world.chains {
                all.merge(chain);
            }
            let is_staged = all.staging().change(self.hosts[dead]).is_some();
            assert_eq!(
                is_staged,
                world.removals.is_pending(),
                "an abort must cancel exactly the requests it has observed: {all:#?}"
            );
        }
        self.check_requests(world);
    }

    /// Checks quorum overlap for every writer, reader, replication factor and vnode.
    fn check_requests(&mut self, world: &ModelState) {
        let gone = self.removed(world);
        let layouts = self.hosts.iter().zip(&world.chains).map(|(me, chain)| {
            (
                chain.read_layout(*me).digest(),
                chain.write_layouts().iter().map(|layout| layout.digest()).collect(),
            )
        });
        if !self.routed.insert((gone, layouts.collect())) {
            return;
        }
        // Only members serve requests.
        let hosts = self.hosts.iter().zip(&world.chains);
        let serving =
            self.nodes(hosts.filter(|(me, chain)| chain.read_layout(**me).contains(**me)).map(|(me, _)| me));
        for (copies, vnode) in (1..=3).flat_map(|copies| (0..VNODES).map(move |vnode| (copies, vnode))) {
            let routings: Vec<RequestRouting> =
                (0..self.hosts.len()).map(|node| self.routing(world, node, copies, vnode)).collect();
            // Many states share the same routing, so skip those already verified.
            if self.sound.contains(&(copies, [gone, serving], routings.clone())) {
                continue;
            }
            let serves = |node: &usize| serving & 1 << node != 0;
            for (writer, write) in routings.iter().enumerate().filter(|(node, _)| serves(node)) {
                for (reader, read) in routings.iter().enumerate().filter(|(node, _)| serves(node)) {
                    let missed = subsets(write.takers).find(|acked| {
                        // Known exception: a removed node that is unaware of its removal can acknowledge a
                        // write on its own.
                        let own = copies == 1 || acked.count_ones() == 1;
                        let lost = own && acked & !gone == 0;
                        write.is_enough(*acked) && !lost && read.misses(*acked, copies, gone)
                    });
                    assert!(
                        missed.is_none(),
                        "replication factor {copies}: {writer} writes to {missed:?} under {:?}, {reader} reads without them under {:?}",
                        world.chains[writer].write_layouts(),
                        world.chains[reader].write_layouts(),
                    );
                }
            }
            self.sound.insert((copies, [gone, serving], routings));
        }
    }

    /// Returns the nodes removed by any active or completed layout.
    fn removed(&self, world: &ModelState) -> NodeSet {
        let known = world.chains.iter().flat_map(|chain| chain.write_layouts());
        let removed: BTreeSet<HostId> =
            known.chain(world.completed.values()).flat_map(|layout| layout.removed.iter().copied()).collect();
        self.nodes(removed.iter())
    }

    fn nodes<'a>(&self, hosts: impl Iterator<Item = &'a HostId>) -> NodeSet {
        hosts.fold(0, |nodes, host| nodes | 1 << self.hosts.iter().position(|h| h == host).unwrap())
    }

    /// Computes where a node's requests for a vnode go and which replicas accept them, using the real fence
    /// rules.
    fn routing(&mut self, world: &ModelState, node: usize, copies: u32, vnode: usize) -> RequestRouting {
        let fences: Vec<Fence> =
            self.hosts.iter().zip(&world.chains).map(|(host, chain)| fence(chain, *host)).collect();
        let layouts = world.chains[node].write_layouts();
        let owners = layouts.iter().map(|layout| self.owners(layout, copies, vnode)).collect();
        let (mut takers, mut servers) = (0, 0);
        for at in 0..self.hosts.len() {
            let (mine, theirs) = (fences[at], fences[node]);
            let owns =
                world.chains[at].write_layouts().iter().any(|l| self.owners(l, copies, vnode) & 1 << at != 0);
            let newer = theirs.newest.version > mine.newest.version;
            takers |= u8::from(at == node || (owns || newer) && mine.check_write(theirs).is_ok()) << at;
            servers |= u8::from(owns && (at == node || mine.check_read(theirs).is_ok())) << at;
        }
        RequestRouting { owners, takers, servers }
    }

    fn owners(&mut self, layout: &Layout, copies: u32, vnode: usize) -> NodeSet {
        if let Some(owners) = self.owners.get(&(layout.digest(), copies)) {
            return owners[vnode];
        }
        let placement = Placement::new(layout, layout.replication_of(&keyspace(copies)));
        let owners: Vec<NodeSet> =
            layout.vnodes.iter().map(|vnode| self.nodes(placement.replicas(vnode).iter())).collect();
        let found = owners[vnode];
        self.owners.insert((layout.digest(), copies), owners);
        found
    }
}

/// Set of nodes, as a bit mask.
type NodeSet = u8;

/// Number of vnodes in the ring: one for each of up to four members.
const VNODES: usize = 4;

/// Routing of one node's requests for one vnode.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RequestRouting {
    /// Replicas in each layout that the node considers active.
    owners: Vec<NodeSet>,
    /// Replicas that accept the node's writes.
    takers: NodeSet,
    /// Replicas that serve the node's reads.
    servers: NodeSet,
}

impl RequestRouting {
    /// Returns whether `nodes` include a majority of the replicas in every layout (QUORUM, for writes and
    /// reads).
    fn is_enough(&self, nodes: NodeSet) -> bool {
        self.owners.iter().all(|owners| (nodes & owners).count_ones() > owners.count_ones() / 2)
    }

    /// Returns whether a read can reach its quorum without any replica in `acked`. Reads served only by
    /// removed nodes, which cannot be prevented, are ignored.
    fn misses(&self, acked: NodeSet, copies: u32, gone: NodeSet) -> bool {
        let others = self.servers & !acked;
        let alone = |nodes: NodeSet| copies == 1 || nodes.count_ones() == 1;
        subsets(others).any(|read| self.is_enough(read) && !(alone(read) && read & !gone == 0))
    }
}

fn subsets(of: NodeSet) -> impl Iterator<Item = NodeSet> {
    (1..=of).filter(move |nodes| nodes & !of == 0)
}

fn key(world: &ModelState) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for chain in &world.chains {
        hasher.update(&chain.digest);
    }
    hasher.update(&[world.proposals as u8, world.aborts as u8, world.removals.all, world.removals.cancelled]);
    hasher.update(&world.removals.observed);
    for (set, tag) in [(&world.acked, 1), (&world.synced, 2), (&world.sync_acked, 3)] {
        for (node, digest) in set {
            hasher.update(&[tag, *node as u8]);
            hasher.update(digest);
        }
    }
    for layout in world.completed.values() {
        hasher.update(&layout.digest());
    }
    hasher.finalize().as_bytes()[..16].try_into().unwrap()
}
