//! Syntax tree of role and permission statements.

use super::schema::WithOption;
use crate::syntax::name::TableName;
use dunlin_types::schema::role::Permission;

/// Parsed role or permission statement.
#[derive(Debug, Clone, PartialEq)]
pub enum RoleStatement {
    /// `CREATE ROLE`.
    Create {
        /// `IF NOT EXISTS`: do nothing if the role exists.
        if_not_exists: bool,
        /// Role name.
        name: String,
        /// `WITH ...`.
        options: Vec<WithOption>,
    },
    /// `ALTER ROLE`.
    Alter {
        /// Role name.
        name: String,
        /// `WITH ...`.
        options: Vec<WithOption>,
    },
    /// `DROP ROLE`.
    Drop {
        /// `IF EXISTS`: do nothing if the role does not exist.
        if_exists: bool,
        /// Role name.
        name: String,
    },
    /// `GRANT ... TO`, and `REVOKE ... FROM`.
    Grant {
        /// `true` for `GRANT`, `false` for `REVOKE`.
        is_grant: bool,
        /// Permissions to grant or revoke.
        permissions: Vec<Permission>,
        /// Resource that the permissions apply to.
        on: Scope,
        /// Role that gains or loses the permissions.
        role: String,
    },
    /// `LIST ROLES`.
    List {
        /// `OF`: list only this role.
        of: Option<String>,
    },
    /// `LIST ... PERMISSIONS`.
    ListPermissions {
        /// Permissions to list.
        permissions: Vec<Permission>,
        /// `ON`: list only permissions that apply to this resource.
        on: Option<Scope>,
        /// `OF`: list only the permissions of this role.
        of: Option<String>,
    },
}

/// Resource named in the `ON` clause of a permission statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// `ALL KEYSPACES`.
    AllKeyspaces,
    /// `KEYSPACE ks`.
    Keyspace(String),
    /// `[TABLE] t`.
    Table(TableName),
}
