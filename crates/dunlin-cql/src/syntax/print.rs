//! Formats statements as text that parses back to the same statement.

mod data;
mod schema;

use crate::syntax::literal::write_string;
use crate::syntax::name::Quoted;
use crate::syntax::statement::{
    DescribeStatement, OptionValue, Relation, RoleStatement, Scope, SelectStatement, SessionStatement,
    Statement, WithOption,
};
use crate::syntax::type_name::TypeName;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::SortOrder;
use dunlin_types::schema::role::Permission;
use std::fmt::{Display, Formatter, Result};

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Statement::Schema(statement) => statement.fmt(f),
            Statement::Role(role) => role.fmt(f),
            Statement::Use { keyspace } => write!(f, "USE {}", Quoted(keyspace)),
            Statement::Write(write) => write.fmt(f),
            Statement::Select(select) => select.fmt(f),
            Statement::Watch(select) => write_select(select, "WATCH", f),
            Statement::Batch { kind, using, writes } => {
                let kind = match kind {
                    BatchKind::Logged => "",
                    BatchKind::Unlogged => "UNLOGGED ",
                    BatchKind::Counter => "COUNTER ",
                };
                write!(f, "BEGIN {kind}BATCH{using}")?;
                for write in writes {
                    write!(f, " {write};")?;
                }
                f.write_str(" APPLY BATCH")
            }
            Statement::Session(statement) => statement.fmt(f),
            Statement::Describe(what) => what.fmt(f),
            Statement::ShowVersion => f.write_str("SHOW VERSION"),
            Statement::Explain(select) => write!(f, "EXPLAIN {select}"),
            Statement::Help(None) => f.write_str("HELP"),
            Statement::Help(Some(topic)) => write!(f, "HELP {topic}"),
        }
    }
}

impl Display for SessionStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            SessionStatement::Consistency(None) => f.write_str("CONSISTENCY"),
            SessionStatement::Consistency(Some(level)) => write!(f, "CONSISTENCY {level}"),
            SessionStatement::SerialConsistency(None) => f.write_str("SERIAL CONSISTENCY"),
            SessionStatement::SerialConsistency(Some(level)) => write!(f, "SERIAL CONSISTENCY {level}"),
            SessionStatement::Tracing(on) => write!(f, "TRACING {}", if *on { "ON" } else { "OFF" }),
            SessionStatement::ShowTracing => f.write_str("TRACING"),
            SessionStatement::ShowPaging => f.write_str("PAGING"),
            SessionStatement::Paging(None) => f.write_str("PAGING OFF"),
            SessionStatement::Paging(Some(rows)) => write!(f, "PAGING {rows}"),
            SessionStatement::Login { user, password } => {
                write!(f, "LOGIN {} {}", StringLiteral(user), StringLiteral(&password.0))
            }
            SessionStatement::ShowSession => f.write_str("SHOW SESSION"),
            SessionStatement::Quit => f.write_str("QUIT"),
        }
    }
}

fn not_exists(given: bool) -> &'static str {
    if given { "IF NOT EXISTS " } else { "" }
}

fn exists(given: bool) -> &'static str {
    if given { "IF EXISTS " } else { "" }
}

fn write_names(f: &mut Formatter<'_>, names: &[String]) -> Result {
    for (i, name) in names.iter().enumerate() {
        write!(f, "{}{}", if i > 0 { ", " } else { "" }, Quoted(name))?;
    }
    Ok(())
}

fn write_list<T: Display>(f: &mut Formatter<'_>, items: &[T]) -> Result {
    for (i, item) in items.iter().enumerate() {
        write!(f, "{}{item}", if i > 0 { ", " } else { "" })?;
    }
    Ok(())
}

fn write_with(f: &mut Formatter<'_>, options: &[WithOption]) -> Result {
    for (i, option) in options.iter().enumerate() {
        write!(f, " {} {} = {}", if i > 0 { "AND" } else { "WITH" }, Quoted(&option.name), option.value)?;
    }
    Ok(())
}

impl Display for OptionValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            OptionValue::Literal(literal) => literal.fmt(f),
            OptionValue::Map(entries) => {
                f.write_str("{")?;
                for (i, (key, value)) in entries.iter().enumerate() {
                    write!(f, "{}{key}: {value}", if i > 0 { ", " } else { "" })?;
                }
                f.write_str("}")
            }
        }
    }
}

struct StringLiteral<'a>(&'a str);

impl Display for StringLiteral<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write_string(f, self.0)
    }
}

