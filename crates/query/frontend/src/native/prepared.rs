//! Statements that are parsed and validated but not yet bound to values, and the cache of prepared statements,
//! keyed by ids that are identical on every node.

use super::reply::context_column;
use bytes::Bytes;
use dunlin_cql::system;
use dunlin_cql::{Statement, parse_with_markers};
use dunlin_native::column::{ColumnSpecs, ColumnType, ResultId};
use dunlin_planner::{ClientProtocol, InMemorySelect, PreparedStatement, SessionState};
use dunlin_query::QueryError;
use dunlin_types::schema::Schema;
use dunlin_types::striped::Striped;
use dunlin_types::{ColumnSpec, ErrorCode, TableDef};
use lru::LruCache;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// A worker's copies of the statements that it has executed take at most `1 / WORKER_SHARE` of the node's cache.
const WORKER_SHARE: usize = 8;
/// Approximate size in bytes of a compiled statement without its text and terms, and of each statement of a batch.
const STATEMENT_BYTES: usize = 1024;
/// Approximate size in bytes of a compiled term or result column.
const TERM_BYTES: usize = 160;
/// Maximum length in bytes of a statement that a worker compiles for itself, on its event loop. Workers share
/// longer statements, and clients prepare them again after any change to their tables.
const COPIED_TEXT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of types in the bind markers and result columns of a statement. Responses spell out each use
/// of a user type, so a short statement could otherwise have gigabytes of metadata.
const METADATA_TYPES_MAX: usize = 1 << 18;

/// Error message for a prepared statement whose table was dropped or replaced.
pub(super) const TABLE_REPLACED: &str =
    "the table was dropped, or its columns have changed, since this statement was prepared: prepare it again";

/// A statement without its bound values.
pub(super) struct CompiledStatement {
    pub kind: CompiledKind,
    /// Result columns, if the statement is known to return rows.
    pub columns: Option<Arc<ColumnSpecs>>,
}

pub(super) enum CompiledKind {
    /// A read or write of user tables.
    Data(PreparedStatement),
    /// A `SELECT` from a system table.
    System(InMemorySelect),
    /// A statement without bind markers, which is planned at each execution, with the keyspace for its
    /// unqualified names.
    Other(Statement, String),
}

impl CompiledStatement {
    /// Parses a statement, and validates it if it reads or writes rows.
    pub fn new(text: &str, state: &SessionState, schema: &Schema) -> Result<CompiledStatement, QueryError> {
        CompiledStatement::of_parsed(parse_with_markers(text)?, state, schema)
    }

    /// Validates a parsed statement if it reads or writes rows.
    pub fn of_parsed(
        statement: Statement,
        state: &SessionState,
        schema: &Schema,
    ) -> Result<CompiledStatement, QueryError> {
        if let Statement::Select(select) = &statement
            && let keyspace = select.table.keyspace.as_ref().unwrap_or(&state.keyspace)
            && system::is_keyspace(keyspace)
        {
            let select = InMemorySelect::new(keyspace, select)?;
            check_metadata_size(select.markers(), select.columns())?;
            let columns = Some(Arc::new(specs(keyspace, &select.table.name, select.columns())));
            return Ok(CompiledStatement { kind: CompiledKind::System(select), columns });
        }

        if !matches!(
            statement,
            Statement::Select(_) | Statement::Watch(_) | Statement::Write(_) | Statement::Batch { .. }
        ) {
            let kind = CompiledKind::Other(statement, state.keyspace.clone());
            return Ok(CompiledStatement { kind, columns: None });
        }

        let prepared = PreparedStatement::new(statement, schema, state)?;
        check_metadata_size(prepared.markers(), prepared.columns().unwrap_or_default())?;
        let columns = match prepared.tables().next().zip(prepared.columns()) {
            Some((table, columns)) => Some(Arc::new(specs(&table.keyspace, &table.name, columns))),
            None => prepared.has_context().then(context_column),
        };
        Ok(CompiledStatement { kind: CompiledKind::Data(prepared), columns })
    }

    /// Returns the statement if it reads or writes user tables.
    pub fn data(&self) -> Option<&PreparedStatement> {
        match &self.kind {
            CompiledKind::Data(prepared) => Some(prepared),
            CompiledKind::System(..) | CompiledKind::Other(..) => None,
        }
    }

