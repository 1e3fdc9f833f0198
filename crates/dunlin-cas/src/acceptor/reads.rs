//! The reads of an acceptor's step. They are ordinary reads outside the token's mutex, so they apply range
//! tombstones, may use the read pool, and return only what is durable.

use dunlin_paxos::acceptor::Preempted;
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::message::paxos::{PaxosRequest, PaxosVote};
use dunlin_replication::paxos_table::ballot_floor;
use dunlin_replication::replica::store::StoreError;
use dunlin_types::paxos::ReceiptId;
use dunlin_types::record::{PaxosRecord, Receipt};
use dunlin_types::runtime::{MaybeReady, boxed, timeout};
use dunlin_types::{KeyRef, MonoTime, Record};
use futures::future::try_join_all;

/// Maximum number of receipts for which one step waits for the disk at a time.
const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// Reads for one request. The caller checks afterwards that no data of the token was lost.
pub(super) struct AcceptorReader<'a> {
    pub core: &'a ReplicationCore,
    pub request: &'a PaxosRequest,
    pub deadline: MonoTime,
}

impl AcceptorReader<'_> {
    /// Adds the requested rows and receipts to a vote.
    pub(super) async fn fill(&self, vote: &mut PaxosVote) -> Result<(), StoreError> {
        let PaxosRequest { at, reads, .. } = self.request;
        for slice in &reads.rows {
            let rows = self.core.local.read(at.borrowed(), slice.as_ref());
            vote.rows.push(before_deadline(self.core, self.deadline, rows).await?);
        }
        for ids in reads.receipts.chunks(CONCURRENT_LOOKUPS_MAX) {
            let found = try_join_all(ids.iter().map(|id| self.receipt(*id))).await?;
            vote.receipts.extend(found.into_iter().flatten());
        }
        Ok(())
    }

    /// Reads the state before and after the rows. States only grow, so if both are equal the rows were read in
    /// that state. With only the first, they could hold part of a later change; with only the second, they could
    /// lack a finished one.
    pub(super) async fn snapshot(&self) -> Result<Result<PaxosVote, Preempted>, StoreError> {
        let mut vote = PaxosVote { state: self.state().await?, ..PaxosVote::default() };
        self.fill(&mut vote).await?;
        self.core.runtime.preemption_point("paxos_read");
        let after = self.state().await?;
        vote.floor = ballot_floor(self.core, self.request.at.table, self.request.at.token);
        Ok(if after == vote.state { Ok(vote) } else { Err(Preempted(after.summary().promised)) })
    }

    fn in_paxos_table<'k>(&self, key: &'k [u8]) -> KeyRef<'k> {
        KeyRef { table: self.request.at.table.paxos(), token: self.request.at.token, key }
    }

    async fn state(&self) -> Result<PaxosRecord, StoreError> {
        let read = self.core.local.store.read(self.in_paxos_table(&self.request.register.state()), None);
        let found = before_deadline(self.core, self.deadline, read).await?;
        state_of(found.map(|record| record.decode()).transpose()?)
    }

    async fn receipt(&self, id: ReceiptId) -> Result<Option<Receipt>, StoreError> {
        let store = &self.core.local.store;
        let key = self.request.register.receipt(&id);
        let at = self.in_paxos_table(&key);
        // Bloom filters are by token, so they exclude no SSTable of a hot partition. The id's time does.
        if let Some(issued) = id.issued()
            && before_deadline(self.core, self.deadline, store.written_since(at, issued)).await?.is_none()
        {
            return Ok(None);
        }
        let found = before_deadline(self.core, self.deadline, store.read(at, None)).await?;
        Ok(found.map_or(Ok(None), |record| Receipt::decode(id, record.as_slice()))?)
    }
}

/// Interprets what is stored under the key of a register's state.
pub(super) fn state_of(record: Option<Record>) -> Result<PaxosRecord, StoreError> {
    match record {
        None => Ok(PaxosRecord::default()),
        Some(Record::Paxos(state)) => Ok(state),
        Some(_) => Err(StoreError::Corrupt("a Paxos register holds a record of another kind".into())),
    }
}

/// Abandons a read when the proposer stops waiting. One that is ready costs no timer.
pub(super) fn before_deadline<T: Send + 'static>(
    core: &ReplicationCore,
    deadline: MonoTime,
    read: MaybeReady<Result<T, StoreError>>,
) -> MaybeReady<Result<T, StoreError>> {
    let MaybeReady::Pending(read) = read else { return read };
    let runtime = core.runtime.clone();
    let limit = core.remaining(deadline);
    MaybeReady::Pending(boxed(async move {
        timeout(&*runtime, limit, read).await.unwrap_or(Err(StoreError::Overloaded))
    }))
}
