//! Batching of the proposals that close ballots.
//!
//! No statement waits for them, and they may be late or lost, so those of different partitions share a call. The first
//! one for a replica is sent at once, and those that follow it closely are sent together. A serial read cannot skip the
//! proposer before they have arrived, so nothing is batched while such reads come to it.

use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::paxos::{CLOSING_BATCH_MAX, PaxosRequest};
use dunlin_replication::coordinator::stragglers::BackgroundCalls;
use dunlin_transport::Lane;
use dunlin_types::{HostId, MonoTime};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

/// Maximum time for which a closing proposal waits for others.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// Time after a serial read has needed a proposer, for which every closing proposal is sent at once.
const UNBATCHED_AFTER_READ: Duration = Duration::from_secs(1);
/// Timeout of the call for a batch.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The closing proposals that one worker has not sent yet.
pub(super) struct ClosingQueues {
    background: Arc<BackgroundCalls>,
    /// A replica has a queue exactly while [`Self::flush_periodically`] runs for it.
    queues: Mutex<BTreeMap<HostId, Vec<PaxosRequest>>>,
    unbatched_until: Mutex<MonoTime>,
}

impl ClosingQueues {
    pub fn new(background: Arc<BackgroundCalls>) -> Arc<ClosingQueues> {
        Arc::new(ClosingQueues { background, queues: Mutex::default(), unbatched_until: Mutex::default() })
    }

    /// Records that a serial read has needed a proposer of this worker, which a queued request may have caused.
    pub fn note_serial_read(&self) {
        *self.unbatched_until.lock() = self.background.core.runtime.mono().after(UNBATCHED_AFTER_READ);
    }

    /// Sends a request to another replica, now or with its next batch.
    pub fn push(self: &Arc<Self>, replica: HostId, request: PaxosRequest) {
        if self.background.core.runtime.mono() < *self.unbatched_until.lock() {
            return self.send(replica, vec![request]);
        }

        let (batch, is_first) = match self.queues.lock().entry(replica) {
            Entry::Vacant(entry) => {
                entry.insert(Vec::new());
                (vec![request], true)
            }
            Entry::Occupied(entry) => {
                let queue = entry.into_mut();
                queue.push(request);
                if queue.len() < CLOSING_BATCH_MAX {
                    return;
                }
                (std::mem::take(queue), false)
            }
        };

        self.send(replica, batch);
        if is_first {
            self.background.add(Box::pin(Arc::clone(self).flush_periodically(replica)));
        }
    }

    /// Sends a replica's queue after each interval, until it is empty then.
    async fn flush_periodically(self: Arc<Self>, replica: HostId) {
        loop {
            self.background.core.runtime.sleep(BATCH_INTERVAL).await;
            let Some(batch) = self.take_or_remove(replica) else { return };
            self.send(replica, batch);
        }
    }

    /// Returns the requests in a replica's queue, or removes the queue if it has none.
    fn take_or_remove(&self, replica: HostId) -> Option<Vec<PaxosRequest>> {
        let mut queues = self.queues.lock();
        let batch = queues.remove(&replica).filter(|batch| !batch.is_empty())?;
        queues.insert(replica, Vec::new());
        Some(batch)
    }

    /// Sends a batch. If that fails, recovery closes its registers.
    fn send(&self, replica: HostId, batch: Vec<PaxosRequest>) {
        let core = &self.background.core;
        let view = core.views.load();
        let Some(peer) = view.peers.get(&replica) else { return };
        let body = view.encode(ReplicaRequest::PaxosClose(batch));
        let response = core.transport.call(peer.address, Lane::Request, body, TIMEOUT);
        self.background.add(Box::pin(response.map(drop)));
    }
}
