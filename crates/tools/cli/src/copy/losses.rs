//! Watches an export for what its columns cannot hold: siblings, which stop it, and TTLs, which it reports.

use super::formulas::is_formula;
use super::mapping::{MappedColumns, Mapping};
use super::statement::{CopyColumn, CopyStatement};
use dunlin_client::{ColumnSchema, ColumnType, CqlValue, SharedText};
use dunlin_cql::limits::SELECT_ITEMS_MAX;
use dunlin_types::ConflictMode;
use dunlin_types::display::{format_count, listed};

/// A row of a reply: the cells of the file, and then those of [`ExportLosses::probes`].
pub type ExportedRow = Vec<Option<SharedText>>;

/// Findings in the rows of one export so far.
pub struct ExportLosses<'m> {
    mapping: &'m Mapping,
    /// The table's default TTL, which an import gives to whatever has no TTL in the file.
    default_ttl_s: Option<i128>,
    /// Selectors that are read but not written. A node shows the siblings of static columns only with their context.
    pub probes: Vec<CopyColumn>,
    /// The position in a row of the first TTL among the probes.
    first_ttl: usize,
    /// The position in a row of the row's own TTL, if that is the last probe.
    row_ttl: Option<usize>,
    /// Each regular column, with the positions in a row of its value and of its TTL.
    value_ttls: Vec<(&'m ColumnSchema, usize, usize)>,
    /// Whether a row outlives all its values, or has none and would not keep its TTL.
    needs_row_ttl: bool,
    /// The positions of the texts that a spreadsheet would see unguarded.
    texts: Vec<usize>,
    expiring_rows: u64,
    /// Rows that lose no TTL, but never expire although all their values do.
    permanent_rows: u64,
    /// Other rows with a part that never expires, but would get the default TTL.
    defaulted_rows: u64,
    formulas: u64,
}

impl<'m> ExportLosses<'m> {
    /// Starts to watch an export.
    pub fn new(mapping: &'m Mapping, default_ttl_s: Option<i128>, copy: &CopyStatement) -> ExportLosses<'m> {
        let Mapping { key, statics, regulars, fields, schema, .. } = mapping;
        let mut probes =
            Vec::from_iter(missing_context(statics).filter(|_| schema.conflicts == ConflictMode::Siblings));
        let first_ttl = fields.len() + probes.len();
        let ttl_of = |column: &ColumnSchema| mapping.stored(&CopyColumn::Ttl(column.name.to_string()));
        let mut row_ttl = None;
        if !schema.has_counters() {
            let ttls = statics.schemas().chain(regulars.schemas()).map(ttl_of);
            probes.extend(ttls.filter(|ttl| !fields.contains(ttl)));
            let room = SELECT_ITEMS_MAX.saturating_sub(fields.len());
            if regulars.row_ttl.is_none() && probes.len() < room {
                row_ttl = Some(fields.len() + probes.len());
                probes.push(ttl_of(&key[0].1));
            }
            probes.truncate(room);
        }
        let with_ttl = |(at, column): &'m (usize, ColumnSchema)| {
            let ttl = ttl_of(column);
            Some((column, *at, fields.iter().chain(&probes).position(|selector| *selector == ttl)?))
        };
        let value_ttls = regulars.columns.iter().filter_map(with_ttl).collect();

        let is_exposed = |column: &ColumnSchema| {
            matches!(column.ty, ColumnType::Text | ColumnType::Ascii)
                && !copy.format.is_json
                && !copy.format.is_spreadsheet
        };
        let columns = key.iter().chain(&statics.columns).chain(&regulars.columns);
        let texts = columns.filter(|(_, column)| is_exposed(column)).map(|(index, _)| *index).collect();
        ExportLosses {
            mapping,
            default_ttl_s,
            probes,
            first_ttl,
            row_ttl,
            value_ttls,
            needs_row_ttl: false,
            texts,
            expiring_rows: 0,
            permanent_rows: 0,
            defaulted_rows: 0,
            formulas: 0,
        }
    }

