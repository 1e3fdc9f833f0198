//! Cache of prepared statements, keyed by ids that are identical on every node.

use bytes::Bytes;
use dunlin_cql::Template;
use dunlin_native::ColumnSpecs;
use dunlin_types::TableDef;
use dunlin_types::schema::Schema;
use dunlin_types::striped::Striped;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum size of the prepared statement cache in bytes. The least recently used statements are evicted
/// first.
const BYTES_MAX: usize = 32 << 20;
/// Maximum size in bytes of a worker's copies of the statements that it has executed.
const WORKER_BYTES_MAX: usize = 4 << 20;
/// Approximate memory overhead of a cached statement, excluding its text.
const STATEMENT_BYTES: usize = 1024;
/// Approximate size of a statement's template in bytes, for each byte of its text.
const TEMPLATE_FACTOR: usize = 8;
/// Maximum length in bytes of a statement that gets a template.
pub(super) const TEMPLATE_TEXT_BYTES_MAX: usize = 2048;

/// Error message for a prepared statement whose table was dropped or replaced.
pub(super) const TABLE_REPLACED: &str = "the table was dropped or re-created with other columns since this statement was prepared: prepare it again";

/// A cached prepared statement.
pub(super) struct CachedStatement {
    pub text: String,
    /// Syntax tree that saves parsing the text at each execution, if the statement can have one.
    pub template: Option<Template>,
    /// Keyspace for the statement's unqualified names.
    pub keyspace: String,
    /// Result columns, if the statement returns rows.
    pub columns: Option<Arc<ColumnSpecs>>,
    /// Whether the statement is a write that returns its causal context as a result row.
    pub returns_context: bool,
    /// The table definition at the time the statement was prepared.
    pub table: Option<Arc<TableDef>>,
}

/// A node's cache of prepared statements. A worker executes its own copy of a statement, so that executions on
/// different workers share no lock and no reference count.
#[derive(Default)]
pub(super) struct PreparedCache {
    node: Lru<BYTES_MAX>,
    workers: Striped<Lru<WORKER_BYTES_MAX>>,
}

/// Statements of at most `BYTES` bytes in all; the least recently used are evicted first.
#[derive(Default)]
struct Lru<const BYTES: usize>(Mutex<PreparedCacheState>);

#[derive(Default)]
struct PreparedCacheState {
    by_id: BTreeMap<Bytes, (u64, Arc<CachedStatement>)>,
    /// Statement ids, ordered by last use.
    by_use: BTreeMap<u64, Bytes>,
    /// Logical clock that counts uses.
    uses: u64,
    /// Value of the logical clock `uses` when the newest statement was added to the cache.
    added: u64,
    bytes: usize,
}

impl CachedStatement {
    /// Returns the cached result columns if `table` is the very definition that the statement was prepared
    /// for.
    pub fn columns_of(&self, table: &Arc<TableDef>) -> Option<Arc<ColumnSpecs>> {
        self.table.as_ref().filter(|then| Arc::ptr_eq(then, table)).and_then(|_| self.columns.clone())
    }

    /// Returns a copy for the worker that has this schema.
    fn copy(&self, schema: &Schema) -> CachedStatement {
        let own = |then: &Arc<TableDef>| {
            let now = schema.shared_table(&then.keyspace, &then.name).filter(|now| ***now == **then);
            now.cloned().unwrap_or_else(|| Arc::new(TableDef::clone(then)))
        };
        CachedStatement {
            text: self.text.clone(),
            template: self.template.clone(),
            keyspace: self.keyspace.clone(),
            columns: self.columns.as_deref().cloned().map(Arc::new),
            returns_context: self.returns_context,
            table: self.table.as_ref().map(own),
        }
    }

    fn bytes(&self) -> usize {
        let template = if self.template.is_some() { TEMPLATE_FACTOR * self.text.len() } else { 0 };
        STATEMENT_BYTES + self.text.len() + template
    }

    /// Returns whether the table still has the columns reported to clients. Some drivers would misread the
    /// rows of a different table.
    pub fn is_current(&self, schema: &Schema) -> bool {
        let Some(then) = &self.table else { return true };
        let shape = |def: &TableDef| (def.columns.clone(), def.value_kind, def.conflicts);
        schema
            .shared_table(&then.keyspace, &then.name)
            .is_some_and(|now| Arc::ptr_eq(now, then) || shape(now) == shape(then))
    }
}

