//! Planning of native protocol statements into cluster operations or results that this node produces locally.

use super::prepared::{CachedStatement, TEMPLATE_TEXT_BYTES_MAX};
use super::reply::{ResponseFormat, context_column};
use super::tables::{VirtualSelect, is_virtual, table_of};
use dunlin_cql::binds::{BoundValues, Marker, MarkerKind};
use dunlin_cql::operation::{Describe, Projection, SchemaChange, Selector, WriteOperation};
use dunlin_cql::statement::Statement as Parsed;
use dunlin_cql::{Operation, SessionState, Template, parse_markers, parse_with, plan};
use dunlin_native::column::{Column, ColumnSpecs, ColumnType};
use dunlin_native::request::Parameters;
use dunlin_native::response::{self, SchemaChangeType};
use dunlin_query::QueryError;
use dunlin_query::error::ErrorDetail;
use dunlin_query::roles;
use dunlin_types::schema::Schema;
use dunlin_types::{ConflictMode, ErrorCode, Micros, TableDef};
use std::sync::Arc;

/// The plan for one native protocol statement.
pub(super) enum NativePlan {
    /// `USE` of a keyspace that exists.
    Use(String),
    /// A `SELECT` from a virtual system table.
    Virtual(VirtualSelect),
    /// A `DESCRIBE` statement.
    Describe(Describe),
    /// A cluster operation, and the format of its response.
    Run(Operation, ResponseFormat),
}

fn invalid(message: impl Into<String>) -> QueryError {
    QueryError::new(ErrorCode::Invalid, message)
}

/// Parses and plans a statement with its bound values.
pub(super) fn plan_statement(
    text: &str,
    prepared: Option<&CachedStatement>,
    values: &BoundValues,
    parameters: &Parameters,
    state: &SessionState,
    schema: &Schema,
) -> Result<NativePlan, QueryError> {
    let statement = match prepared.and_then(|prepared| prepared.template.as_ref()?.bind(values)) {
        Some(statement) => statement,
        None => parse_with(text, values)?,
    };
    match &statement {
        Parsed::Select(select) => {
            if let Some(table) = table_of(&select.table, &state.keyspace) {
                let selected =
                    table.and_then(|table| VirtualSelect::new(table, select, state)).map_err(invalid)?;
                return Ok(NativePlan::Virtual(selected));
            }
        }
        Parsed::Use { keyspace } if is_virtual(keyspace) => return Ok(NativePlan::Use(keyspace.clone())),
        _ => {}
    }
    let created = created_object(&statement, &state.keyspace);
    let planned = plan(statement, schema, state).map_err(|error| match created {
        Some((keyspace, table)) => {
            QueryError::from(error).with_detail(ErrorDetail::Object { keyspace, table })
        }
        None => error.into(),
    });
    match planned? {
        Operation::Use(keyspace) => Ok(NativePlan::Use(keyspace)),
        Operation::Describe(what) => Ok(NativePlan::Describe(what)),
        Operation::Consistency(_)
        | Operation::Tracing(_)
        | Operation::ShowTracing
        | Operation::Paging(_)
        | Operation::ShowPaging
        | Operation::ShowSession
        | Operation::Login { .. }
        | Operation::Quit => Err(invalid(
            "this session statement is available only in the text protocol: use the corresponding \
                 driver setting",
        )),
        mut operation => {
            let shape = response_format(&mut operation, parameters, prepared);
            Ok(NativePlan::Run(operation, shape))
        }
    }
}

/// Returns the keyspace and table that a `CREATE` statement names, for the fields of an `ALREADY_EXISTS`
/// error.
fn created_object(statement: &Parsed, keyspace: &str) -> Option<(String, String)> {
    match statement {
        Parsed::CreateKeyspace { name, .. } => Some((name.clone(), String::new())),
        Parsed::CreateTable { table, .. } => {
            Some((table.keyspace.as_deref().unwrap_or(keyspace).to_owned(), table.table.clone()))
        }
        _ => None,
    }
}

