//! The interface through which a committed schema reaches storage.

use dunlin_replication::view::View;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::schema::Schema;
use dunlin_types::{TableDef, TableId};
use std::sync::Arc;

/// Interface through which membership applies a schema to this node's storage.
pub trait SchemaSink: Send + Sync {
    /// Creates the schema's tables at startup, and returns the dropped tables that are still in storage.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a table cannot be created, or if the schema is empty although the node stores tables.
    fn open(&self, schema: &Schema) -> Result<Vec<TableId>, String>;

    /// Creates tables and their Paxos tables in storage according to their definitions. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine cannot create a table.
    fn create_tables(&self, tables: &[Arc<TableDef>]) -> Result<(), String>;

    /// Removes dropped tables from storage, off the node's main thread. No request may still refer to them.
    /// The snapshot taken before each drop records the cluster members in `view`.
    ///
    /// # Errors
    ///
    /// Fails if a table cannot be removed or the store is stopping.
    fn drop_tables(&self, tables: Vec<TableId>, view: &View) -> BoxFuture<'static, Result<(), String>>;

    /// Runs a blocking disk job off the node's main thread. Jobs run one at a time.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot run the job, for example because it is stopping.
    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, Result<(), String>>;

    /// Returns the id of an orphaned table: one stored locally under a name that `schema` has never defined.
    /// Creating a table of that name again reuses the id and so recovers the data.
    fn orphaned_table(&self, schema: &Schema, keyspace: &str, name: &str) -> Option<TableId>;
}
