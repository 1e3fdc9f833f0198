//! Tests for the cache of plans.

use super::*;
use dunlin_cql::Splitter;

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";

fn tables() -> Arc<Schema> {
    let mut schema = schema();
    let values = "s text, d decimal, a inet, at timestamp, b blob, id uuid, l list<int>";
    define(&mut schema, &format!("CREATE TABLE wide (k int, c int, {values}, PRIMARY KEY (k, c))"));
    define(&mut schema, "CREATE TABLE counts (k int PRIMARY KEY, n counter)");
    define(&mut schema, "CREATE TABLE tree (k int, path text, PRIMARY KEY (k, path))");
    Arc::new(schema)
}

fn shape_of<'a>(text: &'a str, session: &'a SessionState) -> Option<StatementShape<'a>> {
    StatementShape::of(text, &Splitter::literals_of(text), session)
}

fn cached(
    cache: &mut PlanCache,
    text: &str,
    schema: &Arc<Schema>,
    session: &SessionState,
) -> Option<Operation> {
    let shape = shape_of(text, session)?;
    let plan = cache.get(&shape, schema)?;
    shape.bind(&plan, schema, &Meter::unlimited())
}

fn plan_of(cache: &mut PlanCache, text: &str, schema: &Arc<Schema>) -> Arc<PreparedStatement> {
    cache.get(&shape_of(text, &SessionState::default()).unwrap(), schema).expect(text)
}

/// Puts every kind of literal in every position, so that most statements meet the plan of an earlier one.
#[test]
fn cached_plan_gives_the_operation_of_the_text_or_none() {
    let (schema, session, mut cache) = (tables(), SessionState::default(), PlanCache::default());
    let literals = format!(
        "1 0 -1 3000000000 1.50 1e3 'a' '' 'it''s' $$?$$ '::ffff:1.2.3.4' '2026-12-24' '{{\"key\":\"a\"}}' 0x 0x00000001 \
         'a%' '%a' 0xABC {ID} '{ID}' deadbeef-e29b-41d4-a716-446655440000 P0001-02-03T04:05:06 -P1D 1e-3 1h null true ? :s (1) 1+1"
    );
    let check = |cache: &mut PlanCache, statement: &str| {
        let mut hits = 0;
        for literal in literals.split(' ') {
            let text = statement.replace('#', literal);
            if let Some(operation) = cached(cache, &text, &schema, &session) {
                assert_eq!(
                    operation,
                    plan(parse(&text).expect(&text), &schema, &session).expect(&text),
                    "{text}"
                );
                hits += 1;
            }
        }
        hits
    };
    for statement in [
        "SELECT value, CONTEXT(value) FROM kv WHERE key = #;",
        "select * from wide where k=1 and c># and c<9 -- 'comment'",
        "SELECT s FROM wide WHERE k IN (7, #) PER PARTITION LIMIT 2 LIMIT 3",
        "SELECT s FROM wide WHERE k = 1 LIMIT #",
        "SELECT s FROM wide WHERE d = # ALLOW FILTERING",
        "SELECT s FROM wide WHERE l CONTAINS # ALLOW FILTERING",
        "SELECT s FROM wide WHERE s LIKE # ALLOW FILTERING",
        "SELECT * FROM tree WHERE k = 1 AND path LIKE #",
        "DELETE FROM tree WHERE k = 1 AND path LIKE #",
        "SELECT s FROM wide WHERE k = 1 AND c NOT IN (7, #)",
        "SELECT s FROM wide WHERE k = 1 AND (c) > (#)",
        "SELECT value FROM kv WHERE key = 'a' USING AFTER #",
        "SELECT value FROM kv USING PAGE #",
        "INSERT INTO kv (key, value) VALUES (#, 'v') USING DURABILITY synced AND TIMEOUT 2s",
        "INSERT INTO kv (key, value) VALUES ('k', 'v') USING CONTEXT #",
        "INSERT INTO kv (key, value) VALUES ('k', 'v') USING REQUEST #",
        "INSERT INTO kv (key, value) VALUES ('k', 'v') USING TTL #",
        "INSERT INTO kv JSON #",
        "INSERT INTO lww (k, v) VALUES (1, #) USING TIMESTAMP 5",
        "UPDATE lww USING TIMESTAMP # SET v = 1 WHERE k = 1",
        "UPDATE lww SET v = 1 WHERE k = 1 IF v = #",
        "UPDATE lww SET v = 1 WHERE k = 1 IF v != #",
        "UPDATE wide SET a = # WHERE k = 1 AND c = 2",
        "UPDATE wide SET at = # WHERE k = 1 AND c = 2",
        "UPDATE wide SET b = # WHERE k = 1 AND c = 2",
        "UPDATE wide SET d = # WHERE k = 1 AND c = 2",
        "UPDATE wide SET id = # WHERE k = 1 AND c = 2",
        "UPDATE wide SET l = # WHERE k = 1 AND c = 2",
        "UPDATE counts SET n = n - # WHERE k = 1",
        "DELETE FROM wide WHERE k = 1 AND c <= #",
    ] {
        assert!(check(&mut cache, statement) > 0, "never cached: {statement}");
    }
    for statement in [
        "SELECT value FROM kv WHERE key IN #",
        "SELECT value FROM kv WHERE TOKEN(key) > #",
        "SELECT k + # FROM wide",
        "SELECT * FROM system.local WHERE key = #",
        "UPDATE lww SET v = 1 / # WHERE k = 1",
        "UPDATE wide SET l = [#] WHERE k = 1 AND c = 2",
        "UPDATE counts SET n = n # WHERE k = 1",
    ] {
        check(&mut cache, statement);
    }
}

