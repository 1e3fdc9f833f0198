//! `system.local`, `system.peers`, `system.peers_v2`: who is there, and what belongs to whom.

use super::schema::version;
use super::{
    Cell, ColumnType, INET, INT, Scalar, Seen, TEXT, TEXT_SET, UUID, VirtualTable, inet, int, text, texts,
};
use crate::native::RELEASE_VERSION;
use dunlin_ring::{Layout, Member, Partitioner};
use dunlin_types::HostId;
use std::net::SocketAddr;

/// More tokens of a node are not told where drivers cannot route by them: they keep all, and need a few to spread the load.
const TOKENS_MAX: usize = 256;
/// By this name drivers know how to hash keys. Where the cluster has the other partitioner they reach an evenly
/// drawn node; to an unknown name some answer with errors.
const PARTITIONER: &str = "org.apache.cassandra.dht.Murmur3Partitioner";

pub(super) const TABLES: &[VirtualTable] = &[
    VirtualTable {
        keyspace: "system",
        name: "local",
        columns: &[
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
            ("tokens", TEXT_SET),
            ("truncated_at", ColumnType::Map(Scalar::Uuid, Scalar::Blob)),
        ],
        rows: local,
    },
    VirtualTable {
        keyspace: "system",
        name: "peers",
        columns: &[
            ("peer", INET),
            ("data_center", TEXT),
            ("host_id", UUID),
            ("preferred_ip", INET),
            ("rack", TEXT),
            ("release_version", TEXT),
            ("rpc_address", INET),
            ("schema_version", UUID),
            ("tokens", TEXT_SET),
        ],
        rows: peers,
    },
    VirtualTable {
        keyspace: "system",
        name: "peers_v2",
        columns: &[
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
            ("tokens", TEXT_SET),
        ],
        rows: peers_v2,
    },
];

fn local(seen: &Seen<'_>) -> Vec<Vec<Cell>> {
    let view = &seen.view;
    let Some((layout, me)) = view.newest_layout().and_then(|layout| Some((layout, layout.member(view.me)?)))
    else {
        return Vec::new();
    };
    let generation = i32::try_from(seen.services.backend.generation(view.me)).unwrap_or(i32::MAX);
    let at = seen.address(me).unwrap_or(me.client);
    vec![vec![
        text("local"),
        text("COMPLETED"),
        inet(me.internode.ip()),
        port(me.internode),
        text(&layout.cluster_name),
        text(crate::native::CQL_VERSION),
        text(&me.data_center),
        int(generation),
        Some(me.host.0.to_vec()),
        inet(me.internode.ip()),
        port(me.internode),
        text(dunlin_native::frame::VERSION.to_string()),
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

/// The other members that speak the native protocol, with where they do.
fn others<'a>(seen: &'a Seen<'_>) -> impl Iterator<Item = (&'a Layout, &'a Member, SocketAddr)> {
    seen.view.newest_layout().into_iter().flat_map(move |layout| {
        let others = layout.members.iter().filter(|member| member.host != seen.view.me);
        others.filter_map(move |member| Some((&**layout, member, seen.address(member)?)))
    })
}

fn peers(seen: &Seen<'_>) -> Vec<Vec<Cell>> {
    let row = |(layout, member, at): (&Layout, &Member, SocketAddr)| {
        vec![
            // Drivers take a row by this address for the node of the other one, so they must not differ.
            inet(at.ip()),
            text(&member.data_center),
            Some(member.host.0.to_vec()),
            None,
            text(&member.rack),
            text(RELEASE_VERSION),
            inet(at.ip()),
            Some(version(&seen.view.schema).to_vec()),
            tokens(layout, member.host),
        ]
    };
    others(seen).map(row).collect()
}

fn peers_v2(seen: &Seen<'_>) -> Vec<Vec<Cell>> {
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
            Some(version(&seen.view.schema).to_vec()),
            tokens(layout, member.host),
        ]
    };
    others(seen).map(row).collect()
}

impl Seen<'_> {
    /// Where a member speaks the native protocol, if it does.
    fn address(&self, member: &Member) -> Option<SocketAddr> {
        self.services.backend.native_address(member.host)
    }
}

fn port(address: SocketAddr) -> Cell {
    int(address.port().into())
}

/// The last token of each range that the node owns first, as Cassandra counts them: from -2^63.
fn tokens(layout: &Layout, host: HostId) -> Cell {
    let owned = layout.vnodes.iter().filter(|vnode| layout.owner(*vnode) == host);
    let told = match layout.partitioner {
        Partitioner::SipHash => TOKENS_MAX,
        Partitioner::Murmur3 => usize::MAX,
    };
    let tokens: Vec<String> = owned
        .take(told)
        .map(|vnode| crate::native::signed(layout.range_of(vnode).last).to_string())
        .collect();
    match tokens.is_empty() {
        // A member without a share of the ring is still one to talk to, and drivers pass over nodes without tokens.
        true => {
            let [a, b, c, d, e, f, g, h, ..] = host.0;
            texts(std::iter::once(i64::from_be_bytes([a, b, c, d, e, f, g, h]).to_string()))
        }
        false => texts(tokens.into_iter()),
    }
}
