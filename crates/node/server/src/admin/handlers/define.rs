//! Recreates keyspaces, user types, tables, indexes and roles from their definitions in a snapshot or backup.

use super::work::failed;
use crate::admin::AdminError;
use dunlin_admin::params::required;
use dunlin_admin::{DefineParams, DefineResponse, SnapshotRole, parse_load_level};
use dunlin_cluster::schema::check_data_centers;
use dunlin_cql::Statement;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::SchemaStatement;
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_local_replica::run_job;
use dunlin_node::Node;
use dunlin_node::maintenance::snapshot_metadata::import_role;
use dunlin_planner::operation::{RoleChange, SchemaChange, TypeChange};
use dunlin_planner::schema::describe;
use dunlin_planner::{Operation, SessionState};
use dunlin_replication::coordinator::ScanRequest;
use dunlin_replication::write::confirmed_time::wait_for_time;
use dunlin_ring::too_few_nodes;
use dunlin_storage::{Engine, EngineError};
use dunlin_types::schema::role::RoleDef;
use dunlin_types::schema::{FieldDef, INDEXES_MAX, Schema, SchemaStamp, UserType};
use dunlin_types::{Consistency, KeyspaceDef, Micros, TableDef, TableId, TokenRange};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a schema change to reach all nodes.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a confirmed time.
const TIME_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one scan page when checking whether a table has rows.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of entries per scan page when checking whether a table has rows.
const SCAN_PAGE_ENTRIES: u32 = 1000;

/// Handles `define`: runs the `CREATE KEYSPACE`, `CREATE TYPE` or `CREATE TABLE` of a snapshot, unless the
/// object exists.
pub(super) async fn define(
    node: &Arc<Node>,
    params: &DefineParams,
    body: &[u8],
) -> Result<DefineResponse, AdminError> {
    let statement = match str::from_utf8(body) {
        Ok("") => required(params.statement.as_deref(), "statement")?,
        body => body.map_err(|error| AdminError::BadRequest(format!("malformed request body: {error}")))?,
    };
    match plan_definition(&node.view().schema, statement)? {
        create @ SchemaChange::Type(_) => {
            Ok(DefineResponse { warning: change(node, create).await?, ..DefineResponse::default() })
        }
        SchemaChange::CreateKeyspace(requested) => keyspace(node, requested, params.for_rows).await,
        SchemaChange::CreateTable(requested) => {
            let mut origin = Vec::new();
            for (parameter, id) in [("of", &params.of), ("lineage", &params.lineage)] {
                origin.extend(id.as_deref().map(|id| table_id(parameter, id)).transpose()?);
            }
            let level = load_level(params.consistency.as_deref())?;
            let time_us = start_time(node).await?.0;
            let (table, warning) = create_table(node, requested, &origin).await?;
            let id = table.id.to_string();
            Ok(DefineResponse { id, holds_rows: holds_rows(node, table, level).await?, time_us, warning })
        }
        _ => Err(not_a_definition(statement)),
    }
}

/// Returns the time at which a restore or load begins. It must be confirmed (invariant T1): purge horizons are compared
/// with it, and it becomes the timestamp of loaded rows.
pub(super) async fn start_time(node: &Node) -> Result<Micros, AdminError> {
    let core = node.coordinator().core();
    let time = wait_for_time(core, "a restore or load", Consistency::All, TIME_TIMEOUT).await;
    time.map_err(|error| AdminError::Conflict(error.message))
}

/// Parses the consistency level of a restore or load.
pub(super) fn load_level(text: Option<&str>) -> Result<Consistency, AdminError> {
    text.map_or(Ok(Consistency::Quorum), parse_load_level).map_err(AdminError::BadRequest)
}

/// Parses the table id in a request parameter.
pub(super) fn table_id(parameter: &str, text: &str) -> Result<TableId, AdminError> {
    text.parse()
        .map_err(|_| AdminError::BadRequest(format!("parameter {parameter}={text} is not a table id")))
}