    /// Examines a row, given the one before it. Returns whether to write it: a sibling is left out if it differs in none
    /// of the exported columns.
    ///
    /// # Errors
    ///
    /// Fails with a description if it is a sibling that the file's columns cannot represent.
    pub fn admit(&mut self, row: &ExportedRow, previous: &ExportedRow) -> Result<bool, String> {
        let Mapping { key, statics, regulars, schema, .. } = self.mapping;
        let differs = |columns: &[(usize, ColumnSchema)]| {
            columns.iter().any(|(at, _)| row.get(*at) != previous.get(*at))
        };
        if schema.conflicts == ConflictMode::Siblings && !differs(key) {
            let conflicts = [(statics, schema.partition_key().len(), "static "), (regulars, key.len(), "")];
            let mut conflicts =
                conflicts.into_iter().filter(|(group, ..)| differs(&group.columns)).peekable();
            if conflicts.peek().is_none() {
                return Ok(false);
            }
            if let Some((_, length, kind)) = conflicts.find(|(group, ..)| group.context.is_none()) {
                let key = listed(key[..length].iter().filter_map(|(at, _)| row.get(*at)?.as_ref()));
                return Err(format!(
                    "key {key:?} has several concurrent {kind}values, which these columns cannot represent"
                ));
            }
        }

        self.count_lost_ttls(row);
        let texts = self.texts.iter().filter_map(|at| row.get(*at)?.as_deref());
        self.formulas += texts.filter(|text| is_formula(text)).count() as u64;
        Ok(true)
    }

    /// Counts a row if the file's columns do not keep when it or one of its values expires.
    fn count_lost_ttls(&mut self, row: &ExportedRow) {
        if self.expires_as_one_document(row) {
            return;
        }
        let mut probed = self.first_ttl..self.row_ttl.unwrap_or(row.len());
        let loses_value_ttl = probed.any(|at| ttls(row, at).next().is_some());
        let own_ttl = self.row_ttl.and_then(|at| ttls(row, at).next());
        let outlives = self.row_ttl.is_some() && self.outlives_values(row, own_ttl);
        let has_default = self.default_ttl_s.is_some();
        let is_bare = has_default && self.is_bare_without_ttl(row);

        self.needs_row_ttl |= outlives || is_bare;
        if loses_value_ttl || outlives && own_ttl.is_some() {
            self.expiring_rows += 1;
        } else if outlives {
            self.permanent_rows += 1;
        } else if is_bare || has_default && self.has_value_without_ttl(row) {
            self.defaulted_rows += 1;
        }
    }

    /// Returns whether the file has a row without regular values, and no TTL for it.
    fn is_bare_without_ttl(&self, row: &ExportedRow) -> bool {
        let Mapping { key, regulars, .. } = self.mapping;
        let is_null = |(at, _): &(usize, ColumnSchema)| cell(row, *at).is_none();
        // The line of a partition that has only static values stands for no row.
        let is_row = !key.get(self.mapping.schema.partition_key().len()).is_some_and(is_null);
        is_row && regulars.row_ttl.is_none() && regulars.columns.iter().all(is_null)
    }

    /// Returns whether a row has a value for which the file has neither its own TTL nor that of the row.
    fn has_value_without_ttl(&self, row: &ExportedRow) -> bool {
        let groups = [&self.mapping.statics, &self.mapping.regulars];
        groups.into_iter().filter(|group| group.row_ttl.is_none()).any(|group| {
            let mut present = group.columns.iter().filter(|(at, _)| cell(row, *at).is_some());
            present.any(|(_, column)| group.ttls.iter().all(|(_, of)| of != column))
        })
    }

    /// Returns whether a row is a document whose members all have the TTL that the file has for the row.
    fn expires_as_one_document(&self, row: &ExportedRow) -> bool {
        let Mapping { schema, regulars, .. } = self.mapping;
        let exported = regulars.ttls.first().or(regulars.row_ttl.as_ref());
        let Some((at, _)) = exported.filter(|_| schema.has_documents) else { return false };
        let members = cell(row, self.first_ttl).unwrap_or_default().trim_matches(['[', ']']);
        members.split(',').all(|ttl| Some(ttl.trim()) == cell(row, *at))
    }

