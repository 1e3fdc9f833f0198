//! Formats the statements that change keyspaces, tables, indexes and user types.

use super::{StringLiteral, exists, not_exists, write_list, write_names, write_with};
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
                write!(f, "CREATE KEYSPACE {}{}", not_exists(*if_not_exists), Quoted(name))?;
                write_with(f, options)
            }
            SchemaStatement::AlterKeyspace { if_exists, name, options } => {
                write!(f, "ALTER KEYSPACE {}{}", exists(*if_exists), Quoted(name))?;
                write_with(f, options)
            }
            SchemaStatement::DropKeyspace { if_exists, name } => {
                write!(f, "DROP KEYSPACE {}{}", exists(*if_exists), Quoted(name))
            }
            SchemaStatement::CreateTable(create) => create.fmt(f),
            SchemaStatement::AlterTable { if_exists, table, alteration } => {
                write!(f, "ALTER TABLE {}{table}", exists(*if_exists))?;
                write_alteration(f, alteration)
            }
            SchemaStatement::DropTable { if_exists, table } => {
                write!(f, "DROP TABLE {}{table}", exists(*if_exists))
            }
            SchemaStatement::CreateIndex(create) => create.fmt(f),
            SchemaStatement::DropIndex { if_exists, name } => {
                write!(f, "DROP INDEX {}{name}", exists(*if_exists))
            }
            SchemaStatement::CreateType(CreateType { if_not_exists, name, fields }) => {
                write!(f, "CREATE TYPE {}{} (", not_exists(*if_not_exists), TypeName::User(name.clone()))?;
                write_list(f, fields)?;
                f.write_str(")")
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
        let columns = self.columns.iter().map(ColumnDeclaration::to_string);
        let items: Vec<_> = columns.chain(self.primary_keys.iter().map(PrimaryKey::to_string)).collect();
        write!(f, "CREATE TABLE {}{} ({})", not_exists(self.if_not_exists), self.table, items.join(", "))?;
        write_with(f, &self.options)?;
        if self.clustering_order.is_empty() {
            return Ok(());
        }
        let order =
            self.clustering_order.iter().map(|(name, order)| format!("{} {}", Quoted(name), order.name()));
        let keyword = if self.options.is_empty() { "WITH" } else { "AND" };
        write!(f, " {keyword} CLUSTERING ORDER BY ({})", order.collect::<Vec<_>>().join(", "))
    }
}

impl Display for CreateIndex {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let custom = if self.is_custom { "CUSTOM " } else { "" };
        write!(f, "CREATE {custom}INDEX {}", not_exists(self.if_not_exists))?;
        self.name.iter().try_for_each(|name| write!(f, "{} ", Quoted(name)))?;
        write!(f, "ON {} (", self.table)?;
        write_list(f, &self.columns)?;
        f.write_str(")")?;
        self.class.iter().try_for_each(|class| write!(f, " USING {}", StringLiteral(class)))?;
        write_with(f, &self.options)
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
        write!(f, "PRIMARY KEY ({open}")?;
        write_names(f, &self.partition)?;
        f.write_str(close)?;
        self.clustering.iter().try_for_each(|name| write!(f, ", {}", Quoted(name)))?;
        f.write_str(")")
    }
}

fn write_alteration(f: &mut Formatter<'_>, alteration: &TableAlteration) -> Result {
    match alteration {
        TableAlteration::Options(options) => write_with(f, options),
        TableAlteration::Add { if_not_exists, columns } => {
            write!(f, " ADD {}(", not_exists(*if_not_exists))?;
            write_list(f, columns)?;
            f.write_str(")")
        }
        TableAlteration::Drop { if_exists, columns } => {
            write!(f, " DROP {}(", exists(*if_exists))?;
            write_names(f, columns)?;
            f.write_str(")")
        }
        TableAlteration::Rename { if_exists, columns } => write_renames(f, *if_exists, columns),
    }
}

fn write_renames(f: &mut Formatter<'_>, if_exists: bool, pairs: &[(String, String)]) -> Result {
    let pairs: Vec<_> =
        pairs.iter().map(|(from, to)| format!("{} TO {}", Quoted(from), Quoted(to))).collect();
    write!(f, " RENAME {}{}", exists(if_exists), pairs.join(" AND "))
}
