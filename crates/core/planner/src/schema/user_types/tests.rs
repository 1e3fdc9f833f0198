//! Tests of changes to user types, also when they were planned concurrently.

use crate::Operation;
use crate::operation::authorization::{AuthRequirement, requirements};
use crate::schema::is_applied;
use crate::schema::test_support::{check_replay, commit, planned, run, schema_of};
use dunlin_types::limits::TYPE_DEPTH_MAX;
use dunlin_types::schema::role::{Permission, Resource};

const ITEM_AND_BOX: &str = "CREATE TYPE item (a int, b text); CREATE TYPE box (items list<frozen<item>>)";

#[test]
fn concurrent_changes_have_the_effect_of_running_in_commit_order() {
    let start =
        schema_of(&format!("{ITEM_AND_BOX}; CREATE TYPE tag (t int); CREATE TABLE s (k int PRIMARY KEY)"));
    let statements = [
        "CREATE TABLE t (k frozen<box> PRIMARY KEY)",
        "CREATE TABLE u (k int, c frozen<tag>, v vector<box, 2>, PRIMARY KEY (k, c))",
        "ALTER TABLE s ADD t tag",
        "CREATE TYPE \"int\" (a frozen<box>, b tuple<tag>)",
        "ALTER TYPE item ADD t frozen<tag>",
        "ALTER TYPE item RENAME a TO b AND b TO a",
        "ALTER TYPE tag ADD b frozen<box>",
        "ALTER TYPE tag ADD d duration",
        "ALTER TYPE tag ADD IF NOT EXISTS s set<int>",
        "DROP TYPE tag",
        "DROP TYPE IF EXISTS box",
        "DROP KEYSPACE dunlin",
    ];
    let earlier = ["DROP TYPE tag; CREATE TYPE tag (other text)"];
    for first in statements.iter().chain(&earlier) {
        let between = run(&start, first).unwrap();
        for second in statements {
            let concurrent = commit(&between, planned(&start, second).unwrap()).ok();
            assert_eq!(concurrent, run(&between, second).ok(), "{first}; {second}");
            match concurrent {
                Some(schema) if schema.keyspace("dunlin").is_none() => {
                    assert_eq!(schema.user_types().count(), 0)
                }
                Some(schema) => check_replay(&schema),
                None => {}
            }
        }
    }
}

#[test]
fn invalid_changes_name_the_problem() {
    let schema = schema_of(ITEM_AND_BOX);
    for (script, part) in [
        ("CREATE TYPE item (a int)", "already exists"),
        ("CREATE TYPE t (a int, a text)", "Duplicate field name a"),
        ("CREATE TYPE t (a item)", "use frozen<item>"),
        ("CREATE TABLE t (k int PRIMARY KEY, v box)", "v must be frozen"),
        ("ALTER TYPE item ADD c frozen<box>", "cannot contain itself"),
        ("ALTER TYPE item RENAME a TO b", "Duplicate field name b"),
        ("ALTER TYPE item RENAME a TO c AND c TO d", "Unknown field c"),
        ("ALTER TYPE iten ADD c int", "did you mean item?"),
        ("DROP TYPE item", "still used by user type box"),
        ("ALTER TABLE kv ADD v vector<box, 1>; DROP TYPE box", "still used by table kv"),
        ("ALTER TABLE kv ADD v item; ALTER TABLE kv DROP v", "not frozen"),
        ("CREATE TABLE t (k frozen<box> PRIMARY KEY); ALTER TYPE item ADD c int", "keys of table t"),
    ] {
        let error = run(&schema, script).unwrap_err();
        assert!(error.contains(part), "{script}: {error}");
    }
    check_replay(
        &run(&schema, "CREATE TABLE t (k int PRIMARY KEY, v item); ALTER TYPE item ADD s set<int>").unwrap(),
    );
}

#[test]
fn nested_types_stay_bounded_when_an_inner_type_grows() {
    let nested = |levels, fields: &str| {
        let outer = (1..levels)
            .map(|n| format!("CREATE TYPE t{n} ({});", fields.replace('$', &format!("frozen<t{}>", n - 1))));
        schema_of(&format!("CREATE TYPE t0 (a int); {}", outer.collect::<String>()))
    };
    let deep = run(&nested(TYPE_DEPTH_MAX, "a $"), "ALTER TABLE kv ADD v t15").unwrap();
    let wide = nested(12, "a $, b $");
    for (schema, text, part) in [
        (&deep, "ALTER TYPE t0 ADD b list<int>", "in type t15, types can be nested at most 16"),
        (&deep, "ALTER TABLE kv ADD w tuple<t15>", "nested at most 16"),
        (&wide, "ALTER TYPE t0 ADD b list<int>", "in type t11, a type or table can contain at most 8192"),
        (&wide, "ALTER TABLE kv ADD (v t11, w t11)", "at most 8192"),
        (&wide, "ALTER TABLE kv ADD v vector<t5, 2>", "at most 48"),
    ] {
        let error = run(schema, text).unwrap_err();
        assert!(error.contains(part), "{text}: {error}");
    }
}

#[test]
fn a_retried_change_is_recognised_after_another_one() {
    let before = schema_of(ITEM_AND_BOX);
    for text in
        ["ALTER TYPE item ADD c int", "ALTER TYPE item RENAME a TO b AND b TO a", "ALTER TABLE kv ADD v item"]
    {
        let Ok(Operation::Schema(change)) = planned(&before, text) else { panic!("{text}") };
        let after = run(&before, &format!("{text}; ALTER TYPE item ADD z int")).unwrap();
        assert!(is_applied(&after, &change) && !is_applied(&before, &change), "{text}");
    }
}

#[test]
fn changes_need_a_permission_on_the_keyspace() {
    for (text, permission) in [
        ("CREATE TYPE t (a int)", Permission::Create),
        ("ALTER TYPE box ADD a int", Permission::Alter),
        ("DROP TYPE box", Permission::Drop),
    ] {
        let required = requirements(&planned(&schema_of(ITEM_AND_BOX), text).unwrap());
        assert_eq!(required, [AuthRequirement::Permission(permission, Resource::AllTables("dunlin".into()))]);
    }
}
