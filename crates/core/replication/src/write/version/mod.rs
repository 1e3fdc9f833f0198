//! Version assignment: turns a client's changes into the record that replicas merge. It performs no I/O.
//!
//! In a `last_write_wins` table, the version is a [`timestamp`]. In a `siblings` table it is a [`dot`] of the key's
//! [vector clock](dunlin_types::version), with which the write changes each [`row`].

mod author;
mod counters;
mod dot;
mod limits;
mod load;
mod renewal;
mod row;
mod timestamp;

pub(crate) use author::{Author, LocalRangeState, PriorRow};
pub use dot::is_paxos;
pub use load::{is_load, loaded_record, replaced_loads, supersede_loads};
pub(crate) use renewal::renew_latest;

use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::{MergeReason, WriteMark};
use dunlin_peers::node::detached_dots::DetachedDots;
use dunlin_peers::node::large_siblings::LargeSiblingSets;
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::{Actor, ConflictMode, Record, TableDef};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// A write whose timestamp or dot is fixed, so that it can be applied any number of times.
pub(crate) struct VersionedWrite {
    pub record: Record,
    /// Timestamp or dot by which a retry is recognised.
    pub mark: WriteMark,
    pub reason: MergeReason,
}

/// Assigns this node's versions to writes to one table.
pub(crate) struct Versioner<'a> {
    table: &'a TableDef,
    /// The current incarnation of this node; in a `siblings` table, its actor in that table.
    actor: Actor,
    /// Counter of the latest dot of this incarnation.
    dots: &'a AtomicU64,
    detached_dots: &'a DetachedDots,
    /// Source of the steady time. Without it, no sibling counts as expired.
    time: Option<&'a ClusterTime>,
    /// Age of a client's timestamp beyond which it is backdated. A tombstone that is not needs no local deletion
    /// time, because the purge margin covers the difference.
    backdated_after: Duration,
    tombstone_period_bits: u32,
    large_siblings: &'a LargeSiblingSets,
}

impl<'a> Versioner<'a> {
    pub fn new(core: &'a ReplicationCore, table: &'a TableDef) -> Versioner<'a> {
        Versioner {
            table,
            actor: match table.conflicts {
                ConflictMode::Siblings => core.dot_actor().in_table(table.id),
                ConflictMode::LastWriteWins => core.node.actor,
            },
            dots: &core.node.dots,
            detached_dots: &core.node.detached_dots,
            time: Some(&core.node.time),
            backdated_after: core.node.time.bounds.backdating,
            tombstone_period_bits: core.node.config.tombstone_period_bits,
            large_siblings: &core.node.large_siblings,
        }
    }

    /// Returns the versioner of a write to a `siblings` table that has claimed its request id, in this epoch of its token.
    pub fn claimed(self, epoch: u32) -> Versioner<'a> {
        Versioner { actor: self.actor.claim_actor(epoch), ..self }
    }
}
