//! Ingestion: builds an SSTable from pages of blocks, and adds it to a table without the commit log or a memtable.
//!
//! Invariant D9: the SSTable becomes visible whole and durable, at a log position that no cursor of changes has passed.
//! A marker in the log reserves that position, and readers of changes wait from then until the SSTable is visible.

use super::Engine;
use super::output::discard;
use super::table::LsmTable;
use super::version_edit::VersionEdit;
use crate::compaction::free_level;
use crate::error::EngineError;
use crate::manifest;
use crate::options::CompactionOptions;
use crate::sstable::writer::SstWriter;
use crate::sstable::{BlockPage, SsTable};
use bytes::Bytes;
use dunlin_types::{TableId, TokenRange};
use std::sync::Arc;

/// An SSTable that [`Engine::append_blocks`] is writing, and that no read sees before [`Engine::ingest`]. Dropping it
/// does not wait for the disk: [`Engine::maintenance`] removes the file.
pub struct Ingestion {
    table: Arc<LsmTable>,
    /// `None` until the first block.
    writer: Option<SstWriter>,
    /// Sequence number of the file, as long as no manifest can list it.
    unlisted: Option<u64>,
    ranges: Vec<TokenRange>,
    file_bytes: u64,
}

impl Ingestion {
    /// Returns the size of the file so far, in bytes.
    pub fn bytes(&self) -> u64 {
        self.writer.as_ref().map_or(0, SstWriter::stored_bytes)
    }

    /// Returns the number of records in the file so far.
    pub fn records(&self) -> u64 {
        self.writer.as_ref().map_or(0, SstWriter::entries)
    }

    /// Returns, for each page that has records, the range from its first to its last token.
    pub fn ranges(&self) -> &[TokenRange] {
        &self.ranges
    }

    /// Returns whether the file has reached [`CompactionOptions::file_bytes`], and should be ingested.
    pub fn is_full(&self) -> bool {
        self.bytes() >= self.file_bytes
    }
}

impl Drop for Ingestion {
    fn drop(&mut self) {
        self.table.ingestions.abandoned.lock().extend(self.unlisted);
    }
}

impl Engine {
    /// Verifies a page and appends its blocks to `open`, or to a new file. The pages of a file must ascend, and may
    /// leave gaps. Waits for the disk, and calls `pace` with the size of each piece of work.
    ///
    /// # Errors
    ///
    /// Fails, and abandons the file, if the table does not exist, the page is corrupt or out of order, or I/O fails.
    /// The first block is also rejected if the table holds Paxos state, compaction is behind
    /// ([`EngineError::Overloaded`]), or the disk has no room for a full file.
    pub fn append_blocks(
        &self,
        table: TableId,
        open: Option<Ingestion>,
        page: &BlockPage,
        pace: &mut dyn FnMut(usize),
    ) -> Result<Ingestion, EngineError> {
        let mut file = match open {
            Some(file) => file,
            None => Ingestion {
                table: self.table(table)?,
                writer: None,
                unlisted: None,
                ranges: Vec::new(),
                file_bytes: self.file_bytes(),
            },
        };
        assert_eq!(file.table.id, table, "the pages of a file belong to one table");

        let appended = self.append_page(&mut file, page, pace);
        if let Err(error) = self.check_not_dropped(&file.table) {
            // The file may have been created after the others were removed. If it stays, the next start removes it.
            if self.table(table).is_err() {
                let _ = self.remove_table_files(&file.table);
            }
            return Err(error);
        }
        appended.map(|()| file)
    }

    fn append_page(
        &self,
        file: &mut Ingestion,
        page: &BlockPage,
        pace: &mut dyn FnMut(usize),
    ) -> Result<(), EngineError> {
        if file.writer.is_none() && !page.blocks.is_empty() {
            self.admit_ingestion(&file.table)?;
            self.create_table_files(&file.table)?;
            let sort_bytes = self.options.step_bytes.saturating_mul(2);
            let (writer, sequence, _) = file.table.create_writer(&self.job_context(), sort_bytes)?;
            file.writer = Some(writer);
            file.unlisted = Some(sequence);
        }
        if let Some(writer) = &mut file.writer {
            file.ranges.extend(writer.push_page(page, pace)?);
        }
        Ok(())
    }

    fn admit_ingestion(&self, table: &LsmTable) -> Result<(), EngineError> {
        if !table.is_backed_up() {
            let reason =
                format!("{} holds Paxos state, which cannot be ingested: merge its records", table.dir);
            return Err(EngineError::Rejected(reason));
        }
        let options = self.options.compaction;
        // Ingestions stall before writes do.
        let level0_max = (options.level0_max.saturating_mul(3) / 4).max(options.level0_min);
        table.peek_state().admit(&CompactionOptions { level0_max, ..options })?;
        self.check_space(self.file_bytes())
    }

