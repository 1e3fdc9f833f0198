//! Roles and permissions. They are committed as part of the schema, so all nodes have the same roles, and a
//! node that was down catches up before it serves clients.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use super::permission::{Permission, Resource, SYSTEM_KEYSPACES};

/// Name of the superuser defined in a node's configuration (`client.superuser_file`). No role may use this
/// name.
pub const SUPERUSER: &str = "admin";

/// Password or password hash that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Definition of a role: credentials, grants and memberships.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RoleDef {
    /// Role name.
    pub name: String,
    /// Id that distinguishes this role from earlier ones with the same name.
    pub id: u64,
    /// Password hash with salt and parameters (an Argon2id PHC string, or bcrypt). Without one, no password is valid.
    pub password: Option<Secret>,
    /// Whether the role may log in.
    pub login: bool,
    /// Whether the role has all permissions on all resources.
    pub superuser: bool,
    /// Permissions explicitly granted to the role. No set is empty.
    pub grants: BTreeMap<Resource, BTreeSet<Permission>>,
    /// Names of the roles that were granted to this one. They all exist, and form no cycle.
    pub member_of: BTreeSet<String>,
    /// Entries of the role's `OPTIONS`.
    pub options: BTreeMap<String, String>,
}

impl RoleDef {
    /// Returns whether the role itself has `permission` on the resource `on`, without what it inherits.
    pub fn has_permission(&self, permission: Permission, on: &Resource) -> bool {
        self.superuser
            || self.grants.iter().any(|(of, granted)| of.covers(on) && granted.contains(&permission))
    }
}
