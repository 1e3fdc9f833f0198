//! Taking, listing and removing snapshots.

use super::Engine;
use super::table::LsmTable;
use crate::cursor::SeekPosition;
use crate::document;
use crate::error::EngineError;
use crate::fs::{OpenMode, create_dirs};
use crate::manifest::{self, Catalog, TableCatalogEntry, join_path};
use crate::snapshot::{self, EngineSnapshot, SnapshotTable, SstFile};
use dunlin_types::{Micros, Position, TableId, Token, TokenRanges};
use std::io;

impl Engine {
    /// Flushes all tables, or `only` some, and takes a snapshot of them named `name`, storing the result of `metadata`
    /// with it ([`snapshot::METADATA`]). That is called only after the snapshot's content is fixed. The snapshot is
    /// durable on return; a crash before that leaves no valid snapshot. Paxos tables are left out.
    ///
    /// # Errors
    ///
    /// Fails if a table does not exist, the name is invalid or already in use, or I/O fails.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_types::{Durability, KeyRef, Micros, Token};
    /// # let (engine, table, record) = dunlin_testkit::engine::example();
    /// engine.merge(KeyRef::new(table, Token(42), "alice"), &record, Durability::Synced)?;
    /// let snapshot = engine.snapshot("before-upgrade", Micros(2), None, &Vec::new)?;
    /// assert_eq!(snapshot.tables[0].sstables.len(), 1);
    /// assert_eq!(engine.snapshots()?, vec![snapshot]);
    ///
    /// engine.clear_snapshot("before-upgrade")?;
    /// assert!(engine.snapshots()?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn snapshot(
        &self,
        name: &str,
        now: Micros,
        only: Option<&[TableId]>,
        metadata: &dyn Fn() -> Vec<u8>,
    ) -> Result<EngineSnapshot, EngineError> {
        snapshot::check_name(name)?;
        let mut cached = self.snapshots.lock();
        cached.remove(name);

        let present = snapshot::list_dirs(&*self.fs)?;
        match present.iter().find(|(present, _)| present == name) {
            Some((_, true)) => {
                return Err(EngineError::Rejected(format!(
                    "snapshot {name} already exists: clear it first or choose another name"
                )));
            }
            // A directory without an index is an incomplete snapshot from an earlier attempt.
            Some((_, false)) => snapshot::clear(&*self.fs, name)?,
            None => {}
        }

        match only {
            Some(tables) => tables.iter().try_for_each(|table| self.flush(Some(*table)))?,
            None => self.flush(None)?,
        }

        let taken = self.take_snapshot(name, now, only, metadata).inspect_err(|_| {
            if let Err(error) = snapshot::clear(&*self.fs, name) {
                tracing::warn!(name, %error, "failed to remove an incomplete snapshot; it will be removed at the next startup");
            }
        })?;
        cached.insert(name.to_owned(), Some(taken.clone()));
        Ok(taken)
    }

    /// Flushes one table and takes a snapshot of it. Returns `None`, without creating a snapshot, if the
    /// table is a Paxos table. The snapshot is stale if the data directory has the [`snapshot::RESTORED`] marker.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, the name is invalid or already in use, or I/O fails.
    pub fn snapshot_table(
        &self,
        table: TableId,
        name: &str,
        now: Micros,
        metadata: &[u8],
    ) -> Result<Option<EngineSnapshot>, EngineError> {
        if !self.table(table)?.is_backed_up() {
            return Ok(None);
        }
        self.snapshot(name, now, Some(&[table]), &|| metadata.to_vec()).map(Some)
    }

    /// Returns whether a complete snapshot with this name exists, and its index is readable. Reads no other snapshot.
    pub fn has_snapshot(&self, name: &str) -> bool {
        snapshot::check_name(name).is_ok() && matches!(snapshot::read_index(&*self.fs, name), Ok(Some(_)))
    }

    /// Returns the table definition stored in a snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, the snapshot does not contain the table, or its catalog cannot be read.
    pub fn snapshot_table_definition(&self, name: &str, table: TableId) -> Result<String, EngineError> {
        snapshot::check_name(name)?;
        let catalog = manifest::read_catalog(&*self.fs, &snapshot::snapshot_dir(name))?;
        let listed = catalog.and_then(|mut catalog| catalog.remove(&table));
        listed.map(|listed| listed.options.definition).ok_or(EngineError::UnknownTable(table))
    }

    /// Returns the metadata stored with a snapshot, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid or the file cannot be read.
    pub fn snapshot_metadata(&self, name: &str) -> Result<Option<Vec<u8>>, EngineError> {
        snapshot::check_name(name)?;
        document::read(&*self.fs, &join_path(&snapshot::snapshot_dir(name), snapshot::METADATA))
    }

    /// Returns whether a snapshot was [marked as stale](snapshot::mark_stale).
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid or the file cannot be read.
    pub fn is_snapshot_stale(&self, name: &str) -> Result<bool, EngineError> {
        snapshot::check_name(name)?;
        Ok(document::read(&*self.fs, &join_path(&snapshot::snapshot_dir(name), snapshot::STALE))?.is_some())
    }

    /// Calls `visitor` for the entries of a table in a snapshot that are in `ranges` and follow `after`; see
    /// [`snapshot::visit`]. Range tombstones up to `after` are not applied.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot or the table does not exist, a file is corrupt or unreadable, or `visitor`
    /// fails.
    pub fn visit_snapshot(
        &self,
        name: &str,
        table: TableId,
        (ranges, after): (&TokenRanges, Option<&Position>),
        visitor: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        snapshot::check_name(name)?;
        let index = snapshot::read_index(&*self.fs, name)?;
        let index = index.ok_or_else(|| EngineError::Rejected(format!("there is no snapshot {name}")))?;
        let entry = index.tables.iter().find(|entry| entry.table == table);
        let entry = entry.ok_or(EngineError::UnknownTable(table))?;
        let select = |(file, _): (SstFile, u64)| SstFile { ranges: ranges.clone(), ..file };
        let files: Vec<_> = entry.files(&snapshot::snapshot_dir(name)).into_iter().map(select).collect();
        let from = SeekPosition::resume(Token(0), after.map(|(token, key)| (*token, key.as_bytes())));
        snapshot::visit_with(&*self.fs, &files, None, &from, None, visitor)
    }

    /// Returns all snapshots, sorted by name. One whose index cannot be read is left out, and logged once.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot directory cannot be read, or a resource such as file descriptors is exhausted.
    pub fn snapshots(&self) -> Result<Vec<EngineSnapshot>, EngineError> {
        let mut cached = self.snapshots.lock();
        // A snapshot may have been added or removed externally, for example from a backup.
        let names = snapshot::names(&*self.fs)?;
        let mut known = std::mem::take(&mut *cached);

        for name in names {
            let before = known.remove(&name);
            let was_unreadable = before == Some(None);
            let index = match before
                .flatten()
                .map_or_else(|| snapshot::read_index(&*self.fs, &name), |index| Ok(Some(index)))
            {
                Ok(None) => continue,
                Ok(index) => index,
                Err(error) if error.is_resource_exhausted() => return Err(error),
                Err(_) if was_unreadable => None,
                Err(error) => {
                    tracing::error!(%error, "snapshot {name} is unreadable and does not expire: remove it with `nodetool clearsnapshot -t {name}`");
                    None
                }
            };
            cached.insert(name, index);
        }

        Ok(cached.values().flatten().cloned().collect())
    }

    /// Returns the names of the snapshots that the last call of [`Engine::snapshots`] left out as unreadable. Waits while
    /// a snapshot is taken or removed.
    pub fn unreadable_snapshots(&self) -> Vec<String> {
        let cached = self.snapshots.lock();
        cached.iter().filter(|(_, index)| index.is_none()).map(|(name, _)| name.clone()).collect()
    }

    /// Removes a snapshot, even an unreadable one.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, the snapshot does not exist, or I/O fails.
    pub fn clear_snapshot(&self, name: &str) -> Result<(), EngineError> {
        snapshot::check_name(name)?;
        let mut cached = self.snapshots.lock();
        cached.remove(name);
        if !snapshot::names(&*self.fs)?.iter().any(|present| present == name) {
            return Err(EngineError::Rejected(format!("there is no snapshot {name}")));
        }
        snapshot::clear(&*self.fs, name)
    }

    fn take_snapshot(
        &self,
        name: &str,
        created: Micros,
        only: Option<&[TableId]>,
        metadata: &dyn Fn() -> Vec<u8>,
    ) -> Result<EngineSnapshot, EngineError> {
        let root = snapshot::snapshot_dir(name);
        create_dirs(&*self.fs, &root).map_err(|e| EngineError::io(format!("create {root}"), &e))?;

        // The marker is written before `mark_stale` lists the directories, so one of the two sees the other.
        if only.is_some() && document::read(&*self.fs, snapshot::RESTORED)?.is_some() {
            let path = join_path(&root, snapshot::STALE);
            // Writing the catalog makes it durable.
            self.fs
                .open(&path, OpenMode::Truncate)
                .map_err(|e| EngineError::io(format!("create {path}"), &e))?;
        }

        // A copy, so that tables can be created and dropped while the files are linked.
        let listed = self.catalog.lock().clone();
        let mut catalog = Catalog::new();
        let mut tables = Vec::new();
        for (id, TableCatalogEntry { options, .. }) in
            listed.into_iter().filter(|(id, _)| only.is_none_or(|only| only.contains(id)))
        {
            let Some(table) = self.table(id).ok().filter(|table| table.is_backed_up()) else { continue };
            match self.link_table(&table, &root) {
                Ok(linked) => tables.push(linked),
                // The table was dropped while its files were being linked.
                Err(_) if self.check_not_dropped(&table).is_err() => continue,
                Err(error) => return Err(error),
            }
            catalog.insert(id, TableCatalogEntry { options, has_files: true });
        }

        document::write(
            &*self.fs,
            &join_path(&root, manifest::CATALOG),
            &manifest::encode_catalog(&catalog),
        )?;
        let metadata = metadata();
        if !metadata.is_empty() {
            document::write(&*self.fs, &join_path(&root, snapshot::METADATA), &metadata)?;
        }

        let snapshot = EngineSnapshot { name: name.to_owned(), created, tables };
        // The index is written last, because it makes the snapshot valid.
        snapshot::write_index(&*self.fs, &snapshot)?;
        Ok(snapshot)
    }

    /// Hard-links a table's SSTables into a snapshot and writes a manifest for them.
    fn link_table(&self, table: &LsmTable, root: &str) -> Result<SnapshotTable, EngineError> {
        let dir = join_path(root, &table.dir);
        create_dirs(&*self.fs, &dir).map_err(|e| EngineError::io(format!("create {dir}"), &e))?;

        let mut sstables = Vec::new();
        let manifest = {
            // Keeps compactions from deleting files while they are being linked.
            let _sstables_guard = table.lock_sstables();
            let state = table.state();
            for sstable in state.sstables.all() {
                let path = manifest::sstable_path(&dir, table.id, sstable.sequence);
                let link = |e: io::Error| EngineError::io(format!("link {} to {path}", sstable.path), &e);
                self.fs.hard_link(&sstable.path, &path).map_err(link)?;
                sstables.push((sstable.sequence, sstable.file_bytes));
            }
            // Its flushed position stays zero, because a restore starts with an empty commit log.
            table.manifest_of(state.sstables.iter())
        };

        sstables.sort_unstable();
        // Writing the manifest fsyncs the directory, which also makes the links durable.
        let path = manifest::manifest_path(&dir, table.id);
        document::write(&*self.fs, &path, &manifest::encode_manifest(table.id, &manifest))?;
        Ok(SnapshotTable { table: table.id, dir: table.dir.clone(), sstables })
    }
}
