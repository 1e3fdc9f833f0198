//! The records of the audit log, and the rules that select them and assign them to streams.

use dunlin_types::{ErrorCode, named_enum};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Kind of event, by which an operator selects records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditCategory {
    /// A login, successful or not.
    Login,
    /// A change of a role or its permissions.
    Role,
    /// A schema change or `TRUNCATE`.
    Schema,
    /// An admin request that changes something.
    Admin,
    /// A request of any kind that was invalid or not allowed. A record has this category only if no other one fits.
    Rejected,
    /// A statement that reads rows or the schema.
    Read,
    /// A statement that writes rows.
    Write,
}

impl AuditCategory {
    /// Returns the category of a redacted statement, which has no comments, from its first two words.
    pub(crate) fn of(statement: &str) -> Option<AuditCategory> {
        let mut words = statement.split(|c: char| !c.is_ascii_alphabetic()).map(str::to_ascii_uppercase);
        let first = words.next()?;
        let second = words.next().unwrap_or_default();
        Some(match (first.as_str(), second.as_str()) {
            ("GRANT" | "REVOKE", _) | ("CREATE" | "ALTER" | "DROP" | "ADD", "ROLE" | "USER" | "IDENTITY") => {
                AuditCategory::Role
            }
            ("CREATE" | "ALTER" | "DROP" | "TRUNCATE", _) => AuditCategory::Schema,
            ("SELECT" | "WATCH" | "EXPLAIN" | "LIST" | "DESCRIBE" | "DESC", _) => AuditCategory::Read,
            ("INSERT" | "UPDATE" | "DELETE" | "BEGIN", _) => AuditCategory::Write,
            ("LOGIN", _) => AuditCategory::Login,
            _ => return None,
        })
    }
}

/// Returns whether an error belongs to [`AuditCategory::Rejected`].
pub(crate) fn is_rejection(code: ErrorCode) -> bool {
    use ErrorCode::{Invalid, Syntax, Unauthenticated, Unauthorized};
    matches!(code, Syntax | Invalid | Unauthenticated | Unauthorized)
}

named_enum! {
    /// A sequence of records with a queue and files of its own, so that a flood of one kind displaces no other. Its
    /// name is the prefix of those files.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum AuditStream {
        /// Role changes, schema changes and admin commands that took effect, or may have.
        Changes = "changes",
        /// Successful logins.
        Logins = "logins",
        /// Failed logins, and other requests without valid credentials.
        Unauthenticated = "unauthenticated",
        /// Other rejected requests, and changes that had no effect.
        Rejected = "rejected",
        /// Reads, writes, and the batches of bulk loads.
        Data = "data",
        /// The slow query log.
        Slow = "slow",
    }
}

/// A request and its sender.
#[derive(Clone, Debug, Serialize)]
pub struct AuditRecord {
    /// Kind of request.
    pub category: AuditCategory,
    /// The role that is logged in or, for a login, the one that it names if that exists.
    pub role: Option<String>,
    /// Address of the sender.
    pub address: Option<SocketAddr>,
    /// The [redacted](dunlin_cql::syntax::redact) statement, or the method and URL of an admin request.
    pub statement: String,
    /// The keyspaces and tables (`keyspace.table`) on which the statement needs a permission, if it was planned.
    pub on: Vec<String>,
    /// `OK`, an error code, or [`AuditRecord::UNKNOWN`]. The error's message is left out, because it may quote a
    /// password.
    pub outcome: &'static str,
}

impl AuditRecord {
    /// The outcome of a request that was abandoned before it ended.
    pub const UNKNOWN: &str = "UNKNOWN";
}

/// The selection of the audit log's records.
#[derive(Clone, Debug, Default)]
pub struct AuditFilter {
    /// The categories to record.
    pub categories: Vec<AuditCategory>,
    /// Keyspaces whose reads and writes are recorded; empty for all.
    pub keyspaces: Vec<String>,
    /// Roles whose reads and writes are recorded; empty for all.
    pub roles: Vec<String>,
}

impl AuditFilter {
    /// Returns whether a request is recorded whatever its outcome. `keyspace` is that of its session.
    pub(crate) fn selects(&self, record: &AuditRecord, keyspace: impl Fn() -> String) -> bool {
        // The tables of a statement that was not planned are unknown, so any mention of the keyspace counts.
        let touches = |name: &String| match record.on.as_slice() {
            [] => keyspace() == *name || record.statement.to_lowercase().contains(&name.to_lowercase()),
            on => on.iter().any(|table| table.split('.').next() == Some(name.as_str())),
        };
        let is_chosen = || {
            (self.roles.is_empty() || record.role.as_ref().is_some_and(|role| self.roles.contains(role)))
                && (self.keyspaces.is_empty() || self.keyspaces.iter().any(touches))
        };
        let is_data = matches!(record.category, AuditCategory::Read | AuditCategory::Write);
        self.categories.contains(&record.category) && (!is_data || is_chosen())
    }
}
