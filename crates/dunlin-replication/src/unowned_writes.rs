//! Writes that were applied to a range which this node does not own.
//!
//! A request checks ownership before it writes, but it may be delayed until the range has been given away and
//! cleaned up. The record must then be cleaned up too. Otherwise it would be trusted if the node gained the
//! range again, long after its tombstone was purged.

use crate::view::current::Views;
use dunlin_types::{TableId, Token};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Tracks the vnodes that received a write although this node does not own them. The default tracks none.
#[derive(Default)]
pub struct UnownedWrites {
    views: Option<Arc<Views>>,
    /// Table and first token of each vnode.
    vnodes: Mutex<BTreeSet<(TableId, Token)>>,
}

impl UnownedWrites {
    pub(crate) fn new(views: Arc<Views>) -> UnownedWrites {
        UnownedWrites { views: Some(views), vnodes: Mutex::default() }
    }

    /// Checks a write after it has been applied. If the node still owns the token then, every cleanup of its
    /// range sees the write, and no lock is taken.
    pub(crate) fn check(&self, table: TableId, token: Token) {
        let Some(view) = self.views.as_ref().map(|views| views.peek()) else { return };
        if let (Some(placed), Some(layout)) = (view.table(table), view.newest_layout())
            && !view.owns(placed, token, view.me)
        {
            self.vnodes.lock().insert((table, layout.range_of(layout.vnode_of(token)).first));
        }
    }

    /// Returns the tables that were written since the last call in a range that this node still does not own.
    /// Returns none while a peer has a newer ring layout, under which the writes may be in the right place.
    pub fn take(&self) -> BTreeSet<TableId> {
        let Some(views) = &self.views else { return BTreeSet::new() };
        let mut vnodes = self.vnodes.lock();
        if vnodes.is_empty() || views.is_behind() {
            return BTreeSet::new();
        }
        let view = views.peek();
        let is_unowned = |(table, token): &(TableId, Token)| {
            view.table(*table).is_some_and(|placed| !view.owns(placed, *token, view.me))
        };
        std::mem::take(&mut *vnodes).into_iter().filter(is_unowned).map(|(table, _)| table).collect()
    }
}
