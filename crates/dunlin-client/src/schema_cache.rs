//! The schemas of the tables that a client has used.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the client uses real time")]

use crate::schema::TableSchema;
use dunlin_cql::name::TableName;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Age at which a schema is fetched again. Nothing else reveals that another client has added a column.
const AGE_MAX: Duration = Duration::from_secs(10);

/// Schemas by table name, each with the time of its last refresh.
type CachedSchemas = BTreeMap<String, (Arc<TableSchema>, Instant)>;

#[derive(Debug, Default)]
pub(crate) struct SchemaCache(Mutex<CachedSchemas>);

impl SchemaCache {
    /// Returns a table's schema, or `None` if the caller must fetch it. While one caller refreshes an expired
    /// schema, the others keep using it.
    pub(crate) fn get(&self, table: &TableName) -> Option<Arc<TableSchema>> {
        let mut schemas = self.lock();
        let (schema, refreshed) = schemas.get_mut(&table.to_string())?;
        if refreshed.elapsed() < AGE_MAX {
            return Some(schema.clone());
        }
        *refreshed = Instant::now();
        None
    }

    /// Stores a table's schema; `None` means that the table does not exist.
    pub(crate) fn set(&self, table: &TableName, schema: Option<Arc<TableSchema>>) {
        match schema {
            Some(schema) => self.lock().insert(table.to_string(), (schema, Instant::now())),
            None => self.lock().remove(&table.to_string()),
        };
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, CachedSchemas> {
        self.0.lock().expect("the schema cache mutex is not poisoned")
    }
}
