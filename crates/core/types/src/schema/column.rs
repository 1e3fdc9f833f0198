//! The columns of a table: their ids, kinds and order.

use super::column_type::{ColumnType, NestingError};
use crate::limits::TYPE_SIZE_MAX;
use crate::named_enum;
use serde::{Deserialize, Serialize};

/// Id under which the cells of a column are stored. 0 is the row marker. A table never reuses an id, so a
/// column that is dropped and added again is empty.
pub type ColumnId = u16;

/// Column id of the row marker, a cell that keeps a row alive when it has no other cells. `INSERT` writes it;
/// `UPDATE` does not.
pub const MARKER: ColumnId = 0;

/// Maximum number of columns in a table, including the primary key.
pub const COLUMNS_MAX: usize = 4096;

named_enum! {
    /// Direction in which a clustering column sorts the rows of a partition.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum SortOrder {
        /// `ASC`.
        Ascending = "ASC",
        /// `DESC`.
        Descending = "DESC",
    }
}

/// Role of a column in its table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ColumnKind {
    /// Part of the partition key, which determines the token.
    PartitionKey,
    /// Part of the primary key that identifies and sorts rows within a partition.
    Clustering(SortOrder),
    /// Has one value per partition.
    Static,
    /// Has one value per row.
    Regular,
}

impl ColumnKind {
    /// Returns whether the column is part of the primary key.
    pub fn is_key(self) -> bool {
        matches!(self, ColumnKind::PartitionKey | ColumnKind::Clustering(_))
    }

    /// Returns the name of the kind in `system_schema.columns`.
    pub fn name(self) -> &'static str {
        ["partition_key", "clustering", "static", "regular"][self.rank()]
    }

    /// Returns the position of the kind in `SELECT *` order.
    fn rank(self) -> usize {
        match self {
            ColumnKind::PartitionKey => 0,
            ColumnKind::Clustering(_) => 1,
            ColumnKind::Static => 2,
            ColumnKind::Regular => 3,
        }
    }
}

/// Definition of a column.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ColumnDef {
    /// Id of the column, which a rename does not change.
    pub id: ColumnId,
    /// Column name.
    pub name: String,
    /// Column type.
    pub ty: ColumnType,
    /// Role of the column.
    pub kind: ColumnKind,
    /// Whether the column has a cell for each element: it is a counter, or a collection or user type that is not frozen.
    pub is_multi_cell: bool,
}

impl<N: Into<String>> From<(N, ColumnType, ColumnKind)> for ColumnDef {
    /// Defines a single-cell column. Its id is 0 until it is added to [`Columns`].
    fn from((name, ty, kind): (N, ColumnType, ColumnKind)) -> ColumnDef {
        ColumnDef { id: 0, name: name.into(), ty, kind, is_multi_cell: false }
    }
}

impl ColumnDef {
    /// Checks that a column of this kind can have this type.
    ///
    /// # Errors
    ///
    /// Fails if the type must be frozen here, or a key column is a counter or contains a duration.
    pub fn check_type(&self) -> Result<(), ColumnError> {
        let error = match &self.ty {
            ColumnType::Counter if self.kind.is_key() => ColumnError::CounterKey,
            _ if self.kind.is_key() && self.is_multi_cell => ColumnError::MultiCellKey,
            ty if self.kind.is_key() && ty.has_duration() => ColumnError::DurationKey,
            ColumnType::User(def)
                if self.is_multi_cell && def.fields.iter().any(|field| field.is_multi_cell) =>
            {
                ColumnError::MultiCellField
            }
            _ => return Ok(()),
        };
        Err(error(self.name.clone()))
    }
}

