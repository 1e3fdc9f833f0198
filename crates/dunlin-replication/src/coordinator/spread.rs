//! Sends one record to every replica of every active layout and waits for as many acknowledgements
//! as the level needs. Joining a record is idempotent, so this part of a write may be repeated, and is
//! when the layout changes under it.

use super::Coordinator;
use super::calls::Calls;
use super::errors::{Outcomes, outcome_of, refusal_of};
use super::overtaken::{Course, Overtaken};
use super::stand_in;
use super::target::Target;
use super::tracker::{Progress, Tally};
use crate::core::{Core, count, decode_answer};
use crate::hints::Kept;
use crate::message::hints::Hint;
use crate::message::{Envelope, Identified, MergeReason, MergeRequest, Refusal, Request, Response};
use crate::store::{Durability, StoreError};
use crate::view::{ReplicaSet, View};
use bytes::Bytes;
use dunlin_transport::{Lane, TransportError};
use dunlin_types::error::Applied;
use dunlin_types::runtime::{BoxFuture, apart};
use dunlin_types::{
    ClusterError, Consistency, ErrorCode, Hlc, HostId, Key, Mono, Record, RecordBytes, ReplicaOutcome,
};
use smallvec::SmallVec;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Ends when the coordinator's own copy is durable.
pub(crate) type Durable = BoxFuture<'static, Result<(), StoreError>>;

/// A record on its way to its replicas.
pub(crate) struct Spread {
    pub coordinator: Coordinator,
    /// Where to, as worked out when the write began.
    pub target: Arc<Target>,
    pub key: Key,
    pub record: Record,
    pub reason: MergeReason,
    pub durability: Durability,
    pub deadline: Mono,
    /// The write's request id, for replicas to remember.
    pub identified: Option<Identified>,
    /// The write alone, where the record holds old values of others too. Hints hold no more then: how long they
    /// may be delivered depends on the oldest value in them.
    pub write_alone: Option<Record>,
}

/// One round: the record sent under one view.
struct Round {
    target: Arc<Target>,
    tally: Tally,
    outcomes: Outcomes,
    calls: Calls<Call>,
    overtaken: Overtaken,
    /// As [`Heard::outranked_by`], the latest.
    outranked_by: Option<Hlc>,
}

