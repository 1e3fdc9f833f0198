//! Names of keyspaces, tables, columns and options.

use crate::syntax::lexer::{Lexer, TokenKind, shorten};
use std::fmt;
use std::str::FromStr;

/// Returns whether a lower-case identifier is a reserved keyword, which must be quoted to be used as a name.
/// The keywords are those that Cassandra 5.0 reserves.
pub fn is_reserved(word: &str) -> bool {
    matches!(
        word,
        "add"
            | "allow"
            | "alter"
            | "and"
            | "apply"
            | "asc"
            | "authorize"
            | "batch"
            | "begin"
            | "by"
            | "columnfamily"
            | "create"
            | "delete"
            | "desc"
            | "describe"
            | "drop"
            | "entries"
            | "execute"
            | "false"
            | "from"
            | "full"
            | "grant"
            | "if"
            | "in"
            | "index"
            | "infinity"
            | "insert"
            | "into"
            | "is"
            | "keyspace"
            | "limit"
            | "materialized"
            | "modify"
            | "nan"
            | "norecursive"
            | "not"
            | "null"
            | "of"
            | "on"
            | "or"
            | "order"
            | "primary"
            | "rename"
            | "revoke"
            | "schema"
            | "select"
            | "set"
            | "table"
            | "to"
            | "token"
            | "true"
            | "truncate"
            | "unlogged"
            | "update"
            | "use"
            | "using"
            | "view"
            | "where"
            | "with"
    )
}

/// Formats a name for use in a statement, quoting it only if necessary.
#[derive(Clone, Copy)]
pub struct Quoted<'a>(pub &'a str);

impl Quoted<'_> {
    /// Appends the text that `Display` gives, at less cost.
    pub fn push_to(&self, out: &mut String) {
        if is_plain(self.0) { out.push_str(self.0) } else { out.push_str(&self.to_string()) }
    }
}

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if is_plain(self.0) {
            return f.write_str(self.0);
        }
        write!(f, "\"{}\"", self.0.replace('"', "\"\""))
    }
}

fn is_plain(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|b| b.is_ascii_lowercase())
        && bytes.all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && !is_reserved(name)
}

/// Table name, optionally qualified with a keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableName {
    /// Keyspace name; `None` means the session's current keyspace.
    pub keyspace: Option<String>,
    /// Unqualified table name.
    pub table: String,
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(keyspace) = &self.keyspace {
            write!(f, "{}.", Quoted(keyspace))?;
        }
        write!(f, "{}", Quoted(&self.table))
    }
}

/// Error for text that is not a valid table name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid table name {text:?}: expected table or keyspace.table; double-quote names that are not plain \
     identifiers"
)]
pub struct InvalidTableName {
    text: String,
}

impl FromStr for TableName {
    type Err = InvalidTableName;

    /// Parses a table name as written in statements: `t`, `ks.t` or `"Ks"."T"`. No other token may precede or
    /// follow it, so the text cannot inject anything else into a statement. Reserved keywords are accepted as
    /// names.
    fn from_str(text: &str) -> Result<TableName, InvalidTableName> {
        let bad = || InvalidTableName { text: shorten(text).into_owned() };
        let mut names = Vec::new();
        let mut lexer = Lexer::new(text);
        loop {
            names.push(match lexer.next_token().map_err(|_| bad())?.kind {
                TokenKind::Word(word) => word.to_ascii_lowercase(),
                TokenKind::QuotedName(name) if !name.is_empty() => name.into_owned(),
                _ => return Err(bad()),
            });
            match lexer.next_token().map_err(|_| bad())?.kind {
                TokenKind::End => break,
                TokenKind::Symbol(".") if names.len() == 1 => {}
                _ => return Err(bad()),
            }
        }
        let table = names.pop().ok_or_else(bad)?;
        Ok(TableName { keyspace: names.pop(), table })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_name_parses_and_round_trips() {
        for (text, keyspace, table) in [
            ("kv", None, "kv"),
            ("Shop.T", Some("shop"), "t"),
            ("\"S.x\" . \"T\"\"u\"", Some("S.x"), "T\"u"),
            ("from.table", Some("from"), "table"),
        ] {
            let name: TableName = text.parse().unwrap();
            assert_eq!((name.keyspace.as_deref(), name.table.as_str()), (keyspace, table));
            assert_eq!(name.to_string().parse(), Ok(name));
        }
        for text in ["", "a.b.c", "kv WHERE", "kv;", "kv; DROP TABLE kv", "'kv'", "\"\"", "a.", "5", "\"open"]
        {
            assert!(text.parse::<TableName>().is_err(), "{text}");
        }
    }

    #[test]
    fn names_are_quoted_only_when_necessary() {
        assert_eq!(Quoted("kv").to_string(), "kv");
        assert_eq!(Quoted("_kv").to_string(), "\"_kv\"");
        assert!(crate::parse("DROP TABLE _kv").unwrap_err().message.contains("double quotes"));
        assert_eq!(Quoted("Kv").to_string(), "\"Kv\"");
        assert_eq!(Quoted("table").to_string(), "\"table\"");
        assert_eq!(Quoted("a\"b").to_string(), "\"a\"\"b\"");
        assert_eq!(Quoted("").to_string(), "\"\"");
    }
}