/// Reason why a list of columns, or a change to one, is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ColumnError {
    /// No column is part of the partition key.
    #[error("a table needs a primary key: add PRIMARY KEY after the key column's type")]
    NoPartitionKey,
    /// Two columns have this name.
    #[error("the table already has a column named {0}")]
    Duplicate(String),
    /// No column has this name.
    #[error("the table has no column named {0}")]
    Unknown(String),
    /// This column is static in a table without clustering columns.
    #[error("column {0} cannot be static, because the table has no clustering columns")]
    StaticWithoutClustering(String),
    /// A change would add or drop this primary key column.
    #[error("column {0} is part of the primary key, which cannot be changed")]
    PrimaryKey(String),
    /// The table would have more than [`COLUMNS_MAX`] columns.
    #[error("a table can have at most {COLUMNS_MAX} columns")]
    TooMany,
    /// All column ids have been used.
    #[error("the table has had {} columns, including dropped ones; create a new table", ColumnId::MAX)]
    IdsExhausted,
    /// Explicit column ids are missing, repeated or out of range.
    #[error("each column needs an id of its own, from 1 to the last id")]
    InvalidIds,
    /// This primary key column is not frozen.
    #[error("primary key column {0} must be frozen: put frozen<...> around its type")]
    MultiCellKey(String),
    /// This primary key column is or contains a duration.
    #[error("primary key column {0} cannot be a duration or contain one, because durations have no order")]
    DurationKey(String),
    /// Neither this column nor a collection in its user type is frozen.
    #[error("column {0} must be frozen, because its type has a collection that is not")]
    MultiCellField(String),
    /// This primary key column is a counter.
    #[error("primary key column {0} cannot be a counter")]
    CounterKey(String),
    /// Counters and other columns would be mixed outside the primary key.
    #[error("outside its primary key, a table has either only counters or none: use two tables")]
    MixedCounters,
    /// A counter of a `siblings` table would be static.
    #[error(
        "a counter cannot be static in a table with conflicts = 'siblings': put it into a table of its own"
    )]
    StaticCounter,
    /// A counter of this name was dropped.
    #[error("counter {0} was dropped, so its name cannot be used again")]
    DroppedCounter(String),
    /// A change would drop or rename a column that has an index.
    #[error("column {column} has the index {index}: drop the index first")]
    Indexed {
        /// Name of the column.
        column: String,
        /// Name of one of its indexes.
        index: String,
    },
    /// The types of the columns exceed a limit.
    #[error(transparent)]
    Nesting(#[from] NestingError),
}

/// The columns of a table. There is at least one partition key column, and names are unique.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "ColumnList")]
pub struct Columns {
    /// Current columns in `SELECT *` order.
    live: Vec<ColumnDef>,
    /// Highest id that the table has ever used.
    last_id: ColumnId,
    /// Index in `live` at which each kind of column starts.
    #[serde(skip)]
    starts: [usize; 4],
    /// Id and index in `live` of each column, sorted by id.
    #[serde(skip)]
    by_id: Vec<(ColumnId, usize)>,
}

/// Serialised form of [`Columns`].
#[derive(Deserialize)]
struct ColumnList {
    live: Vec<ColumnDef>,
    last_id: ColumnId,
}

impl TryFrom<ColumnList> for Columns {
    type Error = ColumnError;

    fn try_from(ColumnList { mut live, last_id }: ColumnList) -> Result<Columns, ColumnError> {
        if live.len() > COLUMNS_MAX {
            return Err(ColumnError::TooMany);
        }
        if live.iter().flat_map(|column| column.ty.walk()).nth(TYPE_SIZE_MAX).is_some() {
            return Err(NestingError::TooLarge.into());
        }
        live.iter().try_for_each(|column| column.ty.check_limits())?;

        let mut names = std::collections::BTreeSet::new();
        if let Some(repeated) = live.iter().find(|column| !names.insert(&column.name)) {
            return Err(ColumnError::Duplicate(repeated.name.clone()));
        }

        live.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        let starts = [0, 1, 2, 3].map(|rank| live.partition_point(|column| column.kind.rank() < rank));
        let mut by_id: Vec<_> = live.iter().map(|column| column.id).zip(0..).collect();
        by_id.sort_unstable();
        if !by_id.is_sorted_by(|a, b| a.0 < b.0) || by_id.iter().any(|(id, _)| !(1..=last_id).contains(id)) {
            return Err(ColumnError::InvalidIds);
        }

        let columns = Columns { live, last_id, starts, by_id };
        match (columns.partition_key(), columns.clustering(), columns.statics()) {
            ([], ..) => Err(ColumnError::NoPartitionKey),
            (_, [], [first, ..]) => Err(ColumnError::StaticWithoutClustering(first.name.clone())),
            _ => Ok(columns),
        }
    }
}