impl PreparedCache {
    pub fn add(&self, worker: usize, id: Bytes, statement: CachedStatement) {
        self.workers.get(worker).0.lock().remove(&id);
        self.node.add(id, Arc::new(statement));
    }

    /// Returns a worker's copy of the statement with this id, unless its table has changed.
    pub fn get(&self, worker: usize, id: &Bytes, schema: &Schema) -> Option<Arc<CachedStatement>> {
        let copies = self.workers.get(worker);
        copies.get(id, schema).or_else(|| {
            let copy = Arc::new(self.node.get(id, schema)?.copy(schema));
            // Copy the id: it may be a slice that keeps a large request's buffer alive.
            copies.add(Bytes::copy_from_slice(id), Arc::clone(&copy));
            Some(copy)
        })
    }
}

impl<const BYTES: usize> Lru<BYTES> {
    fn add(&self, id: Bytes, statement: Arc<CachedStatement>) {
        let mut inner = self.0.lock();
        inner.remove(&id);
        inner.bytes += statement.bytes();
        inner.uses += 1;
        let now = inner.uses;
        inner.added = now;
        inner.by_use.insert(now, id.clone());
        inner.by_id.insert(id, (now, statement));
        while inner.bytes > BYTES
            && inner.by_id.len() > 1
            && let Some((_, oldest)) = inner.by_use.first_key_value()
        {
            let oldest = oldest.clone();
            inner.remove(&oldest);
        }
    }

    /// Returns the statement with this id. If its table has changed, evicts it instead, so that clients
    /// prepare it again.
    fn get(&self, id: &Bytes, schema: &Schema) -> Option<Arc<CachedStatement>> {
        let mut inner = self.0.lock();
        let inner = &mut *inner;
        let (used, statement) = inner.by_id.get_mut(id)?;
        if !statement.is_current(schema) {
            inner.remove(id);
            return None;
        }
        // Only additions evict, so it is enough to record one use between two additions.
        if *used > inner.added {
            return Some(Arc::clone(statement));
        }
        inner.uses += 1;
        let before = std::mem::replace(used, inner.uses);
        let id = inner.by_use.remove(&before)?;
        inner.by_use.insert(inner.uses, id);
        Some(Arc::clone(statement))
    }
}

impl PreparedCacheState {
    fn remove(&mut self, id: &Bytes) {
        if let Some((used, statement)) = self.by_id.remove(id) {
            self.by_use.remove(&used);
            self.bytes -= statement.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statement(text: String) -> CachedStatement {
        CachedStatement {
            text,
            template: None,
            keyspace: "ks".to_owned(),
            columns: None,
            returns_context: false,
            table: None,
        }
    }

    #[test]
    fn statement_prepared_on_one_worker_is_copied_once_by_each() {
        let (cache, schema, id) = (PreparedCache::default(), Schema::default(), Bytes::from("id"));
        assert!(cache.get(1, &id, &schema).is_none());
        cache.add(0, id.clone(), statement("text".to_owned()));
        let [first, second, again] = [0, 1, 1].map(|worker| cache.get(worker, &id, &schema).unwrap());
        assert_eq!(second.text, "text");
        assert!(Arc::ptr_eq(&second, &again) && !Arc::ptr_eq(&first, &second));
    }

    #[test]
    fn least_recently_used_statements_are_evicted() {
        let (statements, schema) = (Lru::<BYTES_MAX>::default(), Schema::default());
        let long = "x".repeat(1 << 20);
        let id = |n: u32| Bytes::from(n.to_string());
        for n in 0..100 {
            statements.add(id(n), Arc::new(statement(long.clone())));
            assert!(
                statements.get(&id(0), &schema).is_some(),
                "evicted after {n} other statements were added"
            );
        }
        assert!(statements.0.lock().bytes <= BYTES_MAX);
        assert!(statements.get(&id(1), &schema).is_none());
        assert!(statements.get(&id(99), &schema).is_some());
        let inner = statements.0.lock();
        assert_eq!(inner.by_id.len(), inner.by_use.len());
    }
}
