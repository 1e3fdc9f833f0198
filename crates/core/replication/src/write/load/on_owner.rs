//! An owner's side of a restore or bulk load: collects the pages of a batch in an SSTable, and ingests that.

use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::restore::IngestRequest;
use dunlin_peers::store::{ClientWrite, StoreError};
use dunlin_peers::view::current::Views;
use dunlin_ranges::Ranges;
use dunlin_ring::{Fence, LayoutStamp};
use dunlin_storage::Ingestion;
use dunlin_types::runtime::timeout;
use dunlin_types::{HostId, Micros, TableId, TokenRange};
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum time for which a batch is sent to its owners, and so for which an SSTable waits for its next part.
pub(crate) const INGEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Reason for which an owner that archives its commit log ingests nothing.
pub(crate) const ARCHIVING: &str = "storage.archive is enabled";
/// Number of SSTables that wait for a part, from which no further one is begun.
const OPEN_FILES_MAX: usize = 32;

/// The conditions under which a batch may be ingested (invariant D8).
#[derive(Clone)]
struct BatchConditions {
    views: Arc<Views>,
    states: Arc<Ranges>,
    /// The sender's only layout.
    layout: LayoutStamp,
    table: TableId,
    made: Micros,
    /// Ranges of the pages, each of which must be in one vnode.
    ranges: Vec<TokenRange>,
}

impl BatchConditions {
    fn check(&self) -> Result<(), ReplicaRejection> {
        let view = self.views.load();
        let table = view.table(self.table).ok_or(ReplicaRejection::UnknownTable)?;
        if view.layouts.len() != 1 || view.fence.newest != self.layout {
            return Err(ReplicaRejection::Failed("the topology is changing".to_owned()));
        }

        for range in &self.ranges {
            if view.layouts[0].vnode_of(range.first) != view.layouts[0].vnode_of(range.last) {
                return Err(ReplicaRejection::Malformed);
            }
            if !view.owns(table, range.first, view.me) {
                return Err(ReplicaRejection::NotOwner(view.fence.newest));
            }
            // A resynchronisation spares only the old records that were reported to it as writes.
            if !self.states.may_serve(self.table, *range) {
                return Err(ReplicaRejection::Failed("the table is being resynchronised".to_owned()));
            }
            if self.states.is_before_horizon(self.table, range.first, self.made) {
                return Err(ReplicaRejection::outdated_record());
            }
        }
        Ok(())
    }
}

/// The sender, table, file and number of a part.
type AwaitedPart = (HostId, TableId, u64, usize);

/// The SSTables that wait for a further part. Dropping the channel of one ends its timer.
#[derive(Default)]
pub(crate) struct OpenIngestions(Mutex<BTreeMap<AwaitedPart, (Ingestion, oneshot::Sender<()>)>>);

impl OpenIngestions {
    /// Appends a part, and ingests the SSTable if that is the last. An error abandons the earlier parts. The records
    /// may be stored although the last part is rejected.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        core: &ReplicationCore,
        (from, fence): (HostId, Fence),
        request: IngestRequest,
    ) -> Result<(), ReplicaRejection> {
        let IngestRequest { table, made, file: id, part, is_last, pages } = request;
        let store = &core.local.store;
        if store.is_archiving() {
            return Err(ReplicaRejection::Failed(ARCHIVING.to_owned()));
        }

        let mut file = self.take((from, table, id, part))?;
        let mut conditions = BatchConditions {
            views: Arc::clone(&core.views),
            states: Arc::clone(&core.node.ranges),
            layout: fence.newest,
            table,
            made,
            ranges: pages.iter().map(|(range, _)| *range).collect(),
        };
        conditions.check()?;
        store.check_client_write(ClientWrite::Value)?;

        for (_, page) in pages {
            file = Some(store.append_blocks(table, file, page).await?);
        }
        let file = file.ok_or(ReplicaRejection::Malformed)?;
        if !is_last {
            self.keep(core, (from, table, id, part + 1), file);
            return Ok(());
        }

        // The declared ranges only save writing a file in vain. The tokens in the file decide.
        conditions.ranges = file.ranges().to_vec();
        conditions.check()?;
        let repeated = conditions.clone();
        let check = Box::new(move || repeated.check().is_ok());
        store.ingest(file, Bytes::new(), check).await?;
        // Invariant S3: a new owner may meanwhile have streamed from this replica.
        conditions.check()
    }

    /// Returns the parts before the one that `key` names.
    fn take(&self, key: AwaitedPart) -> Result<Option<Ingestion>, ReplicaRejection> {
        let mut open = self.0.lock();
        match key.3 {
            0 if open.len() >= OPEN_FILES_MAX => Err(StoreError::Overloaded.into()),
            0 => Ok(None),
            _ => match open.remove(&key) {
                Some((parts, _)) => Ok(Some(parts)),
                None => Err(ReplicaRejection::Failed("an earlier part is missing".to_owned())),
            },
        }
    }

    /// Keeps an SSTable until the part that `key` names arrives, or its sender has given up.
    fn keep(self: &Arc<Self>, core: &ReplicationCore, key: AwaitedPart, parts: Ingestion) {
        let (timer, taken) = oneshot::channel();
        self.0.lock().insert(key, (parts, timer));
        let all = Arc::downgrade(self);
        let runtime = Arc::clone(&core.runtime);
        let expire = async move {
            if timeout(&*runtime, INGEST_TIMEOUT, taken).await.is_none()
                && let Some(all) = all.upgrade()
            {
                all.0.lock().remove(&key);
            }
        };
        drop(core.runtime.spawn("ingestion", Box::pin(expire)));
    }
}