/// Key for a stable sort into `SELECT *` order: key columns keep their order, the others go by name.
fn sort_key(column: &ColumnDef) -> (usize, (bool, &str)) {
    (column.kind.rank(), name_order(if column.kind.is_key() { "" } else { &column.name }))
}

/// Cassandra compares names by their bytes, but takes the first byte as signed.
fn name_order(name: &str) -> (bool, &str) {
    (name.as_bytes().first().is_some_and(u8::is_ascii), name)
}

impl Columns {
    /// Creates the columns of a new table. Key columns must be given in primary key order. Static and regular
    /// columns get the ids from 1 in the given order, and key columns the ids after those.
    ///
    /// # Errors
    ///
    /// Fails if there is no partition key, a name is repeated, there are too many columns, or a table without
    /// clustering columns has a static one.
    pub fn new(columns: impl IntoIterator<Item = impl Into<ColumnDef>>) -> Result<Columns, ColumnError> {
        let (keys, values): (Vec<ColumnDef>, Vec<_>) =
            columns.into_iter().map(Into::into).partition(|column| column.kind.is_key());
        let numbered = (1..=ColumnId::MAX).zip(values.into_iter().chain(keys));
        let live = numbered.map(|(id, column)| ColumnDef { id, ..column });
        let live: Vec<_> = live.collect();
        ColumnList { last_id: live.last().map_or(0, |column| column.id), live }.try_into()
    }

    /// Returns these columns and the given static or regular ones, which get unused ids.
    ///
    /// # Errors
    ///
    /// Fails like [`Columns::new`], if a new column is a key column, or if no id is left.
    pub fn with_added(
        &self,
        columns: impl IntoIterator<Item = impl Into<ColumnDef>>,
    ) -> Result<Columns, ColumnError> {
        let mut list = self.list();
        for column in columns.into_iter().map(Into::into) {
            if column.kind.is_key() {
                return Err(ColumnError::PrimaryKey(column.name));
            }
            list.last_id = list.last_id.checked_add(1).ok_or(ColumnError::IdsExhausted)?;
            list.live.push(ColumnDef { id: list.last_id, ..column });
        }
        list.try_into()
    }

    /// Returns these columns without the named ones.
    ///
    /// # Errors
    ///
    /// Fails if a column does not exist or is part of the primary key.
    pub fn with_dropped<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<Columns, ColumnError> {
        let mut list = self.list();
        for name in names {
            let column = self.by_name(name).ok_or_else(|| ColumnError::Unknown(name.to_owned()))?;
            if column.kind.is_key() {
                return Err(ColumnError::PrimaryKey(name.to_owned()));
            }
            list.live.retain(|other| other.id != column.id);
        }
        list.try_into()
    }

    /// Returns these columns with the primary key column `from` renamed.
    ///
    /// # Errors
    ///
    /// Fails if there is no primary key column named `from`, or a column is named `to`.
    pub fn with_renamed(&self, from: &str, to: &str) -> Result<Columns, ColumnError> {
        let mut list = self.list();
        let column = list.live.iter_mut().find(|column| column.kind.is_key() && column.name == from);
        to.clone_into(&mut column.ok_or_else(|| ColumnError::Unknown(from.to_owned()))?.name);
        if from == to {
            return Err(ColumnError::Duplicate(to.to_owned()));
        }
        list.try_into()
    }

