//! Planning of `CREATE`, `ALTER`, `DROP` and `TRUNCATE`.

mod columns;
mod compact;
mod index;
mod sasi;
mod table_options;
pub(super) mod with;

pub use index::prefix_index_statement;

use super::planner::Planner;
use crate::ClientProtocol;
use crate::error::{PlanError, PlanResult, already_exists, invalid};
use crate::operation::{ColumnChange, FieldChange, Operation, SchemaChange, TypeChange};
use crate::schema::new_keyspace;
use crate::type_name::resolve_type;
use dunlin_cql::limits::{NAME_BYTES_MAX, TABLE_NAME_BYTES_MAX};
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::syntax::statement::{
    CreateIndex, CreateTable, FieldDeclaration, OptionValue, SchemaStatement, TableAlteration,
    TypeAlteration, WithOption,
};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_cql::system;
use dunlin_types::limits::{REPLICATION_FACTOR_MAX, REPLICATION_FACTORS_SUM_MAX};
use dunlin_types::schema::{
    ColumnType, ConflictMode, FieldDef, KeyspaceDef, Replication, Schema, TableDef, UserType,
};
use dunlin_types::{Micros, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use table_options::{is_cassandras, parse_conflicts, set_table_options};
use with::{SubOptions, boolean, check_options, config};

/// Returns the conflict mode of the table that a `CREATE TABLE` creates.
///
/// # Errors
///
/// Fails if the option `conflicts` has an invalid value.
pub fn conflict_mode(create: &CreateTable, protocol: ClientProtocol) -> Result<ConflictMode, PlanError> {
    if let Some(given) = create.options.iter().find(|option| option.name == "conflicts") {
        return parse_conflicts(&given.value);
    }
    // Applications written for Cassandra rely on timestamps, cheap range deletions and one row per key.
    let is_for_cassandra =
        protocol == ClientProtocol::Native || create.is_compact || create.options.iter().any(is_cassandras);
    // Paxos decides each increment of such a table, so none is lost.
    let has_counters =
        create.columns.iter().any(|column| column.type_name == TypeName::Scalar(ColumnType::Counter));
    Ok(if is_for_cassandra || has_counters { ConflictMode::LastWriteWins } else { ConflictMode::Siblings })
}

impl Planner<'_> {
    /// Plans a schema statement. `if_needed` is its `IF [NOT] EXISTS`.
    pub fn schema_statement(&self, statement: SchemaStatement, if_needed: bool) -> PlanResult<Operation> {
        if if_needed && self.lacks_object(&statement) {
            return Ok(Operation::Nothing);
        }

        let planned = match statement {
            SchemaStatement::CreateKeyspace(name, options) => {
                self.create_keyspace(name, options, if_needed)?
            }
            SchemaStatement::AlterKeyspace(name, options) => alter_keyspace(self.keyspace(&name)?, options)?,
            SchemaStatement::DropKeyspace(name) => {
                self.keyspace(&name)?;
                SchemaChange::DropKeyspace(name)
            }
            SchemaStatement::CreateTable(create) => self.create_table(create, if_needed)?,
            SchemaStatement::AlterTable(name, alteration) => {
                alter_table(self.schema, self.table(&name)?.clone(), alteration)?
            }
            SchemaStatement::DropTable(name) => SchemaChange::DropTable(self.table(&name)?.clone()),
            SchemaStatement::CreateIndex(create) => return self.create_index(&create, if_needed),
            SchemaStatement::DropIndex(name) => {
                let (table, index) = self.index(&name)?;
                SchemaChange::DropIndex { table: table.clone(), index: index.clone() }
            }
            SchemaStatement::CreateType(name, fields) => SchemaChange::Type(self.create_type(name, &fields)?),
            SchemaStatement::AlterType(name, change) => SchemaChange::Type(self.alter_type(&name, change)?),
            SchemaStatement::DropType(name) => {
                SchemaChange::Type(TypeChange::Drop(self.user_type(&name)?.clone()))
            }
            SchemaStatement::DropUnsupported { .. } if if_needed => return Ok(Operation::Nothing),
            SchemaStatement::DropUnsupported { kind, name } => {
                let (initial, rest) = (&kind[..1], kind[1..].to_lowercase());
                let kinds = kind.to_lowercase() + "s";
                return Err(invalid(format!(
                    "{initial}{rest} '{name}' doesn't exist: user-defined {kinds} are not supported"
                )));
            }
            SchemaStatement::Truncate(name) => SchemaChange::Truncate(self.table(&name)?.clone()),
        };
        Ok(change(if_needed, planned))
    }

    /// Returns whether the statement alters or drops an object that does not exist.
    fn lacks_object(&self, statement: &SchemaStatement) -> bool {
        match statement {
            SchemaStatement::AlterKeyspace(name, _) | SchemaStatement::DropKeyspace(name) => {
                !system::is_keyspace(name) && self.schema.keyspace(name).is_none()
            }
            SchemaStatement::AlterTable(name, _) | SchemaStatement::DropTable(name) => {
                self.is_missing(name, Schema::table)
            }
            SchemaStatement::AlterType(name, _) | SchemaStatement::DropType(name) => {
                self.is_missing(name, Schema::user_type)
            }
            SchemaStatement::DropIndex(name) => {
                self.is_missing(name, |schema, keyspace, name| Some(schema.index(keyspace, name)?.1))
            }
            _ => false,
        }
    }

    /// Returns whether `name` could name a user's table, index or type, but `find` finds none.
    fn is_missing<T>(
        &self,
        name: &TableName,
        find: for<'s> fn(&'s Schema, &str, &str) -> Option<&'s T>,
    ) -> bool {
        let keyspace = self.keyspace_of(name);
        !keyspace.is_empty()
            && !system::is_keyspace(keyspace)
            && find(self.schema, keyspace, &name.table).is_none()
    }

    fn create_index(&self, create: &CreateIndex, if_not_exists: bool) -> PlanResult<Operation> {
        let table = self.table(&create.table)?.clone();
        let options = index::options_of(create)?;
        let existing = create.name.as_ref().and_then(|name| self.schema.index(&table.keyspace, name));
        match (index::define(&table, create, options), existing) {
            (Ok(index), _) => Ok(change(if_not_exists, SchemaChange::CreateIndex { table, index })),
            // As in Cassandra, a name that is taken makes the rest of the definition irrelevant.
            (Err(_), Some(_)) if if_not_exists => Ok(Operation::Nothing),
            (Err(_), Some((_, index))) => Err(invalid(format!("Index '{}' already exists", index.name))),
            (Err(error), None) => Err(error),
        }
    }

    fn create_keyspace(
        &self,
        name: String,
        options: Vec<WithOption>,
        if_not_exists: bool,
    ) -> PlanResult<SchemaChange> {
        check_name(&name, "keyspace", NAME_BYTES_MAX)?;
        if system::is_keyspace(&name) {
            return Err(invalid(format!(
                "System keyspace '{name}' is not user-modifiable: choose another name"
            )));
        }
        if !options.iter().any(|option| option.name == "replication") {
            return Err(invalid(
                "a keyspace requires the replication option, such as WITH replication = {'class': \
                 'SimpleStrategy', 'replication_factor': 3}",
            ));
        }

        let mut def = new_keyspace(name, 1);
        set_keyspace_options(&mut def, options)?;

        // With `IF NOT EXISTS`, submit the change even if the keyspace exists: its definition may differ, or may not
        // have reached every node yet.
        if !if_not_exists && self.schema.keyspace(&def.name).is_some() {
            return Err(already_exists(&def.name, None));
        }
        Ok(SchemaChange::CreateKeyspace(def))
    }

    fn create_table(&self, create: CreateTable, if_not_exists: bool) -> PlanResult<SchemaChange> {
        let keyspace = &self.keyspace(self.keyspace_of(&create.table))?.name;
        check_name(&create.table.table, "table", TABLE_NAME_BYTES_MAX)
            .map_err(|error| config(error.message))?;
        let columns = columns::of_new_table(&create, self.schema, keyspace)?;
        let conflicts = conflict_mode(&create, self.session.protocol)?;
        let mut def = TableDef::new(TableId(0), keyspace, &create.table.table, columns, conflicts);
        def.is_compact = create.is_compact;
        compact::check_columns(&def)?;
        set_table_options(&mut def, create.options, true)?;
        if !if_not_exists && self.schema.table(keyspace, &def.name).is_some() {
            return Err(already_exists(keyspace, Some(&def.name)));
        }
        Ok(SchemaChange::CreateTable(def))
    }

    fn create_type(&self, name: TableName, fields: &[FieldDeclaration]) -> PlanResult<TypeChange> {
        let keyspace = self.keyspace(self.keyspace_of(&name))?.name.clone();
        columns::check_name(&name.table, "type")?;
        let fields =
            fields.iter().map(|field| self.field_def(field, &keyspace)).collect::<PlanResult<_>>()?;
        Ok(TypeChange::Create(Arc::new(UserType { keyspace, name: name.table, fields })))
    }

    fn alter_type(&self, name: &TableName, alteration: TypeAlteration) -> PlanResult<TypeChange> {
        let def = self.user_type(name)?.clone();
        let (change, if_needed) = match alteration {
            TypeAlteration::Add { if_not_exists, field } => {
                (FieldChange::Add(self.field_def(&field, &def.keyspace)?), if_not_exists)
            }
            TypeAlteration::Rename { if_exists, fields } => {
                fields.iter().try_for_each(|(_, to)| columns::check_name(to, "field"))?;
                (FieldChange::Rename(fields), if_exists)
            }
        };
        Ok(TypeChange::Alter { def, change, if_needed })
    }

    fn field_def(&self, field: &FieldDeclaration, keyspace: &str) -> PlanResult<FieldDef> {
        let FieldDeclaration { name, type_name } = field;
        columns::check_name(name, "field")?;
        let ty = resolve_type(type_name, self.schema, keyspace)?;
        if ty == ColumnType::Counter {
            return Err(invalid(format!("field {} cannot be a counter: use bigint", Quoted(name))));
        }
        if let TypeName::User(_) = type_name {
            return Err(invalid(format!("field {} must be frozen: use frozen<{type_name}>", Quoted(name))));
        }
        Ok(FieldDef::new(name, ty, type_name.is_multi_cell()))
    }
}

