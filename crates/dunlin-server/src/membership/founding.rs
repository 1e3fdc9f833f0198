//! How a node without a cluster finds one, or founds it together with the others that have none.
//!
//! Such a node, a *seeker*, asks every address of its seeds, and every address that those who answer look at in
//! their turn. It is answered with a cluster, which it then joins; with a refusal and its reason; or with "none",
//! the seeds of the one who answers, and the founder that it names. Host ids in the answers say who is behind an address, so
//! lists may name the nodes in any order and under any names, with or without this one.
//!
//! A seeker names a founder once every address has answered "none" and it has listened for a while: the lowest host id among
//! those who answered. The one that everybody names founds the cluster. So whoever is nobody's seed never does, and of two that
//! differ about who is there, neither does, because somebody whom both ask would have to name both. Until a later round is
//! complete a seeker goes on asking where it found the one it named, who may have founded since.
//!
//! Doubt means waiting: one address that is silent may be a cluster's. An operator who knows better says so
//! (`dunlin server --found`). Where the certificates' authority is as good as new there is no older cluster, and others may
//! be set up later: there the node of the first seed waits [`NEW_WITHIN`] and founds. Members of a cluster go on calling those that are down, about once a second in all; so a node
//! that lost its data, and is its own only seed, is called by them while it listens.

use super::contacts::Failure;
use super::ledger::Ballot;
use super::message::{ChainMessage, MembershipMessage};
use super::place::Entry;
use super::{CALL_TIMEOUT, Membership};
use crate::schema;
use dunlin_ring::{Layout, LayoutChain, VnodeCount};
use dunlin_types::runtime::timeout as within;
use dunlin_types::{ClusterId, HostId, PartitionerKey};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A seeker listens at least this long, and this many rounds of gossip, before it names a founder.
const LISTEN_MIN: Duration = Duration::from_secs(3);
const LISTEN_ROUNDS: u32 = 15;
/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);
/// Wait before a failed attempt to found is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// How long an operator's word that there is no cluster is held against silent addresses.
const VOUCHED_WITHIN: Duration = Duration::from_secs(1);
/// How long the first node of a new cluster waits for the others.
const NEW_WITHIN: Duration = Duration::from_secs(20);
/// Longest time for the seeds' names before an operator's word counts.
const NAMES_WITHIN: Duration = Duration::from_secs(5);
/// Addresses asked in a round, and told of in an answer.
const ADDRESSES_MAX: usize = 256;

/// What a seeker remembers between rounds.
#[derive(Default)]
pub(super) struct Search {
    /// Whom it names as founder.
    founder: Option<HostId>,
    /// Where it found the one that it named last.
    named_at: Option<SocketAddr>,
    /// Members of a cluster that called.
    callers: BTreeSet<SocketAddr>,
}

/// The answers of a round.
#[derive(Default)]
struct Answers {
    asked: BTreeSet<SocketAddr>,
    /// Who has no cluster either: where it is, and whom it names.
    seekers: BTreeMap<HostId, (SocketAddr, Option<HostId>)>,
    refused: Vec<String>,
    silent: Vec<String>,
}

impl Membership {
    pub(super) fn has_cluster(&self) -> bool {
        self.state.lock().chain.is_some()
    }

    /// Where to look for the cluster.
    fn places(&self) -> BTreeSet<SocketAddr> {
        let search = self.search.lock();
        self.seeds
            .addresses()
            .into_iter()
            .chain(search.named_at)
            .chain(search.callers.iter().copied())
            .collect()
    }

    /// Asks for the cluster, or spreads what is known of it.
    pub(super) fn chain_message(&self) -> ChainMessage {
        let (from, chain, replaces) = {
            let state = self.state.lock();
            (state.me(), state.chain.clone(), state.wish.entry.replaces().map(str::to_owned))
        };
        let seeks = chain.is_none();
        ChainMessage {
            from,
            address: self.transport.local_addr(),
            cluster_name: self.settings.cluster_name.clone(),
            chain,
            seeds: if seeks { self.places().into_iter().take(ADDRESSES_MAX).collect() } else { Vec::new() },
            founder: self.search.lock().founder.filter(|_| seeks),
            replaces: replaces.filter(|_| seeks),
        }
    }

    /// A member of a cluster of this name called this node, which has none: it is asked at once, and from now on.
    pub(super) fn note_caller(self: &Arc<Self>, address: SocketAddr) {
        let mut search = self.search.lock();
        if search.callers.len() < ADDRESSES_MAX {
            search.callers.insert(address);
        }
        drop(search);
        self.fetch(address, true, false);
    }

