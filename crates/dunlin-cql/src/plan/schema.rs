//! Planning of `CREATE`, `ALTER`, `DROP` and `TRUNCATE`.

use super::error::{PlanError, PlanResult, invalid};
use super::lookup::Planner;
use super::session::ClientProtocol;
use crate::error::nearest;
use crate::limits::{COMMENT_BYTES_MAX, NAME_BYTES_MAX, TTL_S_MAX};
use crate::literal::Literal;
use crate::name::{Quoted, TableName};
use crate::operation::{Operation, SchemaChange};
use crate::statement::{ColumnSpec, OptionValue, WithOption};
use crate::system;
use dunlin_types::ErrorCode;
use dunlin_types::limits::{REPLICATION_FACTOR_MAX, REPLICATION_FACTORS_SUM_MAX};
use dunlin_types::schema::{
    ColumnKind, ColumnType, Columns, Compaction, Compression, ConflictMode, KeyspaceDef, Replication,
    TableDef, TableId,
};
use std::collections::BTreeMap;

const ONE_KEY_COLUMN: &str = "a table must have exactly one key column";
const TABLE_OPTIONS: [&str; 7] = [
    "conflicts",
    "default_time_to_live",
    "gc_grace_seconds",
    "compaction",
    "compression",
    "speculative_retry",
    "comment",
];
const KEYSPACE_OPTIONS: [&str; 3] = ["replication", "sloppy_quorum", "durable_writes"];

impl Planner<'_> {
    pub fn create_keyspace(
        &self,
        if_not_exists: bool,
        name: String,
        options: Vec<WithOption>,
    ) -> PlanResult<Operation> {
        check_name(&name, "keyspace")?;
        if name == system::KEYSPACE || name.starts_with("system_") {
            return Err(invalid("the keyspace name system and names that start with system_ are reserved"));
        }
        let exists = self.schema.keyspace(&name).is_some();
        if !options.iter().any(|option| option.name == "replication") {
            return Err(invalid(
                "a keyspace requires the replication option, such as WITH replication = {'class': \
                 'SimpleStrategy', 'replication_factor': 3}",
            ));
        }
        let mut def = KeyspaceDef {
            name,
            replication: Replication::Simple(1),
            sloppy_quorum: false,
            durable_writes: true,
            id: 0,
        };
        set_keyspace_options(&mut def, options)?;
        match exists {
            // Submit the change even if the keyspace exists: its definition may differ, or may not have
            // reached every node yet.
            _ if if_not_exists => Ok(Operation::SchemaIfNeeded(SchemaChange::CreateKeyspace(def))),
            false => Ok(Operation::Schema(SchemaChange::CreateKeyspace(def))),
            true => Err(already_exists(format!("keyspace {} already exists", Quoted(&def.name)))),
        }
    }

    pub fn alter_keyspace(&self, name: &str, options: Vec<WithOption>) -> PlanResult<Operation> {
        let from = self.keyspace(name)?.clone();
        let mut to = from.clone();
        let sets_replication = options.iter().any(|option| option.name == "replication");
        set_keyspace_options(&mut to, options)?;
        Ok(Operation::Schema(SchemaChange::AlterKeyspace { from, to, sets_replication }))
    }

    pub fn drop_keyspace(&self, if_exists: bool, name: String) -> PlanResult<Operation> {
        if if_exists && name != system::KEYSPACE && self.schema.keyspace(&name).is_none() {
            return Ok(Operation::Nothing);
        }
        self.keyspace(&name)?;
        Ok(change(if_exists, SchemaChange::DropKeyspace(name)))
    }

    pub fn create_table(
        &self,
        if_not_exists: bool,
        name: TableName,
        columns: Vec<ColumnSpec>,
        primary_key: Vec<String>,
        options: Vec<WithOption>,
    ) -> PlanResult<Operation> {
        let keyspace = self.keyspace(self.keyspace_of(&name))?.name.clone();
        check_name(&name.table, "table")?;
        let (key, values) = split_columns(&columns, &primary_key)?;
        let typed = |column: &ColumnSpec, kind| {
            let ty = ColumnType::from_name(&column.type_name).filter(|ty| *ty != ColumnType::Duration);
            Ok((column.name.clone(), ty.ok_or_else(|| unknown_type(&column.type_name))?, kind))
        };
        let values = values.into_iter().map(|column| typed(column, ColumnKind::Regular));
        let columns = values.chain([typed(key, ColumnKind::PartitionKey)]).collect::<PlanResult<Vec<_>>>()?;
        let columns = Columns::new(columns).map_err(|error| invalid(error.to_string()))?;
        let conflicts = match self.session.protocol {
            ClientProtocol::Text => ConflictMode::Siblings,
            ClientProtocol::Native => ConflictMode::LastWriteWins,
        };
        let mut def = TableDef::new(TableId(0), &keyspace, &name.table, columns, conflicts);
        set_table_options(&mut def, options, true)?;
        match self.schema.table(&def.keyspace, &def.name) {
            _ if if_not_exists => Ok(Operation::SchemaIfNeeded(SchemaChange::CreateTable(def))),
            None => Ok(Operation::Schema(SchemaChange::CreateTable(def))),
            Some(_) => Err(already_exists(format!(
                "table {} already exists in keyspace {}",
                Quoted(&def.name),
                Quoted(&def.keyspace)
            ))),
        }
    }

    pub fn alter_table(&self, name: &TableName, options: Vec<WithOption>) -> PlanResult<Operation> {
        let from = self.table(name)?.clone();
        let mut to = TableDef::clone(&from);
        set_table_options(&mut to, options, false)?;
        Ok(Operation::Schema(SchemaChange::AlterTable { from, to }))
    }

    pub fn drop_table(&self, if_exists: bool, name: &TableName) -> PlanResult<Operation> {
        let keyspace = self.keyspace_of(name);
        let may_exist = !keyspace.is_empty() && keyspace != system::KEYSPACE;
        if if_exists && may_exist && self.schema.table(keyspace, &name.table).is_none() {
            return Ok(Operation::Nothing);
        }
        Ok(change(if_exists, SchemaChange::DropTable(self.table(name)?.clone())))
    }

    pub fn truncate(&self, name: &TableName) -> PlanResult<Operation> {
        Ok(Operation::Schema(SchemaChange::Truncate(self.table(name)?.clone())))
    }
}

