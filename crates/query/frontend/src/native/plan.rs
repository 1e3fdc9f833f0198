//! Planning of native protocol statements into cluster operations or results that this node produces locally.

use super::prepared::{CachedStatement, CompiledKind, CompiledStatement};
use super::reply::{ResponseFormat, invalid};
use super::statement_id::result_id_of;
use dunlin_cql::parse_with_markers;
use dunlin_cql::syntax::statement::Statement as Parsed;
use dunlin_cql::syntax::statement::{CreateTable, RoleListing, SchemaStatement, Since};
use dunlin_native::column::ColumnSpecs;
use dunlin_native::request::Parameters;
use dunlin_native::response::{self, SchemaChangeTarget, SchemaChangeType, WriteType};
use dunlin_planner::operation::{Describe, DriverStamp, SchemaChange, TypeChange, WriteOperation};
use dunlin_planner::{InMemoryQuery, Meter, Operation, SessionState, plan_metered};
use dunlin_query::QueryError;
use dunlin_query::entrance::RequestPlan;
use dunlin_query::error::ErrorDetail;
use dunlin_query::statement::hashed_id;
use dunlin_query::system::roles::{role_columns, user_columns};
use dunlin_types::mutation::ChangeKind;
use dunlin_types::schema::{Schema, UserType};
use dunlin_types::{BoundValue, ConflictMode, Micros, TableDef};
use std::sync::Arc;

/// The plan for one native protocol statement.
pub(super) enum NativePlan {
    /// `USE` of a keyspace that exists.
    Use(String),
    /// A `SELECT` from a system table, and its result columns.
    System(Box<InMemoryQuery>, Arc<ColumnSpecs>),
    /// A `DESCRIBE` statement.
    Describe(Box<Describe>),
    /// A cluster operation, and the format of its response.
    Run(Box<Operation>, ResponseFormat),
}

/// Plans one execution of a statement.
pub(super) fn bind(
    compiled: &CompiledStatement,
    values: &[BoundValue],
    parameters: &Parameters,
    state: &SessionState,
    schema: &Schema,
    meter: &Meter<'_>,
) -> Result<NativePlan, QueryError> {
    let columns = compiled.columns.clone();
    match &compiled.kind {
        CompiledKind::Data(prepared) => {
            Ok(run(prepared.bind(values, schema, state, meter)?, parameters, columns))
        }
        CompiledKind::System(select) => {
            Ok(NativePlan::System(Box::new(select.bind(values, state, meter)?), columns.unwrap_or_default()))
        }
        CompiledKind::Other(statement, keyspace) => {
            let state = SessionState { keyspace: keyspace.clone(), ..state.clone() };
            plan_other(statement.clone(), parameters, &state, schema, meter)
        }
    }
}

/// Plans a statement that neither reads nor writes rows.
fn plan_other(
    statement: Parsed,
    parameters: &Parameters,
    state: &SessionState,
    schema: &Schema,
    meter: &Meter<'_>,
) -> Result<NativePlan, QueryError> {
    let created = created_object(&statement, &state.keyspace);
    let planned = plan_metered(statement, schema, state, meter).map_err(|error| match created {
        Some((keyspace, table)) => {
            QueryError::from(error).with_detail(ErrorDetail::Object { keyspace, table })
        }
        None => error.into(),
    });
    match planned? {
        Operation::Use(keyspace) => Ok(NativePlan::Use(keyspace)),
        Operation::Describe(what) => Ok(NativePlan::Describe(Box::new(what))),
        Operation::Session(_) => Err(invalid(
            "this session statement is available only in the text protocol: use the corresponding driver setting",
        )),
        operation => Ok(run(operation, parameters, None)),
    }
}

/// Returns the keyspace and table that a `CREATE` statement names, for the fields of an `ALREADY_EXISTS`
/// error.
fn created_object(statement: &Parsed, keyspace: &str) -> Option<(String, String)> {
    let Parsed::Schema { statement, .. } = statement else { return None };
    match statement {
        SchemaStatement::CreateKeyspace(name, _) => Some((name.clone(), String::new())),
        SchemaStatement::CreateTable(CreateTable { table, .. }) => {
            Some((table.keyspace.as_deref().unwrap_or(keyspace).to_owned(), table.table.clone()))
        }
        _ => None,
    }
}

/// Returns the plan that runs an operation with these result columns, from the request's paging state.
#[inline]
pub(super) fn run(
    operation: Operation,
    parameters: &Parameters,
    columns: Option<Arc<ColumnSpecs>>,
) -> NativePlan {
    let mut operation = Box::new(operation);
    match (&mut *operation, parameters.page.as_deref().map(String::from_utf8_lossy)) {
        (Operation::Select(select), Some(page)) => select.page = Some(page.into_owned()),
        // Drivers resend the original `SINCE` with each page.
        (Operation::Watch(watch), Some(page)) => watch.since = Some(Since::Token(page.into_owned())),
        _ => {}
    }
    let shape = ResponseFormat { consistency: parameters.consistency, columns, ..ResponseFormat::default() };
    let shape = response_format(&operation, shape);
    NativePlan::Run(operation, shape)
}

