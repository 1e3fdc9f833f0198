//! Rows as cells with write times and expiries, and the selectors that read them.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::value::{elements, join_elements, literal_text, validate};
use dunlin_types::display::joined;
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{ConflictMode, TableDef};
use std::fmt;
use std::net::Ipv6Addr;
use std::time::{Duration, Instant};

/// Stands in for the write time of an element that cannot be read: September 2001, in microseconds. It loses to the
/// application's writes, and is the earliest time that lets a collection be folded.
const UNKNOWN_WRITE_TIME: i64 = 1_000_000_000_000_000;

/// A value, collection element or field.
#[derive(Clone, Debug)]
pub(crate) struct TimedCell {
    pub map_key: Option<Bytes>,
    pub value: Bytes,
    pub written: i64,
    pub expiry: Option<Instant>,
}

/// One version of a row of a [`TablePart`].
#[derive(Clone, Debug)]
pub(crate) struct TimedRow {
    pub key: Vec<Bytes>,
    /// The live cells of each of the part's columns, in the order of its value.
    pub columns: Vec<Vec<TimedCell>>,
    /// When the row itself expires, if the cluster tells that. It is `Some(None)` if the row does not.
    pub expiry: Option<Option<Instant>>,
}

impl TimedRow {
    pub fn cells(&self) -> impl Iterator<Item = &TimedCell> {
        self.columns.iter().flatten()
    }

    /// Returns [`TimedRow::expiry`] if it is later than that of every cell, and so must be that of the row marker.
    pub fn marker_expiry(&self) -> Option<Option<Instant>> {
        let is_earlier = |cell: &TimedCell, end: Option<Instant>| {
            cell.expiry.is_some_and(|expiry| end.is_none_or(|end| expiry < end))
        };
        self.expiry.filter(|end| self.cells().all(|cell| is_earlier(cell, *end)))
    }
}

/// A row with all its versions. In a last-write-wins table it has exactly one.
#[derive(Clone, Debug)]
pub(crate) struct RowVersions {
    pub key: Vec<Bytes>,
    /// The live versions, from the oldest to the latest.
    pub versions: Vec<TimedRow>,
    /// Whether a deletion is among the siblings.
    pub has_deletion: bool,
    /// The token that covers the siblings in the cluster that was read. Empty in a last-write-wins table.
    pub context: Bytes,
}

