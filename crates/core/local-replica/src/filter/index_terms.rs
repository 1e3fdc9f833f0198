//! Extraction of the terms of secondary indexes from encoded records, for the storage engine.

use bytes::Bytes;
use dunlin_planner::value::index_term::TermEncoder;
use dunlin_planner::value::key::{clustering_values, partition_values};
use dunlin_storage::TermExtractor;
use dunlin_types::TableDef;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::key::STATICS;
use dunlin_types::record::RawValue;
use dunlin_types::record::raw::for_each_value;
use dunlin_types::record::row::{RawColumn, RawElements, RawRow};
use dunlin_types::schema::{ColumnId, ColumnKind, ColumnType, IndexDef, IndexId, IndexTarget, Similarity};
use std::cell::Cell;
use std::sync::Arc;

/// Size in bytes above which a thread does not keep its buffer for terms.
const BUFFER_BYTES_MAX: usize = 4096;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Returns the extractors of a table's stored indexes.
///
/// A record has the terms of all its siblings, including expired values. An index on a primary key column lists
/// every row that is not a tombstone, and one on a partition key column also lists the static row.
pub fn term_extractors(def: &TableDef) -> Vec<Arc<dyn TermExtractor>> {
    let table = Arc::new(def.clone());
    let extractor = |index: &IndexDef| -> Option<Arc<dyn TermExtractor>> {
        let IndexDef { id, column, target, text, .. } = *index;
        let indexed = def.column_by_id(column)?;
        if let (Some(similarity), ColumnType::Vector(vector)) = (index.similarity(), &indexed.ty) {
            return Some(Arc::new(ColumnVectors { id, column, similarity, dimension: vector.dimension }));
        }
        let encoder = TermEncoder::new(&indexed.ty, target, text);
        Some(Arc::new(ColumnTerms { id, table: table.clone(), column, kind: indexed.kind, target, encoder }))
    };
    def.indexes.iter().filter(|index| index.is_stored()).filter_map(extractor).collect()
}

/// Calls `visitor` with the cell of a single-cell column in each sibling of a record that has one, live or not.
pub(super) fn for_each_cell<'a>(record: &'a [u8], column: ColumnId, mut visitor: impl FnMut(RawValue<'a>)) {
    // The engine validates records before it stores them. A malformed sibling has no further cells.
    let _ = for_each_value(record, |view| {
        let Ok(mut row) = RawRow::open(view) else { return };
        while let Ok(Some((id, content))) = row.next_column()
            && id <= column
        {
            if let (true, RawColumn::Cell(cell)) = (id == column, content) {
                return visitor(cell);
            }
        }
    });
}

/// Extractor for a vector index, whose column is a regular one.
struct ColumnVectors {
    id: IndexId,
    column: ColumnId,
    similarity: Similarity,
    dimension: usize,
}

impl TermExtractor for ColumnVectors {
    fn id(&self) -> IndexId {
        self.id
    }

    fn terms(&self, _: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        for_each_cell(record, self.column, |cell| {
            if let Some(vector) = cell.data.filter(|data| data.len() == size_of::<f32>() * self.dimension) {
                emit(vector);
            }
        });
    }

    fn similarity(&self) -> Option<Similarity> {
        Some(self.similarity)
    }
}

/// Extractor for any other index. It uses nothing of `table` that `ALTER TABLE` can change.
struct ColumnTerms {
    id: IndexId,
    table: Arc<TableDef>,
    column: ColumnId,
    kind: ColumnKind,
    target: IndexTarget,
    encoder: TermEncoder,
}

impl TermExtractor for ColumnTerms {
    fn id(&self) -> IndexId {
        self.id
    }

    fn terms(&self, key: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        let (prefix, suffix) = self.table.split_key(key);
        if self.kind != ColumnKind::PartitionKey && (self.kind == ColumnKind::Static) != (suffix == [STATICS])
        {
            return;
        }
        let mut term = BUFFER.take();
        // The engine validates records before it stores them. A malformed sibling has no further terms.
        let _ = for_each_value(record, |view| {
            if !self.kind.is_key() {
                let _ = self.cell_terms(view, &mut term, emit);
            } else if let Some(value) = view.data.and_then(|_| self.key_value(prefix, suffix)) {
                self.encoder.value_terms(&value, &mut term, emit);
            }
        });
        if term.capacity() <= BUFFER_BYTES_MAX {
            BUFFER.set(term);
        }
    }
}

impl ColumnTerms {
    /// Returns the value of the indexed primary key column, or `None` if the key is malformed.
    fn key_value(&self, prefix: &[u8], suffix: &[u8]) -> Option<Bytes> {
        let table = &*self.table;
        let (columns, values) = match self.kind {
            ColumnKind::PartitionKey => (
                table.partition_key(),
                partition_values(table, &Bytes::copy_from_slice(table.partition_of(prefix))),
            ),
            _ => (table.clustering(), clustering_values(table, &Bytes::copy_from_slice(suffix))),
        };
        values.ok()?.get(columns.iter().position(|column| column.id == self.column)?).cloned()
    }

    fn cell_terms(
        &self,
        view: RawValue<'_>,
        term: &mut Vec<u8>,
        emit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), DecodeError> {
        let mut row = RawRow::open(view)?;
        while let Some((column, content)) = row.next_column()?.filter(|(column, _)| *column <= self.column) {
            match content {
                _ if column < self.column => {}
                RawColumn::Cell(cell) => {
                    if let Some(value) = cell.data.filter(|_| self.target == IndexTarget::Full) {
                        self.encoder.value_terms(value, term, emit);
                    }
                }
                RawColumn::Elements(block) => {
                    let mut elements = RawElements::new(block);
                    while let Some((path, cell)) = elements.next_element()? {
                        if cell.data.and_then(|data| self.encoder.element_term(path, data, term)).is_some() {
                            emit(term);
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
