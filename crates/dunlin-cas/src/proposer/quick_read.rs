//! Serial reads of a partition on which no change is in progress: one round from any node, and no write.

use super::Proposer;
use super::round::vote_in;
use super::voters::PartitionVoters;
use crate::acceptor::begin_step;
use crate::request::SerialRead;
use dunlin_paxos::is_quiescent;
use dunlin_replication::core::count;
use dunlin_replication::message::paxos::{PaxosAction, PaxosReads, PaxosResponse, PaxosVote};
use dunlin_replication::quorum::fanout::Fanout;
use dunlin_replication::quorum::tracker::QuorumProgress;
use dunlin_types::partition::Slice;
use dunlin_types::record::row::{Row, sibling_rows};
use dunlin_types::runtime::timeout;
use dunlin_types::{Micros, MonoTime, Record, ReplicaOutcome};
use smallvec::SmallVec;

impl Proposer {
    /// Returns `None` if the read needs a proposer: a change may be in progress, the voters differ or do not
    /// respond, or a cell has a TTL. Only a proposal can record that a read has seen such a cell expired.
    pub(super) async fn quick_read(
        &self,
        voters: &PartitionVoters,
        slice: Option<Slice>,
        deadline: MonoTime,
    ) -> Option<SerialRead> {
        let core = &*self.core;
        let within = self.failover_delay(&voters.scope, deadline).min(core.remaining(deadline));
        let votes = timeout(&*core.runtime, within, self.read_voters(voters, slice, deadline)).await??;
        let states: SmallVec<[_; 3]> = votes.iter().map(|vote| vote.state.summary()).collect();
        let record = votes.first()?.rows.first()?;
        if core.views.peek().supersedes(&voters.target.view)
            || !is_quiescent(&states)
            || votes.iter().any(|vote| vote.rows.first() != Some(record))
        {
            return None;
        }
        if let Some(record) = record {
            let record = record.decode().ok().filter(|record| !has_ttl(record))?;
            core.local.observe(record.written_max());
        }
        count(&self.stats.quick_reads);
        core.runtime.event("paxos_quick_read", voters.target.token.0, 0);
        Some(SerialRead { record: record.clone(), now: core.runtime.wall() })
    }

    /// Returns the states and rows of the first quorum that responds.
    async fn read_voters(
        &self,
        voters: &PartitionVoters,
        slice: Option<Slice>,
        deadline: MonoTime,
    ) -> Option<Vec<PaxosVote>> {
        let core = &*self.core;
        let target = &voters.target;
        let request =
            voters.request(PaxosAction::Read, PaxosReads { rows: [slice].into(), receipts: Vec::new() });
        let mut fanout = Fanout::new(&self.core, target, deadline);
        fanout.send(voters.members, &request, core.runtime.mono());
        let local = async {
            let own = voters.own_index(voters.members)?;
            let step = begin_step(core, (core.me(), target.view.fence), &request, deadline).await.ok()?;
            Some((own, step.finish().await.ok()?))
        };
        let mut local = std::pin::pin!(local);
        let mut is_local_done = false;
        let mut votes = Vec::new();
        while fanout.responses.progress() != QuorumProgress::Enough {
            let response = tokio::select! {
                biased;
                response = &mut local, if !is_local_done => {
                    is_local_done = true;
                    response
                }
                Some(response) = fanout.next_response() => vote_in(core, target, response),
                else => return None,
            };
            let Some((index, response)) = response else { continue };
            let PaxosResponse::Granted(vote) = response else { return None };
            fanout.responses.record(index, ReplicaOutcome::Ok);
            votes.push(vote);
        }
        Some(votes)
    }
}

/// Returns whether any cell expires. A row's own expiry does not tell: it is that of its last cell.
fn has_ttl(record: &Record) -> bool {
    let expires = |row: &Row| {
        let mut values = row.cells().iter().map(|cell| &cell.value);
        values.any(|value| value.data.is_some() && value.expires.is_some())
    };
    match record {
        Record::Bundle(bundle) => bundle.records().any(has_ttl),
        Record::Siblings(set) => sibling_rows(set, Micros(0)).iter().any(expires),
        Record::Latest(latest) => latest.to_row().as_ref().is_ok_and(expires),
        Record::RangeTombstones(_) | Record::Paxos(_) => false,
    }
}