impl RowVersions {
    pub fn cells(&self) -> impl Iterator<Item = &TimedCell> {
        self.versions.iter().flat_map(TimedRow::cells)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CellLayout {
    Single,
    Field,
    SetOrMap,
    List,
    Counter,
}

/// A value column, or one field of a user type column that is not frozen.
pub(crate) struct PartColumn {
    /// `column` or `column.field`, quoted.
    pub selector: String,
    pub ty: ColumnType,
    pub layout: CellLayout,
    /// Whether its write times and TTLs are read.
    pub has_times: bool,
}

impl PartColumn {
    fn of(column: &ColumnDef, element_times: bool) -> Vec<PartColumn> {
        let name = Quoted(&column.name);
        let has_times = column.ty != ColumnType::Counter && (element_times || !column.is_multi_cell);
        let new =
            |selector, ty: &ColumnType, layout| PartColumn { selector, ty: ty.clone(), layout, has_times };
        let layout = match &column.ty {
            _ if !column.is_multi_cell => CellLayout::Single,
            ColumnType::Counter => CellLayout::Counter,
            ColumnType::List(_) => CellLayout::List,
            ColumnType::User(user) => {
                let selector = |field| format!("{name}.{}", Quoted(field));
                return user
                    .fields
                    .iter()
                    .map(|field| new(selector(&field.name), &field.ty, CellLayout::Field))
                    .collect();
            }
            _ => CellLayout::SetOrMap,
        };
        vec![new(name.to_string(), &column.ty, layout)]
    }

    pub fn is_collection(&self) -> bool {
        matches!(self.layout, CellLayout::SetOrMap | CellLayout::List)
    }

    /// Returns the value that consists of these cells, of which there must be at least one.
    pub fn join<'a>(&self, mut cells: impl Iterator<Item = &'a TimedCell>) -> Bytes {
        if !self.is_collection() {
            return cells.next().map(|cell| cell.value.clone()).unwrap_or_default();
        }
        let items = cells.flat_map(|cell| cell.map_key.iter().chain([&cell.value]));
        join_elements(&self.ty, &items.cloned().map(Some).collect::<Vec<_>>())
    }

    /// Splits the result of a selector into an item for each cell, or two for those of a map.
    fn split(&self, ty: &ColumnType, result: Option<Bytes>) -> Result<Vec<Option<Bytes>>> {
        match result {
            Some(bytes) if self.is_collection() => elements(ty, &bytes).context("malformed collection"),
            Some(_) => Ok(vec![result]),
            None => Ok(Vec::new()),
        }
    }

    /// Takes the results of this column's selectors from a row that was read at `now`.
    fn decode(
        &self,
        results: &mut impl Iterator<Item = Option<Bytes>>,
        now: Instant,
    ) -> Result<Vec<TimedCell>> {
        let is_map = self.is_collection() && matches!(self.ty, ColumnType::Map(_));
        let mut items = self.split(&self.ty, results.next().flatten())?.into_iter().flatten();
        let next_cell = || {
            let map_key = if is_map { items.next() } else { None };
            Some(TimedCell { map_key, value: items.next()?, written: UNKNOWN_WRITE_TIME, expiry: None })
        };
        let mut cells: Vec<_> = std::iter::from_fn(next_cell).collect();
        if !self.has_times {
            return Ok(cells);
        }

        let list = ColumnType::list(ColumnType::Blob);
        let times = self.split(&list, results.next().flatten())?;
        let ttls = self.split(&list, results.next().flatten())?;
        ensure!(
            cells.is_empty() || times.len() == cells.len() && [0, cells.len()].contains(&ttls.len()),
            "its write times and TTLs do not match its values"
        );

        for (cell, time) in cells.iter_mut().zip(times) {
            cell.written = i64::from_be_bytes(time.context("a value has no write time")?[..].try_into()?);
        }
        for (cell, ttl) in cells.iter_mut().zip(ttls) {
            cell.expiry = expiry_of(ttl, now)?;
        }
        Ok(cells)
    }
}

/// The regular rows of a table, or its static rows. The two are migrated like separate tables, so that the static
/// columns of a wide partition are read once.
pub(crate) struct TablePart {
    pub table: TableDef,
    pub is_static: bool,
    pub columns: Vec<PartColumn>,
}

impl TablePart {
    /// Returns the parts of a table. `element_times` says whether the times of multi-cell columns are read.
    pub fn of(table: &TableDef, element_times: bool) -> Vec<TablePart> {
        let part = |is_static, columns: &[ColumnDef]| TablePart {
            table: table.clone(),
            is_static,
            columns: columns.iter().flat_map(|column| PartColumn::of(column, element_times)).collect(),
        };
        let statics = Some(part(true, table.statics())).filter(|part| !part.columns.is_empty());
        std::iter::once(part(false, table.regulars())).chain(statics).collect()
    }

    pub fn key(&self) -> &[ColumnDef] {
        if self.is_static { self.table.partition_key() } else { self.table.primary_key() }
    }

    /// Returns the definitions of the columns outside the key.
    pub fn values(&self) -> &[ColumnDef] {
        if self.is_static { self.table.statics() } else { self.table.regulars() }
    }

    pub fn keeps_siblings(&self) -> bool {
        self.table.conflicts == ConflictMode::Siblings && !self.table.has_counters()
    }

    /// Returns the length of the shortest key of a row, which only in a compact table is less than that of the others.
    pub fn key_length_min(&self) -> usize {
        self.key().len().min(self.table.partition_key().len() + self.table.clustering_length_min())
    }

    pub fn table_name(&self) -> String {
        format!("{}.{}", Quoted(&self.table.keyspace), Quoted(&self.table.name))
    }

    /// Returns the `WHERE` clause for one row.
    pub fn where_key(&self) -> String {
        where_equal(self.key())
    }

    /// Returns the `SELECT` whose rows [`TablePart::decode`] takes, without a `WHERE` clause. The selectors in
    /// `last` follow those that it decodes.
    pub fn select(&self, last: &[String]) -> String {
        let mut selectors = quoted_names(self.key());
        for PartColumn { selector, has_times, .. } in &self.columns {
            selectors.push(selector.clone());
            selectors.extend(has_times.then(|| format!("writetime({selector}), ttl({selector})")));
        }
        selectors.extend_from_slice(last);
        let distinct = if self.is_static { "DISTINCT " } else { "" };
        format!("SELECT {distinct}{} FROM {}", selectors.join(", "), self.table_name())
    }

