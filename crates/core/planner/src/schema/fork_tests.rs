//! Tests of what stored values mean after two forks of the schema have merged (invariant L7).

use super::test_support::{check_replay, run, schema_of};
use dunlin_types::schema::Schema;

const START: &str =
    "CREATE TYPE tag (t int); CREATE TABLE r (k int, c int, a int, u frozen<tag>, PRIMARY KEY (k, c))";
const TAGGED: &str = "CREATE TABLE s (k int PRIMARY KEY, v list<frozen<tag>>)";

/// Returns the merge of two forks, each of which has run a script after [`START`]. Checks that all nodes arrive at it.
fn merged_forks(earlier: &str, later: &str) -> Schema {
    let mut rolled_back = schema_of(START);
    let earlier = run(&rolled_back, earlier).unwrap();
    // Moves the stamps of this fork beyond those of the other.
    rolled_back.set_requires_logins(earlier.version(), false);
    let later = run(&rolled_back, later).unwrap();

    let merge = |own: &Schema, other: &Schema| {
        let mut merged = own.clone();
        merged.merge(other);
        assert_eq!(own.includes(other), merged == *own);
        assert_eq!(own.checksum() == merged.checksum(), merged == *own);
        merged
    };
    let merged = merge(&earlier, &later);
    for (own, other) in [(&later, &earlier), (&later, &merged), (&earlier, &merged), (&merged, &later)] {
        assert_eq!(merge(own, other), merged);
    }
    merged
}

/// Returns the id and name of each column that was added to `r`.
fn added_columns(schema: &Schema) -> String {
    let mut added = Vec::from_iter(schema.table("dunlin", "r").unwrap().columns());
    added.retain(|column| column.id > 4);
    added.sort_by_key(|column| column.id);
    Vec::from_iter(added.iter().map(|column| format!("{} {}", column.id, column.name))).join(", ")
}

/// Returns the names under which `r` shows the fields of `u`.
fn fields(schema: &Schema) -> String {
    let table = schema.table("dunlin", "r").unwrap();
    let tag = table.column("u").unwrap().ty.user_types().next().unwrap();
    Vec::from_iter(tag.fields.iter().map(|field| field.name.as_str())).join(", ")
}

#[test]
fn column_never_shows_the_values_that_another_fork_stored_under_its_id() {
    for (earlier, later, expected) in [
        ("ADD x int", "ADD x int", "5 x"),
        ("ADD x int", "WITH comment = 'c'", "5 x"),
        ("ADD (x int, z int)", "ADD x int", "5 x, 6 z"),
        ("ADD x int", "ADD y int", "5 forked_5"),
        ("ADD x int", "ADD x text", "5 forked_5"),
        ("ADD x int", "ADD x int static", "5 forked_5"),
        ("ADD x set<int>", "ADD x frozen<set<int>>", "5 forked_5"),
        ("ADD x int", "ADD (y int, x int)", "5 forked_5, 6 x"),
        ("ADD x int; ALTER TABLE r DROP x", "ADD y int", "5 forked_5"),
        ("ADD x int", "RENAME c TO x", "5 forked_5"),
    ] {
        let merged = merged_forks(&format!("ALTER TABLE r {earlier}"), &format!("ALTER TABLE r {later}"));
        assert_eq!(added_columns(&merged), expected, "{earlier}; {later}");
    }
}

#[test]
fn column_that_is_added_after_a_merge_has_an_id_that_no_fork_has_used() {
    let merged = merged_forks("ALTER TABLE r ADD x int", "ALTER TABLE r ADD y int");
    let mut repaired = run(&merged, "ALTER TABLE r ADD y int; ALTER TABLE r DROP forked_5").unwrap();
    repaired.merge(&merged);
    assert_eq!(added_columns(&repaired), "6 y");

    let merged = merged_forks("ALTER TABLE r ADD x int; ALTER TABLE r DROP x", "ALTER TABLE r DROP a");
    assert_eq!(added_columns(&run(&merged, "ALTER TABLE r ADD y int").unwrap()), "6 y");
}