    /// See the module's comment. Ends when there is a cluster.
    pub(super) async fn find_cluster(self: Arc<Self>) {
        let started = self.runtime.mono();
        let listen = LISTEN_MIN.max(self.settings.gossip_interval * LISTEN_ROUNDS);
        let mut vouched = self.settings.entry == Entry::Found && !self.seeds.is_empty();
        if vouched {
            self.search.lock().founder = Some(self.me());
            // Nobody can be asked whose address is not known.
            let _ = within(&*self.runtime, NAMES_WITHIN, self.seeds.look_up()).await;
        }
        loop {
            let mut agreed = self.seeds.is_empty();
            if !agreed {
                let patience = if vouched { VOUCHED_WITHIN } else { 2 * CALL_TIMEOUT };
                let named = self.search.lock().founder;
                let answers = self.ask_everybody(patience).await;
                let waited = self.runtime.mono().since(started);
                agreed = self.weigh(&answers, waited >= listen);
                let is_first = || self.seeds.begin_with(self.transport.local_addr());
                if vouched || self.settings.is_new && waited >= NEW_WITHIN && is_first() {
                    (vouched, agreed) = self.insist(named, &answers);
                }
            }
            if self.has_cluster() {
                return;
            }
            let entry = self.state.lock().wish.entry.clone();
            if let Some(dead) = entry.replaces().filter(|_| agreed) {
                let nobody =
                    format!("no seed knows a cluster with a {dead} to replace: look at cluster.seeds");
                self.act(|state| state.search = nobody);
            } else if agreed {
                match self.found() {
                    Ok(()) => return,
                    Err(reason) => tracing::error!(reason, "cannot found a cluster; trying again"),
                }
                self.runtime.sleep(RETRY).await;
            }
            self.runtime.sleep(PAUSE).await;
        }
    }

    /// One round. Ends early when there is a cluster.
    async fn ask_everybody(self: &Arc<Self>, within: Duration) -> Answers {
        let mut answers =
            Answers { asked: self.places(), silent: self.seeds.unknown(), ..Answers::default() };
        let mut calls: FuturesUnordered<_> =
            answers.asked.iter().map(|at| self.ask_for_cluster(*at)).collect();
        let mut time_over = self.runtime.sleep(within);
        let mut heard = BTreeSet::new();
        while !self.has_cluster() {
            let (address, answer) = tokio::select! {
                biased;
                answer = calls.next() => match answer {
                    Some(answer) => answer,
                    None => break,
                },
                () = &mut time_over => break,
            };
            heard.insert(address);
            match answer {
                Ok(seeker) => {
                    answers.seekers.insert(seeker.from, (address, seeker.founder));
                    for seed in seeker.seeds {
                        if answers.asked.len() < ADDRESSES_MAX && answers.asked.insert(seed) {
                            calls.push(self.ask_for_cluster(seed));
                        }
                    }
                }
                Err(Failure::Refused(reason)) => {
                    answers.refused.push(format!("{}: {reason}", self.seeds.show(address)));
                }
                Err(Failure::Silent(reason)) => {
                    answers.silent.push(format!("{} ({reason})", self.seeds.show(address)));
                }
            }
        }
        let unheard = answers.asked.difference(&heard);
        answers
            .silent
            .extend(unheard.map(|address| format!("{} (no answer yet)", self.seeds.show(*address))));
        answers
    }

    /// Asks one address. An answer with a cluster is taken in.
    async fn ask_for_cluster(
        self: &Arc<Self>,
        address: SocketAddr,
    ) -> (SocketAddr, Result<ChainMessage, Failure>) {
        let question = MembershipMessage::Chain(self.chain_message());
        let answer = match self.ask(address, &question).await {
            Some(MembershipMessage::Chain(answer)) => answer,
            Some(_) => return (address, Err(Failure::Silent("no good answer".to_owned()))),
            None => {
                let failure = self.contacts.failure(address);
                return (address, Err(failure.unwrap_or_else(|| Failure::Silent("no answer".to_owned()))));
            }
        };
        match self.take_chain(answer.clone(), true) {
            Ok(()) => (address, Ok(answer)),
            Err(reason) => {
                self.note_refusal(address, &reason);
                (address, Err(Failure::Refused(reason)))
            }
        }
    }