pub(super) fn change(if_needed: bool, change: SchemaChange) -> Operation {
    if if_needed { Operation::SchemaIfNeeded(change) } else { Operation::Schema(change) }
}

pub(super) fn already_exists(message: String) -> PlanError {
    PlanError { code: ErrorCode::AlreadyExists, message }
}

/// Validates a keyspace or table name. The character set is restricted because these names become directory
/// names.
fn check_name(name: &str, what: &str) -> PlanResult<()> {
    let plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if plain && !name.is_empty() && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid {what} name {}: use 1 to {NAME_BYTES_MAX} letters, digits or underscores",
        Quoted(name)
    )))
}

fn check_column(name: &str) -> PlanResult<()> {
    if name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "a column name must be at most {NAME_BYTES_MAX} bytes long and contain no control characters"
    )))
}

/// Validates the column definitions and splits them into the key column and the value columns.
fn split_columns<'c>(
    columns: &'c [ColumnSpec],
    primary_key: &[String],
) -> PlanResult<(&'c ColumnSpec, Vec<&'c ColumnSpec>)> {
    for (i, column) in columns.iter().enumerate() {
        check_column(&column.name)?;
        if columns[..i].iter().any(|other| other.name == column.name) {
            return Err(invalid(format!("column {} is specified more than once", Quoted(&column.name))));
        }
    }
    if let Some(name) = primary_key.iter().find(|name| !columns.iter().any(|column| column.name == **name)) {
        return Err(invalid(format!("PRIMARY KEY refers to undefined column {}", Quoted(name))));
    }
    let is_key = |column: &&ColumnSpec| column.primary_key || primary_key.contains(&column.name);
    let key_declarations = columns.iter().filter(|column| column.primary_key).count() + primary_key.len();
    let (keys, values): (Vec<_>, Vec<_>) = columns.iter().partition(is_key);
    match (&keys[..], key_declarations) {
        ([key], 1) => Ok((key, values)),
        ([], _) => Err(invalid(format!("{ONE_KEY_COLUMN}: add PRIMARY KEY after the key column's type"))),
        _ => {
            Err(invalid(format!("{ONE_KEY_COLUMN}: compound keys and clustering columns are not supported")))
        }
    }
}

/// Returns the CQL equivalent of a type name from another database, for error suggestions.
fn cql_equivalent(type_name: &str) -> Option<&'static str> {
    Some(match type_name {
        "string" | "char" | "character" | "nvarchar" => "text",
        "integer" | "int4" | "serial" => "int",
        "long" | "int8" | "bigserial" => "bigint",
        "short" | "int2" => "smallint",
        "byte" => "tinyint",
        "numeric" | "money" => "decimal",
        "real" => "float",
        "bool" => "boolean",
        "guid" => "uuid",
        "bytes" | "bytea" | "binary" | "varbinary" => "blob",
        "datetime" | "timestamptz" => "timestamp",
        _ => return None,
    })
}