/// Applies the request's paging state to the operation and returns the format of its response.
fn response_format(
    operation: &mut Operation,
    parameters: &Parameters,
    prepared: Option<&CachedStatement>,
) -> ResponseFormat {
    let columns = |table: &Arc<TableDef>, projection: &Projection| {
        prepared.and_then(|prepared| prepared.columns_of(table)).unwrap_or_else(|| columns(table, projection))
    };
    let shape = ResponseFormat { consistency: parameters.consistency, ..ResponseFormat::default() };
    match operation {
        Operation::Write(write) => {
            ResponseFormat { writes: true, returns_context: write.context.is_some(), ..shape }
        }
        Operation::Batch(_) => ResponseFormat { writes: true, is_batch: true, ..shape },
        Operation::Read(read) => {
            let columns = Some(columns(&read.table, &read.projection));
            let only_context = matches!(&read.projection, Projection::Rows(shown) if matches!(shown[..], [(Selector::Context, _)]));
            ResponseFormat { columns, only_context, ..shape }
        }
        Operation::Scan(scan) => {
            let page = parameters.page.as_ref().map(|page| String::from_utf8_lossy(page).into_owned());
            if page.is_some() {
                scan.page = page;
            }
            let columns = Some(columns(&scan.table, &scan.projection));
            ResponseFormat { columns, is_paged: scan.page_rows.is_some(), ..shape }
        }
        Operation::ListRoles { .. } => {
            let column = |(name, of): &(&str, ColumnType)| Column::new(*name, scalar(of.name()));
            let columns = roles::COLUMNS.iter().map(column).collect();
            let (keyspace, table) = ("system_auth".to_owned(), "roles".to_owned());
            ResponseFormat { columns: Some(Arc::new(ColumnSpecs { keyspace, table, columns })), ..shape }
        }
        Operation::SetRole { .. } => ResponseFormat { writes: true, ..shape },
        Operation::Schema(change) | Operation::SchemaIfNeeded(change) => {
            ResponseFormat { writes: true, schema: schema_change_notice(change), ..shape }
        }
        _ => shape,
    }
}

/// Applies the client's timestamp to a request's writes. In a `last_write_wins` table it orders the writes.
/// In a siblings table it goes into the request id, which distinguishes a driver's retry (same timestamp)
/// from a new write of the same value.
pub(super) fn apply_timestamp(operation: &mut Operation, micros: i64) {
    let writes = match operation {
        Operation::Write(write) => std::slice::from_mut(write),
        Operation::Batch(writes) => writes,
        _ => return,
    };
    (0..).zip(writes).for_each(|(index, write)| stamp_write(write, micros, index));
}

/// Applies the client's timestamp to one write. `index` is its position in the batch, so that identical
/// statements in a batch count as different writes.
fn stamp_write(write: &mut WriteOperation, micros: i64, index: u32) {
    match write.table.conflicts {
        ConflictMode::LastWriteWins => {
            // Clamp timestamps before 1970 to the oldest possible time.
            write.timestamp.get_or_insert(Micros(u64::try_from(micros).unwrap_or(0)));
        }
        ConflictMode::Siblings if write.request.is_none() => {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&micros.to_le_bytes());
            // The first write keeps the id that earlier builds compute, so that they still deduplicate it
            // during a rolling upgrade.
            if index > 0 {
                hasher.update(&index.to_le_bytes());
            }
            hasher.update(&write.table.id.0.to_le_bytes());
            hasher.update(&(write.key.as_bytes().len() as u64).to_le_bytes());
            hasher.update(write.key.as_bytes());
            hasher.update(&[write.value.is_some().into()]);
            hasher.update(write.value.as_deref().unwrap_or_default());
            let hash = hasher.finalize();
            let id = hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes");
            write.request = Some(uuid::Builder::from_custom_bytes(id).into_uuid());
        }
        ConflictMode::Siblings => {}
    }
}

/// Converts a schema change to its native protocol result. Returns `None` for `TRUNCATE` and role changes.
fn schema_change_notice(change: &SchemaChange) -> Option<response::SchemaChangeNotice> {
    let (changed, keyspace, table) = match change.inner() {
        SchemaChange::CreateKeyspace(def) => (SchemaChangeType::Created, &def.name, None),
        SchemaChange::AlterKeyspace { to, .. } => (SchemaChangeType::Updated, &to.name, None),
        SchemaChange::DropKeyspace(name) => (SchemaChangeType::Dropped, name, None),
        SchemaChange::CreateTable(def) => (SchemaChangeType::Created, &def.keyspace, Some(&def.name)),
        SchemaChange::AlterTable { to, .. } => (SchemaChangeType::Updated, &to.keyspace, Some(&to.name)),
        SchemaChange::DropTable(def) => (SchemaChangeType::Dropped, &def.keyspace, Some(&def.name)),
        SchemaChange::Truncate(_) | SchemaChange::Role(_) | SchemaChange::CreatedBy(..) => return None,
    };
    Some(response::SchemaChangeNotice {
        change_type: changed,
        keyspace: keyspace.clone(),
        table: table.cloned(),
    })
}

fn scalar(name: &str) -> ColumnType {
    ColumnType::from_name(name).expect("every CQL column type has a native protocol type id")
}

/// Returns the type of a table's column.
fn type_of(table: &TableDef, column: &str) -> ColumnType {
    scalar(table.column(column).map_or("blob", |column| column.ty.name()))
}

