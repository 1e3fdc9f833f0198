//! Reduces the siblings of a key to one row, for clients that do not ask for causal contexts.
//!
//! Only the response is reduced: the stored siblings stay until a write supersedes them.

use dunlin_types::row::Row;
use dunlin_types::trim::ValueKind;
use dunlin_types::{HostId, Micros, Record, RecordValue, TableDef};

/// Returns the latest of a record's live (not deleted or expired) values or, for a table with several value
/// columns, a row of the latest cells.
///
/// Each column gets its latest live cell, so concurrent updates of different columns are all visible. Every
/// node breaks ties the same way.
pub(crate) fn latest(
    table: &TableDef,
    record: &Record,
    shown: &[RecordValue],
    now: Micros,
) -> Option<RecordValue> {
    let Record::Siblings(set) = record else { return shown.first().cloned() };
    // `shown` lists equal siblings once, and not necessarily with their latest write time.
    let live = shown.iter().map(|value| {
        let siblings = set.values().iter().map(|(_, sibling)| sibling);
        let equal = siblings.filter(|sibling| sibling.visible(now) == value.data.as_ref());
        equal.max_by_key(|sibling| sibling.written).unwrap_or(value)
    });
    if table.value_kind == ValueKind::Plain {
        return live.max_by_key(|value| value.written).cloned();
    }
    let mut merged = Row::default();
    for row in live.filter_map(|value| Row::decode(HostId([0; 16]), value).ok()) {
        merged.combine(row, now);
    }
    merged.is_visible(now).then(|| merged.to_record().value)
}

/// Counts the siblings that a response hides by returning only the latest value per key, in order to warn the
/// client.
#[derive(Default)]
pub(crate) struct SiblingConflicts {
    keys: usize,
    values: usize,
}

impl SiblingConflicts {
    /// Records a key whose `values` siblings were reduced to one row.
    pub fn add(&mut self, values: usize) {
        self.keys += 1;
        self.values += values;
    }

    /// Returns the warning for the client, if any key had siblings.
    pub fn warning(&self, is_point_read: bool) -> Option<String> {
        let keys = match self.keys {
            0 => return None,
            1 if is_point_read => "this key".to_owned(),
            1 => "one key".to_owned(),
            keys => format!("{keys} keys"),
        };
        Some(format!(
            "{} values of {keys} were written concurrently: the latest is returned; CONTEXT(column) returns \
             them all, and USING CONTEXT replaces them",
            self.values
        ))
    }
}
