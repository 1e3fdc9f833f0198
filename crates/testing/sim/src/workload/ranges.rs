//! Random selections of rows within a partition, for slices and range deletions.

use super::rows::{clustering_text, partition_text};
use crate::options::SimOptions;
use crate::table_options::SimClustering;
use dunlin_check::oracle::KeyId;
use dunlin_types::random::SeededRng;

/// Rows of one partition of the main table, and the `WHERE` clause that selects them.
pub(super) struct RowSelection {
    /// Id of the partition's static row.
    pub static_row: KeyId,
    /// Ids of the selected rows in ascending order, without the static row.
    pub rows: Vec<KeyId>,
    /// Relations on the clustering column, each preceded by `AND`.
    restrictions: String,
}

impl RowSelection {
    /// Selects the whole partition of `key`.
    pub fn partition(clustering: SimClustering, key: KeyId) -> RowSelection {
        let (static_row, rows) = (clustering.static_row(key), clustering.rows(key).collect());
        RowSelection { static_row, rows, restrictions: String::new() }
    }

    /// Selects from the partition of `key` with `IN`, or with up to two bounds. The result may be empty.
    pub fn draw(clustering: SimClustering, key: KeyId, rng: &mut SeededRng) -> RowSelection {
        let mut selection = RowSelection::partition(clustering, key);
        let listed = [(); 3].map(|()| rng.pick(&selection.rows));
        if rng.chance(0.15) {
            selection.restrictions = format!(" AND c IN ('{}')", listed.map(clustering_text).join("', '"));
            selection.rows.retain(|row| listed.contains(row));
            return selection;
        }
        let (low, high) = (listed[0].min(listed[1]), listed[0].max(listed[1]));
        match rng.below(5) {
            0 => selection.restrict(">", low, KeyId::gt),
            1 | 2 => selection.restrict(">=", low, KeyId::ge),
            _ => {}
        }
        match rng.below(5) {
            0 => selection.restrict("<", high, KeyId::lt),
            1 | 2 => selection.restrict("<=", high, KeyId::le),
            _ => {}
        }
        selection
    }

    fn restrict(&mut self, operator: &str, bound: KeyId, holds: fn(&KeyId, &KeyId) -> bool) {
        self.restrictions += &format!(" AND c {operator} '{}'", clustering_text(bound));
        self.rows.retain(|row| holds(row, &bound));
    }

    /// Returns whether the clustering column is unrestricted, so that the static row is selected too.
    pub fn is_partition(&self) -> bool {
        self.restrictions.is_empty()
    }

    /// Returns the ids of the rows that a `DELETE` with this selection deletes.
    pub fn deleted_rows(&self) -> Vec<KeyId> {
        self.rows.iter().copied().chain(self.is_partition().then_some(self.static_row)).collect()
    }

    /// Returns the relations of the `WHERE` clause.
    pub fn relations(&self, options: &SimOptions) -> String {
        format!("k = '{}'{}", partition_text(self.static_row, options), self.restrictions)
    }
}
