//! Names in the `system` keyspace of the text protocol. The server defines the columns and supplies the rows.

/// The keyspace of the system tables.
pub const KEYSPACE: &str = "system";

/// The names of its tables, for completion and for suggestions in errors.
pub const TABLES: [&str; 5] = ["local", "peers", "keyspaces", "tables", "indexes"];