    /// Returns whether a row with this TTL outlives its regular values, the longest TTL of which an import gives it.
    fn outlives_values(&self, row: &ExportedRow, own_ttl: Option<u32>) -> bool {
        let longest = self.value_ttls.iter().flat_map(|(.., ttl_at)| ttls(row, *ttl_at)).max();
        let expires = |&(column, at, ttl_at): &(&ColumnSchema, usize, usize)| {
            cell(row, at).is_none_or(|value| expires_entirely(column, value, cell(row, ttl_at)))
        };
        match own_ttl {
            Some(_) => own_ttl > longest,
            None => longest.is_some() && self.value_ttls.iter().all(expires),
        }
    }

    /// Returns the start of the COPY statement that keeps all siblings.
    pub fn form_with_contexts(&self) -> String {
        let contexts =
            [&self.mapping.statics, &self.mapping.regulars].into_iter().filter_map(missing_context);
        self.form(self.mapping.fields.iter().cloned().chain(contexts))
    }

    fn form(&self, fields: impl Iterator<Item = CopyColumn>) -> String {
        format!("COPY {} ({}) TO ...", self.mapping.schema.name, listed(fields))
    }

    /// Returns what the user should know about the finished export.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let needed = self.probes.len() - usize::from(self.row_ttl.is_some() && !self.needs_row_ttl);
        let ttls = self.probes[..needed].iter().filter(|probe| matches!(probe, CopyColumn::Ttl(_)));
        // Only the stored members of a document can each have their own TTL.
        let fields = self.mapping.fields.iter().map(|field| self.mapping.stored(field));
        let form = self.form(fields.filter(|field| !self.probes.contains(field)).chain(ttls.cloned()));
        if self.expiring_rows > 0 {
            let rows = format_count(self.expiring_rows, "row");
            warnings.push(format!(
                "values of {rows} expire, but their TTLs were not exported. To keep them, use {form}"
            ));
        }
        if self.permanent_rows > 0 {
            let rows = format_count(self.permanent_rows, "row");
            warnings.push(format!(
                "after an import, {rows} without a TTL would expire with the last value. To prevent that, use {form}"
            ));
        }
        if let Some(seconds) = self.default_ttl_s.filter(|_| self.defaulted_rows > 0) {
            let rows = format_count(self.defaulted_rows, "row");
            warnings.push(format!(
                "after an import, {rows} without a TTL would get the table's default TTL of {seconds} s. To prevent \
                 that, use {form}"
            ));
        }
        if self.formulas > 0 {
            warnings.push(format!(
                "a spreadsheet may run {} of this export as a formula. For a file that it shows as text, add \
                 spreadsheet = true",
                format_count(self.formulas, "cell")
            ));
        }
        warnings
    }
}

/// Returns a selector of the context of a group of columns, if the file has values of that group but not their context.
fn missing_context(group: &MappedColumns) -> Option<CopyColumn> {
    let column = group.schemas().next().filter(|_| group.context.is_none())?;
    Some(CopyColumn::Context(column.name.to_string()))
}

fn cell(row: &ExportedRow, at: usize) -> Option<&str> {
    row.get(at)?.as_deref()
}

/// Returns the TTLs in a cell. That of a collection is a list, with a null for each element that does not expire.
fn ttls(row: &ExportedRow, at: usize) -> impl Iterator<Item = u32> {
    let numbers = cell(row, at).unwrap_or_default().split(|c: char| !c.is_ascii_digit());
    numbers.filter_map(|number| number.parse().ok())
}

/// Returns whether every part of a value expires, given the texts of the value and of its TTL.
fn expires_entirely(column: &ColumnSchema, value: &str, ttl: Option<&str>) -> bool {
    let Some(ttl) = ttl else { return false };
    let nulls = ttl.matches("null").count();
    if nulls == 0 || !matches!(column.ty, ColumnType::User(_)) {
        return nulls == 0;
    }
    // A null field has no TTL either.
    let Ok(CqlValue::User(fields)) = CqlValue::from_text(&column.ty, value) else { return false };
    nulls == fields.iter().filter(|(_, field)| matches!(field, CqlValue::Null)).count()
}