fn response_format(operation: &Operation, shape: ResponseFormat) -> ResponseFormat {
    match operation {
        Operation::Write(write) => {
            let write_type = match write.cas {
                _ if write.table.has_counters() => WriteType::Counter,
                Some(_) => WriteType::Cas,
                None => WriteType::Simple,
            };
            ResponseFormat { writes: true, write_type, returns_context: shape.columns.is_some(), ..shape }
        }
        Operation::Batch(batch) => {
            let write_type = if batch.has_counters() { WriteType::Counter } else { WriteType::UnloggedBatch };
            ResponseFormat { writes: true, write_type, ..shape }
        }
        Operation::Select(select) => {
            let only_context = select.projection.is_only_context();
            ResponseFormat { only_context, is_paged: select.page_rows.is_some(), ..shape }
        }
        Operation::Watch(watch) => ResponseFormat { is_paged: watch.is_paged, ..shape },
        Operation::List(listing @ (RoleListing::Roles { .. } | RoleListing::Users)) => {
            let columns = if matches!(listing, RoleListing::Users) { user_columns() } else { role_columns() };
            let specs = ColumnSpecs::new("system_auth", "roles", columns);
            ResponseFormat { columns: Some(Arc::new(specs)), ..shape }
        }
        Operation::SetRole { .. } => ResponseFormat { writes: true, ..shape },
        Operation::Schema(change) | Operation::SchemaIfNeeded(change) => {
            ResponseFormat { writes: true, schema: schema_change_notice(change).map(Box::new), ..shape }
        }
        _ => shape,
    }
}

/// Applies the client's timestamp to a request's writes. In a `last_write_wins` table it orders the writes.
/// In a siblings table it goes into the request id, which distinguishes a driver's retry (same timestamp)
/// from a new write of the same value. Several clients can have the same timestamp, so the `client` counts too.
pub(super) fn apply_timestamp(operation: &mut Operation, micros: i64, client: u64) {
    let writes = match operation {
        Operation::Write(write) => std::slice::from_mut(write),
        Operation::Batch(batch) => &mut batch.writes,
        _ => return,
    };
    // Two clients can send one statement with one timestamp, so it is no id for a conditional write or an increment.
    let takes_timestamp = |write: &WriteOperation| write.cas.is_none() && !write.table.has_counters();
    for (index, write) in (0..).zip(writes).filter(|(_, write)| takes_timestamp(write)) {
        stamp_write(write, micros, client, index);
    }
}

/// Applies the client's timestamp to one write. `index` is its position in the batch.
fn stamp_write(write: &mut WriteOperation, micros: i64, client: u64, index: u32) {
    // Clamp timestamps before 1970 to the oldest possible time.
    let stamp = DriverStamp { micros: Micros(u64::try_from(micros).unwrap_or(0)), client };
    match write.table.conflicts {
        ConflictMode::LastWriteWins => {
            write.stamp = Some(stamp);
            for change in &mut write.mutation.changes {
                change.timestamp.get_or_insert(stamp.micros);
            }
        }
        ConflictMode::Siblings if write.request.is_none() => {
            // A driver's retry has the same timestamp and content. It thus gets the same request id, and adds no
            // sibling.
            let mut hasher = blake3::Hasher::new();
            hasher.update(&micros.to_le_bytes());
            hasher.update(&index.to_le_bytes());
            hasher.update(&write.table.lineage.0.to_le_bytes());
            hasher.update(&(write.mutation.partition.as_bytes().len() as u64).to_le_bytes());
            hasher.update(write.mutation.partition.as_bytes());
            for change in &write.mutation.changes {
                hash_change(&mut hasher, &change.kind);
            }
            for list in &write.lists {
                list.hash_with(|bytes| _ = hasher.update(bytes));
            }

            write.request = Some(hashed_id(hasher.finalize()));
            write.stamp = Some(stamp);
        }
        ConflictMode::Siblings => {}
    }
}

