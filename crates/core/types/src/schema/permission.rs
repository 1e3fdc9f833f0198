//! Permissions, and the resources on which they are granted. Both have Cassandra's names and hierarchy.

use crate::named_enum;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The system keyspaces, sorted.
pub const SYSTEM_KEYSPACES: [&str; 6] =
    ["system", "system_auth", "system_schema", "system_traces", "system_views", "system_virtual_schema"];

named_enum! {
    /// Permission that can be granted on a [`Resource`], named as in `GRANT`.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
    pub enum Permission {
        /// Create keyspaces, tables, user types or roles.
        Create = "CREATE",
        /// Alter their definitions.
        Alter = "ALTER",
        /// Drop them.
        Drop = "DROP",
        /// Read data.
        Select = "SELECT",
        /// Write data and truncate tables.
        Modify = "MODIFY",
        /// Grant and revoke the permissions that the role itself holds; on a role, also its membership.
        Authorize = "AUTHORIZE",
        /// List roles and their permissions.
        Describe = "DESCRIBE",
        /// Read masked columns in clear. No statement needs it, because no column can be masked.
        Unmask = "UNMASK",
        /// Restrict masked columns. No statement needs it, because no column can be masked.
        SelectMasked = "SELECT_MASKED",
    }
}

/// Resource that a permission applies to. A grant on a resource also applies to everything it contains.
///
/// It converts to and from its path in Cassandra's `system_auth`, such as `data/shop/orders` or `roles`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Resource {
    /// All existing and future keyspaces, except the [`SYSTEM_KEYSPACES`].
    AllKeyspaces,
    /// A keyspace with its tables.
    Keyspace(String),
    /// All existing and future tables and user types of a keyspace, without the keyspace itself.
    AllTables(String),
    /// A table, identified by keyspace name and table name.
    Table(String, String),
    /// All existing and future roles.
    AllRoles,
    /// A role.
    Role(String),
}

impl Resource {
    /// Returns the keyspace that this resource is or belongs to.
    pub fn keyspace(&self) -> Option<&str> {
        match self {
            Resource::Keyspace(name) | Resource::AllTables(name) | Resource::Table(name, _) => Some(name),
            Resource::AllKeyspaces | Resource::AllRoles | Resource::Role(_) => None,
        }
    }

    /// Returns whether `other` is this resource or is contained in it.
    pub fn covers(&self, other: &Resource) -> bool {
        match (self, other.keyspace()) {
            (Resource::AllKeyspaces, Some(keyspace)) => !SYSTEM_KEYSPACES.contains(&keyspace),
            (Resource::Keyspace(mine), Some(keyspace)) => mine == keyspace,
            (Resource::AllTables(mine), Some(keyspace)) => {
                mine == keyspace && !matches!(other, Resource::Keyspace(_))
            }
            (Resource::AllRoles, _) => matches!(other, Resource::AllRoles | Resource::Role(_)),
            _ => self == other,
        }
    }

    /// Returns whether a permission can be granted on this resource.
    pub fn supports(&self, permission: Permission) -> bool {
        let is_about_roles = matches!(self, Resource::AllRoles | Resource::Role(_));
        match permission {
            Permission::Create => !matches!(self, Resource::Table(..) | Resource::Role(_)),
            Permission::Alter | Permission::Drop | Permission::Authorize => true,
            Permission::Describe => is_about_roles,
            Permission::Select | Permission::Modify | Permission::Unmask | Permission::SelectMasked => {
                !is_about_roles
            }
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::AllKeyspaces => f.write_str("all keyspaces"),
            Resource::Keyspace(name) => write!(f, "keyspace {name}"),
            Resource::AllTables(keyspace) => write!(f, "all tables in {keyspace}"),
            Resource::Table(keyspace, name) => write!(f, "table {keyspace}.{name}"),
            Resource::AllRoles => f.write_str("all roles"),
            Resource::Role(name) => write!(f, "role {name}"),
        }
    }
}

impl From<Resource> for String {
    fn from(resource: Resource) -> String {
        match resource {
            Resource::AllKeyspaces => "data".to_owned(),
            Resource::Keyspace(name) => format!("data/{name}"),
            Resource::AllTables(keyspace) => format!("data/{keyspace}/*"),
            Resource::Table(keyspace, name) => format!("data/{keyspace}/{name}"),
            Resource::AllRoles => "roles".to_owned(),
            Resource::Role(name) => format!("roles/{name}"),
        }
    }
}

impl TryFrom<String> for Resource {
    type Error = String;

    fn try_from(path: String) -> Result<Resource, String> {
        // The name of a role may contain slashes.
        if let Some(name) = path.strip_prefix("roles/") {
            return Ok(Resource::Role(name.to_owned()));
        }
        Ok(match path.split('/').collect::<Vec<_>>()[..] {
            ["data"] => Resource::AllKeyspaces,
            ["data", name] => Resource::Keyspace(name.to_owned()),
            ["data", keyspace, "*"] => Resource::AllTables(keyspace.to_owned()),
            ["data", keyspace, name] => Resource::Table(keyspace.to_owned(), name.to_owned()),
            ["roles"] => Resource::AllRoles,
            _ => return Err(format!("unknown resource {path:?}")),
        })
    }
}
