//! Read-only tables of the `system` keyspace. The server supplies the rows; this module defines the table
//! names and columns.

use crate::lexer::{Lexer, TokenKind};
use crate::name::Quoted;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};

/// The keyspace of the system tables.
pub const KEYSPACE: &str = "system";

/// Table of the `system` keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemTable {
    /// `system.local`: this node.
    Local,
    /// `system.peers`: the other nodes.
    Peers,
    /// `system.keyspaces`: keyspace definitions.
    Keyspaces,
    /// `system.tables`: table definitions.
    Tables,
}

impl SystemTable {
    /// All system tables.
    pub const ALL: [SystemTable; 4] =
        [SystemTable::Local, SystemTable::Peers, SystemTable::Keyspaces, SystemTable::Tables];

    /// Returns the unqualified table name.
    pub fn name(self) -> &'static str {
        match self {
            SystemTable::Local => "local",
            SystemTable::Peers => "peers",
            SystemTable::Keyspaces => "keyspaces",
            SystemTable::Tables => "tables",
        }
    }

    /// Looks up a system table by its unqualified name.
    pub fn from_name(name: &str) -> Option<SystemTable> {
        SystemTable::ALL.into_iter().find(|table| table.name() == name)
    }

    /// Returns the column names. The server supplies one cell per column in each row.
    pub fn columns(self) -> &'static [&'static str] {
        match self {
            SystemTable::Local => &[
                "name",
                "host_id",
                "cluster_name",
                "cluster_id",
                "data_center",
                "rack",
                "generation",
                "version",
                "status",
                "layout_version",
                "vnodes",
                "schema_digest",
                "client_address",
                "internode_address",
                "admin_address",
            ],
            SystemTable::Peers => &[
                "name",
                "host_id",
                "data_center",
                "rack",
                "status",
                "is_up",
                "client_address",
                "internode_address",
                "admin_address",
            ],
            SystemTable::Keyspaces => &["keyspace_name", "replication", "sloppy_quorum", "durable_writes"],
            SystemTable::Tables => &[
                "keyspace_name",
                "table_name",
                "id",
                "key_column",
                "key_type",
                "value_column",
                "value_type",
                "conflicts",
                "default_time_to_live",
                "gc_grace_seconds",
                "compaction",
                "compression",
                "speculative_retry",
                "comment",
                "columns",
            ],
        }
    }
}

/// Formats the cell `columns` of `system.tables`: the name, type and kind of each column, as in
/// `room text partition_key, at timestamp desc, topic text static, body text regular`.
pub fn column_list(columns: &[ColumnDef]) -> String {
    let entry =
        |column: &ColumnDef| format!("{} {} {}", Quoted(&column.name), column.ty, kind_name(column.kind));
    columns.iter().map(entry).collect::<Vec<_>>().join(", ")
}

/// Parses the output of [`column_list`]. Returns `None` if it is malformed or has an unknown type.
pub fn parse_column_list(list: &str) -> Option<Vec<(String, ColumnType, ColumnKind)>> {
    use ColumnKind::{Clustering, PartitionKey, Regular, Static};
    let kinds =
        [PartitionKey, Clustering(SortOrder::Ascending), Clustering(SortOrder::Descending), Static, Regular];
    let (mut lexer, mut columns) = (Lexer::new(list), Vec::new());
    let mut next = || lexer.next_token().ok().map(|token| token.kind);
    loop {
        let name = match next()? {
            TokenKind::Word(name) => name.to_owned(),
            TokenKind::QuotedName(name) => name.into_owned(),
            _ => return None,
        };
        let (TokenKind::Word(ty), TokenKind::Word(kind)) = (next()?, next()?) else { return None };
        let kind = kinds.into_iter().find(|known| kind_name(*known) == kind)?;
        columns.push((name, ColumnType::from_name(ty)?, kind));
        match next()? {
            TokenKind::Symbol(",") => {}
            TokenKind::End => return Some(columns),
            _ => return None,
        }
    }
}

fn kind_name(kind: ColumnKind) -> &'static str {
    match kind {
        ColumnKind::Clustering(SortOrder::Ascending) => "asc",
        ColumnKind::Clustering(SortOrder::Descending) => "desc",
        kind => kind.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_list_round_trips() {
        let list =
            r#""a, ""b" int partition_key, c time asc, d uuid desc, "select" text static, v blob regular"#;
        let columns = parse_column_list(list).unwrap().into_iter();
        let columns: Vec<_> = columns.map(|(name, ty, kind)| ColumnDef { id: 1, name, ty, kind }).collect();
        assert_eq!(columns[0].name, "a, \"b");
        assert_eq!(column_list(&columns), list);
    }
}
