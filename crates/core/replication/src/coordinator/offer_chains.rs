//! The versions that this node has assigned in `siblings` tables, and may not store until another replica accepts them.
//!
//! Concurrent writes of the same rows form a *chain*: each builds on the record of the one before it, as it would in the
//! store, and its offer names the earlier ones. Any other write of one of those rows waits for the chain to end.
//!
//! Invariant V22: an actor's next write of a row covers its earlier ones, and continues its share of a counter. If this
//! node cannot tell whether a replica has one that its own store lacks, it therefore changes to the actor of a new *epoch*.

use bytes::Bytes;
use dunlin_peers::message::IdempotentWrite;
use dunlin_peers::message::claim::AttemptId;
use dunlin_types::runtime::{Runtime, timeout};
use dunlin_types::{Durability, HostId, KeyAddress, Record, Token};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of groups of tokens, each with its own lock and epoch.
const STRIPES: u64 = 4096;
/// Maximum number of writes of one chain that are in flight. It bounds the work for one offer.
const IN_FLIGHT_MAX: usize = 32;

/// The chains of all workers of a node.
pub(crate) struct OfferChains(Box<[Mutex<ChainStripe>]>);

#[derive(Default)]
struct ChainStripe {
    epoch: u32,
    /// The chains by the hash of each of their rows. A collision only makes a write wait.
    chains: BTreeMap<u64, Arc<Chain>>,
}

/// The state that the writes of one chain share.
#[derive(PartialEq)]
pub(crate) struct ChainScope {
    pub at: KeyAddress,
    /// Key suffixes of the rows, if the writes are bundles.
    pub members: Vec<Bytes>,
    pub acceptors: Vec<HostId>,
    pub durability: Durability,
}

impl ChainScope {
    fn rows(&self) -> impl Iterator<Item = u64> {
        let (table, key) = (self.at.table.0, self.at.key.as_bytes());
        let own = self.members.is_empty().then(|| xxh3_64_with_seed(key, table));
        self.members.iter().map(move |suffix| xxh3_64_with_seed(&[key, suffix].concat(), table)).chain(own)
    }
}

struct Chain {
    scope: ChainScope,
    epoch: u32,
    in_flight: Semaphore,
    /// Has no permits, and is closed when the chain ends.
    ended: Semaphore,
    /// Lock order: after the stripe.
    state: Mutex<ChainState>,
}

#[derive(Default)]
struct ChainState {
    /// Number of [`ChainPlace`]s.
    places: usize,
    /// Whether another write waits for one of the rows, so that the chain takes no further writes.
    is_awaited: bool,
    /// Whether a write has failed, so that no further one may build on the tail.
    is_broken: bool,
    /// Whether the chain has ended although a replica may have, or may still accept, one of its writes.
    is_abandoned: bool,
    /// Record of the last write, which includes all others.
    tail: Option<Record>,
    /// Number of writes, from the first, that a replica has accepted.
    accepted: usize,
    /// The writes after those.
    pending: VecDeque<(AttemptId, IdempotentWrite)>,
}

/// The outcome of a write whose own offers were not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// A replica has accepted it as part of a later write.
    Accepted,
    /// No replica has it or will accept it.
    Refused,
    Unknown,
}

/// The place of one write in a chain. Dropping it abandons the chain, unless the write has no version, is stored on this
/// node, or was refused.
pub(crate) struct ChainPlace {
    chains: Arc<OfferChains>,
    chain: Arc<Chain>,
    is_in_flight: bool,
    /// Position of the write in the chain, from 1, while it is unsettled.
    position: Mutex<Option<usize>>,
}

impl Default for OfferChains {
    fn default() -> OfferChains {
        OfferChains((0..STRIPES).map(|_| Mutex::default()).collect())
    }
}

impl OfferChains {
    fn stripe(&self, token: Token) -> &Mutex<ChainStripe> {
        &self.0[(token.0 % STRIPES) as usize]
    }

    /// Waits until a write may get its version. A chain that is in the way and has a failed write is abandoned after
    /// `broken_wait`. Cancel-safe.
    pub async fn join(
        self: &Arc<Self>,
        mut scope: ChainScope,
        runtime: &dyn Runtime,
        broken_wait: Duration,
    ) -> ChainPlace {
        let chain = loop {
            let other;
            (scope, other) = match self.try_join(scope) {
                Ok(chain) => break chain,
                Err(blocked) => blocked,
            };
            let has_ended = timeout(runtime, broken_wait, other.ended.acquire()).await.is_some();
            if !has_ended && other.state.lock().is_broken {
                self.stripe(scope.at.token).lock().end(&other, true);
            }
        };

        let mut place =
            ChainPlace { chains: Arc::clone(self), chain, is_in_flight: false, position: Mutex::new(None) };
        // It fails if the chain is abandoned, which the write finds when it asks for the tail.
        place.is_in_flight = place.chain.in_flight.acquire().await.map(|permit| permit.forget()).is_ok();
        place
    }