    /// Decodes a row that was read at `now`. Returns `None` for a partition that has data only in the other part.
    pub fn decode(&self, results: Vec<Option<Bytes>>, now: Instant) -> Result<Option<TimedRow>> {
        let mut results = results.into_iter();
        // Only the last columns can be null. The key of a row in a compact table is then shorter.
        let key: Vec<_> = results.by_ref().take(self.key().len()).flatten().collect();
        if key.len() < self.key_length_min() {
            return Ok(None);
        }
        let decode = |column: &PartColumn| {
            let cells = column.decode(&mut results, now);
            cells.with_context(|| format!("cannot read {} where {}", column.selector, self.key_text(&key)))
        };
        let mut columns = self.columns.iter().map(decode).collect::<Result<Vec<_>>>()?;
        if self.columns.iter().any(|column| !column.has_times) {
            self.estimate_expiries(&mut columns, now);
        }
        let exists = !self.is_static || columns.iter().any(|cells| !cells.is_empty());
        Ok(exists.then_some(TimedRow { key, columns, expiry: None }))
    }

    /// Lets the cells whose TTL is not read expire with the last other cell of their row.
    fn estimate_expiries(&self, columns: &mut [Vec<TimedCell>], now: Instant) {
        let (known, unknown): (Vec<_>, Vec<_>) =
            self.columns.iter().zip(columns).partition(|(column, _)| column.has_times);
        let expiries = known.iter().flat_map(|(_, cells)| cells.iter()).map(|cell| cell.expiry);
        let last =
            expiries.max_by_key(|expiry| (expiry.is_none(), *expiry)).unwrap_or(self.default_expiry(now));
        for cell in unknown.into_iter().flat_map(|(_, cells)| cells) {
            cell.expiry = last;
        }
    }

    /// Returns when a write at `now` expires by the table's default TTL.
    pub fn default_expiry(&self, now: Instant) -> Option<Instant> {
        let seconds = self.table.default_time_to_live_s;
        (seconds > 0).then(|| now + Duration::from_secs(seconds.into()))
    }

    /// Formats a key as the conditions of a `WHERE` clause.
    pub fn key_text(&self, key: &[Bytes]) -> String {
        let condition = |(column, value): (&ColumnDef, &Bytes)| {
            format!("{} = {}", Quoted(&column.name), exact_term(&column.ty, value))
        };
        dunlin_terminal::printable(&joined(self.key().iter().zip(key).map(condition), " AND "))
    }
}

/// Returns the end of a TTL that was read at `now`.
pub(crate) fn expiry_of(ttl: Option<Bytes>, now: Instant) -> Result<Option<Instant>> {
    let seconds = ttl.map(|ttl| ttl[..].try_into().map(u32::from_be_bytes)).transpose()?;
    Ok(seconds.map(|seconds| now + Duration::from_secs(seconds.into())))
}

/// Formats a value as a term. A scalar whose literal would name other bytes in Cassandra is given by its bytes.
fn exact_term(ty: &ColumnType, value: &Bytes) -> String {
    let is_mapped = |octets: [u8; 16]| Ipv6Addr::from(octets).to_ipv4_mapped().is_some();
    let is_ambiguous = match ty {
        ColumnType::Inet => value[..].try_into().is_ok_and(is_mapped),
        _ => ty.is_scalar() && validate(ty, value).is_ok_and(|canonical| canonical != *value),
    };
    if is_ambiguous {
        format!("blobas{ty}({})", literal_text(&ColumnType::Blob, value))
    } else {
        literal_text(ty, value)
    }
}

impl fmt::Display for TablePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.table_name(), if self.is_static { " (static)" } else { "" })
    }
}

pub(crate) fn where_equal(columns: &[ColumnDef]) -> String {
    format!("WHERE {} = ?", quoted_names(columns).join(" = ? AND "))
}

pub(crate) fn quoted_names(columns: &[ColumnDef]) -> Vec<String> {
    columns.iter().map(|column| Quoted(&column.name).to_string()).collect()
}
