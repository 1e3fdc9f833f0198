//! The statements and system tables of the access matrix. In their texts, `$` is a keyspace for one caller, and the
//! prefix of the roles on which that caller works.

use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::RoleStatement;
use std::collections::BTreeSet;

/// The permission that a caller needs in order to run a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    Login,
    /// Each of these permissions, as `GRANT` spells them, separated by commas.
    Grants(&'static str),
    Superuser,
}
use Need::{Grants, Login, Nothing, Superuser};

/// The objects that `admin` creates for each caller.
pub const OBJECTS: &[&str] = &[
    "CREATE KEYSPACE $ WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE $.t (k int PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'",
    "CREATE TABLE $.s (k int PRIMARY KEY, v text)",
    "CREATE TABLE $.c (k int PRIMARY KEY, n counter) WITH conflicts = 'last_write_wins'",
    "CREATE ROLE $_role",
    "CREATE ROLE $_member",
];

/// The statements, in an order in which one caller can run them all.
const STATEMENTS: &[(&str, Need)] = &[
    ("CONSISTENCY ONE", Nothing),
    ("SERIAL CONSISTENCY", Nothing),
    ("TRACING ON", Nothing),
    ("TRACING", Nothing),
    ("PAGING 10", Nothing),
    ("PAGING", Nothing),
    ("LOGIN 'admin' 'the-secret-of-tests'", Nothing),
    ("SHOW SESSION", Nothing),
    ("SHOW VERSION", Nothing),
    ("HELP", Nothing),
    ("QUIT", Nothing),
    ("USE $", Login),
    ("DESCRIBE SCHEMA", Login),
    ("DESCRIBE CLUSTER", Login),
    ("DESCRIBE KEYSPACES", Login),
    ("DESCRIBE TABLES", Login),
    ("DESCRIBE TYPES", Login),
    ("DESCRIBE FUNCTIONS", Login),
    ("DESCRIBE KEYSPACE $", Login),
    ("DESCRIBE TABLE $.t", Login),
    ("DESCRIBE TABLE $.t WITH INTERNALS", Login),
    ("DESCRIBE $.t", Login),
    ("SHOW REPLICAS 1 $", Login),
    ("SELECT * FROM $.t WHERE k = 1", Grants("SELECT ON $.t")),
    ("SELECT COUNT(*) FROM $.s", Grants("SELECT ON $.s")),
    ("EXPLAIN SELECT * FROM $.t WHERE k = 1", Grants("SELECT ON $.t")),
    ("WATCH * FROM $.t WHERE k = 1", Grants("SELECT ON $.t")),
    ("INSERT INTO $.s (k, v) VALUES (1, 'a')", Grants("MODIFY ON $.s")),
    ("INSERT INTO $.t JSON '{\"k\": 1}'", Grants("MODIFY ON $.t")),
    ("UPDATE $.t SET v = 'b' WHERE k = 1", Grants("MODIFY ON $.t")),
    ("UPDATE $.c SET n = n + 1 WHERE k = 1", Grants("MODIFY ON $.c")),
    ("UPDATE $.t SET v = 'c' WHERE k = 1 IF v = 'b'", Grants("MODIFY ON $.t, SELECT ON $.t")),
    ("DELETE FROM $.t WHERE k = 1", Grants("MODIFY ON $.t")),
    (
        "BEGIN UNLOGGED BATCH DELETE FROM $.t WHERE k = 1; DELETE FROM $.s WHERE k = 1; APPLY BATCH",
        Grants("MODIFY ON $.t, MODIFY ON $.s"),
    ),
    (
        "BEGIN BATCH INSERT INTO $.t (k) VALUES (2) IF NOT EXISTS; APPLY BATCH",
        Grants("MODIFY ON $.t, SELECT ON $.t"),
    ),
    ("TRUNCATE $.t", Grants("MODIFY ON $.t")),
    (
        "CREATE KEYSPACE $_new WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        Grants("CREATE ON ALL KEYSPACES"),
    ),
    ("ALTER KEYSPACE $ WITH durable_writes = true", Grants("ALTER ON KEYSPACE $")),
    ("CREATE TABLE $.created (k int PRIMARY KEY)", Grants("CREATE ON ALL TABLES IN KEYSPACE $")),
    ("ALTER TABLE $.t WITH comment = 'x'", Grants("ALTER ON $.t")),
    ("ALTER TABLE $.t ADD w int", Grants("ALTER ON $.t")),
    ("CREATE INDEX i ON $.t (v)", Grants("ALTER ON $.t")),
    ("DESCRIBE INDEX $.i", Login),
    ("DROP INDEX $.i", Grants("ALTER ON $.t")),
    ("CREATE TYPE $.u (a int)", Grants("CREATE ON KEYSPACE $")),
    ("ALTER TYPE $.u ADD b int", Grants("ALTER ON KEYSPACE $")),
    ("DESCRIBE TYPE $.u", Login),
    ("DROP TYPE $.u", Grants("DROP ON KEYSPACE $")),
    ("DROP TABLE IF EXISTS $.absent", Login),
    ("DROP MATERIALIZED VIEW IF EXISTS $.absent", Login),
    ("CREATE ROLE $_new", Grants("CREATE ON ALL ROLES")),
    ("CREATE USER $_super SUPERUSER", Superuser),
    ("ALTER ROLE $_role WITH LOGIN = true", Grants("ALTER ON ROLE $_role")),
    ("ALTER ROLE $_role WITH SUPERUSER = false", Superuser),
    ("GRANT SELECT ON $.t TO $_role", Grants("AUTHORIZE ON $.t, SELECT ON $.t")),
    ("REVOKE SELECT ON $.t FROM $_role", Grants("AUTHORIZE ON $.t, SELECT ON $.t")),
    ("GRANT $_role TO $_member", Grants("AUTHORIZE ON ROLE $_role")),
    ("REVOKE $_role FROM $_member", Grants("AUTHORIZE ON ROLE $_role")),
    ("LIST ROLES", Login),
    ("LIST USERS", Login),
    ("LIST ROLES OF $_role", Grants("DESCRIBE ON ALL ROLES")),
    ("LIST ALL PERMISSIONS", Grants("DESCRIBE ON ALL ROLES")),
    ("LIST ALL PERMISSIONS OF $_role", Grants("DESCRIBE ON ALL ROLES")),
    ("DROP ROLE $_role", Grants("DROP ON ROLE $_role")),
    ("DROP TABLE $.s", Grants("DROP ON $.s")),
    ("DROP KEYSPACE $", Grants("DROP ON KEYSPACE $")),
];