#[test]
fn literals_of_every_kind_share_a_plan_wherever_they_start() {
    let (schema, mut cache) = (tables(), PlanCache::default());
    for (statement, first, second) in [
        ("UPDATE wide SET id=# WHERE k = 1 AND c = 2", ID, "deadbeef-e29b-41d4-a716-446655440000"),
        ("UPDATE wide SET d=/* 1 '*/# WHERE k = 1 AND c = 2", "1.5", "-2e-3"),
        ("UPDATE wide SET b = -- 7\n# WHERE k = 1 AND c = 2", "0x", "0xb0b1"),
        ("/* 1 */ update wide set s=#where\"k\"=1 and c=2", "'it''s'", "$$5 '$$"),
        ("SELECT s AS s1 FROM wide WHERE k IN (#,2)", "-1", "30"),
        ("DELETE FROM kv USING REQUEST '#' WHERE key = 'a'", ID, "deadbeef-e29b-41d4-a716-446655440000"),
    ] {
        let [first, second] = [first, second].map(|literal| statement.replace('#', literal));
        let plans = [&first, &second].map(|text| plan_of(&mut cache, text, &schema));
        assert!(Arc::ptr_eq(&plans[0], &plans[1]), "{statement}");
        let session = SessionState::default();
        let expected = plan(parse(&second).unwrap(), &schema, &session).unwrap();
        assert_eq!(cached(&mut cache, &second, &schema, &session), Some(expected), "{second}");
    }
}

#[test]
fn request_in_a_comment_does_not_make_a_string_a_uuid() {
    let text = format!("UPDATE wide SET id = -- REQUEST\n'{ID}' WHERE k = 1 AND c = 2");
    assert_eq!(cached(&mut PlanCache::default(), &text, &tables(), &SessionState::default()), None);
}

#[test]
fn plan_is_shared_until_the_schema_changes() {
    let (schema, mut cache) = (tables(), PlanCache::default());
    let first = plan_of(&mut cache, "SELECT * FROM kv WHERE key = 'a'", &schema);
    assert!(Arc::ptr_eq(&first, &plan_of(&mut cache, "SELECT * FROM kv WHERE key = $$bc$$", &schema)));

    let mut altered = Schema::clone(&schema);
    altered.set_table("dunlin", "kv", (Micros(schema.stamp_max().0 + 1), HostId([1; 16])), None);
    define(&mut altered, "CREATE TABLE kv (key text PRIMARY KEY, value text, extra int)");
    let second = plan_of(&mut cache, "SELECT * FROM kv WHERE key = 'a'", &Arc::new(altered));
    assert_eq!(second.columns().unwrap().len(), first.columns().unwrap().len() + 1);
}

#[test]
fn plan_follows_the_keyspace_and_settings_of_the_session() {
    let (schema, mut cache, text) = (tables(), PlanCache::default(), "DELETE FROM kv WHERE key = 'a'");
    plan_of(&mut cache, text, &schema);
    let weak = SessionState { consistency: Consistency::One, ..SessionState::default() };
    assert_eq!(
        cached(&mut cache, text, &schema, &weak),
        Some(plan(parse(text).unwrap(), &schema, &weak).unwrap())
    );
    let elsewhere = SessionState { keyspace: "fast".to_owned(), ..SessionState::default() };
    assert_eq!(cached(&mut cache, text, &schema, &elsewhere), None);
}

#[test]
fn cache_and_shapes_are_bounded() {
    let (schema, mut cache) = (tables(), PlanCache::default());
    let text = |n: usize| format!("SELECT * FROM kv -- {n:0900}");
    let first = Arc::downgrade(&plan_of(&mut cache, &text(0), &schema));
    for n in 1..200 {
        plan_of(&mut cache, &text(n), &schema);
    }
    assert!(first.upgrade().is_none());
    assert!(shape_of(&text(0).repeat(2), &SessionState::default()).is_none());
}
