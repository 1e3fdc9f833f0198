//! Quorum reads of a round. Unlike those of clients, they include records that the round has already read, and
//! return durable data only.

use super::owners::{OwnerCalls, WatchRound};
use dunlin_replication::message::watch::{WatchAction, WatchReply};
use dunlin_replication::read::scan_quorums::ScanFailure;
use dunlin_types::partition::Slice;
use dunlin_types::{
    ClusterError, ErrorCode, HostId, Key, KeyAddress, Micros, RecordBytes, Token, TokenRange,
};

impl WatchRound<'_> {
    /// Returns the time before which deletions may have been purged.
    pub fn purgeable_before(&self) -> Micros {
        self.watch.coordinator.purgeable_before(&self.table.def)
    }

    /// Reads a slice from a quorum, with read repair.
    pub async fn read_slice(
        &self,
        token: Token,
        partition: &Key,
        slice: Slice,
    ) -> Result<Option<RecordBytes>, ScanFailure> {
        let owners = self.owners(TokenRange { first: token, last: token })?;
        let mut calls = OwnerCalls::new(self, |reply| match reply {
            WatchReply::Rows(rows) if rows.iter().all(|rows| rows.check().is_ok()) => Some(rows),
            _ => None,
        });
        let at = KeyAddress { table: self.table.def.id, token, key: partition.clone() };
        owners.hosts.iter().for_each(|host| calls.send(*host, WatchAction::Rows(at.clone(), slice.clone())));
        calls.gather(&owners, &[]).await?;
        self.reconcile(token, partition, calls.replies.into_iter().collect()).await
    }

    /// Merges the records that a quorum has returned for a key, and returns the result once a quorum stores it.
    pub async fn reconcile(
        &self,
        token: Token,
        key: &Key,
        records: Vec<(HostId, Option<RecordBytes>)>,
    ) -> Result<Option<RecordBytes>, ScanFailure> {
        let merged = self.watch.coordinator.reconcile_copies(self.target(token), key, records, self.deadline);
        merged.await?.ok_or_else(|| self.timed_out())
    }

    /// Returns the error of a round that cannot be finished.
    pub fn timed_out(&self) -> ScanFailure {
        let message = "the changes could not be read in time: poll again with the same token";
        let error = ClusterError::new(ErrorCode::ReadTimeout, message);
        Box::new(ClusterError { consistency: Some(self.level), ..error }).into()
    }
}
