//! The errors for a name that cannot be resolved. Cassandra's words depend on the kind of statement, and clients match
//! them.

use crate::error::{PlanError, hint, invalid};
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{SchemaStatement, Statement};
use dunlin_types::ErrorCode;

/// A group of statements whose errors have the same words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorWording {
    /// Reads, writes and `TRUNCATE`.
    Data,
    Use,
    /// `CREATE`, `ALTER` and `DROP`.
    Definition,
    Describe,
    /// `GRANT`, `REVOKE` and `LIST`.
    Permission,
}

impl ErrorWording {
    pub fn of(statement: &Statement) -> ErrorWording {
        match statement {
            Statement::Schema { statement: SchemaStatement::Truncate(_), .. } => ErrorWording::Data,
            Statement::Schema { .. } => ErrorWording::Definition,
            Statement::Use { .. } => ErrorWording::Use,
            Statement::Describe(_) => ErrorWording::Describe,
            Statement::Role(_) => ErrorWording::Permission,
            _ => ErrorWording::Data,
        }
    }

    /// Creates the error for a keyspace that is not among `names`.
    pub fn missing_keyspace<'n>(self, name: &str, names: impl Iterator<Item = &'n str>) -> PlanError {
        let message = match self {
            ErrorWording::Data => format!("keyspace {} does not exist", Quoted(name)),
            ErrorWording::Use => format!("Keyspace '{name}' does not exist"),
            ErrorWording::Definition => format!("Keyspace '{name}' doesn't exist"),
            ErrorWording::Describe => format!("'{name}' not found in keyspaces"),
            ErrorWording::Permission => format!("Resource <keyspace {name}> doesn't exist"),
        };
        invalid(message + &hint(name, names))
    }

    /// Creates the error for an object that is not among the `names` in its keyspace. `kind` is capitalised, as in
    /// `Table`.
    pub fn missing<'n>(
        self,
        kind: &str,
        keyspace: &str,
        name: &str,
        names: impl Iterator<Item = &'n str>,
    ) -> PlanError {
        let lower = kind.to_lowercase();
        let message = match self {
            ErrorWording::Data | ErrorWording::Use => {
                format!("{lower} {} does not exist in keyspace {}", Quoted(name), Quoted(keyspace))
            }
            ErrorWording::Definition => format!("{kind} '{keyspace}.{name}' doesn't exist"),
            ErrorWording::Describe => format!("{kind} '{name}' not found in keyspace '{keyspace}'"),
            ErrorWording::Permission => format!("Resource <{lower} {keyspace}.{name}> doesn't exist"),
        };
        invalid(message + &hint(name, names))
    }

    /// Creates the error for a system keyspace in a statement that needs a user's.
    pub fn read_only(self, keyspace: &str) -> PlanError {
        let is_forbidden = self == ErrorWording::Definition;
        let code = if is_forbidden { ErrorCode::Unauthorized } else { ErrorCode::Invalid };
        PlanError {
            code,
            message: format!("{keyspace} keyspace is not user-modifiable: its tables are read-only"),
        }
    }
}
