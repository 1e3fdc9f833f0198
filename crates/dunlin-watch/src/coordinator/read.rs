//! Quorum reads of a round. Unlike those of clients, they include records that the round has already read, and
//! return durable data only.

use super::owners::{OwnerCalls, WatchRound};
use dunlin_replication::message::watch::{WatchAction, WatchReply};
use dunlin_replication::quorum::failure::Failure;
use dunlin_replication::read::read_repair::ReadRepair;
use dunlin_types::partition::Slice;
use dunlin_types::{
    ClusterError, ErrorCode, HostId, Key, KeyAddress, Micros, RecordBytes, Token, TokenRange,
};

impl WatchRound<'_> {
    /// Returns the purge horizon.
    pub fn purgeable_before(&self) -> Micros {
        self.watch.coordinator.purgeable_before(&self.table.def)
    }

    /// Reads a slice from a quorum, with read repair.
    pub async fn read_slice(
        &self,
        token: Token,
        partition: &Key,
        slice: Slice,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let owners = self.owners(TokenRange { first: token, last: token })?;
        let mut calls = OwnerCalls::new(self, &owners, |reply| match reply {
            WatchReply::Rows(rows) if rows.iter().all(|rows| rows.check().is_ok()) => Some(rows),
            _ => None,
        });
        let at = KeyAddress { table: self.table.def.id, token, key: partition.clone() };
        owners.hosts.iter().for_each(|host| calls.send(*host, WatchAction::Rows(at.clone(), slice.clone())));
        calls.gather(&[]).await?;
        self.reconcile(token, partition, calls.replies.into_iter().collect()).await
    }

    /// Merges the records that a quorum has returned for a key, and returns the result once a quorum stores it.
    pub async fn reconcile(
        &self,
        token: Token,
        key: &Key,
        records: Vec<(HostId, Option<RecordBytes>)>,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let target = self.target(token);
        let is_stored = records.windows(2).all(|pair| pair[0].1 == pair[1].1)
            && target.is_met_by(|host| records.iter().any(|(other, _)| *other == host));
        if !is_stored && self.watch.core.remaining(self.deadline).is_zero() {
            return Err(self.timed_out());
        }
        let mut repair = ReadRepair::new(&self.watch.coordinator, &target, key, self.deadline);
        // An owner that has not responded may still have the deleted data, and report it to the watcher later.
        repair.includes_obsolete_tombstones = records.len() != target.counted_hosts().count();
        repair.reconcile(records).await
    }

    /// Returns the error of a round that cannot be finished.
    pub fn timed_out(&self) -> Box<Failure> {
        let message = "the changes could not be read in time: poll again with the same token";
        let error = ClusterError::new(ErrorCode::ReadTimeout, message);
        Box::new(ClusterError { consistency: Some(self.level), ..error }).into()
    }
}
