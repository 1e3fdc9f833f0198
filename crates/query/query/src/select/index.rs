//! Choice of the index for each step of a scan.
//!
//! There are no statistics. A page begins with the planner's first predicate, and changes to the next whenever the
//! other conditions reject most candidates. Steps share only their position, so each can use any index.

use crate::diagnostics::StatementDiagnostics;
use crate::services::ClientServices;
use dunlin_planner::operation::SelectOperation;
use dunlin_replication::message::scan::ScanBatch;
use dunlin_types::filter::IndexPredicate;
use dunlin_types::schema::{ColumnKind, IndexId};

/// The use that one page makes of indexes.
#[derive(Default)]
pub(super) struct IndexChoice {
    /// Number of changes of the leading predicate.
    changes: usize,
    /// Each index that has led, and whether all replicas had built it.
    pub used: Vec<(IndexId, bool)>,
}

impl IndexChoice {
    /// Returns the leading predicate for the next step, unless no index is of use.
    pub fn leading<'a>(
        &self,
        request: &'a SelectOperation,
        is_in_partition: bool,
    ) -> Option<&'a IndexPredicate> {
        let is_of_rows = |predicate: &IndexPredicate| {
            let kind = request.table.column_by_id(predicate.column).map(|column| column.kind);
            matches!(kind, Some(ColumnKind::Regular | ColumnKind::Clustering(_)))
        };
        let mut usable = request.indexes.iter().filter(|one| !is_in_partition || is_of_rows(one));
        usable.nth(self.changes.checked_rem(usable.clone().count())?)
    }

    /// Records the result of a step.
    pub fn record(&mut self, index: IndexId, batch: &ScanBatch, is_built: bool) {
        // Static rows are returned in any case, and may be half of the candidates.
        let is_selective = (batch.entries.len() + batch.counted as usize) * 4 > batch.examined as usize * 3;
        self.changes += usize::from(!is_selective || !is_built);
        match self.used.iter_mut().find(|(used, _)| *used == index) {
            Some((_, was_built)) => *was_built &= is_built,
            None => self.used.push((index, is_built)),
        }
    }

    /// Names the indexes in the trace, and warns of those that are not built.
    #[inline]
    pub fn report(
        &self,
        services: &ClientServices,
        request: &SelectOperation,
        diagnostics: &mut StatementDiagnostics,
    ) {
        for &(id, is_built) in &self.used {
            let index = request.table.indexes.iter().find(|index| index.id == id);
            let name = index.map_or("", |index| &index.name);
            diagnostics.trace(services, || format!("used index {name}"));
            if !is_built {
                diagnostics.warnings.push(format!(
                    "index {name} is still being built: the result is complete, but queries are slower; nodetool \
                     indexes shows the progress"
                ));
            }
        }
    }
}