    /// Returns these columns with the given ids, in `SELECT *` order, so that they match existing data.
    ///
    /// # Errors
    ///
    /// Fails unless there is one distinct id from 1 to `last_id` for each column.
    pub fn with_ids(&self, ids: &[ColumnId], last_id: ColumnId) -> Result<Columns, ColumnError> {
        if ids.len() != self.live.len() {
            return Err(ColumnError::InvalidIds);
        }
        let live = self.live.iter().zip(ids).map(|(column, id)| ColumnDef { id: *id, ..column.clone() });
        ColumnList { live: live.collect(), last_id }.try_into()
    }

    /// Returns these columns with each type replaced by the result of `map`.
    ///
    /// # Errors
    ///
    /// Fails if the new types exceed a limit or fail [`ColumnDef::check_type`].
    pub fn with_types(&self, map: impl Fn(&ColumnType) -> ColumnType) -> Result<Columns, ColumnError> {
        let mut list = self.list();
        for column in &mut list.live {
            column.ty = map(&column.ty);
        }
        let columns = Columns::try_from(list)?;
        columns.live.iter().try_for_each(ColumnDef::check_type)?;
        Ok(columns)
    }

    /// Returns the highest id that the table has ever used.
    pub fn last_id(&self) -> ColumnId {
        self.last_id
    }

    /// Returns whether `id` belongs to a dropped column. An id above [`Columns::last_id`] does not: it belongs
    /// to a column that a later schema adds.
    pub fn is_dropped(&self, id: ColumnId) -> bool {
        (1..=self.last_id).contains(&id) && self.by_id(id).is_none()
    }

    /// Returns the ids of all [dropped](Columns::is_dropped) columns, in ascending order.
    pub fn dropped(&self) -> Vec<ColumnId> {
        (1..=self.last_id).filter(|id| self.is_dropped(*id)).collect()
    }

    pub(super) fn from_parts(live: Vec<ColumnDef>, last_id: ColumnId) -> Result<Columns, ColumnError> {
        ColumnList { live, last_id }.try_into()
    }

    fn list(&self) -> ColumnList {
        ColumnList { live: self.live.clone(), last_id: self.last_id }
    }

    pub(super) fn all(&self) -> &[ColumnDef] {
        &self.live
    }

    #[inline]
    pub(super) fn partition_key(&self) -> &[ColumnDef] {
        &self.live[..self.starts[1]]
    }

    #[inline]
    pub(super) fn clustering(&self) -> &[ColumnDef] {
        &self.live[self.starts[1]..self.starts[2]]
    }

    pub(super) fn primary_key(&self) -> &[ColumnDef] {
        &self.live[..self.starts[2]]
    }

    pub(super) fn statics(&self) -> &[ColumnDef] {
        &self.live[self.starts[2]..self.starts[3]]
    }

    pub(super) fn regulars(&self) -> &[ColumnDef] {
        &self.live[self.starts[3]..]
    }

    pub(super) fn in_id_order(&self) -> impl Iterator<Item = &ColumnDef> {
        self.by_id.iter().map(|(_, at)| &self.live[*at])
    }

    pub(super) fn by_name(&self, name: &str) -> Option<&ColumnDef> {
        self.primary_key().iter().find(|column| column.name == name).or_else(|| {
            [self.regulars(), self.statics()].into_iter().find_map(|sorted| {
                sorted
                    .binary_search_by(|column| name_order(&column.name).cmp(&name_order(name)))
                    .ok()
                    .map(|at| &sorted[at])
            })
        })
    }

    pub(super) fn by_id(&self, id: ColumnId) -> Option<&ColumnDef> {
        let at = self.by_id.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&self.live[self.by_id[at].1])
    }
}
