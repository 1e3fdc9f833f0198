//! Formats the statements that change keyspaces, tables, indexes and user types.

use super::{StringLiteral, clause, exists, list, names, not_exists, optional, with};
use crate::syntax::name::Quoted;
use crate::syntax::statement::{
    ColumnDeclaration, CreateIndex, CreateTable, CreateType, FieldDeclaration, IndexColumnDeclaration,
    PrimaryKey, SchemaStatement, TableAlteration, TypeAlteration,
};
use crate::syntax::type_name::TypeName;
use std::fmt::{Display, Formatter, Result};

impl Display for SchemaStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            SchemaStatement::CreateKeyspace { if_not_exists, name, options } => {
                write!(f, "CREATE KEYSPACE {}{}{}", not_exists(*if_not_exists), Quoted(name), with(options))
            }
            SchemaStatement::AlterKeyspace { if_exists, name, options } => {
                write!(f, "ALTER KEYSPACE {}{}{}", exists(*if_exists), Quoted(name), with(options))
            }
            SchemaStatement::DropKeyspace { if_exists, name } => {
                write!(f, "DROP KEYSPACE {}{}", exists(*if_exists), Quoted(name))
            }
            SchemaStatement::CreateTable(create) => create.fmt(f),
            SchemaStatement::AlterTable { if_exists, table, alteration } => {
                write!(f, "ALTER TABLE {}{table}{alteration}", exists(*if_exists))
            }
            SchemaStatement::DropTable { if_exists, table } => {
                write!(f, "DROP TABLE {}{table}", exists(*if_exists))
            }
            SchemaStatement::CreateIndex(create) => create.fmt(f),
            SchemaStatement::DropIndex { if_exists, name } => {
                write!(f, "DROP INDEX {}{name}", exists(*if_exists))
            }
            SchemaStatement::CreateType(CreateType { if_not_exists, name, fields }) => {
                let name = TypeName::User(name.clone());
                write!(f, "CREATE TYPE {}{name} ({})", not_exists(*if_not_exists), list(fields))
            }
            SchemaStatement::AlterType { if_exists, name, alteration } => {
                write!(f, "ALTER TYPE {}{}", exists(*if_exists), TypeName::User(name.clone()))?;
                match alteration {
                    TypeAlteration::Add { if_not_exists, field } => {
                        write!(f, " ADD {}{field}", not_exists(*if_not_exists))
                    }
                    TypeAlteration::Rename { if_exists, fields } => write_renames(f, *if_exists, fields),
                }
            }
            SchemaStatement::DropType { if_exists, name } => {
                write!(f, "DROP TYPE {}{}", exists(*if_exists), TypeName::User(name.clone()))
            }
            SchemaStatement::DropUnsupported { kind, name } => write!(f, "DROP {kind} IF EXISTS {name}"),
            SchemaStatement::Truncate { table } => write!(f, "TRUNCATE {table}"),
        }
    }
}

impl Display for CreateTable {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let keys = clause(if self.columns.is_empty() { "" } else { ", " }, ", ", &self.primary_keys);
        write!(f, "CREATE TABLE {}{} ", not_exists(self.if_not_exists), self.table)?;
        write!(f, "({}{keys}){}", list(&self.columns), with(&self.options))?;
        if self.clustering_order.is_empty() {
            return Ok(());
        }
        let order =
            self.clustering_order.iter().map(|(name, order)| format!("{} {}", Quoted(name), order.name()));
        let keyword = if self.options.is_empty() { "WITH" } else { "AND" };
        write!(f, " {keyword} CLUSTERING ORDER BY ({})", list(order))
    }
}

impl Display for CreateIndex {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let custom = if self.is_custom { "CUSTOM " } else { "" };
        write!(f, "CREATE {custom}INDEX {}", not_exists(self.if_not_exists))?;
        self.name.iter().try_for_each(|name| write!(f, "{} ", Quoted(name)))?;
        let class = optional(" USING ", self.class.as_deref().map(StringLiteral));
        write!(f, "ON {} ({}){class}{}", self.table, list(&self.columns), with(&self.options))
    }
}

impl Display for IndexColumnDeclaration {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self.target {
            Some(target) => write!(f, "{}({})", target.name(), Quoted(&self.name)),
            None => Quoted(&self.name).fmt(f),
        }
    }
}

impl Display for ColumnDeclaration {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} {}{}", Quoted(&self.name), self.type_name, if self.is_static { " static" } else { "" })
    }
}

impl Display for FieldDeclaration {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} {}", Quoted(&self.name), self.type_name)
    }
}

impl Display for PrimaryKey {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (open, close) = if self.partition.len() > 1 { ("(", ")") } else { ("", "") };
        let clustering = clause(", ", ", ", self.clustering.iter().map(|name| Quoted(name)));
        write!(f, "PRIMARY KEY ({open}{}{close}{clustering})", names(&self.partition))
    }
}

impl Display for TableAlteration {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            TableAlteration::Options(options) => with(options).fmt(f),
            TableAlteration::Add { if_not_exists, columns } => {
                write!(f, " ADD {}({})", not_exists(*if_not_exists), list(columns))
            }
            TableAlteration::Drop { if_exists, columns } => {
                write!(f, " DROP {}({})", exists(*if_exists), names(columns))
            }
            TableAlteration::Rename { if_exists, columns } => write_renames(f, *if_exists, columns),
        }
    }
}

fn write_renames(f: &mut Formatter<'_>, if_exists: bool, pairs: &[(String, String)]) -> Result {
    let pairs = pairs.iter().map(|(from, to)| format!("{} TO {}", Quoted(from), Quoted(to)));
    write!(f, " RENAME {}{}", exists(if_exists), clause("", " AND ", pairs))
}
