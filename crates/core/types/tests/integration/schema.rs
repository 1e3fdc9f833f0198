//! Tests of schema merging and role permissions.

use dunlin_types::schema::role::{Permission, Resource, RoleDef};
use dunlin_types::schema::{KeptOption, Replication, Schema, SchemaStamp};
use dunlin_types::{HostId, KeyspaceDef, Micros, TableDef, TableId};

fn at(time: u64) -> SchemaStamp {
    (Micros(time), HostId([1; 16]))
}

fn keyspace(name: &str) -> KeyspaceDef {
    let replication = Replication::Simple(3);
    KeyspaceDef {
        name: name.into(),
        replication,
        sloppy_quorum: false,
        was_sloppy: false,
        durable_writes: true,
        id: 1,
    }
}

fn table(name: &str, id: u64) -> TableDef {
    TableDef::key_value(TableId(id), "shop", name, Default::default())
}

fn in_shop(table: &str) -> Resource {
    Resource::Table("shop".into(), table.into())
}

fn reader(name: &str, of: &[Resource]) -> RoleDef {
    let grants = of.iter().map(|resource| (resource.clone(), [Permission::Select].into())).collect();
    RoleDef { name: name.into(), id: 1, login: true, grants, ..RoleDef::default() }
}

/// Builds a schema from five changes at times 1 to 5.
fn shop() -> Schema {
    let mut schema = Schema::default();
    schema.set_keyspace("shop", at(1), Some(keyspace("shop")));
    schema.set_table("shop", "carts", at(2), Some(table("carts", 20)));
    schema.set_table("shop", "items", at(3), Some(table("items", 30)));
    schema.set_role("ann", at(4), Some(reader("ann", &[in_shop("carts"), in_shop("items")])));
    schema.set_role("bob", at(5), Some(reader("bob", &[in_shop("items")])));
    schema
}

#[test]
fn grant_covers_only_its_resource_and_nested_resources() {
    let of = |name: &str| Resource::Keyspace(name.into());
    let all = [Resource::AllKeyspaces, of("shop"), in_shop("carts"), in_shop("items"), of("other")];
    let covered: [&[usize]; 5] = [&[0, 1, 2, 3, 4], &[1, 2, 3], &[2], &[3], &[4]];
    for (granted, covered) in all.iter().zip(covered) {
        let role = reader("ann", std::slice::from_ref(granted));
        for (index, requested) in all.iter().enumerate() {
            assert_eq!(
                role.has_permission(Permission::Select, requested),
                covered.contains(&index),
                "{granted}, {requested}"
            );
            assert!(!role.has_permission(Permission::Modify, requested));
            assert!(
                RoleDef { superuser: true, ..role.clone() }.has_permission(Permission::Modify, requested)
            );
        }
    }
}

#[test]
fn resources_have_cassandras_paths_and_hierarchy() {
    let paths = [
        "data",
        "data/shop",
        "data/shop/*",
        "data/shop/carts",
        "data/system_auth/roles",
        "roles",
        "roles/a/b",
    ];
    let covered: [&[usize]; 7] = [&[0, 1, 2, 3], &[1, 2, 3], &[2, 3], &[3], &[4], &[5, 6], &[6]];
    let all = paths.map(|path| Resource::try_from(path.to_owned()).unwrap());
    assert_eq!(all.clone().map(String::from), paths);
    for (granted, covered) in all.iter().zip(covered) {
        let found: Vec<_> = (0..all.len()).filter(|index| granted.covers(&all[*index])).collect();
        assert_eq!(found, covered, "{granted}");
    }
    assert!(Resource::try_from("functions/shop".to_owned()).is_err());
}

