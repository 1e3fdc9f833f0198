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
use dunlin_types::schema::role::Permission;
use std::fmt::{Display, Formatter, Result, from_fn};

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
            Statement::Help(topic) => write!(f, "HELP{}", optional(" ", topic.as_ref())),
        }
    }
}

impl Display for SessionStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            SessionStatement::Consistency(level) => write!(f, "CONSISTENCY{}", optional(" ", level.as_ref())),
            SessionStatement::SerialConsistency(level) => {
                write!(f, "SERIAL CONSISTENCY{}", optional(" ", level.as_ref()))
            }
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

/// Formats `keyword` and then the items with `separator` between them, or nothing if there are no items.
fn clause(
    keyword: &'static str,
    separator: &'static str,
    items: impl IntoIterator<Item: Display> + Clone,
) -> impl Display {
    from_fn(move |f| {
        for (at, item) in items.clone().into_iter().enumerate() {
            write!(f, "{}{item}", if at == 0 { keyword } else { separator })?;
        }
        Ok(())
    })
}

/// Formats `keyword` and the value, or nothing if there is no value.
fn optional(keyword: &'static str, value: Option<impl Display + Clone>) -> impl Display {
    clause(keyword, "", value)
}

/// Formats items with commas between them.
fn list(items: impl IntoIterator<Item: Display> + Clone) -> impl Display {
    clause("", ", ", items)
}

fn names(names: &[String]) -> impl Display {
    list(names.iter().map(|name| Quoted(name)))
}

fn with(options: &[WithOption]) -> impl Display {
    clause(" WITH ", " AND ", options)
}

impl Display for WithOption {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} = {}", Quoted(&self.name), self.value)
    }
}

impl Display for OptionValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            OptionValue::Literal(literal) => literal.fmt(f),
            OptionValue::Map(entries) => {
                write!(f, "{{{}}}", list(entries.iter().map(|(key, value)| format!("{key}: {value}"))))
            }
        }
    }
}

#[derive(Clone, Copy)]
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
                let only = if *only { "ONLY " } else { "" };
                write!(f, "DESCRIBE {only}KEYSPACE{}", optional(" ", name.as_deref().map(Quoted)))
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
                write!(f, "CREATE ROLE {}{}{}", not_exists(*if_not_exists), Quoted(name), with(options))
            }
            RoleStatement::Alter { name, options } => {
                write!(f, "ALTER ROLE {}{}", Quoted(name), with(options))
            }
            RoleStatement::Drop { if_exists, name } => {
                write!(f, "DROP ROLE {}{}", exists(*if_exists), Quoted(name))
            }
            RoleStatement::Grant { is_grant, permissions, on, role } => {
                let (keyword, to) = if *is_grant { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
                write!(f, "{keyword} {} ON {on} {to} {}", permission_names(permissions), Quoted(role))
            }
            RoleStatement::List { of } => {
                write!(f, "LIST ROLES{}", optional(" OF ", of.as_deref().map(Quoted)))
            }
            RoleStatement::ListPermissions { permissions, on, of } => {
                let on = optional(" ON ", on.as_ref());
                let of = optional(" OF ", of.as_deref().map(Quoted));
                write!(f, "LIST {} PERMISSIONS{on}{of}", permission_names(permissions))
            }
        }
    }
}

fn permission_names(permissions: &[Permission]) -> String {
    match permissions == Permission::ALL {
        true => "ALL".to_owned(),
        false => list(permissions.iter().map(|permission| permission.name())).to_string(),
    }
}

/// Writes a `SELECT`, or with another `keyword` a statement that has the same clauses.
fn write_select(select: &SelectStatement, keyword: &str, f: &mut Formatter<'_>) -> Result {
    write!(f, "{keyword} {}", if select.json { "JSON " } else { "" })?;
    if select.distinct {
        f.write_str("DISTINCT ")?;
    }
    match select.items.split_first() {
        Some((first, others)) => {
            write!(f, "{}{}", first_item(first.to_string()), clause(", ", ", ", others))?
        }
        None => f.write_str("*")?,
    }
    write!(f, " FROM {}{}", select.table, where_clause(&select.relations))?;
    clause(" GROUP BY ", ", ", &select.group_by).fmt(f)?;
    clause(" ORDER BY ", ", ", &select.order).fmt(f)?;
    optional(" PER PARTITION LIMIT ", select.per_partition_limit.as_ref()).fmt(f)?;
    optional(" LIMIT ", select.limit.as_ref()).fmt(f)?;
    if select.allow_filtering {
        f.write_str(" ALLOW FILTERING")?;
    }
    select.using.fmt(f)
}

/// Quotes a leading name in the first item of a `SELECT`, if it would be read as a keyword there.
fn first_item(item: String) -> String {
    match item.split_at(item.find([' ', '(', '[', '.']).unwrap_or(item.len())) {
        (name @ ("json" | "distinct" | "as"), rest) => format!("\"{name}\"{rest}"),
        _ => item,
    }
}

fn where_clause(relations: &[Relation]) -> impl Display {
    clause(" WHERE ", " AND ", relations)
}