/// The tables of each system keyspace, separated by spaces.
const SYSTEM_TABLES: &[(&str, &str, Need)] = &[
    (
        "system",
        "local peers peers_v2 nodes tables \"IndexInfo\" built_views size_estimates table_estimates",
        Login,
    ),
    (
        "system_schema",
        "keyspaces tables columns dropped_columns indexes types views column_masks triggers functions aggregates",
        Login,
    ),
    ("system_virtual_schema", "keyspaces tables columns", Login),
    // A role without `SELECT` sees only its own traces.
    ("system_traces", "sessions events", Login),
    (
        "system_auth",
        "roles role_members role_permissions resource_role_permissons_index network_permissions",
        Grants("SELECT ON KEYSPACE system_auth"),
    ),
    (
        "system_views",
        "clients queries sai_column_indexes settings",
        Grants("SELECT ON KEYSPACE system_views"),
    ),
];

/// The sources of the syntax tree, from which the kinds of statements are read.
const SYNTAX_TREE: &str = concat!(
    include_str!("../../../../../core/cql/src/syntax/statement.rs"),
    include_str!("../../../../../core/cql/src/syntax/statement/data.rs"),
    include_str!("../../../../../core/cql/src/syntax/statement/schema.rs"),
);
const SYSTEM_SCHEMA: &str = include_str!("../../../../../core/cql/src/system.cql");

/// Returns every entry of the matrix. Panics if a kind of statement or a system table has none.
pub fn entries() -> Vec<(String, Need)> {
    let mut entries = Vec::new();
    for (keyspace, tables, need) in SYSTEM_TABLES {
        entries.extend(tables.split(' ').map(|table| (format!("SELECT * FROM {keyspace}.{table}"), *need)));
    }
    for table in
        SYSTEM_SCHEMA.lines().filter_map(|line| line.strip_prefix("CREATE TABLE ")?.split(' ').next())
    {
        let read = format!("SELECT * FROM {table}");
        assert!(entries.iter().any(|(text, _)| *text == read), "the access matrix has no entry for {table}");
    }
    entries.extend(STATEMENTS.iter().map(|(text, need)| ((*text).to_owned(), *need)));
    let covered: BTreeSet<_> = entries.iter().flat_map(|(text, _)| kinds(text)).collect();
    for name in [
        "Statement",
        "SchemaStatement",
        "RoleStatement",
        "RoleListing",
        "SessionStatement",
        "DescribeStatement",
        "WriteAction",
    ] {
        for variant in variants(name) {
            assert!(
                covered.contains(&(name, variant.to_owned())),
                "the access matrix lacks {name}::{variant}"
            );
        }
    }
    entries
}

/// Returns the names of the variants of an enum of the syntax tree.
fn variants(name: &str) -> impl Iterator<Item = &'static str> + use<> {
    let (_, rest) = SYNTAX_TREE.split_once(&format!("pub enum {name} {{\n")).expect("the enum exists");
    let lines = rest.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    lines.filter(|line| line.starts_with(char::is_uppercase)).map(first_word)
}

/// Returns the enums and variants that tell which kind of statement `text` is.
fn kinds(text: &str) -> Vec<(&'static str, String)> {
    let statement =
        dunlin_cql::parse(&text.replace('$', "ks")).unwrap_or_else(|error| panic!("{text}: {error}"));
    let inner = match &statement {
        Statement::Schema { statement: inner, .. } => Some(("SchemaStatement", format!("{inner:?}"))),
        Statement::Role(inner) => Some(("RoleStatement", format!("{inner:?}"))),
        Statement::Session(inner) => Some(("SessionStatement", format!("{inner:?}"))),
        Statement::Describe(inner) => Some(("DescribeStatement", format!("{inner:?}"))),
        Statement::Write(write) => Some(("WriteAction", format!("{:?}", write.action))),
        _ => None,
    };
    let listing = match &statement {
        Statement::Role(RoleStatement::List(inner)) => Some(("RoleListing", format!("{inner:?}"))),
        _ => None,
    };
    let all = inner.into_iter().chain(listing).chain([("Statement", format!("{statement:?}"))]);
    all.map(|(name, debug)| (name, first_word(&debug).to_owned())).collect()
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default()
}
