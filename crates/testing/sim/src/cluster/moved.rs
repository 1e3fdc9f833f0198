//! Inspection of a topology change, and of the replicas that it has filled.

use super::stored::stored_keys;
use super::{ConvergedRecords, RunningNode, SimCluster};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::view::View;
use dunlin_ring::{LayoutChain, Member};
use dunlin_types::{HostId, Key, KeyRef, Micros, Record, TableDef, TableId, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

impl SimCluster {
    /// Returns whether the spare machine is free.
    pub(crate) fn has_spare(&self) -> bool {
        *self.machine(self.len() - 1).retired.lock()
    }

    /// Returns whether any node knows of a change that has not completed.
    pub(crate) fn is_changing(&self) -> bool {
        self.running_all()
            .iter()
            .filter_map(|running| running.node.membership.chain())
            .any(|chain| has_change(&chain))
    }

    /// Returns a node's view in which a layout after version `after` is complete, with no further change pending,
    /// provided that all its members are running. Other nodes need not know of that yet.
    pub(crate) fn completed_view(&self, after: u64) -> Option<Arc<View>> {
        let nodes = self.running_all();
        let is_running = |member: &Member| nodes.iter().any(|running| running.node.host() == member.host);
        nodes.iter().find_map(|running| {
            let view = running.node.view();
            let [layout] = &view.layouts[..] else { return None };
            let is_last =
                |chain: LayoutChain| chain.completed().version == layout.version && !has_change(&chain);
            let is_complete = layout.version > after
                && layout.members.iter().all(is_running)
                && running.node.membership.chain().is_some_and(is_last);
            is_complete.then_some(view)
        })
    }

    /// Returns a machine that has ingested a file while streaming a table.
    pub(crate) fn receiver_of(&self, table: TableId) -> Option<u32> {
        let has_note = |running: RunningNode| !running.node.store.ingest_note(table).is_empty();
        (0..self.len()).find(|machine| self.running(*machine).is_some_and(has_note))
    }

    /// Returns the lowest purge floor among the owners of each vnode, by its first token.
    pub(crate) fn lowest_floors(&self, view: &View, table: TableId) -> BTreeMap<Token, Micros> {
        let (nodes, mut floors) = (self.running_all(), BTreeMap::new());
        let Some(layout) = view.read_layout() else { return floors };
        for range in layout.vnodes.iter().map(|vnode| layout.range_of(vnode)) {
            let owners =
                nodes.iter().filter(|running| view.is_read_from(table, range.first, running.node.host()));
            let lowest = owners.map(|running| running.node.ranges.floor(table, range)).min();
            floors.extend(lowest.map(|floor| (range.first, floor)));
        }
        floors
    }

    /// Checks that the owners in `view` store exactly the `expected` records, in the vnodes that they do not own in
    /// `before`. Returns the machines on which a record was compared.
    pub(crate) async fn compare_owners(
        &self,
        def: &TableDef,
        view: &View,
        before: Option<&View>,
        expected: &ConvergedRecords,
    ) -> Result<Vec<u32>, Violation> {
        let mut compared = Vec::new();
        for machine in 0..self.len() {
            let Some(node) = self.running(machine).map(|running| running.node) else { continue };
            let violation = |detail: String| Violation {
                rule: Rule::OWNER_MISSING_DATA,
                message: format!("n{} has received {}.{}, but {detail}", machine + 1, def.keyspace, def.name),
            };
            let stored = stored_keys(vec![&*node], def.id).await;
            let mut keys = stored.map_err(|error| violation(format!("cannot scan it: {error}")))?;
            keys.extend(expected.keys().cloned());
            for key in keys {
                let Some(token) = gained_token(def, view, before, node.host(), &key) else { continue };
                let found = node.store.get(KeyRef::new(def.id, token, &key)).await;
                let found = found.map_err(|error| violation(format!("cannot read {key:?}: {error}")))?;
                let wanted = expected.get(&key);
                // The old owners had no common record for a key that is listed without one.
                let is_known = !matches!(wanted, Some(None));
                let bytes = wanted.and_then(Option::as_ref).map(Record::to_bytes);
                if is_known && bytes != found.as_ref().map(Record::to_bytes) {
                    return Err(violation(format!("stores {found:?} instead of {wanted:?} for {key:?}")));
                }
                compared.push(machine);
            }
        }
        compared.dedup();
        Ok(compared)
    }
}

fn has_change(chain: &LayoutChain) -> bool {
    chain.in_transition() || chain.pending_changes().count() + chain.pending_keyspaces().count() > 0
}

/// Returns the token of a key that `host` owns in `view`, but not in `before`.
fn gained_token(
    def: &TableDef,
    view: &View,
    before: Option<&View>,
    host: HostId,
    key: &Key,
) -> Option<Token> {
    let token = view.read_layout()?.token(def, key);
    let owns = |view: &View| view.is_read_from(def.id, token, host);
    (owns(view) && !before.is_some_and(owns)).then_some(token)
}