impl Spread {
    /// Runs the write to its end. `durable` is the own copy, when it was written already. Of a last_write_wins
    /// record: the latest time that a replica which counted held before, if not earlier than the record's own.
    ///
    /// Once enough replicas acknowledged, the rest goes on in a task of its own, which keeps hints for
    /// those that fail. Not cancel-safe: dropped, replicas not yet reached are left to repair.
    pub fn run(self, durable: Option<Durable>) -> BoxFuture<'static, Result<Option<Hlc>, Box<ClusterError>>> {
        // Reads need no room for it.
        apart(self.rounds(durable.map(|durable| crate::trace::step("commit log write", || durable))))
    }

    async fn rounds(mut self, durable: Option<Durable>) -> Result<Option<Hlc>, Box<ClusterError>> {
        let core = Arc::clone(&self.coordinator.core);
        let mut course = Course::new(&core, self.deadline);
        let mut acked: SmallVec<[HostId; 6]> = SmallVec::new();
        let (mut durable, mut outranked_by) = (durable, None);
        let mut timer = core.runtime.sleep(core.left(self.deadline));
        // The layouts may have changed while the own copy was written: what counts is how they are now.
        if self.target.is_overtaken(&core) {
            self.aim(core.views.load())?;
        }
        loop {
            let mut round = self.start_round(durable.take(), &acked);
            let progress = self.wait(&mut round, &mut timer).await;
            outranked_by = outranked_by.max(round.outranked_by);
            // An acknowledgement must not rest on layouts that were overtaken meanwhile, nor on a table that was dropped, as
            // far as that can be known. Short of one, a refusing replica may just know better which layouts are active.
            let again = progress != Progress::Enough
                || round.overtaken.by_newer()
                || course.doubts_table(&round.overtaken)
                || self.target.is_overtaken(&core);
            let next = match again {
                true => course.next(&self.target.view, &round.overtaken).await,
                false => return self.finish(round, progress).await.map(|()| outranked_by),
            };
            let Some(view) = next else {
                let overtaken = progress == Progress::Enough;
                let progress = if overtaken { Progress::Pending } else { progress };
                return self.finish(round, progress).await.map(|()| outranked_by);
            };
            acked.extend(hosts(&round.target.replicas, round.tally.done()));
            // Calls that are still under way go on by themselves; what they miss, the next round sends.
            drain(&core, round);
            self.aim(view)?;
        }
    }

    /// Goes on under another view.
    fn aim(&mut self, view: Arc<View>) -> Result<(), Box<ClusterError>> {
        let Some(target) = self.target.under(view) else {
            // It may have been read from the old table before that was gone.
            let mut error = ClusterError::new(ErrorCode::Invalid, "the table was dropped meanwhile");
            error.applied = Some(Applied::Maybe);
            return Err(Box::new(error));
        };
        self.target = Arc::new(target);
        Ok(())
    }

    fn start_round(&self, durable: Option<Durable>, acked: &[HostId]) -> Round {
        let Target { view, replicas, stand_ins, .. } = &*self.target;
        let mut tally = self.target.tally();
        let mut outcomes: Outcomes = SmallVec::from_elem(None, replicas.hosts.len());
        let mut calls = Calls::new();
        let mut body: Option<Bytes> = None;
        let timeout = self.coordinator.core.left(self.deadline);
        let record = RecordBytes::of(&self.record);
        let mut own = None;
        for (index, &host) in replicas.hosts.iter().enumerate() {
            if acked.contains(&host) {
                tally.add_success(index);
                outcomes[index] = Some(ReplicaOutcome::Ok);
            } else if host == self.coordinator.core.me() {
                own = Some(index);
            } else if let Some(stand_in) = stand_ins.of(index) {
                let kept = stand_in::keep(&self.coordinator, view, stand_in, host, self.to_hint(), timeout);
                calls.push(Call::stand_in(index, kept));
            } else if replicas.alive & 1 << index == 0 {
                tally.add_failure(index);
                outcomes[index] = Some(ReplicaOutcome::Down);
            } else if let Some(peer) = view.peers.get(&host) {
                let body = body.get_or_insert_with(|| self.body(record.clone())).clone();
                let answer = self.coordinator.core.transport.call(peer.address, Lane::Request, body, timeout);
                calls.push(Call::remote(index, answer));
            }
        }
        // The own copy last: the others are on their way while it syncs.
        if let Some(index) = own {
            calls.push(Call::own(index, durable.unwrap_or_else(|| self.join_own(record))));
        }
        let (target, overtaken) = (Arc::clone(&self.target), Overtaken::default());
        Round { target, tally, outcomes, calls, overtaken, outranked_by: None }
    }

    /// Joins the record into the own copy: refused where there is no room for it.
    fn join_own(&self, record: RecordBytes) -> Durable {
        let local = &self.coordinator.core.local;
        match local.store.takes_client_write(self.record.is_tombstone()) {
            Ok(()) => {
                let (table, token) = (self.target.table_id(), self.target.token);
                local.merge(table, token, self.key.clone(), record, self.durability)
            }
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    /// What a hint of this write holds.
    fn hinted(&self) -> &Record {
        self.write_alone.as_ref().unwrap_or(&self.record)
    }

    fn to_hint(&self) -> Hint {
        let (key, record) = (self.key.clone(), self.hinted().clone());
        let (table, token) = (self.target.table_id(), self.target.token);
        Hint { created: self.coordinator.core.runtime.wall(), table, token, key, record }
    }

    fn body(&self, record: RecordBytes) -> Bytes {
        let request = MergeRequest {
            table: self.target.table_id(),
            token: self.target.token,
            key: self.key.clone(),
            record,
            durability: self.durability,
            reason: self.reason,
            identified: self.identified,
        };
        Envelope {
            from: self.coordinator.core.me(),
            fence: self.target.view.fence,
            request: Request::Merge(request),
        }
        .encode()
    }

    async fn wait(&self, round: &mut Round, timer: &mut BoxFuture<'static, ()>) -> Progress {
        loop {
            match round.tally.progress() {
                Progress::Enough => return Progress::Enough,
                // Whatever is still under way may take it to a newer layout, or to a better error.
                Progress::Pending | Progress::Impossible => {}
            }
            // It has to be sent again under other layouts: no use in waiting for a slow replica first.
            if round.overtaken.by_newer() {
                return Progress::Pending;
            }
            tokio::select! {
                biased;
                answer = round.calls.next() => match answer {
                    Some((index, answer)) => round.take_answer(index, answer),
                    None => return round.tally.progress(),
                },
                () = &mut *timer => return Progress::Pending,
            }
        }
    }

    async fn finish(self, round: Round, progress: Progress) -> Result<(), Box<ClusterError>> {
        if progress == Progress::Enough {
            self.keep_hints(&round);
            if !round.calls.is_empty() {
                self.linger(round);
            }
            return Ok(());
        }
        if self.target.level == Consistency::Any {
            return self.finish_any(round).await;
        }
        let error = round.target.fell_short(&round.tally, &round.outcomes).failed(true);
        if error.code == ErrorCode::WriteTimeout {
            count(&self.coordinator.core.stats.timeouts);
        }
        self.keep_hints(&round);
        if !round.calls.is_empty() {
            self.linger(round);
        }
        Err(error)
    }

    /// At level ANY a stored hint counts; it is synced before it does.
    async fn finish_any(self, round: Round) -> Result<(), Box<ClusterError>> {
        let missing = round.target.replicas.all() & !round.tally.done();
        let targets: SmallVec<[HostId; 6]> = hosts(&round.target.replicas, missing).collect();
        let (table, token) = (self.target.table_id(), self.target.token);
        let kept = self.coordinator.hints.add_synced(&targets, table, token, &self.key, self.hinted()).await;
        if kept == Kept::Durable {
            return Ok(());
        }
        Err(round.target.fell_short(&round.tally, &round.outcomes).failed(true))
    }

    /// Keeps hints for those known to have failed so far.
    fn keep_hints(&self, round: &Round) {
        for (index, host) in round.target.replicas.hosts.iter().enumerate() {
            if round.outcomes[index].is_some_and(|outcome| !is_kept(outcome)) {
                self.hint(*host);
            }
        }
    }

    fn hint(&self, host: HostId) {
        if host != self.coordinator.core.me() {
            let (table, token) = (self.target.table_id(), self.target.token);
            self.coordinator.hints.add(host, table, token, &self.key, self.hinted());
        }
    }

    /// Waits for the rest beside the answer; the transport's own timeouts bound it.
    fn linger(self, mut round: Round) {
        let core = Arc::clone(&self.coordinator.core);
        let task = async move {
            if self.coordinator.core.runtime.buggify("spread_linger_delay") {
                let pause = self.coordinator.core.runtime.below(20_000);
                self.coordinator.core.runtime.sleep(std::time::Duration::from_micros(pause)).await;
            }
            while let Some((index, answer)) = round.calls.next().await {
                round.take_answer(index, answer);
                if !round.outcomes[index].is_some_and(is_kept) {
                    self.hint(round.target.replicas.hosts[index]);
                }
            }
        };
        drop(core.runtime.spawn("write-rest", Box::pin(task)));
    }
}

/// Lets the calls of a given-up round run to their end.
fn drain(core: &Arc<Core>, round: Round) {
    let mut calls = round.calls;
    if !calls.is_empty() {
        drop(
            core.runtime.spawn("write-rest", Box::pin(async move { while calls.next().await.is_some() {} })),
        );
    }
}

fn hosts(replicas: &ReplicaSet, mask: crate::quorum::Mask) -> impl Iterator<Item = HostId> + '_ {
    replicas.hosts.iter().enumerate().filter(move |(i, _)| mask & 1 << i != 0).map(|(_, host)| *host)
}