/// Hashes a change for a request id.
fn hash_change(hasher: &mut blake3::Hasher, change: &ChangeKind) {
    match change {
        ChangeKind::DeleteRow { row } => hasher.update(&[0]).update(row),
        ChangeKind::Write { row, .. } => hasher.update(&[1]).update(row),
        ChangeKind::DeleteRange(range) => hasher.update(&[2]).update(&range.start).update(&range.end),
    };
    let cells = if let ChangeKind::Write { cells, .. } = change { &cells[..] } else { &[] };
    let cells = cells.iter().map(|(column, data)| (*column, (&[][..], data.as_deref())));
    let elements = change.elements().iter().map(|element| (element.column, element.parts()));
    for (column, (path, data)) in cells.chain(elements) {
        let header = [column.into(), path.len() as u64, data.map_or(u64::MAX, |data| data.len() as u64)];
        hasher
            .update(header.map(u64::to_le_bytes).as_flattened())
            .update(path)
            .update(data.unwrap_or_default());
    }
}

/// Returns the approximate size in bytes of the parts of an operation that can be larger than its request.
pub(super) fn planned_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Select(select) => {
            let keys = select.partitions.keys().iter().map(|key| size_of_val(key) + key.as_bytes().len());
            let rows = select.rows.iter().map(|rows| size_of_val(rows) + rows.start.len() + rows.end.len());
            keys.chain(rows).sum()
        }
        Operation::Batch(batch) => batch.bytes,
        _ => 0,
    }
}

/// Converts a schema change to its native protocol result. Returns `None` for `TRUNCATE` and role changes.
fn schema_change_notice(change: &SchemaChange) -> Option<response::SchemaChangeNotice> {
    use SchemaChangeType::{Created, Dropped, Updated};
    let keyspace = |name: &String| (name.clone(), SchemaChangeTarget::Keyspace);
    let table = |def: &TableDef| (def.keyspace.clone(), SchemaChangeTarget::Table(def.name.clone()));
    let user_type = |def: &UserType| (def.keyspace.clone(), SchemaChangeTarget::Type(def.name.clone()));

    let (change_type, (keyspace, target)) = match change.inner() {
        SchemaChange::CreateKeyspace(def) => (Created, keyspace(&def.name)),
        SchemaChange::AlterKeyspace { to, .. } => (Updated, keyspace(&to.name)),
        SchemaChange::DropKeyspace(name) => (Dropped, keyspace(name)),
        SchemaChange::CreateTable(def) => (Created, table(def)),
        SchemaChange::AlterTable { from: def, .. }
        | SchemaChange::AlterColumns { table: def, .. }
        | SchemaChange::CreateIndex { table: def, .. }
        | SchemaChange::DropIndex { table: def, .. } => (Updated, table(def)),
        SchemaChange::DropTable(def) => (Dropped, table(def)),
        SchemaChange::Type(TypeChange::Create(def)) => (Created, user_type(def)),
        SchemaChange::Type(TypeChange::Alter { def, .. }) => (Updated, user_type(def)),
        SchemaChange::Type(TypeChange::Drop(def)) => (Dropped, user_type(def)),
        SchemaChange::Truncate(_)
        | SchemaChange::Role(_)
        | SchemaChange::RequireLogins(_)
        | SchemaChange::RequestedBy { .. } => return None,
    };
    Some(response::SchemaChangeNotice { change_type, keyspace, target })
}

/// Prepares a statement.
pub(super) fn prepare(
    text: &str,
    state: &SessionState,
    schema: &Schema,
    meter: &Meter<'_>,
) -> Result<CachedStatement, QueryError> {
    let statement = parse_with_markers(text)?;
    let keyspace = if is_fully_qualified(&statement) { String::new() } else { state.keyspace.clone() };
    let mut compiled = CompiledStatement::of_parsed(statement, state, schema)?;
    if matches!(compiled.kind, CompiledKind::Other(..))
        && let NativePlan::Run(_, shape) = bind(&compiled, &[], &Parameters::default(), state, schema, meter)?
    {
        compiled.columns = shape.columns;
    }
    let result_id = result_id_of(&compiled);
    Ok(CachedStatement { text: text.to_owned(), keyspace, compiled, result_id })
}

/// Returns whether a statement reads or writes rows, and names the keyspace of each table. Cassandra gives exactly
/// these statements the same id before and after `USE`.
fn is_fully_qualified(statement: &Parsed) -> bool {
    match statement {
        Parsed::Select(select) | Parsed::Watch(select) => select.table.keyspace.is_some(),
        Parsed::Write(write) => write.table.keyspace.is_some(),
        Parsed::Batch { writes, .. } => writes.iter().all(|write| write.table.keyspace.is_some()),
        Parsed::Schema { statement: SchemaStatement::Truncate(table), .. } => table.keyspace.is_some(),
        _ => false,
    }
}

impl RequestPlan for NativePlan {
    fn operation(&self) -> Option<&Operation> {
        if let NativePlan::Run(operation, _) = self { Some(operation) } else { None }
    }
}

impl RequestPlan for CachedStatement {
    fn operation(&self) -> Option<&Operation> {
        None
    }
}
