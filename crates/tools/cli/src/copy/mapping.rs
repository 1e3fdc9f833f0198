//! Mapping from the columns of a file to table columns.

use super::cells::RecordCells;
use super::statement::CopyColumn;
use anyhow::{Context, anyhow, bail};
use dunlin_client::{ColumnKind, ColumnSchema, ColumnType, TableSchema};
use dunlin_types::ConflictMode;
use dunlin_types::display::listed;

/// The table column that each column of a file holds or refers to. It includes the whole primary key, and
/// has no duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    /// The table.
    pub schema: TableSchema,
    /// The file's columns, in file order.
    pub fields: Vec<CopyColumn>,
    /// The primary key columns in key order, each with its index in the file.
    pub key: Vec<(usize, ColumnSchema)>,
    /// The static columns.
    pub statics: MappedColumns,
    /// The regular columns.
    pub regulars: MappedColumns,
    /// Index of the causal context. Consecutive records with the same key and context are siblings.
    pub context: Option<usize>,
}

/// Value columns that one statement writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MappedColumns {
    /// The columns, each with its index in the file.
    pub columns: Vec<(usize, ColumnSchema)>,
    /// Index of their remaining time to live in seconds.
    pub ttl: Option<usize>,
}

impl Mapping {
    /// Builds the mapping from a column list; an empty list means all columns, in the order of `SELECT *`.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown or duplicated, a key column is missing, or a context or TTL does not apply.
    pub fn new(schema: &TableSchema, named: &[CopyColumn]) -> anyhow::Result<Mapping> {
        let fields: Vec<_> = match named {
            [] => schema.columns.iter().map(|column| CopyColumn::Column(column.name.to_string())).collect(),
            named => named.to_vec(),
        };
        let (key, statics, regulars) = Default::default();
        let mut mapping =
            Mapping { schema: schema.clone(), fields: Vec::new(), key, statics, regulars, context: None };
        for field in fields {
            mapping.push(field)?;
        }
        for column in schema.primary_key() {
            let index = mapping.fields.iter().position(|field| *field.column() == *column.name);
            let missing =
                || format!("{column} is missing from the column list; it is part of the primary key");
            mapping.key.push((index.with_context(missing)?, column.clone()));
        }
        Ok(mapping)
    }

    /// Builds the mapping from a CSV header row; `named` is the COPY statement's column list.
    ///
    /// # Errors
    ///
    /// Fails if the header's columns are invalid for the table, or differ from a non-empty `named`.
    pub fn from_header(
        schema: &TableSchema,
        cells: &RecordCells,
        named: &[CopyColumn],
    ) -> anyhow::Result<Mapping> {
        let known: Vec<(String, CopyColumn)> = [CopyColumn::Column, CopyColumn::Context, CopyColumn::Ttl]
            .into_iter()
            .flat_map(|field| schema.columns.iter().map(move |column| field(column.name.to_string())))
            .map(|field| (field.heading(), field))
            .collect();
        let field = |index| {
            let name = cells.text(index)?;
            let exact = known.iter().find(|(heading, _)| *heading == name);
            let found =
                exact.or_else(|| known.iter().find(|(heading, _)| heading.eq_ignore_ascii_case(&name)));
            found.map(|(_, field)| field.clone()).ok_or_else(|| unknown(&format!("{name:?}"), schema))
        };
        let mapping = Mapping::new(schema, &(0..cells.len()).map(field).collect::<Result<Vec<_>, _>>()?)?;
        if !named.is_empty() && named != mapping.fields {
            let found = listed(&mapping.fields);
            bail!("the header has columns ({found}), which differ from the statement's column list");
        }
        Ok(mapping)
    }

    /// Returns the start of the INSERT statement of a key and a group of columns, up to its values.
    pub fn insert_start(&self, key: &[ColumnSchema], group: &MappedColumns) -> String {
        let names = listed(key.iter().chain(group.columns.iter().map(|(_, column)| column)));
        format!("INSERT INTO {} ({names}) VALUES ", self.schema.name)
    }