#[test]
fn field_never_shows_the_values_that_another_fork_stored_at_its_position() {
    for (earlier, later, expected) in [
        ("ALTER TYPE tag ADD n int", "ALTER TYPE tag ADD n int", "t, n"),
        ("ALTER TYPE tag ADD n int", "ALTER TYPE tag ADD n int; ALTER TYPE tag RENAME n TO m", "t, m"),
        ("ALTER TYPE tag ADD n int", "ALTER TABLE r ADD x int", "t, n"),
        ("ALTER TYPE tag ADD n int", "ALTER TYPE tag ADD m int", "t, forked_2"),
        ("ALTER TYPE tag ADD n int", "ALTER TYPE tag ADD n text", "t, forked_2"),
        ("ALTER TYPE tag ADD n int", "ALTER TYPE tag RENAME t TO n", "n, forked_2"),
    ] {
        assert_eq!(fields(&merged_forks(earlier, later)), expected, "{earlier}; {later}");
    }
}

#[test]
fn nodes_agree_although_they_have_merged_different_parts_of_a_fork() {
    let (add, comment) = ("ALTER TABLE r ADD x int;", "ALTER TABLE r WITH comment = 'c';".repeat(3));
    let lagging = merged_forks(&format!("{add} DROP TABLE kv"), &comment);
    let complete = merged_forks(&format!("{add} ALTER TABLE r DROP x"), &comment);
    for (mut own, other) in [(lagging.clone(), complete.clone()), (complete, lagging)] {
        own.merge(&other);
        assert!(added_columns(&own).is_empty() && own.includes(&other));
    }
}

#[test]
fn table_that_was_defined_again_for_its_stored_data_keeps_its_primary_key() {
    let mut lost = schema_of("CREATE TABLE s (k int PRIMARY KEY, a int, b int)");
    let later = schema_of("CREATE TABLE s (k int PRIMARY KEY, a int); ALTER TABLE s WITH comment = 'c'");
    assert_eq!(lost.table("dunlin", "s").unwrap().id, later.table("dunlin", "s").unwrap().id);
    lost.merge(&later);
    assert_eq!(lost, later);
}

#[test]
fn node_that_has_missed_changes_finds_no_fork_in_them() {
    let changes = "ALTER TABLE r ADD x int; ALTER TYPE tag ADD n int; ALTER TABLE r DROP x; ALTER TABLE r ADD x text; \
         ALTER TYPE tag RENAME n TO t AND t TO n; ALTER TABLE r RENAME c TO d; ALTER TABLE r DROP u; DROP TYPE tag; \
         CREATE TYPE tag (other text); ALTER TABLE r ADD u frozen<tag>";
    let mut history = vec![schema_of(START)];
    for change in changes.split(';') {
        let next = run(history.last().unwrap(), change).unwrap();
        for earlier in &history {
            let mut behind = earlier.clone();
            behind.merge(&next.since(earlier.version()));
            assert!(behind == next && next.includes(earlier), "{change}");
        }
        history.push(next);
    }
}

#[test]
fn table_of_one_fork_takes_the_type_of_the_other_if_that_extends_its_own() {
    let extended = merged_forks("ALTER TYPE tag ADD n int; ALTER TYPE tag RENAME t TO m", TAGGED);
    check_replay(&run(&extended, "ALTER TABLE s ADD w int").unwrap());
    let dropped = merged_forks("DROP TABLE r; DROP TYPE tag", TAGGED);
    check_replay(&run(&dropped, "CREATE TYPE tag (t int)").unwrap());
}

#[test]
fn table_of_one_fork_never_reads_its_values_as_other_fields() {
    let conflicting =
        |later| merged_forks(&format!("DROP TABLE r; ALTER TYPE tag ADD n int; {TAGGED}"), later);
    let other_type = conflicting("DROP TABLE r; ALTER TYPE tag ADD s text");
    let other_name = conflicting("DROP TABLE r; ALTER TYPE tag ADD m int");
    let dropped = merged_forks("DROP TABLE r; DROP TYPE tag", TAGGED);
    for (schema, text) in [
        (&other_type, "ALTER TABLE s ADD w int"),
        (&other_type, "ALTER TYPE tag ADD z int"),
        (&other_name, "ALTER TABLE s ADD w int"),
        (&dropped, "CREATE TYPE tag (t text)"),
    ] {
        let error = run(schema, text).expect_err(text);
        assert!(error.contains("other fields than type tag"), "{text}: {error}");
    }
    check_replay(&run(&other_type, "DROP TABLE s; ALTER TYPE tag ADD z int").unwrap());
}
