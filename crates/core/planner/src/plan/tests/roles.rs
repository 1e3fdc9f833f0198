//! Tests for role statements.

use super::*;
use dunlin_types::schema::role::Secret;

#[test]
fn role_options_are_parsed_and_validated() {
    let set = |statement: &str| match planned(statement) {
        Ok(Operation::SetRole { role, password, if_needed }) => (role, password, if_needed),
        other => panic!("{statement}: {other:?}"),
    };
    let (role, password, if_needed) =
        set("CREATE ROLE IF NOT EXISTS 'Bob' WITH PASSWORD = 'pw' AND LOGIN = true");
    assert_eq!(
        (role.name.as_str(), role.is_new, role.login, role.superuser),
        ("Bob", true, Some(true), None)
    );
    assert_eq!((password, if_needed), (Some(Secret("pw".to_owned())), true));
    for (statement, expected) in [
        (
            "CREATE ROLE admin",
            "INVALID: admin is not a role: the name is reserved for the superuser defined in the node configuration \
             (client.superuser_file)",
        ),
        (
            "ALTER ROLE ann WITH OPTIONS = {'requests_per_second': 0}",
            "INVALID: requests_per_second must be an integer from 1 to 4294967295; leave it out for no limit",
        ),
        (
            "ALTER ROLE ann WITH OPTIONS = {'scans': 1}",
            "INVALID: unknown entry \"scans\" in the OPTIONS of a role: there are requests_per_second and \
             concurrent_scans",
        ),
        (
            "GRANT CREATE ON kv TO ann",
            "SYNTAX: none of these permissions applies to table dunlin.kv: see HELP GRANT",
        ),
        (
            "GRANT MODIFY ON system.local TO ann",
            "UNAUTHORIZED: table system.local is read-only: granting anything but SELECT on it is not permitted",
        ),
        (
            "CREATE ROLE bob WITH PASSWORD = 'a' AND HASHED PASSWORD = 'b'",
            "SYNTAX: give either PASSWORD or HASHED PASSWORD, not both",
        ),
        (
            "ALTER ROLE ann",
            "INVALID: ALTER ROLE requires an option: WITH PASSWORD = '...', LOGIN = ... or SUPERUSER = ...",
        ),
        ("CREATE ROLE bob WITH LOGIN = 'yes'", "INVALID: login must be true or false"),
        (
            "CREATE ROLE bob WITH colour = 1",
            "SYNTAX: Unknown property 'colour'; valid options: password, hashed password, login, superuser, options",
        ),
        ("CREATE ROLE bob WITH PASSWORD = ''", "INVALID: a password must be 1 to 1024 bytes long"),
        (
            "GRANT SELECT ON nothing TO ann",
            "INVALID: Resource <table dunlin.nothing> doesn't exist; available: kv, lww",
        ),
    ] {
        assert_eq!(planned(statement).unwrap_err().to_string(), expected, "{statement}");
    }
}

#[test]
fn other_spellings_are_the_same_statements() {
    for (other, plain) in [
        (
            "CREATE USER Bob WITH PASSWORD 'p' NOSUPERUSER",
            "CREATE ROLE 'Bob' WITH PASSWORD = 'p' AND SUPERUSER = false AND LOGIN = true",
        ),
        (
            "ALTER USER IF EXISTS 'bob' WITH HASHED PASSWORD 'h'",
            "ALTER ROLE IF EXISTS bob WITH HASHED PASSWORD = 'h'",
        ),
        ("DROP USER IF EXISTS bob", "DROP ROLE IF EXISTS Bob"),
        ("CREATE ROLE bob WITH ACCESS TO ALL DATACENTERS AND ACCESS FROM ALL CIDRS", "CREATE ROLE bob"),
        ("GRANT MODIFY PERMISSION, SELECT ON role TO bob", "GRANT SELECT, MODIFY ON TABLE role TO bob"),
    ] {
        assert_eq!(parse(other).unwrap(), parse(plain).unwrap(), "{other}");
    }
    for unsupported in
        ["CREATE ROLE bob WITH ACCESS TO DATACENTERS {'a'}", "GRANT EXECUTE ON ALL FUNCTIONS TO bob"]
    {
        assert!(parse(unsupported).unwrap_err().message.ends_with("are not supported"), "{unsupported}");
    }
}

#[test]
fn passwords_are_redacted_in_debug_output() {
    for statement in [
        "CREATE ROLE bob WITH PASSWORD = 'hidden'",
        "CREATE USER bob WITH HASHED PASSWORD 'hidden'",
        "LOGIN 'ann' 'hidden'",
    ] {
        let shown = format!("{:?}", planned(statement));
        assert!(!shown.contains("hidden"), "{shown}");
    }
}
