//! Mapping from the columns of a file to table columns.

use super::statement::CopyColumn;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dunlin_client::{ColumnKind, ColumnSchema, TableSchema};
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::system::MEMBERS_COLUMN;
use dunlin_types::ConflictMode;
use dunlin_types::display::listed;

/// The table column that each column of a file holds or refers to. It includes the whole primary key, and
/// has no duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    /// The table.
    pub schema: TableSchema,
    /// The file's columns, in file order, without those that are skipped.
    pub fields: Vec<CopyColumn>,
    /// The number of cells in a record.
    pub width: usize,
    /// The number of cells up to the last that has a name.
    pub named_width: usize,
    /// Indexes of the cells that have no name, and must be empty.
    pub unnamed: Vec<usize>,
    /// The header as it is in the file, if it has several cells. A row that repeats it is rejected.
    pub header: Option<Bytes>,
    /// The primary key columns in key order, each with its index in the file.
    pub key: Vec<(usize, ColumnSchema)>,
    /// The static columns.
    pub statics: MappedColumns,
    /// The regular columns.
    pub regulars: MappedColumns,
}

/// Value columns that one statement writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MappedColumns {
    /// The columns, each with its index in the file.
    pub columns: Vec<(usize, ColumnSchema)>,
    /// The columns whose remaining time to live is in the file, each with the index of that.
    pub ttls: Vec<(usize, ColumnSchema)>,
    /// Index of the remaining time to live of the row itself, and the key column that selects it.
    pub row_ttl: Option<(usize, ColumnSchema)>,
    /// Index of their causal context, and the column that selects it. Consecutive records with the same key and context
    /// are siblings.
    pub context: Option<(usize, ColumnSchema)>,
}

impl MappedColumns {
    /// Returns the columns without their indexes.
    pub fn schemas(&self) -> impl Iterator<Item = &ColumnSchema> {
        self.columns.iter().map(|(_, column)| column)
    }
}

impl Mapping {
    /// Builds the mapping from a column list; an empty list means all columns, in the order of `SELECT *`.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown or duplicated, a key column is missing, or a context or TTL does not apply.
    pub fn new(schema: &TableSchema, named: &[CopyColumn]) -> anyhow::Result<Mapping> {
        let fields = match named {
            [] => schema
                .columns
                .iter()
                .map(|column| Some(CopyColumn::Column(column.name.to_string())))
                .collect(),
            named => named.iter().cloned().map(Some).collect(),
        };
        Mapping::of_file(schema, fields)
    }

    /// Builds the mapping from the content of each cell of a record, where `None` is skipped.
    ///
    /// # Errors
    ///
    /// Fails like [`Mapping::new`].
    pub fn of_file(schema: &TableSchema, cells: Vec<Option<CopyColumn>>) -> anyhow::Result<Mapping> {
        let (fields, unnamed, key, statics, regulars) = Default::default();
        let width = cells.len();
        let has_members = cells.iter().flatten().any(|field| field.column() == MEMBERS_COLUMN);
        let schema = &if has_members { schema.clone().stored() } else { schema.clone() };
        let mut mapping = Mapping {
            schema: schema.clone(),
            fields,
            width,
            named_width: width,
            unnamed,
            header: None,
            key,
            statics,
            regulars,
        };
        for (index, field) in cells.iter().enumerate() {
            if let Some(field) = field {
                mapping.push(index, field)?;
            }
        }
        let position = |column: &ColumnSchema| {
            cells
                .iter()
                .position(|field| matches!(field, Some(CopyColumn::Column(name)) if **name == *column.name))
        };
        for column in schema.primary_key() {
            let missing =
                || format!("{column} is missing from the column list; it is part of the primary key");
            mapping.key.push((position(column).with_context(missing)?, column.clone()));
        }
        for (_, column) in mapping.statics.ttls.iter().chain(&mapping.regulars.ttls) {
            ensure!(
                position(column).is_some(),
                "TTL({column}) applies only to {column}: list that column too"
            );
        }
        Ok(mapping)
    }

    /// Returns the columns that are written with a key of `key_length` values.
    pub fn group_of(&self, key_length: usize) -> &MappedColumns {
        if self.schema.is_static_key(key_length) { &self.statics } else { &self.regulars }
    }

    /// Returns the columns without a TTL in the file, although others of their group have one.
    pub fn columns_lacking_ttl(&self) -> impl Iterator<Item = &ColumnSchema> {
        let groups = [&self.statics, &self.regulars]
            .into_iter()
            .filter(|group| !group.ttls.is_empty() && group.row_ttl.is_none());
        groups
            .flat_map(|group| group.schemas().filter(|column| group.ttls.iter().all(|(_, of)| of != *column)))
    }

    /// Returns the selector that reads a column of the file.
    pub fn selector(&self, field: &CopyColumn) -> String {
        match field {
            CopyColumn::Ttl(name)
                if self.schema.primary_key().iter().any(|column| *column.name == **name) =>
            {
                format!("ROW_TTL({})", Quoted(name))
            }
            _ => field.to_string(),
        }
    }

    /// Returns a column of the file with the members of a document in place of the column `document`.
    pub fn stored(&self, field: &CopyColumn) -> CopyColumn {
        let mut field = field.clone();
        let (CopyColumn::Column(name) | CopyColumn::Context(name) | CopyColumn::Ttl(name)) = &mut field;
        if self.schema.has_documents && self.key.iter().all(|(_, column)| *column.name != **name) {
            *name = MEMBERS_COLUMN.to_owned();
        }
        field
    }

    /// Returns the start of the INSERT statement of a key and some columns, up to its values.
    pub fn insert_start<'c>(
        &self,
        key: &'c [ColumnSchema],
        columns: impl Iterator<Item = &'c ColumnSchema>,
    ) -> String {
        format!("INSERT INTO {} ({}) VALUES ", self.schema.name, listed(key.iter().chain(columns)))
    }

    /// Adds the file's next column.
    fn push(&mut self, index: usize, field: &CopyColumn) -> anyhow::Result<()> {
        let column = self.schema.columns.iter().find(|column| *column.name == *field.column());
        let column = column
            .with_context(|| format!("{field} is not one of the columns {}", listed(&self.schema.columns)))?;
        let group = if column.kind == ColumnKind::Static { &mut self.statics } else { &mut self.regulars };

        match field {
            _ if self.fields.contains(field) => bail!("{field} is listed twice"),
            CopyColumn::Column(_) if column.kind.is_key() => {}
            CopyColumn::Column(_) => group.columns.push((index, column.clone())),
            CopyColumn::Context(_) if self.schema.conflicts == ConflictMode::LastWriteWins => {
                bail!("a last_write_wins table has no contexts")
            }
            CopyColumn::Context(_) if !column.kind.is_key() && group.context.is_none() => {
                group.context = Some((index, column.clone()));
            }
            CopyColumn::Context(_) => {
                bail!("{field}: list the context of at most one regular and one static column")
            }
            CopyColumn::Ttl(_) if self.schema.has_counters() => bail!("{field}: counters do not expire"),
            CopyColumn::Ttl(_) if column.kind.is_key() => {
                let earlier = group.row_ttl.replace((index, column.clone()));
                ensure!(earlier.is_none(), "{field}: list the TTL of at most one key column");
            }
            CopyColumn::Ttl(_) => group.ttls.push((index, column.clone())),
        }

        self.fields.push(field.clone());
        Ok(())
    }
}