impl Display for DescribeStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            DescribeStatement::Keyspaces => f.write_str("DESCRIBE KEYSPACES"),
            DescribeStatement::Tables => f.write_str("DESCRIBE TABLES"),
            DescribeStatement::Types => f.write_str("DESCRIBE TYPES"),
            DescribeStatement::Type(name) => write!(f, "DESCRIBE TYPE {}", TypeName::User(name.clone())),
            DescribeStatement::Cluster => f.write_str("DESCRIBE CLUSTER"),
            DescribeStatement::Schema => f.write_str("DESCRIBE SCHEMA"),
            DescribeStatement::Keyspace { name, only } => {
                write!(f, "DESCRIBE {}KEYSPACE", if *only { "ONLY " } else { "" })?;
                name.iter().try_for_each(|name| write!(f, " {}", Quoted(name)))
            }
            DescribeStatement::Unsupported(kind) => write!(f, "DESCRIBE {kind}"),
            // Always quote the name, because `cluster` and similar names are keywords of `DESCRIBE`.
            DescribeStatement::Named(name) => {
                let parts = name.keyspace.iter().chain([&name.table]);
                let quoted: Vec<_> = parts.map(|part| format!("\"{}\"", part.replace('"', "\"\""))).collect();
                write!(f, "DESCRIBE {}", quoted.join("."))
            }
            DescribeStatement::Index(name) => write!(f, "DESCRIBE INDEX {name}"),
            DescribeStatement::Table(table) => write!(f, "DESCRIBE TABLE {table}"),
        }
    }
}

impl Display for Scope {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Scope::AllKeyspaces => f.write_str("ALL KEYSPACES"),
            Scope::Keyspace(name) => write!(f, "KEYSPACE {}", Quoted(name)),
            Scope::Table(name) => write!(f, "TABLE {name}"),
        }
    }
}

impl Display for RoleStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            RoleStatement::Create { if_not_exists, name, options } => {
                write!(f, "CREATE ROLE {}{}", not_exists(*if_not_exists), Quoted(name))?;
                write_with(f, options)
            }
            RoleStatement::Alter { name, options } => {
                write!(f, "ALTER ROLE {}", Quoted(name))?;
                write_with(f, options)
            }
            RoleStatement::Drop { if_exists, name } => {
                write!(f, "DROP ROLE {}{}", exists(*if_exists), Quoted(name))
            }
            RoleStatement::Grant { is_grant: gives, permissions, on, role } => {
                let (keyword, to) = if *gives { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
                write!(f, "{keyword} {} ON {on} {to} {}", names(permissions), Quoted(role))
            }
            RoleStatement::List { of } => {
                f.write_str("LIST ROLES")?;
                write_of(f, of)
            }
            RoleStatement::ListPermissions { permissions, on, of } => {
                write!(f, "LIST {} PERMISSIONS", names(permissions))?;
                if let Some(on) = on {
                    write!(f, " ON {on}")?;
                }
                write_of(f, of)
            }
        }
    }
}

fn names(permissions: &[Permission]) -> String {
    match permissions == Permission::ALL {
        true => "ALL".to_owned(),
        false => permissions.iter().map(|permission| permission.name()).collect::<Vec<_>>().join(", "),
    }
}

fn write_of(f: &mut Formatter<'_>, of: &Option<String>) -> Result {
    match of {
        Some(role) => write!(f, " OF {}", Quoted(role)),
        None => Ok(()),
    }
}

/// Writes a `SELECT`, or with another `keyword` a statement that has the same clauses.
fn write_select(select: &SelectStatement, keyword: &str, f: &mut Formatter<'_>) -> Result {
    write!(f, "{keyword} {}", if select.json { "JSON " } else { "" })?;
    if select.distinct {
        f.write_str("DISTINCT ")?;
    }
    if select.items.is_empty() {
        f.write_str("*")?;
    }
    for (i, item) in select.items.iter().enumerate() {
        match i {
            0 => write_first_item(f, &item.to_string())?,
            _ => write!(f, ", {item}")?,
        }
    }
    write!(f, " FROM {}", select.table)?;
    write_where(f, &select.relations)?;
    if !select.group_by.is_empty() {
        f.write_str(" GROUP BY ")?;
        write_list(f, &select.group_by)?;
    }
    for (i, item) in select.order.iter().enumerate() {
        write!(f, "{} {}", if i > 0 { "," } else { " ORDER BY" }, Quoted(&item.column))?;
        if let Some(vector) = &item.ann_of {
            write!(f, " ANN OF {vector}")?;
        }
        f.write_str(if item.direction == SortOrder::Descending { " DESC" } else { " ASC" })?;
    }
    if let Some(limit) = &select.per_partition_limit {
        write!(f, " PER PARTITION LIMIT {limit}")?;
    }
    if let Some(limit) = &select.limit {
        write!(f, " LIMIT {limit}")?;
    }
    if select.allow_filtering {
        f.write_str(" ALLOW FILTERING")?;
    }
    select.using.fmt(f)
}

/// Writes the first item of a `SELECT`, quoting a leading name that would be read as a keyword there.
fn write_first_item(f: &mut Formatter<'_>, item: &str) -> Result {
    match item.split_at(item.find([' ', '(', '[', '.']).unwrap_or(item.len())) {
        (name @ ("json" | "distinct" | "as"), rest) => write!(f, "\"{name}\"{rest}"),
        _ => f.write_str(item),
    }
}

fn write_where(f: &mut Formatter<'_>, relations: &[Relation]) -> Result {
    for (i, relation) in relations.iter().enumerate() {
        write!(f, " {} {relation}", if i > 0 { "AND" } else { "WHERE" })?;
    }
    Ok(())
}