    /// Names a founder after a round, or nobody. Whether everybody named this node, and it is still the one.
    fn weigh(self: &Arc<Self>, answers: &Answers, listened: bool) -> bool {
        let me = self.me();
        let mut search = self.search.lock();
        let complete = listened
            && answers.refused.is_empty()
            && answers.silent.is_empty()
            && search.callers.is_subset(&answers.asked);
        let named = search.founder.take();
        if complete && let Some((host, (address, _))) = answers.seekers.first_key_value() {
            search.founder = Some(*host);
            search.named_at = Some(*address);
        }
        let all_name_me = answers.seekers.values().all(|(_, names)| *names == Some(me));
        let agreed = named == Some(me) && search.founder == Some(me) && all_name_me;
        let is_first = self.settings.is_new && self.seeds.begin_with(self.transport.local_addr());
        let founder = search.founder.filter(|founder| *founder != me);
        let outcome = answers.outcome(&self.settings.cluster_name, founder, is_first);
        drop(search);
        self.act(|state| state.search = outcome);
        agreed
    }

    /// After a round, where it is known that there is no cluster: whether that still counts, and whether this node founds one
    /// now. It names itself whoever is silent, and founds after a round in which it did so and nobody named another. Of
    /// several that name themselves, all name the lowest host id from then on.
    fn insist(&self, named: Option<HostId>, answers: &Answers) -> (bool, bool) {
        let me = self.me();
        let mut search = self.search.lock();
        if !answers.refused.is_empty() || !search.callers.is_empty() || self.has_cluster() {
            if self.settings.entry == Entry::Found {
                tracing::warn!("--found is not heeded: there is a cluster already");
            }
            return (false, false);
        }
        let names_itself =
            |(host, (_, names)): &(&HostId, &(SocketAddr, Option<HostId>))| *names == Some(**host);
        let first = answers.seekers.iter().find(names_itself).map_or(me, |(host, _)| me.min(*host));
        search.founder = Some(first);
        let nobody_else = answers.seekers.values().all(|(_, names)| names.is_none_or(|names| names == me));
        (true, named == Some(me) && first == me && nobody_else)
    }

    fn found(self: &Arc<Self>) -> Result<(), String> {
        let word = || self.runtime.random();
        let cluster = ClusterId::from_words(word(), word());
        let mut partitioner = [0; 16];
        partitioner[..8].copy_from_slice(&word().to_le_bytes());
        partitioner[8..].copy_from_slice(&word().to_le_bytes());
        let vnodes = VnodeCount::try_from(self.settings.vnodes).map_err(|e| e.to_string())?;
        let name = self.settings.cluster_name.clone();
        self.act(|state| {
            if state.chain.is_some() {
                return Ok(());
            }
            let layout =
                Layout::found(cluster, name, PartitionerKey(partitioner), vnodes, state.member.clone());
            let chain = LayoutChain::found(layout.with_partitioner(self.settings.partitioner));
            let stamp = (self.clock.tick(self.runtime.wall()), state.me());
            let first = schema::default_schema(stamp, word() | 1, self.settings.default_replication_factor);
            // A crash in between leaves files that belong together or a directory that founds anew.
            self.ledger.lock().choose(Ballot::NONE, &first).map_err(|e| e.to_string())?;
            super::persist::save_chain(&*self.fs, &chain).map_err(|e| e.to_string())?;
            self.identity.set_cluster(cluster).map_err(|e| e.to_string())?;
            state.gossip.set_cluster(cluster);
            state.chain = Some(chain);
            self.tables.open(&first)?;
            state.set_schema(Arc::new(first), Ballot::NONE);
            self.runtime.event("cluster_founded", cluster.short(), 0);
            tracing::info!(%cluster, "founded the cluster");
            Ok(())
        })
    }
}

impl Answers {
    /// For a person. `founder`: another node that this one waits for. `is_first`: this one does not wait for ever.
    fn outcome(&self, cluster: &str, founder: Option<HostId>, is_first: bool) -> String {
        if !self.refused.is_empty() {
            return format!("it is kept out of cluster {cluster:?} by {}", self.refused.join("; "));
        }
        if !self.silent.is_empty() && is_first {
            return format!(
                "cluster {cluster:?} is new, and this is its first seed: it founds it within {} s. No answer yet from {}",
                NEW_WITHIN.as_secs(),
                self.silent.join(", ")
            );
        }
        if !self.silent.is_empty() {
            return format!(
                "looking for cluster {cluster:?}, no answer from {}: each of them may know it. If there is no such cluster yet, and \
                 they will not come, found it here: start this node once with `dunlin server --found`",
                self.silent.join(", ")
            );
        }
        match founder.and_then(|founder| self.seekers.get(&founder)) {
            Some((address, _)) => {
                format!("no seed has a cluster; the node at {address} is about to found it")
            }
            None => "no seed has a cluster; listening for a moment before one is founded".to_owned(),
        }
    }
}
