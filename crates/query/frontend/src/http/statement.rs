//! The statements that requests stand for. Whatever a client sends is a bound value, and never a part of the text.

use super::problem::HttpProblem;
use bytes::Bytes;
use dunlin_cql::prefix_end;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::system::DOCUMENT_COLUMN;
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{BoundValue, TableDef};
use uuid::Uuid;

/// The text of a statement, and the value of each of its bind markers.
#[derive(Clone)]
pub(super) struct BoundStatement {
    pub text: String,
    pub values: Vec<BoundValue>,
}

impl Default for BoundStatement {
    /// Returns an empty statement, with room for that of a usual request for one key.
    fn default() -> BoundStatement {
        BoundStatement { text: String::with_capacity(192), values: Vec::new() }
    }
}

/// The `USING` options and the condition of a write.
#[derive(Default)]
pub(super) struct WriteClauses {
    pub ttl_s: Option<i32>,
    pub context: Option<String>,
    pub request: Option<Uuid>,
    pub condition: Option<Precondition>,
}

/// The state that a key must have for a write to be applied.
#[derive(PartialEq, Eq)]
pub(super) enum Precondition {
    Absent,
    Present,
    /// The state in which this context was read.
    Unchanged(String),
}

/// Returns the regular column if it is the only one and has a single cell. It then gives the key its TTL, and the key
/// is missing while it is null, even if a row marker remains.
pub(super) fn only_value(table: &TableDef) -> Option<&ColumnDef> {
    match table.regulars() {
        [only] if !only.is_multi_cell && !table.has_counters() => Some(only),
        _ => None,
    }
}

impl BoundStatement {
    /// Starts a `SELECT` or `WATCH` of the rows whose primary key begins with `key`. Its columns are the primary key,
    /// the regular columns, the context, whether the sibling is a deletion, and the TTL of the [`only_value`] or
    /// else of the row. Counters have no TTL.
    pub fn read(verb: &str, table: &TableDef, key: &[Bytes]) -> BoundStatement {
        BoundStatement::read_member(verb, table, key, "")
    }

    /// Like [`BoundStatement::read`], but selects only the member of a document at a JSON pointer, unless that is empty.
    pub fn read_member(verb: &str, table: &TableDef, key: &[Bytes], member: &str) -> BoundStatement {
        let mut read = BoundStatement::default();
        read.push(verb);
        for (index, name) in column_names(table).enumerate() {
            read.name(if index == 0 { " " } else { ", " }, name, "");
        }
        read.member(member);
        read.name(", CONTEXT(", row_column(table), ")");
        read.name(", DELETED(", row_column(table), ")");
        if let Some(column) = only_value(table) {
            read.name(", TTL(", Quoted(&column.name), ")");
        } else if !member.is_empty() {
            read.name(", TTL(", Quoted(DOCUMENT_COLUMN), "");
            read.member(member);
            read.push(")");
        } else if !table.has_counters() {
            read.name(", ROW_TTL(", row_column(table), ")");
        }
        read.table(" FROM", table);
        read.restrict(table, key);
        read
    }

    /// Appends a write of a whole row, which has one value for each regular column.
    pub fn put(&mut self, table: &TableDef, key: &[Bytes], row: Vec<BoundValue>, clauses: &WriteClauses) {
        self.table("INSERT INTO", table);
        for (index, name) in column_names(table).enumerate() {
            self.name(if index == 0 { " (" } else { ", " }, name, "");
        }
        for (index, value) in key.iter().cloned().map(BoundValue::Value).chain(row).enumerate() {
            self.push(if index == 0 { ") VALUES (?" } else { ", ?" });
            self.values.push(value);
        }
        self.push(")");
        self.condition(table, clauses.condition.as_ref());
        self.using(clauses);
    }

    /// Appends a renewal of the TTL. It is applied only if a read would find the key.
    pub fn renew(&mut self, table: &TableDef, key: &[Bytes], clauses: &WriteClauses) {
        self.table("UPDATE", table);
        self.using(clauses);
        self.restrict(table, key);
        self.condition(table, clauses.condition.as_ref().or(Some(&Precondition::Present)));
    }

    /// Appends a change of the member of a document at a JSON pointer: with `=`, it is replaced, and with `+=` patched.
    pub fn edit(
        &mut self,
        table: &TableDef,
        key: &[Bytes],
        (member, operator, json): (&str, &str, Bytes),
        clauses: &WriteClauses,
    ) {
        self.table("UPDATE", table);
        self.using(clauses);
        self.name(" SET ", Quoted(DOCUMENT_COLUMN), "");
        self.member(member);
        self.push(" ");
        self.bind(operator, json);
        self.restrict(table, key);
        self.condition(table, clauses.condition.as_ref());
    }

    /// Appends an increment of counters. `amounts` has an entry for each regular column, and not all are `None`.
    pub fn increment(
        &mut self,
        table: &TableDef,
        key: &[Bytes],
        amounts: &[Option<i64>],
        clauses: &WriteClauses,
    ) {
        self.table("UPDATE", table);
        self.using(clauses);
        let given =
            table.regulars().iter().zip(amounts).filter_map(|(column, amount)| Some((column, (*amount)?)));
        for (index, (column, amount)) in given.enumerate() {
            self.name(if index == 0 { " SET " } else { ", " }, Quoted(&column.name), "");
            self.bind(" +=", amount.to_be_bytes().to_vec());
        }
        self.restrict(table, key);
    }