    /// Counts a new place in the chain of `scope`. Fails with the chain that is in the way.
    fn try_join(&self, scope: ChainScope) -> Result<Arc<Chain>, (ChainScope, Arc<Chain>)> {
        let mut stripe = self.stripe(scope.at.token).lock();
        let found = scope.rows().find_map(|row| stripe.chains.get(&row));
        if let Some(chain) = found {
            let mut state = chain.state.lock();
            state.is_awaited |= state.is_broken || chain.scope != scope;
            if state.is_awaited {
                return Err((scope, Arc::clone(chain)));
            }
            state.places += 1;
            return Ok(Arc::clone(chain));
        }

        let chain = Arc::new(Chain {
            scope,
            epoch: stripe.epoch,
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            ended: Semaphore::new(0),
            state: Mutex::new(ChainState { places: 1, ..ChainState::default() }),
        });
        stripe.chains.extend(chain.scope.rows().map(|row| (row, Arc::clone(&chain))));
        Ok(chain)
    }
}

impl ChainStripe {
    /// Frees the rows of a chain, unless it has already ended.
    fn end(&mut self, chain: &Chain, is_abandoned: bool) {
        if chain.ended.is_closed() {
            return;
        }
        if is_abandoned {
            self.epoch = self.epoch.max(chain.epoch + 1);
            let mut state = chain.state.lock();
            (state.is_broken, state.is_abandoned) = (true, true);
        }
        for row in chain.scope.rows() {
            self.chains.remove(&row);
        }
        chain.in_flight.close();
        chain.ended.close();
    }
}

impl ChainPlace {
    /// Returns the epoch of the [actor](dunlin_types::Actor::claim_actor) that gives the write its dot.
    pub fn epoch(&self) -> u32 {
        self.chain.epoch
    }

    /// Returns whether a write of the chain has failed, so that this one must join another.
    pub fn is_broken(&self) -> bool {
        self.chain.state.lock().is_broken
    }

    /// Calls `assign` with the record of the previous write, if any, and makes the record that it returns the tail. Returns
    /// `None` without calling it if the chain is broken. The caller must hold the token's mutex, and have read the stored
    /// record under it.
    pub fn extend<T, E>(
        &self,
        attempt: AttemptId,
        assign: impl FnOnce(Option<&Record>) -> Result<(Record, IdempotentWrite, T), E>,
    ) -> Option<Result<(Record, T), E>> {
        let mut state = self.chain.state.lock();
        (!state.is_broken).then(|| {
            let (record, write, more) = assign(state.tail.as_ref())?;
            state.tail = Some(record.clone());
            state.pending.push_back((attempt, write));
            *self.position.lock() = Some(state.accepted + state.pending.len());
            Ok((record, more))
        })
    }

    /// Returns the writes before this one that no replica is known to have accepted.
    pub fn earlier_writes(&self) -> Vec<(AttemptId, IdempotentWrite)> {
        let state = self.chain.state.lock();
        let earlier = self.position().saturating_sub(state.accepted + 1);
        state.pending.iter().take(earlier).copied().collect()
    }

    fn position(&self) -> usize {
        self.position.lock().unwrap_or_default()
    }

    /// Records that a replica has accepted this write, and with it the earlier ones.
    pub fn record_accepted(&self) {
        let mut state = self.chain.state.lock();
        let newly = self.position().saturating_sub(state.accepted);
        state.pending.drain(..newly);
        state.accepted += newly;
    }

    /// Leaves the chain, because this node's store has the write.
    pub fn leave_stored(self) {
        *self.position.lock() = None;
    }

    /// Leaves the chain after no offer of the write was accepted. If they all `are_refused`, waits for the later writes.
    pub async fn leave_unaccepted(self, are_refused: bool) -> Fate {
        let (chain, position) = (Arc::clone(&self.chain), self.position());
        let is_last = {
            let mut state = chain.state.lock();
            state.is_broken |= state.accepted < position;
            // The place of the accepted write stays until the store has both.
            if are_refused || state.accepted >= position {
                *self.position.lock() = None;
            }
            state.accepted + state.pending.len() == position
        };
        drop(self);

        if are_refused && !is_last && chain.state.lock().accepted < position {
            _ = chain.ended.acquire().await;
        }
        let state = chain.state.lock();
        if state.accepted >= position {
            Fate::Accepted
        } else if are_refused && (is_last || !state.is_abandoned) {
            Fate::Refused
        } else {
            Fate::Unknown
        }
    }
}

impl Drop for ChainPlace {
    fn drop(&mut self) {
        let mut stripe = self.chains.stripe(self.chain.scope.at.token).lock();
        let is_unsettled = self.position.get_mut().is_some();
        let places = {
            let mut state = self.chain.state.lock();
            state.places -= 1;
            state.places
        };
        if is_unsettled || places == 0 {
            stripe.end(&self.chain, is_unsettled);
        } else if self.is_in_flight {
            self.chain.in_flight.add_permits(1);
        }
    }
}