impl Round {
    fn take_answer(&mut self, index: usize, answer: Answer) {
        let Heard { outcome, refusal, outranked_by } = answer.read();
        self.outranked_by = self.outranked_by.max(outranked_by);
        if let Some(refusal) = refusal {
            self.overtaken.note(&self.target.view, self.target.replicas.hosts[index], &refusal);
        }
        self.outcomes[index] = Some(outcome);
        match is_kept(outcome) {
            true => self.tally.add_success(index),
            false => self.tally.add_failure(index),
        }
    }
}

/// Whether the replica has the write, or will be given it by a stand-in.
fn is_kept(outcome: ReplicaOutcome) -> bool {
    matches!(outcome, ReplicaOutcome::Ok | ReplicaOutcome::Hinted)
}

/// What a replica said to a record sent to it.
pub(super) enum Answer {
    Own(Result<(), StoreError>),
    Remote(Result<Bytes, TransportError>),
    /// Its stand-in.
    StandIn(ReplicaOutcome),
}

/// An answer in short.
pub(super) struct Heard {
    pub outcome: ReplicaOutcome,
    /// Why it refused.
    pub refusal: Option<Refusal>,
    /// When what it held before was written, if the record sent is of last_write_wins and not later.
    pub outranked_by: Option<Hlc>,
}

