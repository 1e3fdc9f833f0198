//! Checks that compaction removes the data of expired values, and nothing else of them.

use super::SimCluster;
use crate::bug::Bug;
use crate::planted;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::Node;
use dunlin_storage::{Engine, EngineError};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::record::raw::{RecordView, for_each_value};
use dunlin_types::record::row::RawRow;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{Micros, TableDef, TableId, TokenRange};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The expiring values of a record.
#[derive(Debug, Default)]
struct RecordExpiries {
    /// Expiry of each, trimmed or not.
    all: Vec<Micros>,
    /// Earliest expiry of one that still has its data.
    untrimmed: Option<Micros>,
    purgeable_at: Option<Micros>,
}

impl RecordExpiries {
    fn of(record: &[u8]) -> RecordExpiries {
        let purgeable_at = RecordView::parse(record).ok().and_then(|view| view.purgeable_at());
        let mut found = RecordExpiries { purgeable_at, ..RecordExpiries::default() };
        // Reads report a malformed record.
        let _ = for_each_value(record, |value| {
            let Ok(mut row) = RawRow::open(value) else { return };
            while let Ok(Some(cell)) = row.next_cell() {
                found.all.extend(cell.value.expires);
                found.untrimmed =
                    cell.value.data.and(cell.value.expires).into_iter().chain(found.untrimmed).min();
            }
        });
        found
    }
}

/// Returns the expiring values of a table by key; nothing if it cannot be read.
fn stored_expiries(engine: &Engine, table: TableId) -> BTreeMap<Vec<u8>, RecordExpiries> {
    let mut records = BTreeMap::new();
    let read = engine.visit(table, TokenRange::ALL, |_, key, record| {
        records.insert(key.to_vec(), RecordExpiries::of(record));
        ControlFlow::Continue(())
    });
    read.map(|()| records).unwrap_or_default()
}

/// Returns the time before which a node's values in a table are old enough to be trimmed.
fn trim_time(node: &Node, table: &TableDef) -> Micros {
    let lifetime = node.time.bounds.tombstone_life(table.gc_grace_s);
    // A node raises the time in steps.
    node.time.steady_for(lifetime).unwrap_or_default().before(lifetime + lifetime / 8).cutoff()
}

impl SimCluster {
    /// Runs `compact`, and checks that the records which it keeps in `only`, or in any table, expire as before.
    pub(super) fn check_expiries_around(
        &self,
        node: &Node,
        only: Option<TableId>,
        compact: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let (engine, view) = (node.store.engine(), node.view());
        let is_checked = |table: &&TableDef| {
            self.options.expiring > 0.0
                && only.is_none_or(|id| id == table.id)
                && table.columns.dropped().is_empty()
        };
        let tables = view.schema.tables().filter(is_checked);
        let tables: Vec<_> = tables.map(|table| (table, stored_expiries(engine, table.id))).collect();
        compact()?;

        for (table, before) in tables {
            if self.options.planted == Some(Bug::TrimDropsExpiry) {
                planted::node::drop_expiries(engine, table.id);
            }
            for (key, new) in stored_expiries(engine, table.id) {
                let Some(old) = before.get(&key).filter(|old| !old.all.is_empty()) else { continue };
                if (&old.all, old.purgeable_at) != (&new.all, new.purgeable_at) {
                    let (name, key) = (&node.config.node.name, key.escape_ascii());
                    let message = format!(
                        "a compaction on {name} changed {key} in {} from {old:?} to {new:?}",
                        table.name
                    );
                    self.report_violation(Rule::EXPIRY_CHANGED, message);
                }
            }
        }
        Ok(())
    }

    /// Compacts the running nodes until none has the data of a value that is old enough to be trimmed now.
    ///
    /// # Errors
    ///
    /// Returns a violation if that takes longer than `within`.
    pub async fn wait_until_trimmed(&self, within: Nanos) -> Result<(), Violation> {
        let deadline = self.world.now() + within;
        for machine in self.active_machines() {
            let Some(node) = self.running(machine).map(|running| running.node) else { continue };
            let view = node.view();
            for table in view.schema.tables() {
                let first = trim_time(&node, table);
                let find_untrimmed = || {
                    // The clocks may have stepped back since.
                    let due = first.min(trim_time(&node, table));
                    let mut records = stored_expiries(node.store.engine(), table.id).into_iter();
                    records.find(|(_, record)| record.untrimmed.is_some_and(|at| at < due))
                };
                while let Some((key, record)) = find_untrimmed() {
                    if self.world.now() > deadline {
                        let (name, key) = (&node.config.node.name, key.escape_ascii());
                        let message =
                            format!("{name} keeps expired data of {key} in {}: {record:?}", table.name);
                        return Err(Violation { rule: Rule::EXPIRED_DATA_KEPT, message });
                    }
                    self.world.sleep(SECOND / 4).await;
                    self.compact(machine, Some(table.id));
                }
            }
        }
        Ok(())
    }
}
