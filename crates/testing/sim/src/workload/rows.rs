//! Primary keys of the workload's rows, in statements and in storage, and the values in stored records.

use crate::options::SimOptions;
use dunlin_check::oracle::{KeyId, TableMode};
use dunlin_check::workload::{KeyClass, class_of, key_text};
use dunlin_types::partition::key::{ROW, STATICS, storage_key};
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use dunlin_types::{Key, Micros, Record, TableDef};

/// Texts of two blocks that leave Murmur3 in the same state, so that they have one token with any common suffix.
const COLLIDING: [&str; 4] = [
    "WwH37xxcBwmlUE1CqRPuNOheLVOkdHFp",
    "fGOkJENu8ME!n^SYxx+0T2fAeHK6cixj",
    "Xb_QmUcEEs#P-|Z&Y|@IObrTW0Jf2lI_",
    "DOP7fWqoZyBy0wVD3Qw&A^56fSIep9k6",
];

/// Primary key of a row in a table with the partition key `k` and, optionally, the clustering column `c`.
#[derive(Clone, Debug)]
pub enum SimRow {
    /// The only row of the given partition.
    Unclustered(String),
    /// The static row of the given partition.
    Static(String),
    /// The row with the given partition key and clustering value.
    Clustered(String, String, SortOrder),
}

impl SimRow {
    /// Returns the row of the main table that has the given id.
    pub fn of(key: KeyId, options: &SimOptions) -> SimRow {
        let Some(clustering) = options.table.clustering else {
            return SimRow::Unclustered(partition_text(key, options));
        };
        match clustering.static_row(key) {
            first if first == key => SimRow::Static(partition_text(first, options)),
            first => {
                SimRow::Clustered(partition_text(first, options), clustering_text(key), clustering.order)
            }
        }
    }

    /// Returns the column that holds the workload's value in this row.
    pub fn value_column(&self) -> &'static str {
        if self.is_static() { "s" } else { "v" }
    }

    pub(super) fn is_static(&self) -> bool {
        matches!(self, SimRow::Static(_))
    }

    /// Returns the relations of a `WHERE` clause that selects the row.
    pub(super) fn relations(&self) -> String {
        match self {
            SimRow::Unclustered(k) | SimRow::Static(k) => format!("k = '{k}'"),
            SimRow::Clustered(k, c, _) => format!("k = '{k}' AND c = '{c}'"),
        }
    }

    /// Returns the two lists of an `INSERT` of the row, given those of its value columns.
    pub(super) fn insertion(&self, columns: &str, values: &str) -> String {
        match self {
            SimRow::Unclustered(k) | SimRow::Static(k) => format!("(k, {columns}) VALUES ('{k}', {values})"),
            SimRow::Clustered(k, c, _) => format!("(k, c, {columns}) VALUES ('{k}', '{c}', {values})"),
        }
    }

    /// Returns the row's storage key.
    pub fn stored_key(&self) -> Key {
        let key = match self {
            SimRow::Unclustered(k) => Key::new(k.clone().into_bytes()),
            SimRow::Static(k) => storage_key(k.as_bytes(), &[STATICS]),
            SimRow::Clustered(k, c, order) => {
                let (kind, mut suffix) = (ColumnKind::Clustering(*order), vec![ROW]);
                let column = ColumnDef::from(("", ColumnType::Text, kind));
                dunlin_planner::value::key::encode_clustering(&column, c.as_bytes(), &mut suffix);
                storage_key(k.as_bytes(), &suffix)
            }
        };
        key.expect("a short non-empty text is a valid key")
    }
}

/// Returns the key of the main table's partition whose first id is `first`. In a run with colliding keys, four
/// consecutive partitions have the same suffix: the first id of all four, and the number of ids in each.
pub(super) fn partition_text(first: KeyId, options: &SimOptions) -> String {
    if !options.has_colliding_keys() {
        return key_text(first);
    }
    let width = options.table.clustering.map_or(1, |clustering| clustering.width);
    let place = (first / width) % COLLIDING.len() as KeyId;
    format!("{}{}+{width}", COLLIDING[place as usize], first - place * width)
}

/// Returns the id in a result of [`partition_text`] or [`clustering_text`].
pub(super) fn parse_id(text: &str) -> Option<KeyId> {
    let number = |digits: &str| digits.parse::<KeyId>().ok();
    let Some(place) = COLLIDING.iter().position(|start| text.starts_with(start)) else {
        return number(text.get(1..)?);
    };
    let (first, width) = text[COLLIDING[place].len()..].split_once('+')?;
    Some(number(first)? + place as KeyId * number(width)?)
}

/// Returns the clustering value of a row of the main table. Values sort as the ids do.
pub(super) fn clustering_text(key: KeyId) -> String {
    format!("c{key:05}")
}

/// Returns the kind of writes that a row of the main table receives. All rows of a partition receive the same
/// kind, because a range deletion writes to several.
pub(super) fn class_of_row(key: KeyId, options: &SimOptions) -> KeyClass {
    let Some(clustering) = options.table.clustering else { return class_of(key, options.mode) };
    match (options.mode, options.seed.wrapping_add((key / clustering.width).into()) % 4) {
        (TableMode::LastWriteWins, 0 | 2) => KeyClass::Timestamped,
        (TableMode::LastWriteWins, _) => KeyClass::Clocked,
        (TableMode::Siblings, 0) => KeyClass::Contextual,
        (TableMode::Siblings, 2) => KeyClass::ContextualDeleted,
        (TableMode::Siblings, _) => KeyClass::Mixed,
    }
}

/// Returns the values of a text column in a stored record, one for each sibling, including expired ones.
pub fn stored_values(table: &TableDef, record: &Record, column: &str) -> Vec<String> {
    let rows = match record {
        Record::Siblings(set) => set.rows(Micros(0)),
        Record::Latest(latest) => latest.to_row().into_iter().collect(),
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => Vec::new(),
    };
    let cells = rows.iter().filter_map(|row| row.cell(table.column(column)?.id, Micros(0))?.data.as_ref());
    cells.map(|data| String::from_utf8_lossy(data).into_owned()).collect()
}
