//! Copies roles with their password hashes, memberships and permissions, which both clusters show in `system_auth`.
//!
//! The copy only adds, so it can be repeated: a role that exists on the target keeps its password and its options.

use crate::connection::{DriverSession, InvalidRequest};
use anyhow::{Context, Result};
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{PermissionGrant, RoleGrant, RoleStatement};
use dunlin_terminal::{errln, explain, printable};
use dunlin_types::display::listed;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::{Permission, Resource, RoleDef, SUPERUSER, Secret};
use dunlin_types::{HostId, Micros};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Name and password of the superuser with which every Cassandra cluster starts.
const DEFAULT_LOGIN: &str = "cassandra";
/// The tables of `system_auth` that restrict where a role may log in, each with its column of allowed places.
const RESTRICTIONS: [(&str, &str); 2] = [("network_permissions", "dcs"), ("cidr_permissions", "cidr_groups")];

type Roles = BTreeMap<String, RoleDef>;
type RoleRow = (String, Option<bool>, Option<bool>, Option<Vec<String>>, Option<String>);
type ListedRole = (String, bool, bool, Option<BTreeMap<String, String>>, String);

/// Copies all roles, and their permissions on the resources for which `is_selected` holds. Returns the number of roles,
/// memberships and permissions that were not copied.
///
/// A role of the target may share only its name with one of the source. Unless it has the same password hash or
/// `merges` is set, no grant that involves it is copied.
pub(crate) async fn copy(
    source: &DriverSession,
    target: &DriverSession,
    merges: bool,
    is_selected: impl Fn(&Resource) -> bool,
) -> Result<u64> {
    let mut roles = read(source).await?;
    let existing = read(target).await?;
    let (mut rejected, mut withheld) = (0, 0);
    let mut send = async |what: String, statement: String| -> Result<bool> {
        match target.retry(|| target.session.query_unpaged(statement.as_str(), ())).await {
            Ok(_) => Ok(true),
            Err(error) if error.is::<InvalidRequest>() => {
                errln!("NOT copied: {}", printable(&format!("{what}: {}", explain(&error))));
                rejected += 1;
                Ok(false)
            }
            Err(error) => Err(error.context(format!("cannot copy {}", printable(&what)))),
        }
    };

    let restricted = restricted_roles(source).await?;
    for role in roles.values_mut().filter(|role| !existing.contains_key(&role.name)) {
        let notes = withhold_access(role, restricted.contains(&role.name));
        if send(format!("role {}", role.name), create_role(role)).await? {
            errln!("created role {}", printable(&role.name));
            for note in &notes {
                errln!("  note: {note}");
            }
        }
    }

    // Read again, because the target may have rejected some of the roles.
    let present = read(target).await?;
    let is_wanted = |on: &Resource| match on {
        Resource::Role(name) => present.contains_key(name),
        _ => is_selected(on),
    };
    for role @ RoleDef { name, .. } in members_first(&roles) {
        let Some(held) = present.get(name) else { continue };
        if existing.contains_key(name) {
            errln!("role {} exists: its password and options were not changed", printable(name));
        }
        for (what, statement) in missing_grants(role, held, is_wanted) {
            let what = format!("{what} of role {name}");
            if let Some(other) = unrelated_role(&statement, &roles, &existing).filter(|_| !merges) {
                let why = format!("the target has its own role {other}: drop that, or give --merge-roles");
                errln!("NOT copied: {}", printable(&format!("{what}: {why}")));
                withheld += 1;
            } else {
                send(what, statement.to_string()).await?;
            }
        }
    }

    if !source.is_dunlin && !roles.is_empty() && roles.values().all(|role| role.grants.is_empty()) {
        errln!("note: the source has no permissions; if it allows everything, GRANT them on the target");
    }
    Ok(rejected + withheld)
}

/// Returns a role in `grant` that is among the target's `existing` ones, and has no password hash to show that it is a
/// copy of the source's. Hashes are salted, so equal ones have one origin.
fn unrelated_role<'g>(grant: &'g RoleStatement, source: &Roles, existing: &Roles) -> Option<&'g String> {
    let named = match grant {
        RoleStatement::Membership(RoleGrant { role, member: other, .. })
        | RoleStatement::Grant(PermissionGrant { role, on: Resource::Role(other), .. }) => vec![role, other],
        RoleStatement::Grant(grant) => vec![&grant.role],
        _ => Vec::new(),
    };
    let is_copy = |held: &RoleDef| {
        held.password.is_some() && source.get(&held.name).is_some_and(|role| role.password == held.password)
    };
    named.into_iter().find(|name| existing.get(*name).is_some_and(|held| !is_copy(held)))
}

/// Returns the roles, each before those of which it is a member. A direct membership is rejected if an indirect one
/// exists, and in this order none does.
fn members_first(roles: &Roles) -> Vec<&RoleDef> {
    let mut schema = Schema::default();
    for (name, role) in roles {
        schema.set_role(name, (Micros(1), HostId::NONE), Some(role.clone()));
    }
    let mut sorted: Vec<_> = roles.values().collect();
    sorted.sort_by_cached_key(|role| Reverse(schema.with_inherited(role).count()));
    sorted
}

