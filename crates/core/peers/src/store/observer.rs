//! Observer of the writes that change the state of a range: late tombstones, and writes to a range that this node
//! does not own.
//!
//! A request checks ownership before it writes, but it may be delayed until the range has been given away and
//! cleaned up. The record must then be cleaned up too. Otherwise it would be trusted if the node gained the
//! range again, long after its tombstone was purged.

use crate::store::WriteObserver;
use crate::view::current::Views;
use dunlin_ranges::Ranges;
use dunlin_types::{Hlc, TableId, Token};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Observer of every write to the local replica.
pub struct RangeObserver {
    ranges: Arc<Ranges>,
    views: Option<Arc<Views>>,
    /// Table and first token of each vnode that was written although this node does not own it.
    unowned: Mutex<BTreeSet<(TableId, Token)>>,
}

impl RangeObserver {
    /// Creates the observer. Without `views`, every range counts as owned.
    pub fn new(ranges: Arc<Ranges>, views: Option<Arc<Views>>) -> RangeObserver {
        RangeObserver { ranges, views, unowned: Mutex::default() }
    }

    /// Checks a write after it has been applied. If the node still owns the token then, every cleanup of its
    /// range sees the write, and no lock is taken.
    fn check_owned(&self, table: TableId, token: Token) {
        let Some(view) = self.views.as_ref().map(|views| views.peek()) else { return };
        if let (Some(placed), Some(layout)) = (view.table(table), view.newest_layout())
            && !view.owns(placed, token, view.me)
        {
            self.unowned.lock().insert((table, layout.range_of(layout.vnode_of(token)).first));
        }
    }

    /// Returns the tables that were written since the last call in a range that this node still does not own.
    pub fn take_unowned_writes(&self) -> BTreeSet<TableId> {
        let Some(views) = &self.views else { return BTreeSet::new() };
        let mut vnodes = self.unowned.lock();
        let view = views.peek();
        let is_unowned = |(table, token): &(TableId, Token)| {
            view.table(*table).is_some_and(|placed| !view.owns(placed, *token, view.me))
        };
        std::mem::take(&mut *vnodes).into_iter().filter(is_unowned).map(|(table, _)| table).collect()
    }
}

impl WriteObserver for RangeObserver {
    fn before_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>) {
        if let Some(oldest) = oldest_deletion {
            self.ranges.note_tombstone(table, token, oldest);
        }
    }

    fn after_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>) {
        self.check_owned(table, token);
        // Lower the times again: an exchange may have started and read the replica between `before_write` and
        // the write.
        self.before_write(table, token, oldest_deletion);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_ranges::RangeEvent;
    use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
    use dunlin_types::{HostId, Micros, TokenRange};

    #[test]
    fn tombstone_missed_by_an_exchange_lowers_its_repair_time() {
        let ranges = Arc::new(Ranges::default());
        let observer = RangeObserver::new(ranges.clone(), None);
        let (table, range, peer) = (TableId(1), TokenRange::ALL, HostId([2; 16]));
        let deletion = Some(Micros(50));
        observer.before_write(table, Token(7), deletion);
        let exchange = ExchangeId { peer, side: ExchangeRole::Initiator, number: 1 };
        ranges.apply(table, RangeEvent::ExchangeStarted(range, exchange, Micros(100)));
        // The exchange reads the replica at this point, without the record.
        observer.after_write(table, Token(7), deletion);
        ranges.apply(table, RangeEvent::ExchangeEnded(range, exchange));
        assert_eq!(ranges.repaired_at(table, range, &[peer].into()), Ok(Micros(50)));
    }
}
