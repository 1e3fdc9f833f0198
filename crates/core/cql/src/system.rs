//! The names of the built-in keyspaces and tables. The server supplies the rows of the system tables.

pub use dunlin_types::schema::role::SYSTEM_KEYSPACES as KEYSPACES;

/// The keyspace of the built-in functions, and of the tables that describe the cluster.
pub const KEYSPACE: &str = "system";
/// The keyspace that every new cluster starts with, and that a new session uses.
pub const DEFAULT_KEYSPACE: &str = "dunlin";
/// The table of text values that every new cluster has in the default keyspace.
pub const DEFAULT_TABLE: &str = "kv";
/// The table of binary values that every new cluster has in the default keyspace.
pub const DEFAULT_BLOB_TABLE: &str = "blobs";
/// The table of JSON documents that every new cluster has in the default keyspace.
pub const DEFAULT_DOCUMENT_TABLE: &str = "docs";
/// The table of counters that every new cluster has in the default keyspace.
pub const DEFAULT_COUNTER_TABLE: &str = "counts";
/// The map in which a table of documents stores their members.
pub const MEMBERS_COLUMN: &str = "$members";
/// The pseudo-column through which statements read and write that map as JSON.
pub const DOCUMENT_COLUMN: &str = "document";

/// The statements that give a cluster the default tables which it lacks.
pub const CREATE_DEFAULT_TABLES: [&str; 4] = [
    "CREATE TABLE IF NOT EXISTS dunlin.kv (key text PRIMARY KEY, value text) WITH conflicts = 'siblings'",
    "CREATE TABLE IF NOT EXISTS dunlin.blobs (key text PRIMARY KEY, value blob) WITH conflicts = 'siblings'",
    "CREATE TABLE IF NOT EXISTS dunlin.docs (key text PRIMARY KEY, \"$members\" map<text, text>) WITH conflicts = 'siblings'",
    "CREATE TABLE IF NOT EXISTS dunlin.counts (key text PRIMARY KEY, value counter) WITH conflicts = 'siblings'",
];

/// The definitions of the system tables, separated by empty lines: a one-line comment and a `CREATE TABLE` statement
/// that declares the columns in the order of `SELECT *`. The first column is the partition key.
///
/// Some drivers ignore a node or fail to connect if a table or column is missing, so all but `system.nodes` and
/// `system.tables` have the columns of Cassandra 5.0. Further columns come after those.
pub const DEFINITIONS: &str = include_str!("system.cql");

/// Returns whether a name is one of the [`KEYSPACES`].
pub fn is_keyspace(name: &str) -> bool {
    KEYSPACES.contains(&name)
}

/// Returns whether `system_virtual_schema` describes a keyspace, instead of `system_schema`.
pub fn is_virtual(keyspace: &str) -> bool {
    matches!(keyspace, "system_views" | "system_virtual_schema")
}

/// Returns the name of each system table as a statement spells it, with its keyspace.
pub fn table_names() -> impl Iterator<Item = &'static str> {
    DEFINITIONS.lines().filter_map(|line| line.strip_prefix("CREATE TABLE ")?.split(' ').next())
}
