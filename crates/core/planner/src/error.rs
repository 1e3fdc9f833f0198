//! Errors of planning, of evaluating expressions and of applying schema changes.
//!
//! Drivers and tools tell invalid requests apart by their words. A message about something that exists already, is
//! missing or is forbidden therefore has Cassandra's key words, with their capitals and contractions.

use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::name::Quoted;
use dunlin_types::display::listed;
use dunlin_types::schema::{ColumnDef, ColumnKind, UserType};
use dunlin_types::{ErrorCode, TableDef};
use std::fmt::Display;

/// Error for a syntactically valid statement that cannot be executed. Nothing was applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct PlanError {
    /// Error code, such as `INVALID`, `ALREADY_EXISTS` or `TOO_LARGE`.
    pub code: ErrorCode,
    /// Human-readable description of the problem and, where possible, its fix.
    pub message: String,
}

impl PlanError {
    /// Returns the error of a statement that depends on the time, on a node whose time is not confirmed.
    pub fn unconfirmed_time() -> PlanError {
        let message = "no majority of the nodes confirms the clock of this node, and the statement reads the time or \
                       a value with a TTL: use another node, and check NTP";
        PlanError { code: ErrorCode::NotReady, message: message.to_owned() }
    }

    /// Puts `prefix` before the message.
    pub(crate) fn prefixed(self, prefix: impl Display) -> PlanError {
        PlanError { message: format!("{prefix}{}", self.message), ..self }
    }
}

pub(crate) type PlanResult<T> = Result<T, PlanError>;

pub(crate) fn invalid(message: impl Into<String>) -> PlanError {
    PlanError { code: ErrorCode::Invalid, message: message.into() }
}

pub(crate) fn too_large(message: impl Into<String>) -> PlanError {
    PlanError { code: ErrorCode::TooLarge, message: message.into() }
}

/// Creates the error for a `CREATE` of a keyspace, or of a `table` in it, that exists.
pub(crate) fn already_exists(keyspace: &str, table: Option<&str>) -> PlanError {
    let what = match table {
        Some(table) => format!("already existing table \"{table}\" to keyspace \"{keyspace}\""),
        None => format!("existing keyspace \"{keyspace}\""),
    };
    let message = format!("Cannot add {what}: it already exists; use IF NOT EXISTS, or another name");
    PlanError { code: ErrorCode::AlreadyExists, message }
}

/// Creates the error for a change whose object (`what`) was dropped after the change was planned.
pub(crate) fn dropped(what: impl Display) -> PlanError {
    invalid(format!("{what} doesn't exist any more"))
}

pub(crate) fn function_failure(message: impl Into<String>) -> PlanError {
    PlanError { code: ErrorCode::FunctionFailure, message: message.into() }
}

/// Creates the error for a name that is not among `columns`. `table` is `None` for a system table.
pub(crate) fn unknown_column(table: Option<&TableDef>, columns: &[ColumnDef], name: &str) -> PlanError {
    let table = table.map_or("the table".to_owned(), |table| {
        format!("table {}.{}", Quoted(&table.keyspace), Quoted(&table.name))
    });
    let name = shorten(name);
    let hint = hint(&name, columns.iter().map(|column| column.name.as_str()));
    invalid(format!("Undefined column name {} in {table}{hint}", Quoted(&name)))
}

/// Creates the error for a write that does not name the key column `column`.
pub(crate) fn missing_key(column: &ColumnDef, advice: &str) -> PlanError {
    let parts =
        if column.kind == ColumnKind::PartitionKey { "partition key parts" } else { "clustering keys" };
    invalid(format!("Some {parts} are missing: {}; {advice}", Quoted(&column.name)))
}

/// Returns the position of a field of a user-defined type, or the error for an unknown name.
pub(crate) fn field_position(user: &UserType, name: &str) -> PlanResult<usize> {
    let names = || user.fields.iter().map(|field| field.name.as_str());
    names().position(|field| field == name).ok_or_else(|| {
        let name = shorten(name);
        let hint = hint(&name, names());
        invalid(format!(
            "Unknown field '{name}': type {} has no field {}{hint}",
            Quoted(&user.name),
            Quoted(&name)
        ))
    })
}

/// Returns an error message suffix for an unknown name: `; did you mean x?` if a similar name exists,
/// otherwise the list of names if there are at most four, otherwise nothing.
pub(crate) fn hint<'n>(wrong: &str, names: impl Iterator<Item = &'n str>) -> String {
    let names: Vec<&str> = names.collect();
    if let Some(name) = nearest(wrong, names.iter().copied()) {
        return format!("; did you mean {}?", Quoted(name));
    }
    match names.len() {
        1..=4 => format!("; available: {}", listed(names.into_iter().map(Quoted))),
        _ => String::new(),
    }
}

/// Returns the name closest to `wrong`, if its edit distance is small enough to be a typo.
pub(crate) fn nearest<'n>(wrong: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let lower = wrong.to_ascii_lowercase();
    let max_distance = (lower.chars().count() / 3).clamp(1, 3);
    names
        .map(|name| (strsim::osa_distance(&lower, &name.to_ascii_lowercase()), name))
        .filter(|(distance, _)| *distance <= max_distance)
        .min()
        .map(|(_, name)| name)
}