impl From<ReplicaOutcome> for Heard {
    fn from(outcome: ReplicaOutcome) -> Heard {
        Heard { outcome, refusal: None, outranked_by: None }
    }
}

impl From<Refusal> for Heard {
    fn from(refusal: Refusal) -> Heard {
        Heard { outcome: outcome_of(&refusal), refusal: Some(refusal), outranked_by: None }
    }
}

impl Answer {
    pub(super) fn read(self) -> Heard {
        let outcome = match self {
            Answer::StandIn(outcome) => outcome,
            Answer::Own(Ok(())) => ReplicaOutcome::Ok,
            Answer::Own(Err(error)) => return refusal_of(error, 0).into(),
            Answer::Remote(answer) => match decode_answer(answer) {
                Ok(Response::Merged { outranked_by }) => {
                    return Heard { outranked_by, ..ReplicaOutcome::Ok.into() };
                }
                Ok(Response::Refused(refusal)) => return refusal.into(),
                Ok(_) => ReplicaOutcome::Failed,
                Err(error) => error.outcome(),
            },
        };
        outcome.into()
    }
}

enum CallKind {
    Own(Durable),
    Remote(BoxFuture<'static, Result<Bytes, TransportError>>),
    StandIn(BoxFuture<'static, Answer>),
}

/// One replica's answer to come. The seams box their futures already, so this adds no allocation.
pub(super) struct Call {
    index: usize,
    kind: CallKind,
}

impl Call {
    /// The own copy's answer.
    pub(super) fn own(index: usize, durable: Durable) -> Call {
        Call { index, kind: CallKind::Own(durable) }
    }

    /// A peer's answer.
    pub(super) fn remote(index: usize, answer: BoxFuture<'static, Result<Bytes, TransportError>>) -> Call {
        Call { index, kind: CallKind::Remote(answer) }
    }
}

impl Call {
    /// The answer of the one that stands in for the replica.
    pub(super) fn stand_in(index: usize, answer: BoxFuture<'static, Answer>) -> Call {
        Call { index, kind: CallKind::StandIn(answer) }
    }
}

impl Future for Call {
    type Output = (usize, Answer);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let index = self.index;
        match &mut self.kind {
            CallKind::Own(durable) => durable.as_mut().poll(context).map(|r| (index, Answer::Own(r))),
            CallKind::StandIn(answer) => answer.as_mut().poll(context).map(|answer| (index, answer)),
            CallKind::Remote(answer) => answer.as_mut().poll(context).map(|r| (index, Answer::Remote(r))),
        }
    }
}
