//! Checks of the secondary indexes that nodes store.

use super::SimCluster;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_local_replica::term_extractors;
use dunlin_storage::{Engine, EngineError};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::schema::IndexId;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{TableDef, TokenRange};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

impl SimCluster {
    /// Waits until the nodes have built the indexes of a keyspace and removed all others of `created`. Then compacts
    /// the tables, and compares each index with the records.
    ///
    /// # Errors
    ///
    /// Returns a violation if the wait takes longer than `within`, or an index differs.
    pub async fn check_stored_indexes(
        &self,
        keyspace: &str,
        created: &BTreeSet<IndexId>,
        within: Nanos,
    ) -> Result<(), Violation> {
        let find = |check: &dyn Fn(&Engine, &TableDef) -> Option<String>| {
            self.running_all().iter().find_map(|running| {
                let (node, view) = (&running.node, running.node.view());
                view.schema.tables().filter(|table| table.keyspace == keyspace).find_map(|table| {
                    let problem = check(node.store.engine(), table)?;
                    Some(format!("table {} on {}: {problem}", table.name, node.config.node.name))
                })
            })
        };
        let deadline = self.world.now() + within;
        while let Some(message) = find(&|engine, table| find_unfinished(engine, table, created)) {
            if self.world.now() > deadline {
                return Err(Violation { rule: Rule::INDEX_NOT_BUILT, message });
            }
            self.world.sleep(SECOND / 10).await;
        }
        let garbage =
            find(&|engine, table| self.find_garbage(engine, table).unwrap_or_else(|e| Some(e.to_string())));
        garbage.map_or(Ok(()), |message| Err(Violation { rule: Rule::INDEX_GARBAGE, message }))
    }

    fn find_garbage(&self, engine: &Engine, table: &TableDef) -> Result<Option<String>, EngineError> {
        if table.indexes.is_empty() {
            return Ok(None);
        }
        engine.flush(Some(table.id))?;
        engine.compact(Some(table.id))?;
        for index in term_extractors(table) {
            let mut postings = BTreeSet::new();
            engine.visit(table.id, TokenRange::ALL, |_, key, record| {
                index.terms(key, record, &mut |term| _ = postings.insert((term.to_vec(), key.to_vec())));
                ControlFlow::Continue(())
            })?;
            let stored = engine.index_stats(table.id, index.id()).unwrap_or_default().entries;
            if stored != postings.len() as u64 {
                return Ok(Some(format!(
                    "{:?} has {stored} postings instead of {}",
                    index.id(),
                    postings.len()
                )));
            }
            self.world.trace_event("index compared with its records", &[stored]);
        }
        let corrupt = engine.verify(table.id, &mut |_| ControlFlow::Continue(()))?;
        Ok(corrupt.first().map(|corruption| format!("{corruption:?}")))
    }
}

/// Describes an index of a table that has yet to be built or removed.
fn find_unfinished(engine: &Engine, table: &TableDef, created: &BTreeSet<IndexId>) -> Option<String> {
    let current: BTreeSet<_> = table.indexes.iter().map(|index| index.id).collect();
    for id in current.union(created) {
        let (stats, exists) = (engine.index_stats(table.id, *id), current.contains(id));
        if stats.map(|stats| stats.is_built()) != exists.then_some(true) {
            return Some(format!("{} {id:?} has {stats:?}", if exists { "current" } else { "dropped" }));
        }
    }
    let count = engine.stats().tables.iter().find(|stats| stats.table == table.id)?.sstables_to_reindex;
    (count > 0).then(|| format!("{count} SSTables have other indexes than the schema"))
}
