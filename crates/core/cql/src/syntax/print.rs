//! Formats statements as text that parses back to the same statement.

mod data;

use crate::syntax::literal::StringLiteral;
use crate::syntax::name::{Quoted, TableName};
use crate::syntax::statement::{
    Bindable, ColumnDeclaration, CreateIndex, CreateTable, DescribeStatement, FieldDeclaration,
    IndexColumnDeclaration, OptionValue, PermissionGrant, PrimaryKey, Relation, RoleGrant, RoleListing,
    RoleStatement, SchemaStatement, SelectStatement, SessionStatement, Statement, TableAlteration,
    TypeAlteration, WithOption,
};
use crate::syntax::type_name::TypeName;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::role::{Permission, Resource};
use std::fmt::{Display, Formatter, Result, from_fn};

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Statement::Schema { statement, if_needed } => write_schema(statement, *if_needed, f),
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

/// Formats a bind marker, or with `given` a value.
fn bindable<T>(value: &Bindable<T>, given: impl Fn(&T) -> String) -> String {
    match value {
        Bindable::Given(value) => given(value),
        Bindable::Marker(marker) => marker.to_string(),
    }
}

fn integer(value: &Bindable<i128>) -> String {
    bindable(value, i128::to_string)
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

impl Display for DescribeStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            DescribeStatement::Keyspaces => f.write_str("DESCRIBE KEYSPACES"),
            DescribeStatement::Tables => f.write_str("DESCRIBE TABLES"),
            DescribeStatement::Types => f.write_str("DESCRIBE TYPES"),
            DescribeStatement::Type(name) => write!(f, "DESCRIBE TYPE {}", TypeName::User(name.clone())),
            DescribeStatement::Cluster => f.write_str("DESCRIBE CLUSTER"),
            DescribeStatement::Replicas { token, keyspace } => {
                write!(f, "SHOW REPLICAS {token}{}", optional(" ", keyspace.as_deref().map(Quoted)))
            }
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
            DescribeStatement::WithInternals(what) => write!(f, "{what} WITH INTERNALS"),
        }
    }
}

fn resource(on: &Resource) -> String {
    match on {
        Resource::AllKeyspaces => "ALL KEYSPACES".to_owned(),
        Resource::Keyspace(name) => format!("KEYSPACE {}", Quoted(name)),
        Resource::Table(keyspace, name) if keyspace.is_empty() => format!("TABLE {}", Quoted(name)),
        Resource::Table(keyspace, name) => format!("TABLE {}.{}", Quoted(keyspace), Quoted(name)),
        Resource::AllTables(keyspace) => format!("ALL TABLES IN KEYSPACE {}", Quoted(keyspace)),
        Resource::AllRoles => "ALL ROLES".to_owned(),
        Resource::Role(name) => format!("ROLE {}", Quoted(name)),
    }
}

impl Display for RoleStatement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            RoleStatement::Set { is_new: true, if_needed, name, options } => {
                write!(f, "CREATE ROLE {}{}{}", not_exists(*if_needed), Quoted(name), with(options))
            }
            RoleStatement::Set { is_new: false, if_needed, name, options } => {
                write!(f, "ALTER ROLE {}{}{}", exists(*if_needed), Quoted(name), with(options))
            }
            RoleStatement::Drop { if_exists, name } => {
                write!(f, "DROP ROLE {}{}", exists(*if_exists), Quoted(name))
            }
            RoleStatement::Grant(PermissionGrant { is_grant, permissions, on, role }) => {
                let (keyword, to) = if *is_grant { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
                write!(
                    f,
                    "{keyword} {} ON {} {to} {}",
                    permission_names(permissions),
                    resource(on),
                    Quoted(role)
                )
            }
            RoleStatement::Membership(RoleGrant { is_grant, role, member }) => {
                let (keyword, to) = if *is_grant { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
                write!(f, "{keyword} {} {to} {}", Quoted(role), Quoted(member))
            }
            RoleStatement::List(RoleListing::Roles { of, is_recursive }) => {
                write!(f, "LIST ROLES{}", of_role(of.as_deref(), *is_recursive))
            }
            RoleStatement::List(RoleListing::Users) => f.write_str("LIST USERS"),
            RoleStatement::List(RoleListing::Permissions { permissions, on, of, is_recursive }) => {
                let on = optional(" ON ", on.as_ref().map(resource));
                let of = of_role(of.as_deref(), *is_recursive);
                write!(f, "LIST {} PERMISSIONS{on}{of}", permission_names(permissions))
            }
        }
    }
}

fn of_role(of: Option<&str>, is_recursive: bool) -> String {
    format!("{}{}", optional(" OF ", of.map(Quoted)), if is_recursive { "" } else { " NORECURSIVE" })
}