fn alter_keyspace(from: &KeyspaceDef, mut options: Vec<WithOption>) -> PlanResult<SchemaChange> {
    // As in Cassandra, an empty map leaves the replication unchanged.
    options.retain(|option| option.name != "replication" || option.value != OptionValue::Map(Vec::new()));
    let sets_replication = options.iter().any(|option| option.name == "replication");
    let mut to = from.clone();
    set_keyspace_options(&mut to, options)?;
    Ok(SchemaChange::AlterKeyspace { from: from.clone(), to, sets_replication })
}

/// Plans an `ALTER TABLE`. Whether columns exist is checked when the change is applied to the latest schema.
fn alter_table(
    schema: &Schema,
    table: Arc<TableDef>,
    alteration: TableAlteration,
) -> PlanResult<SchemaChange> {
    let (change, if_needed) = match alteration {
        TableAlteration::Options(options) => {
            let mut to = TableDef::clone(&table);
            set_table_options(&mut to, options, false)?;
            return Ok(SchemaChange::AlterTable { from: table, to });
        }
        TableAlteration::Add { if_not_exists, columns } => {
            let columns = columns::value_columns(&columns, schema, &table.keyspace)?;
            (ColumnChange::Add(columns), if_not_exists)
        }
        TableAlteration::Drop { if_exists, columns, timestamp_us } => {
            columns.iter().try_for_each(|name| columns::check_drop(&table, name))?;
            let time = timestamp_us.map(|micros| match i64::try_from(micros) {
                Ok(micros @ 0..) => Ok(Micros(micros.cast_unsigned())),
                _ => Err(invalid("the TIMESTAMP of a DROP must be a non-negative bigint")),
            });
            (ColumnChange::Drop(columns, time.transpose()?), if_exists)
        }
        TableAlteration::Rename { if_exists, columns } => {
            columns.iter().try_for_each(|(from, to)| columns::check_rename(&table, from, to))?;
            (ColumnChange::Rename(columns), if_exists)
        }
    };

    compact::check_change(&table, &change)?;
    Ok(SchemaChange::AlterColumns { table, change, if_needed })
}

