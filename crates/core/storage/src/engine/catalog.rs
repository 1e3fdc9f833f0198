//! Creates, alters and drops tables, each with one change of the catalog (the file that lists the tables).

use super::Engine;
use super::table::{LsmTable, LsmTableMap};
use crate::error::EngineError;
use crate::file_digests;
use crate::manifest::{self, Catalog, TableCatalogEntry};
use crate::options::TableOptions;
use dunlin_types::TableId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Engine {
    /// Creates tables, durably and with one catalog write. If an id already exists, the table keeps its data and
    /// directory and takes the new options. The id of a dropped table must not be reused.
    ///
    /// # Errors
    ///
    /// Fails if the catalog cannot be written.
    pub fn create_tables(
        &self,
        wanted: impl IntoIterator<Item = (TableId, TableOptions)>,
    ) -> Result<(), EngineError> {
        let mut catalog = self.catalog.lock();
        let mut changed = None;
        let mut tables = LsmTableMap::clone(&self.tables.load());
        let mut altered = Vec::new();

        for (id, options) in wanted {
            let listed = match (tables.get(&id), catalog.get(&id)) {
                (Some(table), Some(listed)) => {
                    let options = TableOptions { dir: listed.options.dir.clone(), ..options };
                    if listed.options == options {
                        continue;
                    }
                    altered.push((table.clone(), options.clone()));
                    TableCatalogEntry { options, ..*listed }
                }
                _ => {
                    // Not left to the first flush, which may be the only way to free the commit log's volume.
                    file_digests::prepare(&*self.fs, &manifest::manifest_path(&options.dir, id))
                        .map_err(|e| EngineError::io(format!("write to {}", file_digests::DIR), &e))?;
                    tables.insert(id, Arc::new(LsmTable::create(id, &options, &self.chunks)));
                    TableCatalogEntry { options, has_files: false }
                }
            };
            changed.get_or_insert_with(|| catalog.clone()).insert(id, listed);
        }

        let Some(changed) = changed else { return Ok(()) };
        // The catalog must be durable before a table accepts writes: replay ignores records of unlisted
        // tables.
        self.replace_catalog(&mut catalog, changed)?;
        self.tables.store(Arc::new(tables));

        // Setting the options waits for the table's other locks.
        drop(catalog);
        for (table, options) in &altered {
            table.set_options(options, self.options.observer.as_deref());
        }
        Ok(())
    }

    /// Drops a table, durably, and removes its files. Does nothing if the table does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the catalog cannot be written.
    pub fn drop_table(&self, id: TableId) -> Result<(), EngineError> {
        // Held until the table's jobs are cancelled, so that no compaction of it can start in between.
        let mut jobs = self.jobs.lock();
        let mut catalog = self.catalog.lock();
        let Some(table) = self.tables.load().get(&id).cloned() else { return Ok(()) };

        let mut changed = catalog.clone();
        changed.remove(&id);
        self.replace_catalog(&mut catalog, changed)?;
        let mut tables = LsmTableMap::clone(&self.tables.load());
        tables.remove(&id);
        self.tables.store(Arc::new(tables));

        let cancelled = jobs.cancel(|job| job.table.id == id);
        let freed_bytes = table.mark_dropped();
        self.memtable_bytes.fetch_sub(freed_bytes, Ordering::Relaxed);

        // Finishing the cancelled jobs and removing the files take these locks again.
        drop((catalog, jobs));
        tracing::info!(dir = table.dir, "dropped table");
        self.finish_cancelled(cancelled)?;
        if let Err(error) = self.remove_table_files(&table) {
            tracing::warn!(dir = table.dir, %error, "failed to remove the files of a dropped table; they will be removed at the next startup");
        }
        Ok(())
    }

    /// Returns the ids of all tables.
    pub fn tables(&self) -> Vec<TableId> {
        self.tables.load().keys().copied().collect()
    }

    /// Returns the directory of a table's files, relative to the data directory, or `None` if the table does
    /// not exist.
    pub fn table_directory(&self, table: TableId) -> Option<String> {
        self.tables.load().get(&table).map(|table| table.dir.clone())
    }

    /// Returns the current options of a table, or `None` if it does not exist.
    pub fn table_options(&self, id: TableId) -> Option<TableOptions> {
        self.catalog.lock().get(&id).map(|listed| listed.options.clone())
    }

    /// Creates a table's directory and manifest before its first flush.
    pub(super) fn create_table_files(&self, table: &LsmTable) -> Result<(), EngineError> {
        let mut catalog = self.catalog.lock();
        if catalog.get(&table.id).is_none_or(|listed| listed.has_files) {
            return Ok(());
        }
        // The manifest comes first: once the catalog says `has_files`, a missing manifest counts as
        // corruption.
        table.create_files(&*self.fs)?;
        let mut changed = catalog.clone();
        changed.entry(table.id).and_modify(|listed| listed.has_files = true);
        self.replace_catalog(&mut catalog, changed)
    }

    /// Replaces the catalog (the list of tables) on disk and in memory. If a failure leaves it unknown which
    /// version is on disk, closes the commit log: a table missing from that version would lose all later
    /// writes at the next startup.
    fn replace_catalog(&self, catalog: &mut Catalog, changed: Catalog) -> Result<(), EngineError> {
        manifest::change_catalog(&*self.fs, catalog, &changed).map_err(|(error, unknown)| {
            if let Some(again) = unknown {
                self.log.close_permanently(format!("cannot write the catalog (list of tables): {again}"));
            }
            error
        })?;
        *catalog = changed;
        Ok(())
    }
}

#[cfg(any(test, feature = "testing"))]
impl Engine {
    /// Calls [`Engine::create_tables`] for one table.
    ///
    /// # Errors
    ///
    /// Fails if the catalog cannot be written.
    pub fn create_table(&self, id: TableId, options: TableOptions) -> Result<(), EngineError> {
        self.create_tables([(id, options)])
    }
}