    /// Adds the file's next column.
    fn push(&mut self, field: CopyColumn) -> anyhow::Result<()> {
        let column = self.schema.columns.iter().find(|column| *column.name == *field.column());
        let column = column.ok_or_else(|| unknown(&field.to_string(), &self.schema))?;
        let group = if column.kind == ColumnKind::Static { &mut self.statics } else { &mut self.regulars };
        let index = self.fields.len();

        match field {
            _ if self.fields.contains(&field) => bail!("{field} is listed twice"),
            CopyColumn::Column(_) if column.kind.is_key() => {}
            CopyColumn::Column(_) => group.columns.push((index, column.clone())),
            CopyColumn::Context(_) if self.schema.conflicts == ConflictMode::LastWriteWins => {
                bail!("a last_write_wins table has no contexts")
            }
            CopyColumn::Context(_) if column.kind == ColumnKind::Regular && self.context.is_none() => {
                self.context = Some(index);
            }
            CopyColumn::Context(_) => bail!("{field}: list the context of one regular column"),
            CopyColumn::Ttl(_) if column.ty == ColumnType::Counter => {
                bail!("{field}: counters do not expire")
            }
            CopyColumn::Ttl(_) if !column.kind.is_key() && group.ttl.is_none() => group.ttl = Some(index),
            CopyColumn::Ttl(_) => bail!("{field}: list the TTL of at most one regular and one static column"),
        }

        self.fields.push(field);
        Ok(())
    }
}

fn unknown(name: &str, schema: &TableSchema) -> anyhow::Error {
    anyhow!("{name} is not one of the columns {}", listed(&schema.columns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy::format::FileFormat;
    use crate::copy::records::RecordReader;

    fn mapping(header: &str, named: &[CopyColumn], conflicts: ConflictMode) -> anyhow::Result<Mapping> {
        let list =
            "\"Sku\" text partition_key, day int asc, name text static, cents int regular, n int regular";
        let columns = dunlin_cql::text::column_list::parse(list).unwrap().into_iter();
        let columns = columns.map(|(name, ty, kind)| ColumnSchema { name: name.into(), ty, kind }).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut records = RecordReader::new(header.as_bytes(), &FileFormat::default());
        let cells = runtime.block_on(records.next()).unwrap().unwrap().cells.unwrap();
        Mapping::from_header(&TableSchema { name: "t".parse().unwrap(), columns, conflicts }, &cells, named)
    }

    #[test]
    fn a_header_maps_by_name() {
        let header = "context(cents),day,sku,CENTS,TTL(cents),name,ttl(name)";
        let Mapping { key, statics, regulars, context, .. } =
            mapping(header, &[], ConflictMode::Siblings).unwrap();
        assert_eq!([key[0].0, key[1].0, regulars.columns[0].0, statics.columns[0].0], [2, 1, 3, 5]);
        assert_eq!([context, regulars.ttl, statics.ttl], [Some(0), Some(4), Some(6)]);
        assert!(
            mapping(header, &[], ConflictMode::LastWriteWins)
                .unwrap_err()
                .to_string()
                .contains("last_write_wins")
        );
    }

    #[test]
    fn invalid_headers_are_explained() {
        let named = ["day", "Sku"].map(|name| CopyColumn::Column(name.into()));
        assert!(mapping("day,Sku", &named, ConflictMode::Siblings).is_ok());
        for (header, part) in [
            ("lemma,gloss", "\"lemma\" is not one of the columns \"Sku\", day, name"),
            ("Sku,cents", "day is missing"),
            ("Sku,day,cents,cents", "cents is listed twice"),
            ("Sku,day,ttl(cents),ttl(n)", "TTL(n): list the TTL of at most one"),
            ("Sku,ttl(day)", "TTL(day): list"),
            ("Sku,day,context(name)", "CONTEXT(name): list"),
            ("Sku,day", "the header has columns (\"Sku\", day)"),
        ] {
            let error = mapping(header, &named, ConflictMode::Siblings).unwrap_err().to_string();
            assert!(error.contains(part), "{header}: {error}");
        }
    }
}