    /// Appends a deletion of the rows whose primary key begins with `key`.
    pub fn delete(&mut self, table: &TableDef, key: &[Bytes], clauses: &WriteClauses) {
        self.table("DELETE FROM", table);
        self.using(clauses);
        self.restrict(table, key);
        self.condition(table, clauses.condition.as_ref());
    }

    /// Restricts the key column after those in `key` to a prefix. `LIKE` could not match a literal `%`.
    pub fn prefix(&mut self, table: &TableDef, key: &[Bytes], prefix: &str) -> Result<(), HttpProblem> {
        let Some(column) = table.primary_key().get(key.len()) else {
            return Err(HttpProblem::invalid("prefix applies to a key column that the path omits"));
        };
        let name = Quoted(&column.name);
        let end = match &column.ty {
            _ if prefix.is_empty() => return Ok(()),
            ColumnType::Text => prefix_end(prefix),
            ColumnType::Ascii => prefix_end(prefix.trim_end_matches('\x7f')),
            ty => {
                return Err(HttpProblem::invalid(format!("prefix needs a text column, but {name} is {ty}")));
            }
        };

        self.bind(&format!(" {} {name} >=", if key.is_empty() { "WHERE" } else { "AND" }), prefix.to_owned());
        if let Some(end) = end {
            self.bind(&format!(" AND {name} <"), end);
        }
        Ok(())
    }

    /// Restricts a deletion of a partition to its rows, so that the static columns stay.
    pub fn exclude_statics(&mut self, table: &TableDef) {
        // This is the only slice that has every row, whatever the type of the column.
        if let Some(column) = table.clustering().first().filter(|_| !table.statics().is_empty()) {
            self.name(" AND ", Quoted(&column.name), " NOT IN ()");
        }
    }

    /// Appends the options that are set.
    fn using(&mut self, clauses: &WriteClauses) {
        let options = [
            clauses.ttl_s.map(|ttl_s| ("TTL", ttl_s.to_be_bytes().to_vec())),
            clauses.context.clone().map(|context| ("CONTEXT", context.into_bytes())),
            clauses.request.map(|id| ("REQUEST", id.as_bytes().to_vec())),
        ];
        for (index, (name, value)) in options.into_iter().flatten().enumerate() {
            self.push(if index == 0 { " USING " } else { " AND " });
            self.bind(name, value);
        }
    }

    pub fn push(&mut self, text: &str) {
        self.text.push_str(text);
    }

    /// Appends a name between two texts.
    pub fn name(&mut self, before: &str, name: Quoted<'_>, after: &str) {
        self.push(before);
        name.push_to(&mut self.text);
        self.push(after);
    }

    /// Appends text, followed by a marker for `value`.
    pub fn bind(&mut self, text: &str, value: impl Into<Bytes>) {
        self.push(text);
        self.push(" ?");
        self.values.push(BoundValue::Value(value.into()));
    }

    /// Returns the size of the text and the values.
    pub fn bytes(&self) -> usize {
        let size = |value: &BoundValue| if let BoundValue::Value(bytes) = value { bytes.len() } else { 0 };
        self.text.len() + self.values.iter().map(size).sum::<usize>()
    }

    pub fn table(&mut self, keywords: &str, table: &TableDef) {
        self.push(keywords);
        self.name(" ", Quoted(&table.keyspace), ".");
        self.name("", Quoted(&table.name), "");
    }

    fn member(&mut self, pointer: &str) {
        if !pointer.is_empty() {
            self.bind("[", pointer.to_owned());
            self.push("]");
        }
    }

    pub fn restrict(&mut self, table: &TableDef, key: &[Bytes]) {
        for (index, (column, value)) in table.primary_key().iter().zip(key).enumerate() {
            self.name(if index == 0 { " WHERE " } else { " AND " }, Quoted(&column.name), "");
            self.bind(" =", value.clone());
        }
    }

    fn condition(&mut self, table: &TableDef, condition: Option<&Precondition>) {
        match condition {
            None => {}
            Some(Precondition::Absent | Precondition::Present) if let Some(column) = only_value(table) => {
                let operator = if condition == Some(&Precondition::Absent) { "=" } else { "!=" };
                // In `INSERT`, a column named `context` needs the quotes.
                self.push(&format!(r#" IF "{}" {operator} null"#, column.name.replace('"', r#""""#)));
            }
            Some(Precondition::Absent) => self.push(" IF NOT EXISTS"),
            Some(Precondition::Present) => self.push(" IF EXISTS"),
            Some(Precondition::Unchanged(context)) => {
                self.name(" IF CONTEXT(", row_column(table), ")");
                self.bind(" =", context.clone());
            }
        }
    }
}

/// Returns the names of the key and regular columns. That of a document stands for its map.
fn column_names(table: &TableDef) -> impl Iterator<Item = Quoted<'_>> {
    let document = table.members_column().map(|_| DOCUMENT_COLUMN);
    let regulars = table.regulars().iter().map(move |column| document.unwrap_or(&column.name));
    table.primary_key().iter().map(|column| column.name.as_str()).chain(regulars).map(Quoted)
}

/// Returns a column that stands for the row in `CONTEXT`, `DELETED` and `ROW_TTL`.
fn row_column(table: &TableDef) -> Quoted<'_> {
    Quoted(&table.regulars().first().or(table.primary_key().last()).expect("a table has a key").name)
}
