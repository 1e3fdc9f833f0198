//! Syntax tree: one type per statement, holding exactly what was written, with no names resolved.
//!
//! The [`std::fmt::Display`] output of a [`Statement`] parses back to the same statement.

mod data;
mod schema;

use crate::syntax::name::TableName;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::role::{Permission, Resource, Secret};
use dunlin_types::{Consistency, SerialConsistency};

pub use data::{
    Bindable, ColumnPart, ColumnUpdate, Comparison, IfClause, IfCondition, IfPredicate, OrderItem,
    PartPredicate, Predicate, Relation, SelectStatement, Since, UsingOptions, WriteAction, WriteStatement,
};
pub use schema::{
    ColumnDeclaration, CreateIndex, CreateTable, FieldDeclaration, IndexColumnDeclaration, OptionValue,
    PrimaryKey, SchemaStatement, TableAlteration, TypeAlteration, WithOption,
};

/// Parsed CQL statement, not yet validated against the schema.
#[derive(Debug, Clone, PartialEq)]
pub enum Statement {
    /// Statement that changes a keyspace, table, index or user type.
    Schema {
        /// The requested change.
        statement: SchemaStatement,
        /// `IF NOT EXISTS` or `IF EXISTS`: do nothing if the object to create exists, or the one to change does not.
        if_needed: bool,
    },
    /// Role or permission statement.
    Role(RoleStatement),
    /// `USE`.
    Use {
        /// Keyspace to make current.
        keyspace: String,
    },
    /// `INSERT`, `UPDATE` or `DELETE`.
    Write(WriteStatement),
    /// `SELECT`.
    Select(SelectStatement),
    /// `WATCH`, which has the clauses of a `SELECT`.
    Watch(SelectStatement),
    /// `BEGIN BATCH ... APPLY BATCH`.
    Batch {
        /// `UNLOGGED`, `COUNTER`, or neither.
        kind: BatchKind,
        /// Default options for the statements of the batch.
        using: UsingOptions,
        /// Statements of the batch.
        writes: Vec<WriteStatement>,
    },
    /// Statement that concerns only a session of the text protocol.
    Session(SessionStatement),
    /// `DESCRIBE`.
    Describe(DescribeStatement),
    /// `SHOW VERSION`.
    ShowVersion,
    /// `EXPLAIN SELECT`.
    Explain(SelectStatement),
    /// `HELP`, with its topic if one was given.
    Help(Option<String>),
}

/// Parsed statement that shows, changes or ends a session of the text protocol. It needs no planning.
#[derive(Debug, Clone, PartialEq)]
pub enum SessionStatement {
    /// `CONSISTENCY`: shows or sets the session's consistency level.
    Consistency(Option<Consistency>),
    /// `SERIAL CONSISTENCY`: shows (`None`) or sets the session's serial consistency level.
    SerialConsistency(Option<SerialConsistency>),
    /// `TRACING ON|OFF`.
    Tracing(bool),
    /// `TRACING`: shows whether tracing is on.
    ShowTracing,
    /// `PAGING n|ON|OFF`: sets the page size in rows; `None` is `OFF`.
    Paging(Option<u32>),
    /// `PAGING`: shows the page size.
    ShowPaging,
    /// `LOGIN`.
    Login {
        /// Role name to log in as.
        user: String,
        /// Plaintext password.
        password: Secret,
    },
    /// `SHOW SESSION`.
    ShowSession,
    /// `QUIT` or `EXIT`.
    Quit,
}

/// Name of the option that `HASHED PASSWORD` sets.
pub const HASHED_PASSWORD: &str = "hashed password";

