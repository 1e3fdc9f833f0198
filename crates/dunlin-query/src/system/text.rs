//! The `system` keyspace of the text protocol. All its columns have the type `text`.

use super::definition::{SystemCell, SystemSource, SystemTable, text};
use dunlin_cql::schema::describe;
use dunlin_cql::text::column_list;
use dunlin_replication::view::View;
use dunlin_types::NotReadyReason;

pub(super) fn definitions() -> Vec<SystemTable> {
    vec![
        SystemTable::new(LOCAL, local),
        SystemTable::new(PEERS, peers),
        SystemTable::new(KEYSPACES, keyspaces),
        SystemTable::new(TABLES, tables),
        SystemTable::new(INDEXES, indexes),
    ]
}

const KEYSPACES: &str = "CREATE TABLE system.keyspaces (
    keyspace_name text PRIMARY KEY, replication text, sloppy_quorum text, durable_writes text)";

fn keyspaces(SystemSource { view, .. }: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let rows = view.schema.keyspaces().map(|def| {
        vec![
            text(&def.name),
            text(describe::replication(&def.replication)),
            text(def.sloppy_quorum.to_string()),
            text(def.durable_writes.to_string()),
        ]
    });
    rows.collect()
}

const INDEXES: &str = "CREATE TABLE system.indexes (
    keyspace_name text PRIMARY KEY, table_name text, index_name text, target text, is_built text)";

fn indexes(SystemSource { services, view, .. }: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let rows = view.schema.indexes().map(|(table, index)| {
        vec![
            text(&table.keyspace),
            text(&table.name),
            text(&index.name),
            text(describe::index_target(table, index)),
            text(services.backend.is_index_built(table.id, index).to_string()),
        ]
    });
    rows.collect()
}

const LOCAL: &str = "CREATE TABLE system.local (
    name text PRIMARY KEY, host_id text, cluster_name text, cluster_id text, data_center text, rack text,
    generation text, version text, status text, layout_version text, vnodes text, schema_digest text,
    client_address text, internode_address text, admin_address text)";

fn local(SystemSource { services, view, .. }: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    let member = layout.member(view.me);
    let of_member = |field: fn(&dunlin_ring::Member) -> String| member.and_then(|m| text(field(m)));
    vec![vec![
        text(view.name_of(view.me)),
        text(view.me.to_string()),
        text(&layout.cluster_name),
        text(layout.cluster.to_string()),
        text(&view.data_center),
        of_member(|m| m.rack.clone()),
        text(services.backend.generation(view.me).to_string()),
        text(env!("CARGO_PKG_VERSION")),
        text(status(services.backend.readiness().not_ready_reason())),
        text(layout.version.to_string()),
        text(layout.vnodes_owned(view.me).to_string()),
        text(schema_digest(view)),
        of_member(|m| m.client.to_string()),
        of_member(|m| m.internode.to_string()),
        of_member(|m| m.admin.to_string()),
    ]]
}

/// Returns the `status` of a node: the reason that it reports for not serving clients, or `normal`.
fn status(reason: Option<NotReadyReason>) -> &'static str {
    reason.filter(|reason| !reason.affects_only_writes()).map_or("normal", NotReadyReason::name)
}

/// Returns a prefix of the BLAKE3 hash of the schema's statements. Equal schemas have equal digests.
fn schema_digest(view: &View) -> String {
    let mut hasher = blake3::Hasher::new();
    for statement in describe::schema(&view.schema) {
        hasher.update(statement.as_bytes());
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

const PEERS: &str = "CREATE TABLE system.peers (
    name text PRIMARY KEY, host_id text, data_center text, rack text, status text, is_up text,
    client_address text, internode_address text, admin_address text)";

fn peers(SystemSource { view, .. }: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    let others = layout.members.iter().filter(|member| member.host != view.me);
    let rows = others.map(|member| {
        vec![
            text(&member.name),
            text(member.host.to_string()),
            text(&member.data_center),
            text(&member.rack),
            text(status(view.not_serving.get(&member.host).copied())),
            text(view.is_alive(member.host).to_string()),
            text(member.client.to_string()),
            text(member.internode.to_string()),
            text(member.admin.to_string()),
        ]
    });
    rows.collect()
}

const TABLES: &str = "CREATE TABLE system.tables (
    keyspace_name text PRIMARY KEY, table_name text, id text, key_column text, key_type text,
    value_column text, value_type text, conflicts text, default_time_to_live text, gc_grace_seconds text,
    compaction text, compression text, speculative_retry text, comment text, columns text)";

fn tables(SystemSource { view, .. }: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let rows = view.schema.tables().map(|def| {
        let joined = |parts: Vec<&str>| text(parts.join(", "));
        vec![
            text(&def.keyspace),
            text(&def.name),
            text(def.id.to_string()),
            joined(def.primary_key().iter().map(|column| column.name.as_str()).collect()),
            joined(def.primary_key().iter().map(|column| column.ty.name()).collect()),
            joined(def.value_columns().map(|column| column.name.as_str()).collect()),
            joined(def.value_columns().map(|column| column.ty.name()).collect()),
            text(def.conflicts.name()),
            text(def.default_time_to_live_s.to_string()),
            text(def.gc_grace_s.to_string()),
            text(def.compaction.name()),
            text(def.compression.name()),
            text(&def.speculative_retry),
            text(&def.comment),
            text(column_list::format(def.columns())),
        ]
    });
    rows.collect()
}
