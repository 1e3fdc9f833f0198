//! The hints of one write.

use super::call::StartedWrites;
use crate::hints::{HintStore, QueueTarget};
use crate::quorum::target::RequestTarget;
use dunlin_peers::message::hints::Hint;
use dunlin_types::{Key, Micros, RecordBytes};
use futures::future::join_all;
use std::sync::Arc;

/// Data needed to build a hint for a write.
pub(crate) struct HintSource {
    pub(super) target: Arc<RequestTarget>,
    pub(super) key: Key,
    pub(super) record: RecordBytes,
    pub(super) created: Micros,
}

impl HintSource {
    /// Builds the hint. Returns `None` if the record is invalid (another node forwarded a malformed context),
    /// in which case no replica would accept it either, or if its age is unknown.
    pub(super) fn to_hint(&self, hints: &HintStore) -> Option<Hint> {
        hints.hint_of(self.target.address(self.key.clone()), &self.record, self.created)
    }

    pub(super) fn store(&self, hints: &HintStore, target: QueueTarget) {
        if let Some(hint) = self.to_hint(hints) {
            hints.add(target, hint);
        }
    }

    /// Ends a write that a replica has accepted after its client's timeout: the replicas that miss it get hints.
    pub async fn finish_late(self, hints: &HintStore, started: StartedWrites) {
        let (hosts, calls): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        let results = join_all(calls).await;
        let has_write =
            |host| hosts.iter().zip(&results).any(|(called, result)| *called == host && result.is_ok());
        for host in self.target.replicas.hosts.iter().copied().filter(|host| !has_write(*host)) {
            self.store(hints, QueueTarget::Node(host));
        }
    }
}
