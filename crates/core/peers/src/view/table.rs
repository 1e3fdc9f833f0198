//! The part of a cluster view that describes one table.

use super::keyspace::KeyspaceView;
use crate::view::speculative_retry::SpeculativeRetry;
use dunlin_types::schema::Schema;
use dunlin_types::{TableDef, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A table with its keyspace and speculative retry policy.
#[derive(Clone, Debug)]
pub struct TableView {
    /// Definition of the table.
    pub def: Arc<TableDef>,
    /// Keyspace that contains the table.
    pub keyspace: Arc<KeyspaceView>,
    /// Policy for querying another replica when one is slow.
    pub speculative_retry: SpeculativeRetry,
    /// For a Paxos table, the table whose Paxos state it stores.
    pub base: Option<TableId>,
}

impl TableView {
    /// Returns whether acknowledged writes may exist only as hints that never expire. Paxos state and counters have no
    /// fallback replicas.
    pub fn may_have_counted_hints(&self) -> bool {
        self.keyspace.def.may_have_counted_hints() && self.base.is_none() && !self.def.has_counters()
    }
}

/// Builds the views of a schema's tables and their Paxos tables, reusing the latency estimates of `previous`.
pub(super) fn table_views(
    schema: &Schema,
    keyspaces: &BTreeMap<String, Arc<KeyspaceView>>,
    previous: Option<&BTreeMap<TableId, TableView>>,
) -> BTreeMap<TableId, TableView> {
    let mut keyspace: Option<Arc<KeyspaceView>> = None;
    let tables = schema.shared_tables().filter_map(|def| {
        // Tables are ordered by keyspace, so the previous lookup can usually be reused.
        if keyspace.as_ref().is_none_or(|k| k.def.name != def.keyspace) {
            keyspace = keyspaces.get(&def.keyspace).cloned();
        }
        let speculative_retry = match previous.and_then(|p| p.get(&def.id)) {
            Some(table) if Arc::ptr_eq(&table.def, def) => table.speculative_retry.clone(),
            table => {
                SpeculativeRetry::parse(&def.speculative_retry, table.map(|table| &table.speculative_retry))
            }
        };
        Some((
            def.id,
            TableView { def: Arc::clone(def), keyspace: keyspace.clone()?, speculative_retry, base: None },
        ))
    });

    let with_paxos_table = |(id, table): (TableId, TableView)| {
        let known = previous.and_then(|p| p.get(&id.paxos())).map(|known| Arc::clone(&known.def));
        let def = known.or_else(|| table.def.paxos_table().map(Arc::new));
        let paxos = def.map(|def| (def.id, TableView { def, base: Some(id), ..table.clone() }));
        paxos.into_iter().chain([(id, table)])
    };
    tables.flat_map(with_paxos_table).collect()
}
