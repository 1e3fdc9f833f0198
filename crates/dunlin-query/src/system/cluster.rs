//! `system.local`, `system.peers` and `system.peers_v2`: cluster members and their tokens.

use super::definition::{
    INET, INT, SystemCell, SystemSource, SystemTable, TEXT, UUID, inet, int, text, texts,
};
use super::schema::version;
use dunlin_ring::{Layout, Member, Partitioner};
use dunlin_types::HostId;
use dunlin_types::schema::ColumnType;
use std::net::SocketAddr;

/// Release version reported to drivers. They look at the first two numbers: 4.0 implies server-side
/// `DESCRIBE`.
const RELEASE_VERSION: &str =
    concat!("4.0.0-dunlin-", env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// CQL version reported to drivers.
pub const CQL_VERSION: &str = "3.4.5";
/// Maximum number of tokens reported per node when drivers cannot route by token. Drivers keep all tokens in
/// memory, and a few suffice to spread the load.
const TOKENS_MAX: usize = 256;
/// Partitioner name reported to drivers, which tells them how to hash keys. If the cluster uses SipHash
/// instead, they reach a uniformly random node. Some drivers fail on an unknown name.
const PARTITIONER: &str = "org.apache.cassandra.dht.Murmur3Partitioner";

pub(super) fn definitions() -> Vec<SystemTable> {
    vec![
        SystemTable {
            keyspace: "system",
            name: "local",
            key_columns: 1,
            columns: vec![
                ("key", TEXT),
                ("bootstrapped", TEXT),
                ("broadcast_address", INET),
                ("broadcast_port", INT),
                ("cluster_name", TEXT),
                ("cql_version", TEXT),
                ("data_center", TEXT),
                ("gossip_generation", INT),
                ("host_id", UUID),
                ("listen_address", INET),
                ("listen_port", INT),
                ("native_protocol_version", TEXT),
                ("partitioner", TEXT),
                ("rack", TEXT),
                ("release_version", TEXT),
                ("rpc_address", INET),
                ("rpc_port", INT),
                ("schema_version", UUID),
                ("tokens", ColumnType::set(TEXT)),
                ("truncated_at", ColumnType::map(ColumnType::Uuid, ColumnType::Blob)),
            ],
            rows: local,
        },
        SystemTable {
            keyspace: "system",
            name: "peers",
            key_columns: 1,
            columns: vec![
                ("peer", INET),
                ("data_center", TEXT),
                ("host_id", UUID),
                ("preferred_ip", INET),
                ("rack", TEXT),
                ("release_version", TEXT),
                ("rpc_address", INET),
                ("schema_version", UUID),
                ("tokens", ColumnType::set(TEXT)),
            ],
            rows: peers,
        },
        SystemTable {
            keyspace: "system",
            name: "peers_v2",
            key_columns: 2,
            columns: vec![
                ("peer", INET),
                ("peer_port", INT),
                ("data_center", TEXT),
                ("host_id", UUID),
                ("native_address", INET),
                ("native_port", INT),
                ("preferred_ip", INET),
                ("preferred_port", INT),
                ("rack", TEXT),
                ("release_version", TEXT),
                ("schema_version", UUID),
                ("tokens", ColumnType::set(TEXT)),
            ],
            rows: peers_v2,
        },
    ]
}

fn local(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let view = &source.view;
    let Some((layout, me)) = view.newest_layout().and_then(|layout| Some((layout, layout.member(view.me)?)))
    else {
        return Vec::new();
    };
    let generation = i32::try_from(source.services.backend.generation(view.me)).unwrap_or(i32::MAX);
    let at = source.address(me).unwrap_or(me.client);
    vec![vec![
        text("local"),
        text("COMPLETED"),
        inet(me.internode.ip()),
        port(me.internode),
        text(&layout.cluster_name),
        text(CQL_VERSION),
        text(&me.data_center),
        int(generation),
        Some(me.host.0.to_vec()),
        inet(me.internode.ip()),
        port(me.internode),
        text(dunlin_native::ProtocolVersion::LATEST.number().to_string()),
        text(PARTITIONER),
        text(&me.rack),
        text(RELEASE_VERSION),
        inet(at.ip()),
        port(at),
        Some(version(&view.schema).to_vec()),
        tokens(layout, me.host),
        None,
    ]]
}

/// Returns the other members that serve the native protocol, with their addresses.
fn others<'a>(source: &'a SystemSource<'_>) -> impl Iterator<Item = (&'a Layout, &'a Member, SocketAddr)> {
    source.view.newest_layout().into_iter().flat_map(move |layout| {
        let others = layout.members.iter().filter(|member| member.host != source.view.me);
        others.filter_map(move |member| Some((&**layout, member, source.address(member)?)))
    })
}

fn peers(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let row = |(layout, member, at): (&Layout, &Member, SocketAddr)| {
        vec![
            // `peer` must equal `rpc_address`: drivers use the former to find the row of the node at the
            // latter.
            inet(at.ip()),
            text(&member.data_center),
            Some(member.host.0.to_vec()),
            None,
            text(&member.rack),
            text(RELEASE_VERSION),
            inet(at.ip()),
            Some(version(&source.view.schema).to_vec()),
            tokens(layout, member.host),
        ]
    };
    others(source).map(row).collect()
}

fn peers_v2(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let row = |(layout, member, at): (&Layout, &Member, SocketAddr)| {
        vec![
            inet(at.ip()),
            port(member.internode),
            text(&member.data_center),
            Some(member.host.0.to_vec()),
            inet(at.ip()),
            port(at),
            None,
            None,
            text(&member.rack),
            text(RELEASE_VERSION),
            Some(version(&source.view.schema).to_vec()),
            tokens(layout, member.host),
        ]
    };
    others(source).map(row).collect()
}

impl SystemSource<'_> {
    /// Returns a member's native protocol address, if it has one.
    fn address(&self, member: &Member) -> Option<SocketAddr> {
        self.services.backend.native_address(member.host)
    }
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
    match tokens.is_empty() {
        // Drivers skip nodes without tokens, but a member that owns no range can still coordinate requests,
        // so report a token derived from its host id.
        true => {
            let [a, b, c, d, e, f, g, h, ..] = host.0;
            texts(std::iter::once(i64::from_be_bytes([a, b, c, d, e, f, g, h]).to_string()))
        }
        false => texts(tokens.into_iter()),
    }
}
