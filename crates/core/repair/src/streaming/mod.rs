//! Movement of whole ranges: a new owner pulls them ([`transfer`]), a former owner pushes them ([`handover`]), and a
//! replica that lost data fetches them again ([`resync`]).
//!
//! A transfer begins with a copy of SSTable blocks: `copy` plans it, `copy_run` receives, and [`source`] sends.

mod copy;
mod copy_run;
pub mod handover;
mod labels;
pub mod lost;
mod progress;
pub mod resync;
pub mod source;
pub(crate) mod state;
pub mod transfer;

use dunlin_replication::view::{LayoutPlacement, TableView, View};
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_types::{HostId, TableId, TokenRange};
use std::sync::Arc;

/// A range of a table that this node gains in a new ring layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GainedRange {
    /// Table that the range belongs to.
    pub table: TableId,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Other owners of the range in the ring layout that serves reads.
    pub owners: Vec<HostId>,
    /// The subset of `owners` that this layout has in this node's new data centre.
    pub local_owners: Vec<HostId>,
    /// Another new owner in this node's data centre to copy the range from, if no old owner is there.
    pub relay: Option<HostId>,
}

/// A range of a table with its owners in two ring layouts.
struct OwnershipChange {
    table: TableId,
    range: TokenRange,
    /// Owners in the ring layout that serves reads.
    before: Vec<HostId>,
    /// Owners in the new ring layout.
    after: Vec<HostId>,
    old: Arc<Layout>,
    new: Arc<Layout>,
}

impl OwnershipChange {
    /// Returns whether `host` owns the range in both layouts, and in the same data centre. An owner that moves leaves
    /// one local quorum and enters another, so it both loses and gains the range.
    fn stays(&self, host: HostId) -> bool {
        self.before.contains(&host)
            && self.after.contains(&host)
            && self.old.data_center_of(host) == self.new.data_center_of(host)
    }
}

/// Returns every vnode of every table, with its owners in the ring layout that serves reads and in `layout`.
fn ownership_changes(view: &View, layout: LayoutStamp) -> impl Iterator<Item = OwnershipChange> + '_ {
    let of_table = move |table: &'_ TableView| {
        let placed = &table.keyspace.placements;
        let new = placed.iter().find(|p| LayoutStamp::of(&p.layout) == layout)?;
        Some((table.def.id, placed.get(view.read)?.clone(), new.clone()))
    };

    view.tables().filter_map(of_table).flat_map(|(table, old, new)| {
        let ranges: Vec<TokenRange> = new.layout.vnodes.iter().map(|v| new.layout.range_of(v)).collect();
        ranges.into_iter().map(move |range| {
            let owners = |placed: &LayoutPlacement| placed.replicas(range.first).to_vec();
            OwnershipChange {
                table,
                range,
                before: owners(&old),
                after: owners(&new),
                old: Arc::clone(&old.layout),
                new: Arc::clone(&new.layout),
            }
        })
    })
}