fn permission_names(permissions: &[Permission]) -> String {
    if permissions == Permission::ALL {
        "ALL".to_owned()
    } else {
        list(permissions.iter().map(|permission| permission.name())).to_string()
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
    optional(" PER PARTITION LIMIT ", select.per_partition_limit.as_ref().map(integer)).fmt(f)?;
    optional(" LIMIT ", select.limit.as_ref().map(integer)).fmt(f)?;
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

fn write_schema(statement: &SchemaStatement, if_needed: bool, f: &mut Formatter<'_>) -> Result {
    let (if_not_exists, if_exists) = (not_exists(if_needed), exists(if_needed));
    let user_type = |name: &TableName| TypeName::User(name.clone());

    match statement {
        SchemaStatement::CreateKeyspace(name, options) => {
            write!(f, "CREATE KEYSPACE {if_not_exists}{}{}", Quoted(name), with(options))
        }
        SchemaStatement::AlterKeyspace(name, options) => {
            write!(f, "ALTER KEYSPACE {if_exists}{}{}", Quoted(name), with(options))
        }
        SchemaStatement::DropKeyspace(name) => write!(f, "DROP KEYSPACE {if_exists}{}", Quoted(name)),
        SchemaStatement::CreateTable(create) => write_create_table(create, if_not_exists, f),
        SchemaStatement::AlterTable(name, change) => write!(f, "ALTER TABLE {if_exists}{name}{change}"),
        SchemaStatement::DropTable(name) => write!(f, "DROP TABLE {if_exists}{name}"),
        SchemaStatement::CreateIndex(create) => write_create_index(create, if_not_exists, f),
        SchemaStatement::DropIndex(name) => write!(f, "DROP INDEX {if_exists}{name}"),
        SchemaStatement::CreateType(name, fields) => {
            write!(f, "CREATE TYPE {if_not_exists}{} ({})", user_type(name), list(fields))
        }
        SchemaStatement::AlterType(name, alteration) => {
            write!(f, "ALTER TYPE {if_exists}{}", user_type(name))?;
            match alteration {
                TypeAlteration::Add { if_not_exists, field } => {
                    write!(f, " ADD {}{field}", not_exists(*if_not_exists))
                }
                TypeAlteration::Rename { if_exists, fields } => write_renames(f, *if_exists, fields),
            }
        }
        SchemaStatement::DropType(name) => write!(f, "DROP TYPE {if_exists}{}", user_type(name)),
        SchemaStatement::DropUnsupported { kind, name } => write!(f, "DROP {kind} {if_exists}{name}"),
        SchemaStatement::Truncate(name) => write!(f, "TRUNCATE {name}"),
    }
}

fn write_create_table(create: &CreateTable, if_not_exists: &str, f: &mut Formatter<'_>) -> Result {
    let CreateTable { table, columns, primary_keys, is_compact, clustering_order, options } = create;
    let keys = clause(if columns.is_empty() { "" } else { ", " }, ", ", primary_keys);
    let order = clustering_order.iter().map(|(name, order)| format!("{} {}", Quoted(name), order.name()));
    let order = (!clustering_order.is_empty()).then(|| format!("CLUSTERING ORDER BY ({})", list(order)));
    let compact = is_compact.then(|| "COMPACT STORAGE".to_owned());
    let options: Vec<_> = options.iter().map(ToString::to_string).chain(compact).chain(order).collect();
    let options = clause(" WITH ", " AND ", &options);
    write!(f, "CREATE TABLE {if_not_exists}{table} ({}{keys}){options}", list(columns))
}

fn write_create_index(create: &CreateIndex, if_not_exists: &str, f: &mut Formatter<'_>) -> Result {
    write!(f, "CREATE {}INDEX {if_not_exists}", if create.is_custom { "CUSTOM " } else { "" })?;
    create.name.iter().try_for_each(|name| write!(f, "{} ", Quoted(name)))?;
    let class = optional(" USING ", create.class.as_deref().map(StringLiteral));
    write!(f, "ON {} ({}){class}{}", create.table, list(&create.columns), with(&create.options))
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
            TableAlteration::Drop { if_exists, columns, timestamp_us } => {
                let using = optional(" USING TIMESTAMP ", timestamp_us.as_ref());
                write!(f, " DROP {}({}){using}", exists(*if_exists), names(columns))
            }
            TableAlteration::Rename { if_exists, columns } => write_renames(f, *if_exists, columns),
        }
    }
}

fn write_renames(f: &mut Formatter<'_>, if_exists: bool, pairs: &[(String, String)]) -> Result {
    let pairs = pairs.iter().map(|(from, to)| format!("{} TO {}", Quoted(from), Quoted(to)));
    write!(f, " RENAME {}{}", exists(if_exists), clause("", " AND ", pairs))
}