fn columns(table: &TableDef, projection: &Projection) -> Arc<ColumnSpecs> {
    let columns = match projection {
        Projection::Count(name) => vec![Column::new(name, ColumnType::Bigint)],
        Projection::Rows(shown) => shown
            .iter()
            .map(|(show, name)| {
                let scalar = match show {
                    Selector::Key => scalar(table.partition_key()[0].ty.name()),
                    Selector::Value(number) => {
                        scalar(table.column_by_id(*number).map_or("blob", |column| column.ty.name()))
                    }
                    Selector::KeyAs(function) | Selector::ValueAs(_, function) => {
                        scalar(function.result_type().name())
                    }
                    Selector::Context => ColumnType::Text,
                    Selector::Ttl(_) => ColumnType::Int,
                    Selector::WriteTime(_) | Selector::Token => ColumnType::Bigint,
                };
                Column::new(name, scalar)
            })
            .collect(),
    };
    Arc::new(ColumnSpecs { keyspace: table.keyspace.clone(), table: table.name.clone(), columns })
}

/// Prepares a statement. Returns it with the column specs of its bind markers and the indexes of the markers
/// that form the key.
pub(super) fn prepare(
    text: &str,
    state: &SessionState,
    schema: &Schema,
) -> Result<(CachedStatement, ColumnSpecs, Vec<u16>), QueryError> {
    let (parsed, markers) = parse_markers(text)?;
    if markers.len() > usize::from(u16::MAX) {
        return Err(invalid(format!("too many bind markers: {}, the maximum is 65535", markers.len())));
    }
    let template =
        if text.len() <= TEMPLATE_TEXT_BYTES_MAX { Template::new(&parsed, markers.len()) } else { None };
    let ready = |columns, returns_context, table| CachedStatement {
        text: text.to_owned(),
        template,
        keyspace: state.keyspace.clone(),
        columns,
        returns_context,
        table,
    };
    if let Parsed::Select(select) = &parsed
        && let Some(table) = table_of(&select.table, &state.keyspace)
    {
        let table = table.map_err(invalid)?;
        let selected = VirtualSelect::new(table, select, state).map_err(invalid)?;
        let bound = marker_columns(&markers, |column| table.column_type(column));
        let bound = ColumnSpecs { columns: bound, ..(*selected.columns).clone() };
        return Ok((ready(Some(selected.columns), false, None), bound, Vec::new()));
    }
    let mut operation = plan(parsed, schema, state)?;
    let table = match &operation {
        Operation::Write(write) => Some(Arc::clone(&write.table)),
        Operation::Read(read) => Some(Arc::clone(&read.table)),
        Operation::Scan(scan) => Some(Arc::clone(&scan.table)),
        Operation::Batch(writes) if writes.iter().all(|write| write.table.id == writes[0].table.id) => {
            writes.first().map(|write| Arc::clone(&write.table))
        }
        _ if markers.is_empty() => None,
        _ => {
            return Err(invalid(
                "bind markers are supported only in INSERT, UPDATE, DELETE, SELECT and single-table \
                 batches; prepare the statements of a multi-table batch separately",
            ));
        }
    };
    let ResponseFormat { columns, returns_context, .. } =
        response_format(&mut operation, &Parameters::default(), None);
    let columns = if returns_context { Some(context_column()) } else { columns };
    let Some(table) = table else {
        return Ok((ready(columns, false, None), ColumnSpecs::default(), Vec::new()));
    };
    let is_key = |marker: &Marker| matches!(&marker.kind, MarkerKind::Column(column) if *column == table.partition_key()[0].name);
    let keys = markers.iter().position(is_key).and_then(|at| u16::try_from(at).ok()).into_iter().collect();
    let of_markers = marker_columns(&markers, |column| Some(type_of(&table, column)));
    let of_markers =
        ColumnSpecs { keyspace: table.keyspace.clone(), table: table.name.clone(), columns: of_markers };
    Ok((ready(columns, returns_context, Some(table)), of_markers, keys))
}

/// Returns the name and type of each bind marker.
fn marker_columns(markers: &[Marker], column_type: impl Fn(&str) -> Option<ColumnType>) -> Vec<Column> {
    let of = |place: &MarkerKind| match place {
        MarkerKind::Column(column) => column_type(column).unwrap_or(ColumnType::Blob),
        MarkerKind::List(column) => match column_type(column) {
            Some(scalar) => ColumnType::list(scalar),
            _ => ColumnType::list(ColumnType::Blob),
        },
        MarkerKind::Int => ColumnType::Int,
        MarkerKind::Token | MarkerKind::Bigint => ColumnType::Bigint,
        MarkerKind::Text => ColumnType::Text,
        MarkerKind::Uuid => ColumnType::Uuid,
    };
    markers.iter().map(|marker| Column { name: marker.name.clone(), column_type: of(&marker.kind) }).collect()
}