/// Parsed role or permission statement.
#[derive(Debug, Clone, PartialEq)]
pub enum RoleStatement {
    /// `CREATE ROLE` or `ALTER ROLE`, also with `USER` instead of `ROLE`.
    Set {
        /// `true` for `CREATE`, `false` for `ALTER`.
        is_new: bool,
        /// `IF NOT EXISTS` or `IF EXISTS`: do nothing if the role to create exists, or the one to alter does not.
        if_needed: bool,
        /// Role name.
        name: String,
        /// `WITH ...`.
        options: Vec<WithOption>,
    },
    /// `DROP ROLE` or `DROP USER`.
    Drop {
        /// `IF EXISTS`: do nothing if the role does not exist.
        if_exists: bool,
        /// Role name.
        name: String,
    },
    /// `GRANT` or `REVOKE` of permissions.
    Grant(PermissionGrant),
    /// `GRANT` or `REVOKE` of a role.
    Membership(RoleGrant),
    /// `LIST`.
    List(RoleListing),
}

/// `GRANT permissions ON resource TO role`, or `REVOKE permissions ON resource FROM role`.
#[derive(Debug, Clone, PartialEq)]
pub struct PermissionGrant {
    /// `true` for `GRANT`, `false` for `REVOKE`.
    pub is_grant: bool,
    /// Permissions to grant or revoke.
    pub permissions: Vec<Permission>,
    /// Resource that the permissions apply to. A table that is written without a keyspace has an empty one until the
    /// statement is planned.
    pub on: Resource,
    /// Role that gains or loses the permissions.
    pub role: String,
}

/// `GRANT role TO member`, or `REVOKE role FROM member`.
#[derive(Debug, Clone, PartialEq)]
pub struct RoleGrant {
    /// `true` for `GRANT`, `false` for `REVOKE`.
    pub is_grant: bool,
    /// Role that is granted or revoked.
    pub role: String,
    /// Role that gains or loses it.
    pub member: String,
}

/// The part of a `LIST` statement after its keyword.
#[derive(Debug, Clone, PartialEq)]
pub enum RoleListing {
    /// `LIST ROLES`.
    Roles {
        /// `OF`: list only this role and those of which it is a member.
        of: Option<String>,
        /// `false` for `NORECURSIVE`: omit indirect memberships.
        is_recursive: bool,
    },
    /// `LIST USERS`.
    Users,
    /// `LIST ... PERMISSIONS`.
    Permissions {
        /// Permissions to list.
        permissions: Vec<Permission>,
        /// `ON`: list only permissions that apply to this resource, which is as in [`PermissionGrant::on`].
        on: Option<Resource>,
        /// `OF`: list only the permissions that this role has or inherits.
        of: Option<String>,
        /// `false` for `NORECURSIVE`: omit grants on the resources that contain `on`.
        is_recursive: bool,
    },
}

/// Parsed `DESCRIBE` statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DescribeStatement {
    /// Names of all keyspaces.
    Keyspaces,
    /// Names of tables.
    Tables,
    /// Cluster name, id, ring and members.
    Cluster,
    /// Whole schema, as statements that recreate it.
    Schema,
    /// A keyspace and its tables, as statements.
    Keyspace {
        /// Keyspace name; `None` for the session's keyspace.
        name: Option<String>,
        /// `ONLY`: without the tables.
        only: bool,
    },
    /// `SHOW REPLICAS`: the nodes that store a token.
    Replicas {
        /// The token, as written.
        token: i128,
        /// Keyspace name; `None` for the session's keyspace.
        keyspace: Option<String>,
    },
    /// Names of user types.
    Types,
    /// A user type, as a statement.
    Type(TableName),
    /// Names of the `FUNCTIONS` or `AGGREGATES`, of which there are none.
    Unsupported(&'static str),
    /// A table and its indexes, as statements.
    Table(TableName),
    /// An index, as a statement.
    Index(TableName),
    /// The first of the keyspace, table and index with this name that exists.
    Named(TableName),
    /// One of the descriptions that can include tables, `WITH INTERNALS`.
    WithInternals(Box<DescribeStatement>),
}

impl Statement {
    /// Returns this statement if it is a write, or the statements of a batch.
    pub fn writes(&self) -> &[WriteStatement] {
        match self {
            Statement::Write(write) => std::slice::from_ref(write),
            Statement::Batch { writes, .. } => writes,
            _ => &[],
        }
    }
}
