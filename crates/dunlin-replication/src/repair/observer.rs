//! Write observer that keeps anti-entropy state consistent with writes to the local replica.

use super::repaired_at::RepairTimes;
use super::tree_cache::TreeCache;
use crate::core::ReplicationCore;
use crate::replica::store::WriteObserver;
use crate::unowned_writes::UnownedWrites;
use dunlin_types::{Hlc, TableId, Token};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Repair state of the local replica. If a write has a tombstone older than its vnode's last repair, it moves
/// that repair time back, so that the tombstone is not purged before the other replicas have it.
pub struct RepairObserver {
    /// Merkle tree cache of the local replica.
    pub trees: Arc<TreeCache>,
    /// Times at which each vnode was last repaired, which determine the tombstones that may be purged.
    pub repair_times: Arc<RepairTimes>,
    /// Writes to ranges that this node does not own, which must be cleaned up.
    pub unowned_writes: UnownedWrites,
    /// Number of records that repair has read from the local replica.
    pub records_read: Arc<AtomicU64>,
}

impl RepairObserver {
    /// Creates the observer and registers it for all further writes to the local replica. `trees` must already
    /// be the [`dunlin_storage::TableObserver`] of the replica's storage.
    pub fn register(core: &ReplicationCore, trees: Arc<TreeCache>) -> Arc<RepairObserver> {
        let unowned_writes = UnownedWrites::new(Arc::clone(&core.views));
        let observer = Arc::new(RepairObserver {
            trees,
            repair_times: Arc::clone(&core.repair_times),
            unowned_writes,
            records_read: Arc::default(),
        });
        core.local.store.observe(observer.clone());
        observer
    }
}

impl WriteObserver for RepairObserver {
    fn before_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>) {
        if let Some(oldest) = oldest_deletion {
            self.repair_times.lower_to(table, token, oldest);
        }
    }

    fn after_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>) {
        self.unowned_writes.check(table, token);
        // Lower the times again: an exchange may have started and read the replica between `before_write` and
        // the write.
        self.before_write(table, token, oldest_deletion);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::repaired_at::{ExchangeId, ExchangeRole};
    use dunlin_types::{HostId, Micros, TokenRange};

    #[test]
    fn tombstone_missed_by_an_exchange_lowers_its_repair_time() {
        let (trees, repair_times) = (Arc::new(TreeCache::new(64)), Arc::new(RepairTimes::default()));
        let observer = RepairObserver {
            trees,
            repair_times: repair_times.clone(),
            unowned_writes: UnownedWrites::default(),
            records_read: Arc::default(),
        };
        let (table, range, peer) = (TableId(1), TokenRange::ALL, HostId([2; 16]));
        let deletion = Some(Micros(50));
        observer.before_write(table, Token(7), deletion);
        let exchange = ExchangeId { peer, side: ExchangeRole::Initiator, number: 1 };
        repair_times.begin(table, range, exchange, Micros(100));
        // The exchange reads the replica at this point, without the record.
        observer.after_write(table, Token(7), deletion);
        repair_times.ended(table, range, exchange);
        assert_eq!(repair_times.repaired_at(table, range, &[peer].into()), Ok(Micros(50)));
    }
}