/// Returns the destination for rows that were written under `definition`, as [`create_table`] does.
pub(super) async fn table(
    node: &Arc<Node>,
    definition: &str,
    origin: &[TableId],
) -> Result<(Arc<TableDef>, Option<String>), AdminError> {
    match plan_definition(&node.view().schema, definition)? {
        SchemaChange::CreateTable(requested) => create_table(node, requested, origin).await,
        _ => Err(not_a_definition(definition)),
    }
}

/// Creates the roles in `body`, a JSON list of [`SnapshotRole`], with their grants and memberships. Existing roles stay
/// unchanged, with a warning if they differ, and dropped ones stay dropped. The roles are sent in the body to keep their
/// password hashes out of URLs.
pub(super) async fn role(node: &Arc<Node>, body: &[u8]) -> Result<DefineResponse, AdminError> {
    let roles: Vec<SnapshotRole> = super::body::parse(body, "list of roles")?;
    let roles: Vec<_> =
        roles.into_iter().map(import_role).collect::<Result<_, _>>().map_err(AdminError::BadRequest)?;
    let admin = &node.config.admin;
    if admin.token_file.as_os_str().is_empty() && !admin.allow_open {
        return Err(AdminError::Conflict(
            "roles turn logins on, and the admin port then needs a token: add client.superuser_file and \
             admin.token_file to the configuration of every node, restart them, and repeat this command"
                .to_owned(),
        ));
    }

    let schema = Arc::clone(&node.view().schema);
    let differs = |role: &&RoleDef| {
        schema.role(&role.name).is_some_and(|present| RoleDef { id: role.id, ..present.clone() } != **role)
    };
    let warning = |RoleDef { name, .. }: &RoleDef| {
        format!(
            "role {name} exists and was left unchanged, but differs from the backup in its password, options or \
             grants: use ALTER ROLE and GRANT to change it"
        )
    };
    let mut warnings: Vec<_> = roles.iter().filter(differs).map(warning).collect();
    change(node, SchemaChange::Role(RoleChange::Restore(roles.clone()))).await?;

    let schema = Arc::clone(&node.view().schema);
    for RoleDef { name, .. } in roles.iter().filter(|role| schema.role(&role.name).is_none()) {
        warnings.push(format!(
            "role {name} was dropped from this cluster, and stays so: use CREATE ROLE if it is needed"
        ));
    }
    Ok(DefineResponse {
        warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
        ..DefineResponse::default()
    })
}

fn not_a_definition(text: &str) -> AdminError {
    AdminError::BadRequest(format!("not a CREATE TABLE, CREATE TYPE or CREATE KEYSPACE statement: {text}"))
}

/// Plans the first statement of `definition` with `IF NOT EXISTS`. Any others are the user types and indexes of a
/// table, which it gets as they were then, whatever `schema` has under their names.
fn plan_definition(schema: &Schema, definition: &str) -> Result<SchemaChange, AdminError> {
    let mut statements = dunlin_cql::parse_definition(definition)
        .map_err(|e| AdminError::BadRequest(format!("{definition}: {e}")))?;
    let mut schema = schema.clone();
    let mut session = SessionState::default();

    let first = statements.remove(0);
    if let Statement::Schema { statement: SchemaStatement::CreateTable(create), .. } = &first {
        session.keyspace = create.table.keyspace.clone().unwrap_or(session.keyspace);
    }

    // The types come first, because the table's columns refer to them.
    let mut indexes = Vec::new();
    for statement in statements {
        if let Statement::Schema { statement: SchemaStatement::CreateIndex(create), .. } = statement {
            indexes.push(create);
            continue;
        }
        let Some(SchemaChange::Type(TypeChange::Create(def))) = plan_create(statement, &schema, &session)?
        else {
            return Err(not_a_definition(definition));
        };
        schema.set_user_type(&def.keyspace, &def.name, next_stamp(&schema), Some(def.clone()));
    }

    let mut table = match plan_create(first, &schema, &session)? {
        Some(SchemaChange::CreateTable(table)) if indexes.len() <= INDEXES_MAX => table,
        Some(change) if indexes.is_empty() => return Ok(change),
        _ => return Err(not_a_definition(definition)),
    };

    // The indexes are planned against a copy of the schema that has the table.
    schema.set_table(&table.keyspace, &table.name, next_stamp(&schema), Some(table.clone()));
    for mut create in indexes {
        create.table = TableName { keyspace: None, table: table.name.clone() };
        let statement =
            Statement::Schema { statement: SchemaStatement::CreateIndex(create), if_needed: true };
        match plan_create(statement, &schema, &session)? {
            Some(SchemaChange::CreateIndex { index, .. }) => table.indexes.push(index),
            _ => return Err(not_a_definition(definition)),
        }
    }
    Ok(SchemaChange::CreateTable(table))
}