#[test]
fn dropping_a_role_removes_its_members_and_the_grants_on_it() {
    let mut schema = shop();
    let on_group = [Resource::Role("group".into())];
    let member = |name: &str, of: &[&str]| RoleDef {
        member_of: of.iter().map(|name| (*name).to_owned()).collect(),
        ..reader(name, &on_group)
    };
    schema.set_role("group", at(6), Some(member("group", &["ann", "bob"])));
    schema.set_role("cat", at(7), Some(member("cat", &["group", "bob"])));
    let inherited = |schema: &Schema| schema.with_inherited(schema.role("cat").unwrap()).count();
    assert_eq!(inherited(&schema), 4, "a role that is inherited twice counts once");
    schema.set_role("group", at(8), None);
    assert_eq!((schema.role("group"), inherited(&schema)), (None, 2));
    let left = RoleDef { member_of: ["bob".to_owned()].into(), ..reader("cat", &[]) };
    assert_eq!(schema.since(at(7)).roles().collect::<Vec<_>>(), [&left]);
}

#[test]
fn dropping_a_table_revokes_its_grants_and_leaves_other_roles_unchanged() {
    let mut schema = shop();
    schema.set_table("shop", "carts", at(6), None);
    assert_eq!(schema.role("ann"), Some(&reader("ann", &[in_shop("items")])));
    let delta = schema.since(at(5));
    assert_eq!(delta.roles().map(|role| &*role.name).collect::<Vec<_>>(), ["ann"]);
    assert!(schema.has_table_entry("shop", "carts") && !schema.has_table_entry("shop", "never"));
    assert_eq!(schema.table_by_id(TableId(20)), None);
    assert_eq!(schema.table_by_id(TableId(30)), Some(&table("items", 30)));
}

#[test]
fn dropping_a_keyspace_affects_only_earlier_tables_and_grants() {
    let mut schema = shop();
    schema.set_table("shop", "gone", at(6), None);
    schema.set_table("shop", "later", at(8), Some(table("later", 80)));
    schema.set_role("cat", at(9), Some(reader("cat", &[in_shop("later")])));
    schema.set_keyspace("shop", at(7), None);
    assert!(schema.contains_change(at(8)) && !schema.contains_change(at(3)));
    assert_eq!(schema.roles().map(|role| role.grants.len()).collect::<Vec<_>>(), [0, 0, 1]);
    assert!(
        schema.contains_change(at(6)) && !schema.contains_change(at(2)),
        "an earlier drop must keep its own stamp"
    );
}

#[test]
fn delta_since_a_version_brings_it_up_to_date() {
    let (mut behind, mut ahead) = (shop(), shop());
    assert_eq!(ahead.since(ahead.version()), Schema::default());
    ahead.set_keyspace("other", at(6), Some(keyspace("other")));
    ahead.set_table("shop", "carts", at(7), None);
    let delta = ahead.since(behind.version());
    assert_eq!(delta.table_names().collect::<Vec<_>>(), [("shop", "carts")]);
    behind.merge(&delta);
    assert_eq!(behind, ahead);
    behind.merge(&shop());
    assert_eq!(behind, ahead, "merging an older schema must change nothing");
}

#[test]
fn deserialized_schema_restores_its_version() {
    let read: Schema = serde_json::from_str(&serde_json::to_string(&shop()).unwrap()).unwrap();
    assert_eq!((read.version(), read), (at(5), shop()));
}

#[test]
fn with_changes_applies_only_the_changed_options() {
    let from = table("carts", 20);
    let present = TableDef { comment: "meanwhile".into(), ..from.clone() };
    let to = TableDef { gc_grace_s: 9, ..from.clone() };
    assert_eq!(present.with_changes(&from, &to), TableDef { gc_grace_s: 9, ..present });
}

#[test]
fn role_has_the_rights_of_the_roles_that_it_is_a_member_of() {
    let mut schema = shop();
    schema.set_role("root", at(6), Some(RoleDef { superuser: true, ..reader("root", &[]) }));
    let [clerk, owner] =
        ["bob", "root"].map(|of| RoleDef { member_of: [of.to_owned()].into(), ..reader("new", &[]) });
    assert!(schema.has_role(&clerk, "bob") && !schema.has_role(&clerk, "ann"));
    assert!(schema.has_permission(&clerk, Permission::Select, &in_shop("items")));
    assert!(!schema.has_permission(&clerk, Permission::Select, &in_shop("carts")));
    assert!(schema.is_superuser(&owner) && !schema.is_superuser(&clerk));
}