/// Reads the roles of a cluster, without the permissions that Dunlin lacks: those on functions and MBeans.
async fn read(cluster: &DriverSession) -> Result<Roles> {
    let context = || {
        let side = cluster.side;
        format!("cannot read system_auth on the {side}: log in there as a superuser, or give --without-roles")
    };

    let query = "SELECT role, can_login, is_superuser, member_of, salted_hash FROM system_auth.roles";
    let rows: Vec<RoleRow> = cluster.query(query).await.with_context(context)?;
    let mut roles = Roles::new();
    for (name, login, superuser, member_of, hash) in rows {
        let role = RoleDef {
            name: name.clone(),
            login: login.unwrap_or(false),
            superuser: superuser.unwrap_or(false),
            member_of: member_of.into_iter().flatten().collect(),
            password: hash.map(Secret),
            ..RoleDef::default()
        };
        // In Dunlin, this row stands for the superuser from the configuration.
        if !(cluster.is_dunlin && name == SUPERUSER) {
            roles.insert(name, role);
        }
    }

    let query = "SELECT role, resource, permissions FROM system_auth.role_permissions";
    let rows: Vec<(String, String, Option<Vec<String>>)> =
        cluster.query(query).await.with_context(context)?;
    for (name, path, names) in rows {
        let (Some(role), Ok(on)) = (roles.get_mut(&name), Resource::try_from(path)) else { continue };
        let permissions = names.iter().flatten().filter_map(|name| Permission::from_name(name));
        role.grants.insert(on, permissions.collect());
    }

    // Dunlin's options are the role's limits. Those of Cassandra belong to its plug-ins.
    if cluster.is_dunlin {
        let rows: Vec<ListedRole> = cluster.query("LIST ROLES").await.with_context(context)?;
        let mut options: BTreeMap<_, _> =
            rows.into_iter().map(|(name, _, _, options, _)| (name, options)).collect();
        for (name, role) in &mut roles {
            // A user without `DESCRIBE` is shown only its own roles.
            let listed =
                options.remove(name).with_context(|| format!("LIST ROLES omits {}", printable(name)));
            role.options = listed.with_context(context)?.unwrap_or_default();
        }
    }
    Ok(roles)
}

/// Returns the roles that may log in only in some data centres or from some addresses.
async fn restricted_roles(source: &DriverSession) -> Result<BTreeSet<String>> {
    let mut restricted = BTreeSet::new();
    for (table, column) in RESTRICTIONS {
        let query = format!("SELECT role, {column} FROM system_auth.{table}");
        let rows: Vec<(String, Option<Vec<String>>)> = match source.query(&query).await {
            // Older releases lack the table.
            Err(error) if error.is::<InvalidRequest>() => continue,
            rows => rows?,
        };
        let rows =
            rows.into_iter().filter(|(_, places)| places.as_ref().is_some_and(|places| !places.is_empty()));
        restricted.extend(rows.map(|(role, _)| role));
    }
    Ok(restricted)
}

/// Keeps a role from logging in if that would be unsafe on the target. Returns the notes for the operator.
fn withhold_access(role: &mut RoleDef, is_restricted: bool) -> Vec<&'static str> {
    let mut notes = Vec::new();
    let is_default = |hash: &mut Secret| bcrypt::verify(DEFAULT_LOGIN, &hash.0).unwrap_or(false);
    if role.name == DEFAULT_LOGIN && role.password.take_if(is_default).is_some() {
        notes.push("its password is Cassandra's default, and was not copied");
    }
    if is_restricted && std::mem::take(&mut role.login) {
        notes.push("it has LOGIN = false, because Dunlin cannot restrict it to data centres or addresses");
    }
    notes
}

fn create_role(RoleDef { name, login, superuser, password, options, .. }: &RoleDef) -> String {
    let hash =
        password.as_ref().map(|hash| format!(" AND HASHED PASSWORD = {}", Literal::Text(hash.0.clone())));
    let name = Quoted(name);
    let hash = hash.unwrap_or_default();
    let entry = |(key, value): (&String, &String)| {
        format!("{}: {}", Literal::Text(key.clone()), Literal::Text(value.clone()))
    };
    let options =
        (!options.is_empty()).then(|| format!(" AND OPTIONS = {{{}}}", listed(options.iter().map(entry))));
    let options = options.unwrap_or_default();
    format!(
        "CREATE ROLE IF NOT EXISTS {name} WITH LOGIN = {login} AND SUPERUSER = {superuser}{hash}{options}"
    )
}

