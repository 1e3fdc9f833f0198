//! Rows of the tables in the `system` keyspace.

use crate::services::ClientServices;
use dunlin_cql::column_list;
use dunlin_cql::system::SystemTable;
use dunlin_cql::{ReplyCell, describe};
use dunlin_replication::view::View;
use dunlin_types::NotReadyReason;

/// Returns all rows of a system table, each with one cell per column.
pub(crate) fn rows(services: &ClientServices, table: SystemTable) -> Vec<Vec<ReplyCell>> {
    let view = services.view();
    match table {
        SystemTable::Local => local(services, &view),
        SystemTable::Peers => peers(&view),
        SystemTable::Keyspaces => view
            .schema
            .keyspaces()
            .map(|def| {
                vec![
                    ReplyCell::text(&def.name),
                    ReplyCell::text(describe::replication(&def.replication)),
                    ReplyCell::text(def.sloppy_quorum.to_string()),
                    ReplyCell::text(def.durable_writes.to_string()),
                ]
            })
            .collect(),
        SystemTable::Tables => tables(&view),
        SystemTable::Indexes => indexes(services, &view),
    }
}

fn indexes(services: &ClientServices, view: &View) -> Vec<Vec<ReplyCell>> {
    let rows = view.schema.indexes().map(|(table, index)| {
        vec![
            ReplyCell::text(&table.keyspace),
            ReplyCell::text(&table.name),
            ReplyCell::text(&index.name),
            ReplyCell::text(describe::index_target(table, index)),
            ReplyCell::text(services.backend.is_index_built(table.id, index).to_string()),
        ]
    });
    rows.collect()
}

fn local(services: &ClientServices, view: &View) -> Vec<Vec<ReplyCell>> {
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    let member = layout.member(view.me);
    let of_member = |text: fn(&dunlin_ring::Member) -> String| {
        member.map_or(ReplyCell::Null, |m| ReplyCell::text(text(m)))
    };
    vec![vec![
        ReplyCell::text(view.name_of(view.me)),
        ReplyCell::text(view.me.to_string()),
        ReplyCell::text(&layout.cluster_name),
        ReplyCell::text(layout.cluster.to_string()),
        ReplyCell::text(&view.data_center),
        of_member(|m| m.rack.clone()),
        ReplyCell::text(services.backend.generation(view.me).to_string()),
        ReplyCell::text(env!("CARGO_PKG_VERSION")),
        ReplyCell::text(status(services.backend.readiness().not_ready_reason())),
        ReplyCell::text(layout.version.to_string()),
        ReplyCell::text(layout.vnodes_owned(view.me).to_string()),
        ReplyCell::text(schema_digest(view)),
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

fn peers(view: &View) -> Vec<Vec<ReplyCell>> {
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    layout
        .members
        .iter()
        .filter(|member| member.host != view.me)
        .map(|member| {
            vec![
                ReplyCell::text(&member.name),
                ReplyCell::text(member.host.to_string()),
                ReplyCell::text(&member.data_center),
                ReplyCell::text(&member.rack),
                ReplyCell::text(status(view.not_serving.get(&member.host).copied())),
                ReplyCell::text(view.is_alive(member.host).to_string()),
                ReplyCell::text(member.client.to_string()),
                ReplyCell::text(member.internode.to_string()),
                ReplyCell::text(member.admin.to_string()),
            ]
        })
        .collect()
}

fn tables(view: &View) -> Vec<Vec<ReplyCell>> {
    view.schema
        .tables()
        .map(|def| {
            let joined = |parts: Vec<&str>| ReplyCell::text(parts.join(", "));
            vec![
                ReplyCell::text(&def.keyspace),
                ReplyCell::text(&def.name),
                ReplyCell::text(def.id.to_string()),
                joined(def.primary_key().iter().map(|column| column.name.as_str()).collect()),
                joined(def.primary_key().iter().map(|column| column.ty.name()).collect()),
                joined(def.value_columns().map(|column| column.name.as_str()).collect()),
                joined(def.value_columns().map(|column| column.ty.name()).collect()),
                ReplyCell::text(def.conflicts.name()),
                ReplyCell::text(def.default_time_to_live_s.to_string()),
                ReplyCell::text(def.gc_grace_s.to_string()),
                ReplyCell::text(def.compaction.name()),
                ReplyCell::text(def.compression.name()),
                ReplyCell::text(&def.speculative_retry),
                ReplyCell::text(&def.comment),
                ReplyCell::text(column_list::format(def.columns())),
            ]
        })
        .collect()
}