    /// Returns the user tables that the statement was validated against.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<TableDef>> {
        self.data().into_iter().flat_map(PreparedStatement::tables)
    }

    pub fn markers(&self) -> &[ColumnSpec] {
        match &self.kind {
            CompiledKind::Data(prepared) => prepared.markers(),
            CompiledKind::System(select) => select.markers(),
            CompiledKind::Other(..) => &[],
        }
    }

    /// Returns the indexes of the bind markers that form the partition key.
    pub fn key_markers(&self) -> Vec<u16> {
        let keys = self.data().into_iter().flat_map(PreparedStatement::partition_markers);
        keys.filter_map(|index| u16::try_from(index).ok()).collect()
    }

    /// Returns the metadata of the bind markers. Those of a batch are all attributed to its first table.
    pub fn marker_specs(&self) -> ColumnSpecs {
        match (&self.kind, self.tables().next()) {
            (CompiledKind::System(InMemorySelect { table, .. }), _) => {
                specs(&table.keyspace, &table.name, self.markers())
            }
            (_, Some(table)) => specs(&table.keyspace, &table.name, self.markers()),
            (_, None) => specs("", "", self.markers()),
        }
    }
}

fn check_metadata_size(markers: &[ColumnSpec], columns: &[ColumnSpec]) -> Result<(), QueryError> {
    let nested = markers.iter().chain(columns).flat_map(|column| column.ty.children());
    if nested.flat_map(ColumnType::walk).nth(METADATA_TYPES_MAX).is_some() {
        let message =
            format!("the bind markers and result columns contain more than {METADATA_TYPES_MAX} types");
        return Err(QueryError::new(ErrorCode::TooLarge, message));
    }
    Ok(())
}

fn specs(keyspace: &str, table: &str, columns: &[ColumnSpec]) -> ColumnSpecs {
    ColumnSpecs::new(keyspace, table, columns.iter().map(|column| (&column.name, column.ty.clone())))
}

/// A cached prepared statement.
pub(super) struct CachedStatement {
    pub text: String,
    /// Keyspace for the statement's unqualified names; empty if it is known to have none.
    pub keyspace: String,
    pub compiled: CompiledStatement,
    /// Hash of the result columns.
    pub result_id: ResultId,
}

/// A node's cache of prepared statements. A worker executes its own copy of a statement, so that executions on
/// different workers share no lock and no reference count.
pub(super) struct PreparedCache {
    /// Maximum size of the node's statements.
    bytes_max: usize,
    node: Mutex<Lru>,
    workers: Striped<Mutex<Lru>>,
}

/// Statements, of which the least recently used are evicted first.
struct Lru {
    by_id: LruCache<Bytes, LruEntry>,
    bytes: usize,
}

struct LruEntry {
    statement: Arc<CachedStatement>,
    /// The last schema that was found to have the very table definitions of the statement.
    checked: Weak<Schema>,
}

impl Default for Lru {
    fn default() -> Lru {
        Lru { by_id: LruCache::unbounded(), bytes: 0 }
    }
}

impl CachedStatement {
    /// Compiles the statement again for a worker's current schema. Returns `None` unless the bind markers and
    /// result columns are still those that clients were told: drivers encode and decode values by them.
    fn copy(&self, schema: &Schema) -> Option<CachedStatement> {
        let keyspace = self.keyspace.clone();
        let protocol = ClientProtocol::Native;
        let state = SessionState { keyspace, protocol, ..SessionState::default() };
        let compiled = CompiledStatement::new(&self.text, &state, schema).ok()?;
        let is_same =
            compiled.markers() == self.compiled.markers() && compiled.columns == self.compiled.columns;
        is_same.then(|| CachedStatement {
            text: self.text.clone(),
            keyspace: state.keyspace,
            compiled,
            result_id: self.result_id,
        })
    }

    fn bytes(&self) -> usize {
        let terms = self.text.bytes().filter(|byte| b",=(+*/%".contains(byte)).count();
        let columns = self.compiled.columns.as_ref().map_or(0, |result| result.list().len());
        let statements = self.compiled.tables().count().max(1);
        statements * STATEMENT_BYTES + 2 * self.text.len() + (terms + columns) * TERM_BYTES
    }

    /// Returns whether `schema` has the statement's table definitions, as `is_same` compares them.
    fn is_current(&self, schema: &Schema, is_same: fn(&Arc<TableDef>, &Arc<TableDef>) -> bool) -> bool {
        self.compiled
            .tables()
            .all(|then| schema.shared_table(&then.keyspace, &then.name).is_some_and(|now| is_same(now, then)))
    }
}

impl PreparedCache {
    pub fn new(bytes_max: usize) -> PreparedCache {
        PreparedCache { bytes_max, node: Mutex::default(), workers: Striped::default() }
    }

    pub fn add(&self, worker: usize, id: Bytes, statement: CachedStatement) {
        self.workers.get(worker).lock().remove(&id);
        self.node.lock().add(id, Arc::new(statement), self.bytes_max);
    }

    /// Returns a worker's copy of the statement with this id, unless its bind markers or result columns have
    /// changed.
    pub fn get(&self, worker: usize, id: &Bytes, schema: &Arc<Schema>) -> Option<Arc<CachedStatement>> {
        let copy = self.workers.get(worker).lock().get_current(id, schema);
        copy.or_else(|| self.copy_for(worker, id, schema))
    }

