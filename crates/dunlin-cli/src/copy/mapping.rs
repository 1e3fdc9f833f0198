//! Mapping from the columns of a CSV file to table columns.

use super::records::CsvCells;
use super::statement::CopyColumn;
use dunlin_client::TableColumns;
use dunlin_cql::name::Quoted;
use dunlin_types::ConflictMode;

/// The content of one CSV file column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CsvField {
    /// The row's key.
    Key,
    /// The row's value.
    Value,
    /// The causal context: consecutive rows with the same key and context are siblings.
    Context,
    /// The value's remaining time to live in seconds; empty means no expiry.
    Ttl,
}

impl CsvField {
    const ALL: [CsvField; 4] = [CsvField::Key, CsvField::Value, CsvField::Context, CsvField::Ttl];

    /// Returns the field's column name as written in a CSV header.
    pub fn name(self, columns: &TableColumns) -> String {
        match self {
            CsvField::Key => columns.key.clone(),
            CsvField::Value => columns.value.clone(),
            CsvField::Context => format!("context({})", columns.value),
            CsvField::Ttl => format!("ttl({})", columns.value),
        }
    }

    /// Returns the field's selector as written in a SELECT statement.
    pub fn selector(self, columns: &TableColumns) -> String {
        match self {
            CsvField::Key => columns.key_name(),
            CsvField::Value => columns.value_name(),
            CsvField::Context => format!("CONTEXT({})", columns.value_name()),
            CsvField::Ttl => format!("TTL({})", columns.value_name()),
        }
    }
}

/// The field held by each column of a CSV file, in file order. Always includes the key and the value, and has
/// no duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping(Vec<CsvField>);

impl Mapping {
    /// Returns the default mapping: key, then value.
    pub fn plain() -> Mapping {
        Mapping(vec![CsvField::Key, CsvField::Value])
    }

    /// Builds the mapping from the COPY statement's column list; an empty list means key and value.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown, duplicated or missing, or if a context column is used with a
    /// last-write-wins table.
    pub fn from_statement(columns: &TableColumns, named: &[CopyColumn]) -> Result<Mapping, String> {
        if named.is_empty() {
            return Ok(Mapping::plain());
        }
        let field = |named: &CopyColumn| match named {
            CopyColumn::Column(name) if *name == columns.key => Some(CsvField::Key),
            CopyColumn::Column(name) if *name == columns.value => Some(CsvField::Value),
            CopyColumn::Context(name) if *name == columns.value => Some(CsvField::Context),
            CopyColumn::Ttl(name) if *name == columns.value => Some(CsvField::Ttl),
            _ => None,
        };
        let shown = |named: &CopyColumn| match named {
            CopyColumn::Column(name) => Quoted(name).to_string(),
            CopyColumn::Context(name) => format!("CONTEXT({})", Quoted(name)),
            CopyColumn::Ttl(name) => format!("TTL({})", Quoted(name)),
        };
        let fields = named.iter().map(|named| field(named).ok_or_else(|| unknown(&shown(named), columns)));
        Mapping(fields.collect::<Result<_, _>>()?).checked(columns)
    }

    /// Builds the mapping from a CSV header row; `named` is the COPY statement's column list.
    ///
    /// # Errors
    ///
    /// Fails if the header's columns are invalid for the table, or differ from a non-empty `named`.
    pub fn from_header(
        columns: &TableColumns,
        cells: &CsvCells,
        named: &[CopyColumn],
    ) -> Result<Mapping, String> {
        let field = |name: &str| {
            let is = |field: &&CsvField| field.name(columns) == name;
            let is_but_for_case = |field: &&CsvField| field.name(columns).eq_ignore_ascii_case(name);
            CsvField::ALL.iter().find(is).or_else(|| CsvField::ALL.iter().find(is_but_for_case)).copied()
        };
        let mut fields = Vec::new();
        for i in 0..cells.len() {
            let name = cells.text(i)?;
            fields.push(field(&name).ok_or_else(|| unknown(&format!("{name:?}"), columns))?);
        }
        let found = Mapping(fields).checked(columns)?;
        if !named.is_empty() && Mapping::from_statement(columns, named)? != found {
            let names: Vec<String> = found.fields().map(|field| field.selector(columns)).collect();
            return Err(format!(
                "the header has columns ({}), which differ from the statement's column list",
                names.join(", ")
            ));
        }
        Ok(found)
    }

