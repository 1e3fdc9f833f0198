//! `system.local`, `system.peers`, `system.peers_v2` and `system.nodes`: cluster members and their tokens.

use super::schema::version;
use super::source::{SystemCell, SystemRows, SystemSource, blob, boolean, inet, int, sorted, text, texts};
use dunlin_planner::schema::system_tables;
use dunlin_ring::{Layout, Member, Partitioner};
use dunlin_types::{HostId, NotReadyReason};
use std::net::SocketAddr;

/// Release of Cassandra whose CQL and protocol this node implements; clients choose their features by it. It has no
/// suffix, which drivers take for a pre-release, and equals the release of the `cqlsh` on PyPI, which warns of any other.
const RELEASE_VERSION: &str = "5.0.0";
/// CQL version reported to drivers: that of Cassandra 5.0.
pub const CQL_VERSION: &str = "3.4.7";
/// Maximum number of tokens reported per node when drivers cannot route by token. Drivers keep all tokens in
/// memory, and a few suffice to spread the load.
const TOKENS_MAX: usize = 256;

pub(super) fn local(source: &SystemSource<'_>) -> SystemRows {
    let Some(layout) = source.view.newest_layout() else { return Vec::new() };
    let Some(me) = layout.member(source.view.me) else { return Vec::new() };
    let at = source.services.backend.native_address(me.host).unwrap_or(me.client);
    vec![member_row(source, layout, me, at)]
}

/// Returns a row for each other member that serves the native protocol.
pub(super) fn peers(source: &SystemSource<'_>) -> SystemRows {
    let Some(layout) = source.view.newest_layout() else { return Vec::new() };
    let row = |member: &Member| {
        let at = source.services.backend.native_address(member.host)?;
        Some(member_row(source, layout, member, at))
    };
    layout.members.iter().filter(|member| member.host != source.view.me).filter_map(row).collect()
}

/// Returns the row of a member whose native protocol address is `at`. A column means the same in all three tables.
fn member_row(
    source: &SystemSource<'_>,
    layout: &Layout,
    member: &Member,
    at: SocketAddr,
) -> Vec<SystemCell> {
    let cells = system_tables::columns(source.query.table).map(|column| match column.name.as_str() {
        "key" => text("local"),
        "bootstrapped" => text("COMPLETED"),
        "broadcast_address" | "listen_address" => inet(member.internode.ip()),
        "broadcast_port" | "listen_port" | "peer_port" => port(member.internode),
        // `peer` must equal `rpc_address`: drivers use the former to find the row of the node at the latter.
        "peer" | "rpc_address" | "native_address" => inet(at.ip()),
        "rpc_port" | "native_port" => port(at),
        "cluster_name" => text(&layout.cluster_name),
        "cql_version" => text(CQL_VERSION),
        "data_center" => text(&member.data_center),
        "gossip_generation" => {
            int(i32::try_from(source.services.backend.generation(member.host)).unwrap_or(i32::MAX))
        }
        "host_id" => blob(&member.host.0),
        "native_protocol_version" => text(dunlin_native::ProtocolVersion::LATEST.number().to_string()),
        "partitioner" => text(layout.partitioner.class_name()),
        "rack" => text(&member.rack),
        "release_version" => text(RELEASE_VERSION),
        "schema_version" => blob(&version(&source.view.schema)),
        "tokens" => tokens(layout, member.host),
        "cluster_id" => text(layout.cluster.to_string()),
        "name" => text(&member.name),
        "version" => text(env!("CARGO_PKG_VERSION")),
        _ => None,
    });
    cells.collect()
}

fn port(address: SocketAddr) -> SystemCell {
    int(address.port().into())
}

/// Returns the last token of each range whose primary owner is `host`, in Cassandra's signed form.
fn tokens(layout: &Layout, host: HostId) -> SystemCell {
    let owned = layout.vnodes.iter().filter(|vnode| layout.owner(*vnode) == host);
    let max_tokens = match layout.partitioner {
        Partitioner::SipHash => TOKENS_MAX,
        Partitioner::Murmur3 => usize::MAX,
    };
    let tokens: Vec<String> =
        owned.take(max_tokens).map(|vnode| layout.range_of(vnode).last.signed().to_string()).collect();
    if tokens.is_empty() {
        // Drivers skip nodes without tokens, but a member that owns no range can still coordinate requests,
        // so report a token derived from its host id.
        let [a, b, c, d, e, f, g, h, ..] = host.0;
        texts(&[i64::from_be_bytes([a, b, c, d, e, f, g, h]).to_string()])
    } else {
        texts(&tokens)
    }
}

/// Returns a row for each member. Its `status` is the reason that it reports for not serving clients, or `normal`.
pub(super) fn nodes(SystemSource { services, view, .. }: &SystemSource<'_>) -> SystemRows {
    let Some(layout) = view.newest_layout() else { return Vec::new() };
    sorted(layout.members.iter().map(|member| {
        let is_local = member.host == view.me;
        let reason = if is_local {
            services.backend.readiness().not_ready_reason()
        } else {
            view.not_serving.get(&member.host).copied()
        };
        vec![
            text(&member.name),
            text(member.admin.to_string()),
            text(member.client.to_string()),
            text(&member.data_center),
            blob(&member.host.0),
            text(member.internode.to_string()),
            boolean(is_local),
            boolean(is_local || view.is_alive(member.host)),
            text(&member.rack),
            text(
                reason.filter(|reason| !reason.affects_only_writes()).map_or("normal", NotReadyReason::name),
            ),
        ]
    }))
}
