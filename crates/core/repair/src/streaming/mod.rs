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
mod redelete;
pub mod resync;
mod resync_sources;
pub mod source;
pub(crate) mod state;
pub mod transfer;

use dunlin_peers::view::{TableView, View};
use dunlin_ring::{LayoutStamp, OwnerChange};
use dunlin_types::{HostId, TableId, TokenRange};

/// A range of a table that this node owns in a new ring layout, and whose owners change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GainedRange {
    /// Table that the range belongs to.
    pub table: TableId,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Owners of the range in the ring layout that serves reads. This node may be one of them.
    pub owners: Vec<HostId>,
    /// The subset of `owners` that this layout has in this node's new data centre, if that needs a quorum of its own.
    pub local_owners: Vec<HostId>,
    /// Another new owner in this node's data centre to copy the range from, if no old owner is there.
    pub relay: Option<HostId>,
}

/// Returns the vnodes of every table whose owners differ between the ring layout that serves reads and `layout`.
fn owner_changes(view: &View, layout: LayoutStamp) -> impl Iterator<Item = (&TableView, OwnerChange<'_>)> {
    view.tables().flat_map(move |table| {
        let placed = &table.keyspace.placements;
        let new = placed.iter().find(|placed| LayoutStamp::of(&placed.layout) == layout);
        let changes = placed.get(view.read).zip(new).into_iter().flat_map(|(old, new)| {
            let def = &table.keyspace.def;
            let replications = (old.layout.replication_of(def), new.layout.replication_of(def));
            OwnerChange::between(replications, (&old.layout, &old.placement), (&new.layout, &new.placement))
        });
        changes.map(move |change| (table, change))
    })
}