pub(super) fn change(if_needed: bool, change: SchemaChange) -> Operation {
    if if_needed { Operation::SchemaIfNeeded(change) } else { Operation::Schema(change) }
}

/// Validates a keyspace or table name. The character set is restricted because these names become directory
/// names.
fn check_name(name: &str, what: &str, bytes_max: usize) -> PlanResult<()> {
    let plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if plain && !name.is_empty() && name.len() <= bytes_max {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid {what} name {}: use 1 to {bytes_max} letters, digits or underscores",
        Quoted(name)
    )))
}

const KEYSPACE_OPTIONS: [&str; 3] = ["replication", "sloppy_quorum", "durable_writes"];
const REPLICATION: &str = "replication must be {'class': 'SimpleStrategy', 'replication_factor': n} \
     or {'class': 'NetworkTopologyStrategy', 'data center': n, ...}";

fn set_keyspace_options(def: &mut KeyspaceDef, options: Vec<WithOption>) -> PlanResult<()> {
    check_options(&options, &KEYSPACE_OPTIONS)?;
    for WithOption { name, value } in options {
        match (name.as_str(), value) {
            ("replication", value) => {
                def.replication = replication(with::map(&name, value)?, &def.replication)?
            }
            ("sloppy_quorum", value) => def.sloppy_quorum = boolean(&name, value)?,
            (_, value) => def.durable_writes = boolean(&name, value)?,
        }
    }
    Ok(())
}

