//! Replication settings that were altered after their keyspace was created.
//!
//! A keyspace's replicas are derived from its definition and a layout. If a new definition took effect
//! immediately, reads would go to nodes that have no data yet. Each layout therefore records the replication
//! of every altered keyspace, which makes the change a layout change: data is streamed before it is read. The
//! keyspace definition is updated to match once that layout is complete.

use dunlin_types::schema::{KeyspaceDef, Replication};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Replication setting of an altered keyspace, which overrides the keyspace definition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ReplicationOverride {
    /// The keyspace's [id](KeyspaceDef::id). The override does not apply to a recreated
    /// keyspace with the same name.
    pub id: u64,
    /// New replication strategy and factors.
    pub replication: Replication,
}

/// Replication overrides, indexed by keyspace name.
pub type AlteredKeyspaces = BTreeMap<String, ReplicationOverride>;

/// Returns the replication of a keyspace's entry in `altered`, or else that of its definition.
pub(crate) fn effective_replication<'a>(
    altered: &'a AlteredKeyspaces,
    keyspace: &'a KeyspaceDef,
) -> &'a Replication {
    let altered = altered.get(&keyspace.name).filter(|altered| altered.id == keyspace.id);
    altered.map_or(&keyspace.replication, |altered| &altered.replication)
}