fn next_stamp(schema: &Schema) -> SchemaStamp {
    let (time, host) = schema.version();
    (Micros(time.0 + 1), host)
}

/// Plans a statement with `IF NOT EXISTS`. Returns `None` unless it creates a keyspace, type, index or table.
fn plan_create(
    mut statement: Statement,
    schema: &Schema,
    session: &SessionState,
) -> Result<Option<SchemaChange>, AdminError> {
    use SchemaStatement::{CreateIndex, CreateKeyspace, CreateTable, CreateType};
    match &mut statement {
        Statement::Schema {
            statement: CreateKeyspace(..) | CreateType(..) | CreateIndex(_) | CreateTable(_),
            if_needed,
        } => *if_needed = true,
        _ => return Ok(None),
    }
    match dunlin_planner::plan(statement, schema, session) {
        Ok(Operation::SchemaIfNeeded(change)) => Ok(Some(change)),
        Ok(_) => Ok(None),
        Err(error) => {
            Err(AdminError::Conflict(format!("{}: create it first, then restore again", error.message)))
        }
    }
}

/// Applies a schema change unless it is already in place, and returns its warnings as one line.
async fn change(node: &Arc<Node>, change: SchemaChange) -> Result<Option<String>, AdminError> {
    let changed = node.membership.schema().change_schema(change, true, SCHEMA_TIMEOUT).await;
    let warnings = changed.map_err(|error| AdminError::Conflict(error.message))?;
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Creates a keyspace unless it exists. An existing one is left unchanged, because a smaller cluster may need
/// fewer replicas.
async fn keyspace(
    node: &Arc<Node>,
    requested: KeyspaceDef,
    for_rows: bool,
) -> Result<DefineResponse, AdminError> {
    let view = node.view();
    let replication =
        view.schema.keyspace(&requested.name).map_or(&requested.replication, |def| &def.replication);
    let lacking = view.newest_layout().map_or_else(Vec::new, |l| too_few_nodes(replication, l));
    if for_rows && !lacking.is_empty() {
        return Err(AdminError::Conflict(format!(
            "keyspace {}: {}; add nodes, or first give the keyspace fewer replicas (CREATE KEYSPACE, or \
             ALTER KEYSPACE if it exists)",
            requested.name,
            lacking.join("; ")
        )));
    }

    let create = SchemaChange::CreateKeyspace(requested);
    check_data_centers(&view.schema, &create, &view.layouts).map_err(|message| {
        AdminError::Conflict(format!(
            "{message}. To restore into other data centers, create the keyspace first"
        ))
    })?;

    let warning = change(node, create).await?;
    Ok(DefineResponse { warning, ..DefineResponse::default() })
}

/// Creates a table and its user types if they do not exist. If they exist with other options or fields, the
/// returned warning lists the differences. `origin` has the id and the lineage of the table that had the definition.
async fn create_table(
    node: &Arc<Node>,
    requested: TableDef,
    origin: &[TableId],
) -> Result<(Arc<TableDef>, Option<String>), AdminError> {
    let known = known_definitions(node, origin).await?;
    let check = |schema: &Schema| {
        check_types(schema, &requested).and_then(|()| check_names(schema, &requested, &known))
    };
    check(&node.view().schema)?;

    let mut warnings = Vec::new();
    for def in describe::types_of_table(&requested) {
        warnings.extend(change(node, SchemaChange::Type(TypeChange::Create(Arc::new(def.clone())))).await?);
    }
    warnings.extend(change(node, SchemaChange::CreateTable(requested.clone())).await?);

    let view = node.view();
    // Another client may have created the table or one of the types meanwhile.
    check(&view.schema)?;
    let present = view.schema.shared_table(&requested.keyspace, &requested.name);
    let present =
        present.ok_or_else(|| AdminError::conflict("the table was dropped right after it was created"))?;

    if !can_hold(present, &requested) {
        let mut differs = describe::table_differences(present, &requested).join("; ");
        if differs.is_empty() {
            differs.push_str("its columns were declared, added or dropped in another order");
        }
        return Err(AdminError::Conflict(format!(
            "table {}.{} exists with an incompatible definition ({differs}): drop it or restore elsewhere, \
             then restore again",
            requested.keyspace, requested.name
        )));
    }

    Ok((present.clone(), (!warnings.is_empty()).then(|| warnings.join("; "))))
}

/// Returns the definitions of the table with the id and lineage `origin`, in the schema and in this node's snapshots.
/// The automatic snapshot has the names that the table had when it was dropped.
async fn known_definitions(node: &Arc<Node>, origin: &[TableId]) -> Result<Vec<TableDef>, AdminError> {
    if origin.is_empty() {
        return Ok(Vec::new());
    }
    let ids = origin.to_vec();
    let stored = run_job(&node.store, move |engine| stored_definitions(engine, &ids)).await;
    let stored = stored.map_err(failed)?.map_err(|error| failed(error.into()))?;
    let view = node.view();
    let is_same = |def: &&TableDef| origin.contains(&def.id) || origin.contains(&def.lineage);
    let mut known: Vec<TableDef> = view.schema.tables().filter(is_same).cloned().collect();
    for definition in &stored {
        if let Ok(SchemaChange::CreateTable(def)) = plan_definition(&view.schema, definition) {
            known.push(def);
        }
    }
    Ok(known)
}

fn stored_definitions(engine: &Engine, ids: &[TableId]) -> Result<Vec<String>, EngineError> {
    let mut found = Vec::new();
    for snapshot in engine.snapshots()? {
        let kept = snapshot.tables.iter().filter(|kept| ids.contains(&kept.table));
        // A snapshot may expire meanwhile.
        found.extend(
            kept.filter_map(|kept| engine.snapshot_table_definition(&snapshot.name, kept.table).ok()),
        );
    }
    Ok(found)
}

/// Checks that the key columns and fields in `schema` have the names that they have in `source`, or in one of the
/// `known` definitions of the same table. Both are stored by position, so only that tells a rename from another
/// table or type (invariant D6).
fn check_names(schema: &Schema, source: &TableDef, known: &[TableDef]) -> Result<(), AdminError> {
    let definitions = || std::iter::once(source).chain(known);
    let key = |def: &TableDef| def.primary_key().iter().map(|column| column.name.clone()).collect::<Vec<_>>();

    if let Some(present) = schema.shared_table(&source.keyspace, &source.name)
        && can_hold(present, source)
        && !definitions().any(|def| key(def) == key(present))
    {
        return Err(AdminError::Conflict(format!(
            "table {}.{} has the key columns ({}), but the rows to restore have ({}): drop it or restore \
             elsewhere. If the columns were only renamed, rename them back (ALTER TABLE ... RENAME), restore, \
             and rename them again",
            source.keyspace,
            source.name,
            key(present).join(", "),
            key(source).join(", ")
        )));
    }

    for def in describe::types_of_table(source) {
        let Some(present) = schema.user_type(&def.keyspace, &def.name) else { continue };
        let fields = |ty: &UserType| {
            ty.fields.iter().take(def.fields.len()).map(|field| field.name.clone()).collect::<Vec<_>>()
        };
        // Only a column that has kept the type shows that it was not dropped and created again.
        let users = |table: &TableDef| {
            let columns = table.columns().iter().filter(|column| column.ty.uses_type(&def.name));
            columns.map(|column| column.id).collect::<BTreeSet<_>>()
        };

        let has_kept = |table: &&TableDef| !users(table).is_disjoint(&users(source));
        let mut types = definitions().filter(has_kept).flat_map(describe::types_of_table);
        if !types.any(|ty| ty.name == def.name && fields(ty) == fields(present)) {
            return Err(AdminError::Conflict(format!(
                "type {}.{} has the fields ({}), but the rows to restore have ({}): restore into another \
                 keyspace. If the fields were only renamed, rename them back (ALTER TYPE ... RENAME), restore, \
                 and rename them again",
                def.keyspace,
                def.name,
                fields(present).join(", "),
                fields(def).join(", ")
            )));
        }
    }
    Ok(())
}

/// Checks that values of the user types of `source` can be read under the definitions that `schema` has.
fn check_types(schema: &Schema, source: &TableDef) -> Result<(), AdminError> {
    for def in describe::types_of_table(source) {
        let Some(present) = schema.user_type(&def.keyspace, &def.name) else { continue };
        let may_grow = !source.partition_key().iter().any(|column| column.ty.uses_type(&def.name));
        if !extends(present, def) || (!may_grow && present.fields.len() > def.fields.len()) {
            return Err(AdminError::Conflict(format!(
                "type {}.{} exists with an incompatible definition ({}): alter or drop it, or restore into \
                 another keyspace",
                def.keyspace,
                def.name,
                describe::type_difference(present, def).unwrap_or_default()
            )));
        }
    }
    Ok(())
}

/// Returns whether `present` is `source` with fields appended, apart from their names.
fn extends(present: &UserType, source: &UserType) -> bool {
    let is_same =
        |(now, then): (&FieldDef, &FieldDef)| TypeName::of(&now.ty, false) == TypeName::of(&then.ty, false);
    present.fields.len() >= source.fields.len() && present.fields.iter().zip(&source.fields).all(is_same)
}

/// Returns whether records that were written under the definition `source` mean the same in `table`. Since
/// then, `table` may have gained columns, and [`check_names`] checks the names of its key columns.
fn can_hold(table: &TableDef, source: &TableDef) -> bool {
    let shape = |def: &TableDef| {
        let columns = def
            .columns()
            .iter()
            .filter(|column| column.kind.is_key() || column.id <= source.columns.last_id());
        let columns = columns.map(|column| {
            let name = (!column.kind.is_key()).then(|| column.name.clone());
            (column.id, column.kind, TypeName::of(&column.ty, column.is_multi_cell), name)
        });
        (columns.collect::<Vec<_>>(), def.conflicts)
    };
    table.columns.last_id() >= source.columns.last_id() && shape(table) == shape(source)
}

/// Returns whether a table has a live row, for a restore or load at `level`.
pub(super) async fn holds_rows(
    node: &Node,
    table: Arc<TableDef>,
    level: Consistency,
) -> Result<bool, AdminError> {
    // A replica that is being resynchronised accepts writes, but serves no reads.
    let consistency = if level == Consistency::All { Consistency::Quorum } else { level };
    let failed = |reason: &str| {
        let view = node.view();
        let absent = view.peers.keys().filter_map(|host| view.why_unreachable(*host));
        let reasons = absent.fold(reason.to_owned(), |all, next| format!("{all}; {next}"));
        AdminError::Conflict(format!(
            "cannot check whether {}.{} holds rows: {reasons}. Start or reconnect the replicas that are missing, or \
             choose a lower --consistency",
            table.keyspace, table.name
        ))
    };
    let mut after = None;
    loop {
        let step = ScanRequest {
            table: table.clone(),
            range: TokenRange::ALL,
            after,
            limit: SCAN_PAGE_ENTRIES,
            filter: None,
            consistency,
            timeout: SCAN_TIMEOUT,
        };
        let page = node.coordinator().scan(step).await.map_err(|error| failed(&error.message))?;

        let now = node.runtime.wall();
        for entry in &page.entries {
            let record = entry.record.decode().map_err(|e| AdminError::Failed(e.to_string()))?;
            if !record.visible(now).is_empty() {
                return Ok(true);
            }
        }

        match page.last.filter(|_| page.more) {
            Some(last) => after = Some(last),
            None => return Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::HostId;
    use dunlin_types::schema::{ColumnKind, ColumnType, ConflictMode};

    #[test]
    fn an_existing_type_may_have_more_fields() {
        let mut schema = dunlin_planner::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        let present = plan_definition(&schema, "CREATE TYPE item (a int, b int)");
        let Ok(SchemaChange::Type(TypeChange::Create(present))) = present else { panic!("not a type") };
        schema.set_user_type("dunlin", "item", (Micros(2), HostId([1; 16])), Some(present));
        for (key, fields, is_compatible) in [
            ("int", "old int", true),
            ("frozen<item>", "a int, old int", true),
            ("frozen<item>", "a int", false),
            ("int", "a float", false),
            ("int", "a int, b int, c int", false),
        ] {
            let stored =
                format!("CREATE TABLE t (k {key} PRIMARY KEY, v item); CREATE TYPE item ({fields});");
            let Ok(SchemaChange::CreateTable(source)) = plan_definition(&schema, &stored) else {
                panic!("{stored}")
            };
            assert_eq!(check_types(&schema, &source).is_ok(), is_compatible, "{stored}");
        }
    }

    #[test]
    fn other_names_need_a_definition_of_the_same_table_that_has_them() {
        let mut schema = dunlin_planner::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        let table = |key: &str, fields: &str| {
            let stored = format!(
                "CREATE TABLE t (a int, b int, c int, v item, PRIMARY KEY ({key})); CREATE TYPE item ({fields});"
            );
            let Ok(SchemaChange::CreateTable(def)) = plan_definition(&schema, &stored) else {
                panic!("{stored}")
            };
            def
        };
        let present = table("a, b, c", "x int, y int");
        let sources = [
            table("b, a, c", "x int, y int"),
            table("a, c, b", "x int, y int"),
            table("a, b, c", "y int, x int"),
            table("a, b, c", "lat int, lon int"),
        ];
        for def in describe::types_of_table(&present) {
            schema.set_user_type("dunlin", "item", next_stamp(&schema), Some(Arc::new(def.clone())));
        }
        schema.set_table("dunlin", "t", next_stamp(&schema), Some(present.clone()));
        assert!(check_names(&schema, &present, &[]).is_ok());
        for source in &sources {
            assert!(check_names(&schema, source, &[]).is_err(), "{source:?}");
            assert!(check_names(&schema, source, std::slice::from_ref(&present)).is_ok(), "{source:?}");
        }
        // The column was dropped, so the type of the new one may be another type of the same name.
        let column = ("w".to_owned(), present.column("v").unwrap().ty.clone(), ColumnKind::Regular);
        let columns = present.columns.with_added([column]).unwrap().with_dropped(["v"]).unwrap();
        assert!(check_names(&schema, &sources[2], &[TableDef { columns, ..present }]).is_err());
    }

    #[test]
    fn a_table_holds_older_records_unless_a_column_id_changed_its_meaning() {
        let first = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::Siblings);
        let with = |columns: Result<_, _>| TableDef { columns: columns.unwrap(), ..first.clone() };
        let add = |to: &TableDef, name: &str| {
            with(to.columns.with_added([(name.to_owned(), ColumnType::Text, ColumnKind::Regular)]))
        };
        let wider = add(&first, "a");
        let narrowed = with(wider.columns.with_dropped(["a"]));
        assert!(can_hold(&with(wider.columns.with_renamed("key", "id")), &first));
        assert!(can_hold(&narrowed, &first));
        for table in [&first, &narrowed, &add(&first, "b"), &add(&narrowed, "a")] {
            assert!(!can_hold(table, &wider), "{table:?}");
        }
        // The dropped cells would reappear in the next column that the table gets.
        assert!(!can_hold(&first, &narrowed));
    }
}
