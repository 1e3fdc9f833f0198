//! Tests of `BETWEEN` and `NOT IN`, and of the errors for the other additions of Cassandra 6.

use super::partitions::{MIXED, clustered, plan_in};
use dunlin_cql::{parse, parse_with_markers};
use dunlin_types::ErrorCode;

#[test]
fn between_is_two_inclusive_bounds() {
    for (between, bounds) in [
        ("a BETWEEN ? AND 1 + ? AND b = ?", "a >= ? AND a <= 1 + ? AND b = ?"),
        ("((a, b) BETWEEN (1, 2) AND :last)", "(a, b) >= (1, 2) AND (a, b) <= :last"),
        ("token(k) BETWEEN token(1) AND 5", "token(k) >= token(1) AND token(k) <= 5"),
        ("between BETWEEN 1 AND 2", "between >= 1 AND between <= 2"),
    ] {
        let parsed = |relations| parse_with_markers(&format!("DELETE FROM t WHERE {relations}")).unwrap();
        assert_eq!(parsed(between), parsed(bounds));
    }
}

#[test]
fn not_in_follows_the_rules_of_a_range() {
    let schema = clustered(MIXED);
    for (text, message) in [
        ("SELECT * FROM t $ AND a = 1 AND a NOT IN (2) ALLOW FILTERING", "specified more than once"),
        ("SELECT * FROM t $ AND a NOT IN (2) AND a > 1 AND a BETWEEN 3 AND 4", "only one lower"),
        ("SELECT * FROM t $ AND a NOT IN (2) AND b = 1", "ALLOW FILTERING"),
        ("SELECT * FROM t WHERE k NOT IN (1) AND j = 1", "ALLOW FILTERING"),
        ("SELECT * FROM t $ AND (b, c) NOT IN ((1, 2)) ALLOW FILTERING", "a tuple that starts at b"),
        ("SELECT * FROM t $ AND v NOT IN (1, null) ALLOW FILTERING", "cannot be null"),
        ("UPDATE t SET v = 1 $ AND a = 1 AND b = 1 AND c NOT IN (1)", "must be restricted with = or IN"),
    ] {
        let error = plan_in(&schema, text).unwrap_err();
        assert!(error.message.contains(message), "{text}: {error:?}");
    }
}

#[test]
fn other_additions_are_rejected_by_name() {
    for (text, name) in [
        ("BEGIN TRANSACTION SELECT * FROM t WHERE k = 1", "BEGIN TRANSACTION"),
        ("COMMIT TRANSACTION", "COMMIT"),
        ("COMMENT ON TABLE t IS 'x'", "COMMENT ON"),
        ("SECURITY LABEL ON TABLE t IS 'x'", "SECURITY LABEL"),
        ("CREATE TABLE u LIKE t", "LIKE"),
        ("CREATE TABLE u (k int PRIMARY KEY, v int CHECK v > 0)", "CHECK"),
        ("CREATE TABLE u (k int PRIMARY KEY CHECK k > 0)", "CHECK"),
        ("ALTER TABLE t ADD w int NOT NULL", "NOT NULL"),
        ("ALTER TABLE t WITH transactional_mode = 'full'", "transactional"),
        ("SELECT * FROM t WHERE m NOT CONTAINS KEY 1", "NOT CONTAINS"),
        ("SELECT * FROM t WHERE v = 1 WITH included_indexes = {i}", "index hints"),
        ("CREATE ROLE r WITH GENERATED PASSWORD", "GENERATED"),
        ("CREATE GENERATED ROLE", "GENERATED"),
        ("LIST SUPERUSERS", "SUPERUSERS"),
    ] {
        let error = parse(text).unwrap_err();
        let is_named = error.message.contains(name) && error.message.contains("Cassandra 6");
        assert!(is_named && error.code == ErrorCode::Syntax, "{text}: {error}");
    }
    let error = plan_in(&clustered(MIXED), "SELECT octet_length(v) FROM t").unwrap_err();
    assert!(error.message.contains("Cassandra 6"), "{error:?}");
    assert!(
        parse("UPDATE t SET v = 1 WHERE k = 1 IF v NOT IN (1)")
            .unwrap_err()
            .message
            .contains("only to WHERE")
    );
}