/// Returns the statements that give `held`, a role of the target, what `role` has in the source, each with a label.
fn missing_grants(
    role: &RoleDef,
    held: &RoleDef,
    is_wanted: impl Fn(&Resource) -> bool,
) -> Vec<(String, RoleStatement)> {
    let memberships = role.member_of.difference(&held.member_of).map(|of| {
        let grant = RoleGrant { is_grant: true, role: of.clone(), member: role.name.clone() };
        (format!("the membership in {of}"), RoleStatement::Membership(grant))
    });

    let grants = role.grants.iter().filter(|(on, _)| is_wanted(on)).filter_map(|(on, granted)| {
        // Older releases accept any permission on system tables, but Dunlin's are read-only.
        let is_system = on.keyspace().is_some_and(dunlin_cql::system::is_keyspace);
        let is_missing = |permission: &Permission| {
            on.supports(*permission)
                && (!is_system || *permission == Permission::Select)
                && !held.grants.get(on).is_some_and(|held| held.contains(permission))
        };
        let permissions: Vec<_> = granted.iter().copied().filter(is_missing).collect();
        (!permissions.is_empty()).then(|| {
            let grant =
                PermissionGrant { is_grant: true, permissions, on: on.clone(), role: role.name.clone() };
            (format!("the permissions on {on}"), RoleStatement::Grant(grant))
        })
    });

    memberships.chain(grants).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(name: &str, grants: &[(&str, &[Permission])]) -> RoleDef {
        let grant = |(path, held): &(&str, &[Permission])| {
            (Resource::try_from((*path).to_owned()).unwrap(), held.iter().copied().collect())
        };
        RoleDef {
            name: name.to_owned(),
            login: true,
            grants: grants.iter().map(grant).collect(),
            ..RoleDef::default()
        }
    }

    #[test]
    fn only_missing_and_selected_grants_are_sent() {
        let both = &[Permission::Select, Permission::Modify][..];
        let grants =
            [("data/shop", both), ("data/other", both), ("data/shop/t", both), ("data/system/local", both)];
        let source = RoleDef { member_of: ["staff".to_owned()].into(), ..role("Ann", &grants) };
        let held = role("Ann", &[("data/shop", &both[..1]), ("data/shop/t", both)]);
        let missing = missing_grants(&source, &held, |on| on.keyspace() != Some("other"));
        assert_eq!(
            missing.iter().map(|(_, statement)| statement.to_string()).collect::<Vec<_>>(),
            [
                r#"GRANT staff TO "Ann""#,
                r#"GRANT MODIFY ON KEYSPACE shop TO "Ann""#,
                r#"GRANT SELECT ON TABLE system.local TO "Ann""#,
            ]
        );
    }

    #[test]
    fn shared_name_does_not_make_roles_related() {
        let roles = |hash_of_bob: &str| {
            Roles::from([("ann", Some("same")), ("bob", Some(hash_of_bob)), ("staff", None)].map(
                |(name, hash)| {
                    let password = hash.map(|hash| Secret(hash.to_owned()));
                    (name.to_owned(), RoleDef { password, ..role(name, &[]) })
                },
            ))
        };
        let (source, existing) = (roles("one"), roles("another"));
        for (text, expected) in [
            ("GRANT SELECT ON shop.t TO ann", None),
            ("GRANT created TO ann", None),
            ("GRANT SELECT ON shop.t TO bob", Some("bob")),
            ("GRANT ann TO bob", Some("bob")),
            ("GRANT staff TO ann", Some("staff")),
            ("GRANT ALTER ON ROLE staff TO ann", Some("staff")),
        ] {
            let Ok(dunlin_cql::Statement::Role(grant)) = dunlin_cql::parse(text) else { panic!("{text}") };
            assert_eq!(unrelated_role(&grant, &source, &existing).map(String::as_str), expected, "{text}");
        }
    }

    #[test]
    fn members_precede_their_roles() {
        let member = |(name, of): (&str, &[&str])| {
            let member_of = of.iter().map(|name| (*name).to_owned()).collect();
            (name.to_owned(), RoleDef { member_of, ..role(name, &[]) })
        };
        let roles = Roles::from([("a", &["b"][..]), ("b", &[]), ("c", &["a", "b"])].map(member));
        assert_eq!(members_first(&roles).iter().map(|role| &*role.name).collect::<Vec<_>>(), ["c", "a", "b"]);
    }

    #[test]
    fn default_password_and_restricted_logins_are_not_copied() {
        let hash = |password| bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap().to_string();
        let copied = |password, is_restricted| {
            let mut role = RoleDef { password: Some(Secret(hash(password))), ..role(DEFAULT_LOGIN, &[]) };
            withhold_access(&mut role, is_restricted);
            create_role(&role).replace("CREATE ROLE IF NOT EXISTS cassandra WITH ", "")
        };
        assert_eq!(copied(DEFAULT_LOGIN, false), "LOGIN = true AND SUPERUSER = false");
        let expected =
            format!("LOGIN = false AND SUPERUSER = false AND HASHED PASSWORD = '{}'", hash("changed"));
        assert_eq!(copied("changed", true), expected);
    }
}
