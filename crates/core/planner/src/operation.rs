//! Planned operations: statements validated against the schema and the session, typed, with all defaults
//! filled in.

pub mod authorization;
mod fingerprint;
mod in_memory;
mod read;
mod schema;
mod write;

use dunlin_cql::syntax::statement::{RoleListing, SessionStatement};
use dunlin_types::schema::role::Secret;
use dunlin_types::schema::{IndexDef, UserType};
use dunlin_types::{Consistency, Key, KeyspaceDef, TableDef, Token};
use std::sync::Arc;

pub(crate) use in_memory::InMemoryFilter;
pub use in_memory::InMemoryQuery;
pub(crate) use read::narrow;
pub use read::{
    Grouping, PartitionKeys, Partitions, SelectOperation, SiblingRows, TokenBounds, WatchOperation,
};
pub use schema::{ColumnChange, FieldChange, RoleChange, SchemaChange, SetRole, TypeChange};
pub(crate) use write::contexts_of;
pub use write::{
    Addition, BatchOperation, CasOperation, DriverStamp, ListChange, ListOperation, Renewal, WriteOperation,
    WriteOrigin,
};

/// Validated statement, ready for execution.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Write to one partition.
    Write(WriteOperation),
    /// Write to any number of partitions.
    Batch(BatchOperation),
    /// Read from a user table.
    Select(SelectOperation),
    /// Poll a user table for changes.
    Watch(Box<WatchOperation>),
    /// Read rows of a system table.
    System(Box<InMemoryQuery>),
    /// Change the schema.
    Schema(SchemaChange),
    /// Change the schema, and succeed if there is nothing to do (`IF EXISTS`, `IF NOT EXISTS`).
    SchemaIfNeeded(SchemaChange),
    /// Succeed without doing anything (`IF EXISTS` on a missing object).
    Nothing,
    /// `USE`, with a keyspace that is known to exist.
    Use(String),
    /// Show, change or end a session of the text protocol.
    Session(SessionStatement),
    /// `CREATE ROLE`, `ALTER ROLE`.
    SetRole {
        /// Requested role attributes. A hash in them is from `HASHED PASSWORD`, and not yet validated.
        role: SetRole,
        /// Plaintext password from the statement. The server hashes it into [`SetRole::password`].
        password: Option<Secret>,
        /// Whether to succeed if there is nothing to do (`IF NOT EXISTS`).
        if_needed: bool,
    },
    /// `LIST` of roles or permissions.
    List(RoleListing),
    /// `DESCRIBE`, with a target that is known to exist.
    Describe(Describe),
    /// `SHOW VERSION`.
    ShowVersion,
    /// `EXPLAIN SELECT ... WHERE k = key`.
    Explain {
        /// Table that would be read.
        table: Arc<TableDef>,
        /// Serialised partition key whose replicas are shown.
        key: Key,
        /// Consistency level that the read would use.
        consistency: Consistency,
    },
    /// `HELP`, with the text to return.
    Help(&'static str),
}

/// Resolved target of a `DESCRIBE` statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Describe {
    /// Names of all keyspaces.
    Keyspaces,
    /// Names of the tables in one keyspace, or in all keyspaces if `None`.
    Tables(Option<String>),
    /// Cluster name, id, ring and members.
    Cluster,
    /// The nodes that store a token of this keyspace.
    Replicas(String, Token),
    /// Whole schema, as statements that recreate it.
    Schema,
    /// A keyspace with its user types and tables, as statements.
    Keyspace(String),
    /// A keyspace without its tables, as a statement.
    OnlyKeyspace(KeyspaceDef),
    /// A system keyspace, as statements.
    SystemKeyspace {
        /// Keyspace name.
        name: String,
        /// Its tables, or none for `ONLY`.
        tables: Vec<Arc<TableDef>>,
    },
    /// Names of the user types in one keyspace, or in all keyspaces if `None`.
    Types(Option<String>),
    /// Another description, in which Cassandra's layout of a table includes its id and its dropped columns.
    WithInternals(Box<Describe>),
    /// A user type, as a statement.
    Type(Arc<UserType>),
    /// An empty list of names.
    NoObjects,
    /// A table and its indexes, as statements.
    Table(Arc<TableDef>),
    /// An index of this table, as a statement.
    Index(Arc<TableDef>, IndexDef),
}
