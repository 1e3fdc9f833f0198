//! Tests of changes to indexes, also when they were planned concurrently. The statements that Cassandra accepts
//! and rejects are in `tests/differential/recorded/index-definitions.jsonl`.

use crate::Operation;
use crate::operation::authorization::{AuthRequirement, requirements};
use crate::schema::describe;
use crate::schema::is_applied;
use crate::schema::test_support::{commit, planned, run, schema_of};
use dunlin_types::schema::role::{Permission, Resource};
use dunlin_types::schema::{INDEXES_MAX, IndexDef, IndexId, IndexKind, Schema, Similarity, TextOptions};

const TABLE: &str = "CREATE TYPE item (a int); CREATE TABLE t (k int, c int, a text, \"A b\" int, \
    m map<text, int>, f frozen<set<int>>, u frozen<item>, v vector<float, 2>, PRIMARY KEY (k, c))";

fn indexes(schema: &Schema) -> &[IndexDef] {
    &schema.table("dunlin", "t").unwrap().indexes
}

#[test]
fn concurrent_changes_have_the_effect_of_running_in_commit_order() {
    let start = schema_of(&format!("{TABLE}; CREATE INDEX old ON t (FULL(f))"));
    let statements = [
        "CREATE INDEX ON t (a)",
        "CREATE INDEX IF NOT EXISTS i ON t (a)",
        "CREATE INDEX ON t (a) USING 'sai'",
        "CREATE INDEX ON t (a) USING 'sai' WITH OPTIONS = {'ascii': true}",
        "CREATE INDEX i ON t (u)",
        "CREATE INDEX t_a_idx ON kv (value)",
        "DROP INDEX old",
        "DROP INDEX IF EXISTS old",
        "ALTER TABLE t DROP a",
        "ALTER TABLE t DROP f",
        "ALTER TABLE t WITH comment = 'changed'",
        "ALTER TYPE item ADD d duration",
        "DROP TABLE t",
    ];
    for first in statements {
        let Ok(between) = run(&start, first) else { continue };
        for second in statements {
            let concurrent = commit(&between, planned(&start, second).unwrap());
            assert_eq!(concurrent.ok(), run(&between, second).ok(), "{first}; {second}");
        }
    }
}

#[test]
fn vector_index_is_exact_on_request_and_for_a_static_or_very_wide_column() {
    let schema = schema_of(
        "CREATE TABLE t (k int, c int, a vector<float, 2>, b vector<float, 2>, s vector<float, 2> STATIC, \
         w vector<float, 16385>, PRIMARY KEY (k, c)); CREATE INDEX ON t (a) USING 'sai' WITH OPTIONS = {'exact': false};
         CREATE INDEX ON t (b) USING 'sai' WITH OPTIONS = {'exact': true}; CREATE INDEX ON t (s) USING 'sai';
         CREATE INDEX ON t (w) USING 'sai'",
    );
    assert_eq!(Vec::from_iter(indexes(&schema).iter().map(IndexDef::is_stored)), [true, false, false, false]);
}

#[test]
fn described_indexes_can_be_replayed() {
    let schema = schema_of(&format!(
        "{TABLE}; CREATE INDEX ON t (a) USING 'SAI' WITH OPTIONS = {{'case_sensitive': 'FALSE', 'ascii': true}};
         CREATE CUSTOM INDEX \"on\" ON t (v) USING 'sai' WITH OPTIONS = {{'similarity_function': 'Euclidean'}};
         CREATE INDEX ON t (\"A b\"); CREATE INDEX ON t (m); CREATE INDEX ON t (KEYS(m));
         CREATE INDEX ON t (ENTRIES(m)); CREATE INDEX ON t (FULL(f)); CREATE INDEX ON kv (value)"
    ));
    let defs = indexes(&schema);
    let names: Vec<_> = defs.iter().map(|def| def.name.as_str()).collect();
    assert_eq!(names, ["t_a_idx", "on", "t_Ab_idx", "t_m_idx", "t_m_idx_1", "t_m_idx_2", "t_f_idx"]);
    assert_eq!(defs[0].text, TextOptions { ignore_case: true, ascii: true, ..TextOptions::default() });
    assert_eq!(defs[1].kind, IndexKind::Vector(Similarity::Euclidean));
    let without_ids = |schema: &Schema| -> Vec<_> {
        let all = schema.tables().flat_map(|table| table.indexes.clone());
        all.map(|def| IndexDef { id: IndexId(0), ..def }).collect()
    };
    assert_eq!(without_ids(&schema_of(&describe::schema(&schema).concat())), without_ids(&schema));
}

#[test]
fn indexed_columns_cannot_be_changed_and_truncation_keeps_the_indexes() {
    let schema = schema_of(&format!("{TABLE}; CREATE INDEX ON t (c); CREATE INDEX ON t (u)"));
    for change in
        ["ALTER TABLE t DROP (a, u)", "ALTER TABLE t RENAME c TO d", "ALTER TYPE item ADD d duration"]
    {
        assert!(run(&schema, change).unwrap_err().ends_with("drop the index first"), "{change}");
    }
    let changed = run(&schema, "ALTER TABLE t RENAME k TO j; ALTER TYPE item ADD b int; TRUNCATE t").unwrap();
    assert_eq!(indexes(&changed), indexes(&schema));
}

#[test]
fn a_planned_drop_spares_a_later_index_with_the_same_name() {
    let schema = schema_of("CREATE INDEX i ON kv (value)");
    let later = run(&schema, "DROP INDEX i; CREATE INDEX i ON kv (value)").unwrap();
    assert!(commit(&later, planned(&schema, "DROP INDEX i").unwrap()).is_err());
}

#[test]
fn changes_need_the_alter_permission_and_are_recognised_by_a_retry() {
    let mut schema = schema_of("");
    let alter =
        [AuthRequirement::Permission(Permission::Alter, Resource::Table("dunlin".into(), "kv".into()))];
    for text in ["CREATE INDEX ON kv (value)", "DROP INDEX kv_value_idx"] {
        let operation = planned(&schema, text).unwrap();
        assert_eq!(requirements(&operation), alter);
        let Operation::Schema(change) = operation else { panic!("{text}") };
        assert!(!is_applied(&schema, &change), "{text}");
        schema = run(&schema, &format!("{text}; ALTER TABLE kv WITH comment = 'later'")).unwrap();
        assert!(is_applied(&schema, &change), "{text}");
    }
}

#[test]
fn the_number_of_indexes_is_limited() {
    let script = |n| format!("ALTER TABLE kv ADD c{n} int; CREATE INDEX ON kv (c{n});");
    let schema = schema_of(&(0..INDEXES_MAX).map(script).collect::<String>());
    assert!(run(&schema, &script(INDEXES_MAX)).unwrap_err().contains("at most"));
}