#[test]
fn only_a_new_role_turns_logins_on_again() {
    let mut schema = shop();
    assert!(schema.requires_logins());
    schema.set_requires_logins(at(6), false);
    schema.set_role("ann", at(7), Some(reader("ann", &[])));
    schema.set_role("bob", at(8), None);
    assert!(!schema.requires_logins());
    schema.set_role("bob", at(9), Some(reader("bob", &[])));
    assert!(schema.requires_logins());
}

#[test]
fn with_changes_removes_only_the_kept_options_that_were_reset() {
    let with = |names: &[&str]| TableDef {
        kept_options: names.iter().map(|name| ((*name).to_owned(), KeptOption::Scalar("1".into()))).collect(),
        ..table("carts", 20)
    };
    let changed =
        with(&["same", "reset", "meanwhile"]).with_changes(&with(&["same", "reset"]), &with(&["same"]));
    assert_eq!(changed, with(&["same", "meanwhile"]));
}

#[test]
fn paxos_table_is_added_by_a_change_and_never_removed() {
    let (mut schema, without) = (shop(), table("carts", 20));
    let with = TableDef { has_paxos_table: true, ..without.clone() };
    assert_eq!(without.with_changes(&without, &with), with);
    assert_eq!(with.with_changes(&with, &without), with);
    schema.set_table("shop", "carts", at(6), Some(with));
    assert!(schema.has_paxos_tables() && !shop().has_paxos_tables());
}

#[test]
fn unshared_copy_shares_only_the_unchanged_tables_of_the_previous_copy() {
    let mut schema = shop();
    let previous = schema.unshared_copy(None);
    schema.set_table("shop", "carts", at(6), Some(table("carts", 60)));
    let copy = schema.unshared_copy(Some(&previous));
    assert_eq!(copy, schema);
    let shared_with =
        |other: &Schema| copy.tables().zip(other.tables()).filter(|(a, b)| std::ptr::eq(*a, *b)).count();
    assert_eq!([&schema, &previous].map(shared_with), [0, 1]);
}

#[test]
fn keyspace_remembers_that_it_was_sloppy() {
    let strict = keyspace("ks");
    let sloppy = KeyspaceDef { sloppy_quorum: true, ..strict.clone() };
    assert!(!strict.with_changes(&strict, &strict).may_have_counted_hints());
    assert!(strict.with_changes(&strict, &sloppy).may_have_counted_hints());

    let strict_again = sloppy.with_changes(&sloppy, &strict);
    assert!(!strict_again.sloppy_quorum);
    assert!(strict_again.with_changes(&strict, &strict).may_have_counted_hints());
}

#[test]
fn forks_of_one_version_differ_in_their_checksums_until_they_are_merged() {
    let (mut lost, mut later) = (shop(), shop());
    lost.set_role("bob", at(6), None);
    later.set_table("shop", "orders", at(7), Some(table("orders", 40)));
    assert!(!lost.includes(&later) && later.includes(&shop()));

    lost.merge(&later.since(at(6)));
    assert_eq!(lost.version(), later.version());
    assert_ne!(lost.checksum(), later.checksum());
    assert!(lost.includes(&later) && !later.includes(&lost));

    later.merge(&lost);
    assert_eq!((later.checksum(), later.role("bob")), (lost.checksum(), None));
}

#[test]
fn new_keyspace_has_no_table_that_a_fork_left_in_the_dropped_one() {
    let (mut lost, mut later) = (shop(), shop());
    lost.set_keyspace("shop", at(6), None);
    later.set_table("shop", "orders", at(7), Some(table("orders", 40)));
    later.merge(&lost);
    later.set_keyspace("shop", at(8), Some(keyspace("shop")));
    assert_eq!(later.tables().count(), 0);
}