fn unknown_type(name: &str) -> PlanError {
    let base = name.split('<').next().unwrap_or(name);
    if ["counter", "duration", "frozen", "list", "map", "set", "tuple", "vector"].contains(&base) {
        return invalid(format!("{base} columns are not supported"));
    }
    let names = ColumnType::SCALARS.map(|ty| ty.name());
    let hint = cql_equivalent(name).or_else(|| nearest(name, names.iter().copied()));
    let hint = hint.map_or(String::new(), |hint| format!("; did you mean {hint}?"));
    invalid(format!(
        "unknown type {}; supported types: {}{hint}",
        crate::lexer::shorten(name),
        names.join(", ")
    ))
}

/// Rejects duplicate and unknown options.
pub(super) fn check_options(options: &[WithOption], known: &[&str]) -> PlanResult<()> {
    for (i, option) in options.iter().enumerate() {
        if options[..i].iter().any(|other| other.name == option.name) {
            return Err(invalid(format!("option {} is specified more than once", Quoted(&option.name))));
        }
        if !known.contains(&option.name.as_str()) {
            let meant = nearest(&option.name, known.iter().copied());
            let hint = meant
                .map_or(format!("valid options: {}", known.join(", ")), |m| format!("did you mean {m}?"));
            return Err(invalid(format!("unknown option {}; {hint}", Quoted(&option.name))));
        }
    }
    Ok(())
}

fn set_keyspace_options(def: &mut KeyspaceDef, options: Vec<WithOption>) -> PlanResult<()> {
    check_options(&options, &KEYSPACE_OPTIONS)?;
    for WithOption { name, value } in options {
        match (name.as_str(), value) {
            ("replication", value) => def.replication = replication(value)?,
            ("sloppy_quorum", value) => def.sloppy_quorum = boolean(&name, value)?,
            (_, value) => def.durable_writes = boolean(&name, value)?,
        }
    }
    Ok(())
}

fn replication(value: OptionValue) -> PlanResult<Replication> {
    let wrong = || {
        invalid(
            "replication must be {'class': 'SimpleStrategy', 'replication_factor': n} \
             or {'class': 'NetworkTopologyStrategy', 'data center': n, ...}",
        )
    };
    let OptionValue::Map(entries) = value else { return Err(wrong()) };
    let mut class = None;
    let mut factors = BTreeMap::new();
    for (key, value) in entries {
        let Literal::Text(key) = key else { return Err(wrong()) };
        let twice = if key == "class" {
            let Literal::Text(name) = value else { return Err(wrong()) };
            class.replace(name).is_some()
        } else {
            factors.insert(key.clone(), factor(&key, value)?).is_some()
        };
        if twice {
            return Err(invalid(format!("{key:?} is specified more than once in replication")));
        }
    }
    // Cassandra prefixes the class name with its Java package.
    match class.ok_or_else(wrong)?.rsplit('.').next() {
        Some("SimpleStrategy") => match (factors.remove("replication_factor"), factors.is_empty()) {
            (Some(factor), true) => Ok(Replication::Simple(factor)),
            _ => Err(wrong()),
        },
        Some("NetworkTopologyStrategy") if factors.contains_key("replication_factor") => Err(invalid(
            "NetworkTopologyStrategy takes a replica count per data center, not a replication_factor",
        )),
        Some("NetworkTopologyStrategy") if factors.values().sum::<u32>() > REPLICATION_FACTORS_SUM_MAX => {
            Err(invalid(format!(
                "a key can have at most {REPLICATION_FACTORS_SUM_MAX} replicas across all data centers"
            )))
        }
        Some("NetworkTopologyStrategy") if !factors.is_empty() => Ok(Replication::NetworkTopology(factors)),
        _ => Err(wrong()),
    }
}

fn factor(key: &str, value: Literal) -> PlanResult<u32> {
    let n = match value {
        Literal::Integer(n) => u32::try_from(n).ok(),
        Literal::Text(text) => text.parse().ok(),
        _ => None,
    };
    n.filter(|n| (1..=REPLICATION_FACTOR_MAX).contains(n)).ok_or_else(|| {
        invalid(format!("the replica count for {key:?} must be between 1 and {REPLICATION_FACTOR_MAX}"))
    })
}

