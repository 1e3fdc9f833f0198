//! Roles and permissions. They are committed as part of the schema, so all nodes have the same roles, and a
//! node that was down catches up before it serves clients.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;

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
    /// Entries of the role's `OPTIONS`, which are its [`RoleLimits`].
    pub options: BTreeMap<String, String>,
}

impl RoleDef {
    /// Returns whether the role itself has `permission` on the resource `on`, without what it inherits.
    pub fn has_permission(&self, permission: Permission, on: &Resource) -> bool {
        self.superuser
            || self.grants.iter().any(|(of, granted)| of.covers(on) && granted.contains(&permission))
    }
}

/// Limits on the statements of the clients that log in as a role. Each node applies them to what it coordinates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RoleLimits {
    /// Maximum number of requests per second.
    pub requests_per_second: Option<NonZeroU32>,
    /// Maximum number of scans that run at the same time.
    pub concurrent_scans: Option<NonZeroU32>,
}

impl RoleLimits {
    /// Name of the option for [`RoleLimits::requests_per_second`].
    pub const REQUESTS: &str = "requests_per_second";
    /// Name of the option for [`RoleLimits::concurrent_scans`].
    pub const SCANS: &str = "concurrent_scans";

    /// Reads the limits from a role's `OPTIONS`.
    ///
    /// # Errors
    ///
    /// Fails with a message for the user if an entry is unknown, or its value is not a positive 32-bit integer.
    pub fn from_options(options: &BTreeMap<String, String>) -> Result<RoleLimits, String> {
        let mut limits = RoleLimits::default();
        for (name, value) in options {
            let limit = match name.as_str() {
                Self::REQUESTS => &mut limits.requests_per_second,
                Self::SCANS => &mut limits.concurrent_scans,
                _ => {
                    let known = [Self::REQUESTS, Self::SCANS].join(" and ");
                    return Err(format!(
                        "unknown entry {name:?} in the OPTIONS of a role: there are {known}"
                    ));
                }
            };
            let invalid =
                |_| format!("{name} must be an integer from 1 to {}; leave it out for no limit", u32::MAX);
            *limit = Some(value.parse::<NonZeroU32>().map_err(invalid)?);
        }
        Ok(limits)
    }
}