    /// Compiles the node's statement for a worker, unless it is of a kind that workers share.
    #[cold]
    fn copy_for(&self, worker: usize, id: &Bytes, schema: &Schema) -> Option<Arc<CachedStatement>> {
        let shared = self.node.lock().get(id)?;
        if shared.text.len() > COPIED_TEXT_BYTES_MAX || shared.compiled.data().is_none() {
            return shared.is_current(schema, Arc::eq).then_some(shared);
        }
        let copy = Arc::new(shared.copy(schema)?);
        // Copy the id: it may be a slice that keeps a large request's buffer alive.
        self.workers.get(worker).lock().add(
            Bytes::copy_from_slice(id),
            Arc::clone(&copy),
            self.bytes_max / WORKER_SHARE,
        );
        Some(copy)
    }
}

impl Lru {
    /// Adds a statement, even if it exceeds `bytes_max` on its own.
    fn add(&mut self, id: Bytes, statement: Arc<CachedStatement>, bytes_max: usize) {
        self.remove(&id);
        self.bytes += statement.bytes();
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.by_id.pop_lru()
        {
            self.bytes -= oldest.statement.bytes();
        }
        self.by_id.put(id, LruEntry { statement, checked: Weak::new() });
    }

    fn get(&mut self, id: &Bytes) -> Option<Arc<CachedStatement>> {
        self.by_id.get(id).map(|entry| Arc::clone(&entry.statement))
    }

    /// Returns a statement if it was compiled for the table definitions in `schema`. They are compared once for each
    /// schema.
    fn get_current(&mut self, id: &Bytes, schema: &Arc<Schema>) -> Option<Arc<CachedStatement>> {
        let LruEntry { statement, checked } = self.by_id.get_mut(id)?;
        if !std::ptr::eq(checked.as_ptr(), Arc::as_ptr(schema)) {
            *checked = statement.is_current(schema, Arc::ptr_eq).then(|| Arc::downgrade(schema))?;
        }
        Some(Arc::clone(statement))
    }

    fn remove(&mut self, id: &Bytes) {
        self.bytes -= self.by_id.pop(id).map_or(0, |entry| entry.statement.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{HostId, Micros};

    const BATCH: &str = "BEGIN BATCH APPLY BATCH";

    fn statement(text: String) -> CachedStatement {
        let compiled = CompiledStatement::new(BATCH, &SessionState::default(), &Schema::default()).unwrap();
        CachedStatement { text, keyspace: "ks".to_owned(), compiled, result_id: ResultId::default() }
    }

    #[test]
    fn statement_prepared_on_one_worker_is_copied_once_by_each() {
        let (cache, schema, id) = (PreparedCache::new(1 << 20), Arc::default(), Bytes::from("id"));
        assert!(cache.get(1, &id, &schema).is_none());
        cache.add(0, id.clone(), statement(BATCH.to_owned()));
        let [first, second, again] = [0, 1, 1].map(|worker| cache.get(worker, &id, &schema).unwrap());
        assert_eq!(second.text, BATCH);
        assert!(Arc::ptr_eq(&second, &again) && !Arc::ptr_eq(&first, &second));
    }

    #[test]
    fn least_recently_used_statements_are_evicted() {
        const BYTES_MAX: usize = 32 << 10;
        let mut statements = Lru::default();
        let long = "x".repeat(1 << 10);
        let id = |n: u32| Bytes::from(n.to_string());
        for n in 0..100 {
            statements.add(id(n), Arc::new(statement(long.clone())), BYTES_MAX);
            assert!(statements.get(&id(0)).is_some(), "evicted after {n} other statements were added");
        }
        assert!(statements.bytes <= BYTES_MAX);
        assert!(statements.get(&id(1)).is_none());
        assert!(statements.get(&id(99)).is_some());
    }

    #[test]
    fn each_statement_of_a_batch_counts_towards_its_size() {
        let schema = dunlin_planner::schema::default_schema((Micros(1), HostId::NONE), 1, 1);
        let text = format!("BEGIN BATCH {} APPLY BATCH", "DELETE FROM kv WHERE key = ?;".repeat(100));
        let compiled = CompiledStatement::new(&text, &SessionState::default(), &schema).unwrap();
        assert!(CachedStatement { compiled, ..statement(text) }.bytes() > 100 * STATEMENT_BYTES);
    }

    #[test]
    fn metadata_of_a_virtual_table_query_is_limited() {
        let (fields, markers) = (["int"; 256].join(","), ["?"; 1025].join(","));
        let text = format!("SELECT (list<tuple<{fields}>>)[{markers}] FROM system_schema.tables");
        let error = CompiledStatement::new(&text, &SessionState::default(), &Schema::default()).err();
        assert_eq!(error.map(|error| error.code), Some(ErrorCode::TooLarge));
    }
}