fn set_table_options(def: &mut TableDef, options: Vec<WithOption>, new: bool) -> PlanResult<()> {
    check_options(&options, &TABLE_OPTIONS)?;
    for WithOption { name, value } in options {
        match name.as_str() {
            "conflicts" => {
                let conflicts = match text(&name, value)?.as_str() {
                    "siblings" => ConflictMode::Siblings,
                    "last_write_wins" => ConflictMode::LastWriteWins,
                    _ => return Err(invalid("conflicts must be 'siblings' or 'last_write_wins'")),
                };
                if !new && conflicts != def.conflicts {
                    return Err(invalid("the conflicts option cannot be changed after a table is created"));
                }
                def.conflicts = conflicts;
            }
            "default_time_to_live" => def.default_time_to_live_s = seconds(&name, value, TTL_S_MAX)?,
            "gc_grace_seconds" => def.gc_grace_s = seconds(&name, value, TTL_S_MAX)?,
            "compaction" => {
                def.compaction = match value {
                    OptionValue::Literal(Literal::Text(text)) => compaction(&text)?,
                    OptionValue::Map(entries) => compaction_class(entries)?,
                    OptionValue::Literal(_) => return Err(invalid(COMPACTION)),
                };
            }
            "compression" => {
                def.compression = match text(&name, value)?.as_str() {
                    "lz4" => Compression::Lz4,
                    "zstd" => Compression::Zstd,
                    "none" => Compression::None,
                    _ => return Err(invalid("compression must be 'lz4', 'zstd' or 'none'")),
                };
            }
            "speculative_retry" => def.speculative_retry = speculative_retry(text(&name, value)?)?,
            _ => {
                def.comment = text(&name, value)?;
                if def.comment.len() > COMMENT_BYTES_MAX {
                    return Err(invalid(format!(
                        "a table comment must be at most {COMMENT_BYTES_MAX} bytes long"
                    )));
                }
            }
        }
    }
    Ok(())
}

const COMPACTION: &str = "compaction must be 'leveled' or 'tiered'";

fn compaction(text: &str) -> PlanResult<Compaction> {
    match text {
        "leveled" => Ok(Compaction::Leveled),
        "tiered" => Ok(Compaction::Tiered),
        _ => Err(invalid(COMPACTION)),
    }
}

/// Parses Cassandra's form of the compaction option: `{'class': 'LeveledCompactionStrategy'}`.
fn compaction_class(entries: Vec<(Literal, Literal)>) -> PlanResult<Compaction> {
    let [(Literal::Text(key), Literal::Text(class))] = entries.as_slice() else {
        return Err(invalid(COMPACTION));
    };
    match (key.as_str(), class.rsplit('.').next()) {
        ("class", Some("LeveledCompactionStrategy")) => Ok(Compaction::Leveled),
        ("class", Some("SizeTieredCompactionStrategy")) => Ok(Compaction::Tiered),
        _ => Err(invalid(COMPACTION)),
    }
}

pub(super) fn boolean(name: &str, value: OptionValue) -> PlanResult<bool> {
    match value {
        OptionValue::Literal(Literal::Boolean(b)) => Ok(b),
        _ => Err(invalid(format!("{name} must be true or false"))),
    }
}

pub(super) fn text(name: &str, value: OptionValue) -> PlanResult<String> {
    match value {
        OptionValue::Literal(Literal::Text(text)) => Ok(text),
        _ => Err(invalid(format!("{name} must be a string in single quotes"))),
    }
}

fn seconds(name: &str, value: OptionValue, max: u32) -> PlanResult<u32> {
    let n = match value {
        OptionValue::Literal(Literal::Integer(n)) => u32::try_from(n).ok().filter(|n| *n <= max),
        _ => None,
    };
    n.ok_or_else(|| invalid(format!("{name} must be a number of seconds from 0 to {max}")))
}

/// Validates a `speculative_retry` value: a percentile (`'99p'`), a delay (`'50ms'`) or `'none'`.
fn speculative_retry(text: String) -> PlanResult<String> {
    let percentile =
        text.strip_suffix('p').and_then(|n| n.parse::<f64>().ok()).is_some_and(|p| p > 0.0 && p < 100.0);
    let fixed = text
        .strip_suffix("ms")
        .and_then(|n| n.parse::<u32>().ok())
        .is_some_and(|n| (1..=60_000).contains(&n));
    if percentile || fixed || text == "none" {
        return Ok(text);
    }
    Err(invalid("speculative_retry must be a percentile such as '99p', a delay such as '50ms', or 'none'"))
}
