//! The task that proposes the decisions of topology changes when they are due.
//!
//! Any voter may propose one. They take turns only so that they do not preempt each other: the first that is up acts at
//! once, and each further one a second later.

use super::debouncer::ChangeDebouncer;
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use crate::schema::keyspaces_with_tables;
use crate::schema::proposer::SchemaProposer;
use dunlin_gossip::key;
use dunlin_repair::streaming::transfer::FAILING_AFTER;
use dunlin_ring::{ClusterFacts, Decision, LayoutChain};
use dunlin_types::MonoTime;
use dunlin_types::runtime::timeout;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a pending change is examined although nothing has happened, because some conditions are times.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay for each live voter that comes before this node.
const TURN_DELAY: Duration = Duration::from_secs(1);
/// Timeout of one attempt to agree on a decision.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed attempt, so that a competing proposer can finish.
const RETRY: Duration = Duration::from_millis(50);

/// Proposes the decisions on the ring.
pub(crate) struct RingDecider {
    core: Arc<MembershipCore>,
    proposer: Arc<SchemaProposer>,
    debouncer: ChangeDebouncer,
    /// Digest of the chain, and the time at which this task first saw it.
    seen: ([u8; 32], MonoTime),
    /// Time at which this task last examined that chain, or else first saw it.
    examined: MonoTime,
    /// The facts under which no decision on that chain was due. Finding that out can be costly.
    idle_under: Option<ClusterFacts>,
}

impl RingDecider {
    pub(crate) fn new(core: &Arc<MembershipCore>, proposer: &Arc<SchemaProposer>) -> RingDecider {
        let now = core.runtime.mono();
        RingDecider {
            core: core.clone(),
            proposer: proposer.clone(),
            debouncer: ChangeDebouncer::default(),
            seen: ([0; 32], now),
            examined: now,
            idle_under: None,
        }
    }

    /// Runs the task until the future is dropped.
    pub(crate) async fn run(mut self) {
        let core = self.core.clone();
        loop {
            match core.chain().filter(|chain| !chain.is_settled()) {
                Some(chain) => {
                    self.examine(&chain).await;
                    timeout(&*core.runtime, POLL_INTERVAL, core.decide_now.notified()).await;
                }
                None => {
                    self.debouncer = ChangeDebouncer::default();
                    core.decide_now.notified().await;
                }
            }
        }
    }

    /// Proposes the next decision on `chain`, if one is due and it is this node's turn.
    async fn examine(&mut self, chain: &LayoutChain) {
        let core = self.core.clone();
        let now = core.runtime.mono();
        if self.seen.0 != chain.digest() {
            (self.seen, self.examined, self.idle_under) = ((chain.digest(), now), now, None);
        }

        let Some(facts) = self.facts_on_own_turn(&core.state.lock(), chain, now) else { return };
        self.examined = now;
        if self.idle_under.as_ref() == Some(&facts) || core.runtime.buggify("propose_late") {
            return;
        }
        let Some((decision, next)) = chain.next_decision(&facts) else {
            self.idle_under = Some(facts);
            return;
        };

        let (epoch, version) = (next.epoch(), next.newest().version);
        if timeout(&*core.runtime, PROPOSAL_TIMEOUT, self.proposer.commit_chain(next)).await != Some(true) {
            return core.runtime.sleep(RETRY).await;
        }
        core.runtime.event(event_name(decision), epoch, version);
        if decision == Decision::Withdraw {
            tracing::info!(
                "topology change withdrawn: QUORUM requests need a node that is down. It starts again when that is up"
            );
        }
    }

    /// Returns what this node knows about the cluster, unless it should leave the decision to another.
    fn facts_on_own_turn(
        &mut self,
        state: &MembershipState,
        chain: &LayoutChain,
        now: MonoTime,
    ) -> Option<ClusterFacts> {
        let live = state.gossip.live();
        let turn = chain
            .proposers(&live)
            .filter(|host| !state.is_stalled(*host))
            .position(|host| host == state.me())?;
        if now.since(self.examined) < TURN_DELAY * u32::try_from(turn).unwrap_or(u32::MAX) {
            return None;
        }

        // A node that has just started takes members for down that it has merely not heard of yet.
        let is_accounted_for = |host| live.contains(&host) || chain.staging().is_departing(host);
        if !state.startup_sync.is_complete && !chain.voters().all(is_accounted_for) {
            return None;
        }

        let is_overdue = now.since(self.seen.1) >= FAILING_AFTER;
        let waiting = if chain.in_transition() { 0 } else { chain.pending_changes().count() };
        let load = state.gossip.state(state.me()).and_then(|own| own.text(key::LOAD)?.parse().ok());
        let delays_begin = self.debouncer.should_wait(waiting, load.unwrap_or(0), now)
            || (!is_overdue && is_unconfirmed(state, chain) && !self.core.runtime.buggify("propose_early"));

        let keyspaces = keyspaces_with_tables(&state.schema);
        Some(ClusterFacts {
            live,
            progress: state.effective_progress(),
            keyspaces,
            schema: state.schema.version(),
            is_overdue,
            delays_begin,
        })
    }
}

/// Returns whether a member that seems to be up has not shown that it is, by announcing the staged changes. The failure
/// detector takes seconds, and requests need a quorum of the new owners as soon as a change begins.
///
/// Removals and replacements do not wait, because the dead node may hold up requests and resynchronisation.
fn is_unconfirmed(state: &MembershipState, chain: &LayoutChain) -> bool {
    let is_silent = |host| {
        state.gossip.is_up(host)
            && !state.announces(host, key::CHAIN_DIGEST, &chain.digest())
            && !state.is_stalled(host)
    };
    !chain.pending_changes().any(|(_, change)| change.declares_dead()) && chain.voters().any(is_silent)
}

/// Returns the name under which the simulator counts a decision.
fn event_name(decision: Decision) -> &'static str {
    match decision {
        Decision::Begin => "layout_begun",
        Decision::Switch => "layout_switched",
        Decision::Finish => "layout_finished",
        Decision::Abort => "layout_aborted",
        Decision::Withdraw => "layout_withdrawn",
        Decision::CatchUp => "member_caught_up",
    }
}
