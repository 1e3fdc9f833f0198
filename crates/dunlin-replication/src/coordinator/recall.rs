//! Whether a write with a request id was made already: asked of all replicas before it is made.
//!
//! Every replica that holds a write remembers its request id for a while. The write is made twice only if no
//! replica that holds the first one can be reached when it is repeated.
//!
//! A last_write_wins write is not made while it has a time before what was acknowledged earlier. Its coordinator gives it a later
//! one when replicas say so; if that one did not hear them, they say it again to whoever is asked the second time.

use super::Coordinator;
use super::calls::Calls;
use super::target::Target;
use crate::core::decode_answer;
use crate::message::{Envelope, RecallRequest, Recalled, Request, RequestId, Response, WriteMark};
use crate::peer::Peer;
use crate::quorum::Mask;
use crate::store::StoreError;
use dunlin_transport::Lane;
use dunlin_types::runtime::timeout;
use dunlin_types::{Key, Mono};
use futures::FutureExt;
use smallvec::SmallVec;
use std::time::Duration;

/// Longest wait for replicas that do not answer; a quarter of the time left if that is less.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// What replicas say of a request id.
#[derive(Default)]
struct Memories {
    found: Option<Recalled>,
    /// Those that have answered, and do not know the write to have taken effect.
    without: Mask,
    /// One of them held a later time when it came.
    was_outranked: bool,
}

impl Memories {
    fn note(&mut self, index: usize, answer: Response) {
        match answer {
            Response::Recalled(Some(recalled)) => {
                // It may have been given a later time, of which only some have heard.
                let both = self.found.take().into_iter().chain([recalled]);
                self.found = both.max_by_key(|recalled| recalled.record.written_max());
            }
            Response::Recalled(None) => self.without |= 1 << index,
            Response::Merged { .. } => (self.without, self.was_outranked) = (self.without | 1 << index, true),
            _ => {}
        }
    }

    /// A dot is the write, whatever other replicas say. A time may have been too early for them.
    fn is_settled(&self) -> bool {
        matches!(self.found, Some(Recalled { mark: WriteMark::Dot(_), .. }))
    }
}

impl Coordinator {
    /// What replicas know of the write. `None` if none that answers knows of it, or if it is still to be made.
    pub(super) async fn recall(
        &self,
        target: &Target,
        key: &Key,
        id: RequestId,
        deadline: Mono,
    ) -> Option<Recalled> {
        let core = &self.core;
        let request = RecallRequest { at: target.address(key.clone()), id };
        let mut memories = Memories::default();
        if let Ok(answer) = self.recall_own(request.clone()).await {
            // A node that is no replica any more may still hold the write.
            match (target.replicas.index_of(core.me()), answer) {
                (Some(index), answer) => memories.note(index, answer),
                (None, Response::Recalled(found)) => memories.found = found,
                (None, _) => {}
            }
        }
        let is_elsewhere = memories.found.is_none();
        if !memories.is_settled() {
            self.ask_peers(target, request, &mut memories, deadline).await;
        }
        let may_be_whole = target.tally().possible_with(target.replicas.all() & !memories.without);
        let found = memories.found.filter(|_| may_be_whole || !memories.was_outranked)?;
        core.runtime.event("request_repeated", target.token.0, is_elsewhere.into());
        Some(found)
    }

    /// This node's answer to a `Recall`.
    pub(crate) async fn recall_own(&self, request: RecallRequest) -> Result<Response, StoreError> {
        let RecallRequest { at, id } = request;
        let Some(write) = self.requests.recall(id, at.table, &at.key) else {
            return Ok(match self.requests.outranked_by(id, at.table, &at.key) {
                None => Response::Recalled(None),
                outranked_by => Response::Merged { outranked_by },
            });
        };
        let record = self.core.local.store.get(at.lend()).await?;
        let seen = record.filter(|record| write.mark.is_in(record));
        Ok(Response::Recalled(seen.map(|record| Recalled { mark: write.mark, record })))
    }

    async fn ask_peers(
        &self,
        target: &Target,
        request: RecallRequest,
        memories: &mut Memories,
        deadline: Mono,
    ) {
        let (core, Target { view, replicas, .. }) = (&self.core, target);
        let wait = (core.left(deadline) / 4).min(WAIT_MAX);
        let body =
            Envelope { from: core.me(), fence: view.fence, request: Request::Recall(request) }.encode();
        let live = replicas.hosts.iter().enumerate().filter(|(i, _)| replicas.alive & 1 << i != 0);
        let others = live.filter(|(_, host)| **host != core.me());
        let peers = others.filter_map(|(index, host)| Some((index, &**view.peers.get(host)?)));
        // One that was missed a moment ago cannot be reached now either.
        let now = core.runtime.mono();
        let mut silent: SmallVec<[(usize, &Peer); 6]> =
            peers.filter(|(_, peer)| !peer.presence.is_silent(now)).collect();
        let ask = |&(index, peer): &(usize, &Peer)| {
            let answer = core.transport.call(peer.address, Lane::Request, body.clone(), wait);
            answer.map(move |answer| (index, answer))
        };
        let mut calls: Calls<_> = silent.iter().map(ask).collect();
        let answers = async {
            while !memories.is_settled()
                && let Some((index, answer)) = calls.next().await
            {
                if answer.is_ok() {
                    silent.retain(|(other, _)| *other != index);
                }
                if let Ok(answer) = decode_answer(answer) {
                    memories.note(index, answer);
                }
            }
        };
        timeout(&*core.runtime, wait, answers).await;
        if !memories.is_settled() {
            silent.iter().for_each(|(_, peer)| peer.presence.missed(core.runtime.mono()));
        }
    }
}
