//! The rows of `siblings` tables that were folded recently.
//!
//! A write that is concurrent with a fold inherits the dead elements, and passes them on to later versions. In a row
//! that is written constantly, the writes themselves must therefore leave them out.

use dunlin_types::{Key, Micros, TableDef, TableId};
use parking_lot::RwLock;
use std::collections::BTreeMap;

/// Maximum number of rows that are remembered.
const ROWS_MAX: usize = 1024;

/// For some rows, a time before which every replica is known to have all deletions of elements.
#[derive(Default)]
pub(crate) struct FoldedRows(RwLock<BTreeMap<(TableId, Key), Micros>>);

impl FoldedRows {
    pub(crate) fn get(&self, table: &TableDef, key: &Key) -> Option<Micros> {
        table.has_multi_cell_columns().then(|| self.0.read().get(&(table.id, key.clone())).copied())?
    }

    pub(crate) fn insert(&self, table: TableId, key: &Key, before: Micros) {
        let mut rows = self.0.write();
        if rows.len() >= ROWS_MAX {
            rows.clear();
        }
        rows.insert((table, key.detached()), before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembered_key_does_not_keep_its_page_in_memory() {
        let (rows, page) = (FoldedRows::default(), bytes::Bytes::from(vec![1; 100]));
        rows.insert(TableId(1), &Key::new(page.slice(..4)).unwrap(), Micros(1));
        assert!(page.is_unique());
    }
}