    /// Adds a file to its table and replaces the table's [note](Engine::ingest_note), in one durable change. The
    /// records merge with the stored ones and count as changed now, but are not in the commit log or its archive. Does
    /// nothing if the file has no record.
    ///
    /// `check` is called just before the change. `on_added` is given the table and the token ranges of the records once
    /// reads see them. No compaction of the table starts from the one call to the other, and neither may wait for one.
    ///
    /// # Errors
    ///
    /// Fails, and abandons the file, if `check` returns `false` ([`EngineError::Overloaded`]), the table was dropped,
    /// the commit log is closed, or I/O fails. Only after [`EngineError::Unconfirmed`] may the next start find the file
    /// in the table. The commit log is then closed.
    pub fn ingest(
        &self,
        mut file: Ingestion,
        note: &[u8],
        check: impl FnOnce() -> bool,
        on_added: &mut dyn FnMut(TableId, &[TokenRange]),
    ) -> Result<(), EngineError> {
        let check = || if check() { Ok(()) } else { Err(EngineError::Overloaded { bytes: 0 }) };
        let Some((writer, sequence)) = file.writer.take().zip(file.unlisted) else {
            return self.check_not_dropped(&file.table).and_then(|()| check());
        };

        let table = Arc::clone(&file.table);
        let mut is_unconfirmed = table.ingestions.is_unconfirmed.write();
        let added = self.finish_file(&table, writer, sequence).and_then(|sstable| {
            // The lock is not held during the fsyncs, because workers take it for statistics.
            let mut jobs = self.jobs.lock();
            let level = free_level(&self.candidates(&table, &jobs), sstable.tokens());
            jobs.ingesting.push(table.id);
            drop(jobs);

            let listed =
                check().and_then(|()| self.list_file(&mut file, (level, sstable), note, &mut is_unconfirmed));
            if listed.is_ok() {
                // Invariant V10: the pinned records lack the new versions.
                self.token_locks.unload(table.id);
                on_added(table.id, &file.ranges);
            }

            self.jobs.lock().ingesting.retain(|id| *id != table.id);
            self.changed.notify_all();
            listed
        });
        self.check_not_dropped(&table).and(added)
    }

    /// Gives a file the position of a new marker, makes both durable, and opens the file.
    fn finish_file(
        &self,
        table: &LsmTable,
        mut writer: SstWriter,
        sequence: u64,
    ) -> Result<Arc<SsTable>, EngineError> {
        writer.set_position(table.log_ingestion(&self.log)?);
        self.log.commit()?;
        writer.finish()?;
        let entries = writer.entries();
        let dir = &table.dir;
        drop(writer);
        self.fs.sync_dir(dir).map_err(|e| EngineError::io(format!("sync {dir}"), &e))?;
        table.open_output(&self.job_context(), sequence, entries).map(Arc::new)
    }

    /// Adds a finished file to the manifest, in the given level.
    fn list_file(
        &self,
        file: &mut Ingestion,
        (level, sstable): (u8, Arc<SsTable>),
        note: &[u8],
        is_unconfirmed: &mut bool,
    ) -> Result<(), EngineError> {
        let table = Arc::clone(&file.table);
        let context = self.job_context();
        let sequence = sstable.sequence;
        let dir = &table.dir;
        let outputs = vec![(level, sstable)];
        let edit = VersionEdit { outputs, removed: &file.ranges, note, ..VersionEdit::default() };
        if let Err(error) = table.publish(&context, edit) {
            // The manifest may have been replaced despite the error. An empty edit writes it again without the file.
            let is_unlisted = manifest::read_manifest(&*self.fs, dir, table.id)
                .is_ok_and(|manifest| !manifest.lists(sequence));
            if is_unlisted
                || table.publish(&context, VersionEdit::default()).is_ok()
                || self.check_not_dropped(&table).is_err()
            {
                return Err(error);
            }

            // The records may appear at the next start, so no cursor may pass their position until then.
            file.unlisted = None;
            *is_unconfirmed = true;
            let reason = format!("cannot add an SSTable to the manifest in {dir}, nor undo that: {error}");
            self.log.close_permanently(reason.clone());
            return Err(EngineError::Unconfirmed(reason));
        }

        file.unlisted = None;
        Ok(())
    }

    /// Returns the note of the table's last [`Engine::ingest`], which survives a restart. It is empty if the table does
    /// not exist, or may since have lost records by a cleanup, a scrub or a restore. Never waits for the disk.
    pub fn ingest_note(&self, table: TableId) -> Bytes {
        let Ok(table) = self.table(table) else { return Bytes::new() };
        table.ingestions.note.lock().clone()
    }

    /// Removes the files of a table's ingestions that were dropped.
    pub(super) fn remove_abandoned_files(&self, table: &LsmTable) {
        let abandoned = std::mem::take(&mut *table.ingestions.abandoned.lock());
        for sequence in abandoned {
            discard(&*self.fs, &manifest::sstable_path(&table.dir, table.id, sequence));
        }
    }
}