    fn checked(self, columns: &TableColumns) -> Result<Mapping, String> {
        for field in CsvField::ALL {
            let times = self.0.iter().filter(|other| **other == field).count();
            let is_needed = matches!(field, CsvField::Key | CsvField::Value);
            if times > 1 {
                return Err(format!("{} is listed twice", field.selector(columns)));
            }
            if times == 0 && is_needed {
                let (key, value) = (columns.key_name(), columns.value_name());
                return Err(format!(
                    "{} is missing from the column list; the table has ({key}, {value})",
                    field.selector(columns)
                ));
            }
        }
        if self.index_of(CsvField::Context).is_some() && columns.conflicts == ConflictMode::LastWriteWins {
            return Err("a last_write_wins table has no contexts".to_owned());
        }
        Ok(self)
    }

    /// Returns the fields in file order.
    pub fn fields(&self) -> impl Iterator<Item = CsvField> {
        self.0.iter().copied()
    }

    /// Returns the number of columns in the file.
    pub fn width(&self) -> usize {
        self.0.len()
    }

    /// Returns the index of the file column that holds `field`, if any.
    pub fn index_of(&self, field: CsvField) -> Option<usize> {
        self.0.iter().position(|other| *other == field)
    }

    /// Returns the index of the key column.
    pub fn key(&self) -> usize {
        self.index_of(CsvField::Key).expect("a validated mapping has a key column")
    }

    /// Returns the index of the value column.
    pub fn value(&self) -> usize {
        self.index_of(CsvField::Value).expect("a validated mapping has a value column")
    }
}

fn unknown(name: &str, columns: &TableColumns) -> String {
    let names: Vec<String> = CsvField::ALL.iter().map(|field| field.selector(columns)).collect();
    format!("{name} is not one of the columns {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy::dialect::CsvDialect;
    use crate::copy::records::CsvReader;
    use dunlin_types::schema::ColumnType;

    fn columns() -> TableColumns {
        TableColumns {
            key: "Sku".into(),
            key_type: ColumnType::Text,
            value: "cents".into(),
            value_type: ColumnType::Bigint,
            conflicts: ConflictMode::Siblings,
        }
    }

    fn header(line: &str) -> CsvCells {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut records = CsvReader::new(line.as_bytes(), CsvDialect::default());
        runtime.block_on(records.next()).unwrap().unwrap().cells.unwrap()
    }

    #[test]
    fn a_header_maps_by_name() {
        let of = |line: &str, named: &[CopyColumn]| Mapping::from_header(&columns(), &header(line), named);
        assert_eq!(of("cents,Sku", &[]).unwrap().0, [CsvField::Value, CsvField::Key]);
        let all = of("context(cents),sku,CENTS,TTL(cents)", &[]).unwrap();
        assert_eq!(all.0, [CsvField::Context, CsvField::Key, CsvField::Value, CsvField::Ttl]);
        let named = [CopyColumn::Column("cents".into()), CopyColumn::Column("Sku".into())];
        assert_eq!((of("cents,Sku", &named).unwrap().key(), all.value()), (1, 2));
        for (line, part) in [
            ("lemma,gloss", "\"lemma\" is not one of the columns \"Sku\", cents, CONTEXT(cents)"),
            ("Sku", "cents is missing"),
            ("Sku,note,cents", "\"note\" is not one of the columns"),
            ("Sku,cents,cents", "cents is listed twice"),
        ] {
            let error = of(line, &[]).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
        let error = of("Sku,cents", &named).unwrap_err();
        assert!(error.contains("the header has columns (\"Sku\", cents)"), "{error}");
    }

    #[test]
    fn context_column_requires_a_siblings_table() {
        let named = [
            CopyColumn::Column("Sku".into()),
            CopyColumn::Column("cents".into()),
            CopyColumn::Context("cents".into()),
        ];
        assert!(Mapping::from_statement(&columns(), &named).is_ok());
        let lww = TableColumns { conflicts: ConflictMode::LastWriteWins, ..columns() };
        assert!(Mapping::from_statement(&lww, &named).unwrap_err().contains("last_write_wins"));
        assert!(Mapping::from_statement(&columns(), &named[1..]).unwrap_err().contains("\"Sku\" is missing"));
    }
}
