//! Gives the target the siblings of a row.
//!
//! A context is valid only in its own cluster, so the source's history cannot be copied. Each sibling is instead
//! written as a whole row with the empty context, which supersedes nothing. Writing one twice would add a version, so
//! the target's row is read first.

use crate::compare::RowComparison;
use crate::connection::{InvalidRequest, RawParameter};
use crate::part::{CellLayout, RowVersions, TablePart, TimedRow, quoted_names};
use crate::writer::PartWriter;
use anyhow::{Result, ensure};
use bytes::Bytes;

impl PartWriter<'_> {
    /// Adds the siblings that the target lacks, from the oldest to the latest.
    ///
    /// Writes nothing and returns `false` if the target has one that `row` lacks. That is either an outdated copy or a
    /// client's write, and nothing tells which: replacing it could lose a write, and keeping it could invent a conflict.
    /// Fails with [`InvalidRequest`] if the target rejects a sibling, or does not show several as they were written.
    pub async fn merge_siblings(&self, row: &RowVersions) -> Result<bool> {
        let present = self.target.get_even_if_deleted(&row.key).await?;
        let comparison = RowComparison::new(self.target.part, false);
        let has_deletion = present.as_ref().is_some_and(|present| present.has_deletion);
        let has_other_value =
            present.as_ref().is_some_and(|present| comparison.surplus(present, &row.versions) > 0);
        if has_other_value || has_deletion && !row.has_deletion {
            return Ok(false);
        }

        let present = present.as_ref().map_or(&[][..], |present| &present.versions);
        for version in comparison.unmatched(row, present) {
            self.send(self.statements.sibling_batch(version, Bytes::new())?).await?;
        }
        if row.has_deletion && !has_deletion {
            self.add_deletion(&row.key).await?;
        }

        if row.versions.len() > 1 {
            let written = self.target.get(&row.key).await?.map(|row| row.versions).unwrap_or_default();
            let is_complete = RowComparison::new(self.target.part, false).surplus(row, &written) == 0;
            ensure!(
                is_complete,
                InvalidRequest("the target shows other siblings than were written".to_owned())
            );
        }
        Ok(true)
    }

    /// Supersedes the siblings of the target's row `present` by those of `row`, or by a deletion. The last write does
    /// that, so nothing is lost if one is rejected.
    pub async fn replace_siblings(
        &self,
        key: &[Bytes],
        row: Option<&RowVersions>,
        present: Option<&RowVersions>,
    ) -> Result<()> {
        let context = match present {
            Some(present) => present.context.clone(),
            // An earlier deletion would remain as a sibling.
            None => {
                let deleted =
                    self.target.get_even_if_deleted(key).await?.filter(|row| row.versions.is_empty());
                deleted.map(|row| row.context).unwrap_or_default()
            }
        };
        let Some((latest, others)) = row.and_then(|row| row.versions.split_last()) else {
            return self.send(self.statements.deletion(key, RawParameter::Value(context))).await;
        };

        for version in others {
            self.send(self.statements.sibling_batch(version, Bytes::new())?).await?;
        }
        self.send(self.statements.sibling_batch(latest, context)?).await?;
        if row.is_some_and(|row| row.has_deletion) {
            self.add_deletion(key).await?;
        }
        Ok(())
    }

    /// Adds a deletion that is concurrent with all siblings of a row.
    ///
    /// A deletion with the empty context has no effect, so this writes one more sibling and deletes only that. If the
    /// process ends in between, its TTL removes it.
    async fn add_deletion(&self, key: &[Bytes]) -> Result<()> {
        let (cluster, part) = (self.target.cluster, self.target.part);
        let (columns, markers) = (quoted_names(part.key()).join(", "), vec!["?"; key.len()].join(", "));
        let text = format!(
            "INSERT INTO {} ({columns}) VALUES ({markers}) USING CONTEXT '' AND TTL 1",
            part.table_name()
        );
        let insert = cluster.prepare(&text).await?;
        let values: Vec<_> = key.iter().cloned().map(RawParameter::Value).collect();
        let result = cluster.retry(|| cluster.session.execute_unpaged(&insert, &values)).await?;
        let (context,) = result.into_rows_result()?.single_row::<(String,)>()?;
        self.send(self.statements.deletion(key, RawParameter::Value(context.into()))).await
    }
}

/// Returns whether a column has its latest value in an older sibling than the last that has the column. A read without
/// contexts shows that value in the source, but not on the target, where all cells of a sibling have one write time.
pub(crate) fn are_interleaved(part: &TablePart, versions: &[TimedRow]) -> bool {
    let mut singles =
        part.columns.iter().enumerate().filter(|(_, column)| column.layout == CellLayout::Single);
    singles.any(|(at, _)| {
        let cells = || versions.iter().flat_map(|version| &version.columns[at]);
        let latest = cells().max_by_key(|cell| cell.written);
        latest.zip(cells().next_back()).is_some_and(|(latest, last)| latest.value != last.value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::part::TimedCell;
    use dunlin_types::schema::{ColumnKind, ColumnType, Columns};
    use dunlin_types::{ConflictMode, TableDef, TableId};

    /// Each sibling has the columns `a` and `b`, as a value and its write time. `-` is null.
    fn interleaved(siblings: [[&str; 2]; 2]) -> bool {
        let kinds = [("k", ColumnKind::PartitionKey), ("a", ColumnKind::Regular), ("b", ColumnKind::Regular)];
        let columns = Columns::new(kinds.map(|(name, kind)| (name, ColumnType::Text, kind)));
        let table = TableDef::new(TableId(1), "ks", "t", columns.unwrap(), ConflictMode::Siblings);
        let cells = |text: &str| {
            let value = Bytes::copy_from_slice(&text.as_bytes()[..1]);
            Vec::from_iter(text[1..].parse().map(|written| TimedCell {
                map_key: None,
                value,
                written,
                expiry: None,
            }))
        };
        let versions = siblings.map(|sibling| TimedRow {
            key: Vec::new(),
            columns: sibling.map(cells).into(),
            expiry: None,
        });
        are_interleaved(&TablePart::of(&table, true)[0], &versions)
    }

    #[test]
    fn siblings_are_interleaved_if_the_latest_hides_a_later_value() {
        assert!(interleaved([["x2", "o1"], ["o1", "y3"]]));
        assert!(!interleaved([["x2", "x2"], ["y3", "y3"]]));
        assert!(!interleaved([["x2", "-"], ["-", "y3"]]));
        assert!(!interleaved([["o2", "o1"], ["o1", "y3"]]));
    }
}