/// Parses the `replication` option. For `NetworkTopologyStrategy`, a `replication_factor` stays among the data
/// centers, together with any zeros that override it, because only the cluster knows what it expands to.
///
/// An option without any factor takes that of the `previous` replication. If that has one for each data center, it is
/// rejected, whereas Cassandra would drop all replicas but one.
fn replication(mut options: SubOptions, previous: &Replication) -> PlanResult<Replication> {
    let class = with::class(&options).to_owned();
    options.remove("class");
    if options.is_empty() {
        let Replication::Simple(count) = previous else { return Err(config(REPLICATION)) };
        options.insert("replication_factor".to_owned(), count.to_string());
    }

    match (class.as_str(), options.get("replication_factor")) {
        ("SimpleStrategy", Some(count)) if options.len() == 1 => {
            factor("replication_factor", count, 1).map(Replication::Simple)
        }
        ("NetworkTopologyStrategy", default) => {
            let factors = options.iter().map(|(name, count)| Ok((name.clone(), factor(name, count, 0)?)));
            let mut factors: BTreeMap<String, u32> = factors.collect::<PlanResult<_>>()?;
            factors.retain(|_, count| *count > 0 || default.is_some());
            match factors.values().sum() {
                0 => Err(config(REPLICATION)),
                1..=REPLICATION_FACTORS_SUM_MAX => Ok(Replication::NetworkTopology(factors)),
                _ => Err(config(format!(
                    "a key can have at most {REPLICATION_FACTORS_SUM_MAX} replicas across all data centers"
                ))),
            }
        }
        _ => Err(config(REPLICATION)),
    }
}

fn factor(key: &str, count: &str, min: u32) -> PlanResult<u32> {
    count.parse().ok().filter(|n| (min..=REPLICATION_FACTOR_MAX).contains(n)).ok_or_else(|| {
        config(format!("the replica count for {key:?} must be between {min} and {REPLICATION_FACTOR_MAX}"))
    })
}
