//! The schema as registers that are joined, and what roles may do.

use dunlin_types::schema::role::{Permission, Resource, RoleDef};
use dunlin_types::schema::{KeyType, Replication, Schema, Stamp, ValueType};
use dunlin_types::{HostId, KeyspaceDef, Micros, TableDef, TableId};

fn at(time: u64) -> Stamp {
    (Micros(time), HostId([1; 16]))
}

fn keyspace(name: &str) -> KeyspaceDef {
    let replication = Replication::Simple(3);
    KeyspaceDef { name: name.into(), replication, sloppy_quorum: false, durable_writes: true, id: 1 }
}

fn table(name: &str, id: u64) -> TableDef {
    TableDef {
        id: TableId(id),
        keyspace: "shop".into(),
        name: name.into(),
        key_column: "k".into(),
        key_type: KeyType::Text,
        value_column: "v".into(),
        value_type: ValueType::Text,
        row: None,
        conflicts: Default::default(),
        default_time_to_live_s: 0,
        gc_grace_s: 1,
        compression: Default::default(),
        compaction: Default::default(),
        speculative_retry: String::new(),
        comment: String::new(),
    }
}

fn in_shop(table: &str) -> Resource {
    Resource::Table("shop".into(), table.into())
}

fn reader(name: &str, of: &[Resource]) -> RoleDef {
    let grants = of.iter().map(|resource| (resource.clone(), Permission::Select)).collect();
    RoleDef { name: name.into(), id: 1, password: None, login: true, superuser: false, grants }
}

/// Changes at the times 1 to 5.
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
fn a_grant_holds_for_what_is_in_its_resource_and_for_nothing_else() {
    let of = |name: &str| Resource::Keyspace(name.into());
    let all = [Resource::AllKeyspaces, of("shop"), in_shop("carts"), in_shop("items"), of("other")];
    let covered: [&[usize]; 5] = [&[0, 1, 2, 3, 4], &[1, 2, 3], &[2], &[3], &[4]];
    for (granted, covered) in all.iter().zip(covered) {
        let role = reader("ann", std::slice::from_ref(granted));
        for (place, asked) in all.iter().enumerate() {
            assert_eq!(role.may(Permission::Select, asked), covered.contains(&place), "{granted}, {asked}");
            assert!(!role.may(Permission::Modify, asked));
            assert!(RoleDef { superuser: true, ..role.clone() }.may(Permission::Modify, asked));
        }
    }
}

#[test]
fn what_is_dropped_takes_its_grants_along_and_changes_no_other_role() {
    let mut schema = shop();
    schema.set_table("shop", "carts", at(6), None);
    assert_eq!(schema.role("ann"), Some(&reader("ann", &[in_shop("items")])));
    let news = schema.since(at(5));
    assert_eq!(news.roles().map(|role| &*role.name).collect::<Vec<_>>(), ["ann"]);
    assert!(schema.knows_table("shop", "carts") && !schema.knows_table("shop", "never"));
    assert_eq!(schema.table_by_id(TableId(20)), None);
    assert_eq!(schema.table_by_id(TableId(30)), Some(&table("items", 30)));
}

#[test]
fn a_keyspace_is_dropped_with_what_was_in_it_before_and_not_with_what_came_later() {
    let mut schema = shop();
    schema.set_table("shop", "gone", at(6), None);
    schema.set_table("shop", "later", at(8), Some(table("later", 80)));
    schema.set_role("cat", at(9), Some(reader("cat", &[in_shop("later")])));
    schema.set_keyspace("shop", at(7), None);
    schema.set_keyspace("shop", at(10), Some(keyspace("shop")));
    assert_eq!(schema.tables().collect::<Vec<_>>(), [&table("later", 80)]);
    assert_eq!(schema.roles().map(|role| role.grants.len()).collect::<Vec<_>>(), [0, 0, 1]);
    assert!(schema.has(at(6)) && !schema.has(at(2)), "a drop keeps its stamp");
}

#[test]
fn the_news_since_a_version_bring_that_version_up_to_date() {
    let (mut behind, mut ahead) = (shop(), shop());
    assert_eq!(ahead.since(ahead.version()), Schema::default());
    ahead.set_keyspace("other", at(6), Some(keyspace("other")));
    ahead.set_table("shop", "carts", at(7), None);
    let news = ahead.since(behind.version());
    assert_eq!(news.table_names().collect::<Vec<_>>(), [("shop", "carts")]);
    behind.merge(&news);
    assert_eq!(behind, ahead);
    behind.merge(&shop());
    assert_eq!(behind, ahead, "what is older changes nothing");
}

#[test]
fn a_schema_that_is_read_knows_its_version() {
    let read: Schema = serde_json::from_str(&serde_json::to_string(&shop()).unwrap()).unwrap();
    assert_eq!((read.version(), read), (at(5), shop()));
}

#[test]
fn a_change_touches_only_the_options_that_it_names() {
    let from = table("carts", 20);
    let present = TableDef { comment: "meanwhile".into(), ..from.clone() };
    let to = TableDef { gc_grace_s: 9, ..from.clone() };
    assert_eq!(present.with_changes(&from, &to), TableDef { gc_grace_s: 9, ..present });
}
