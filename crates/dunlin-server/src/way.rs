//! The way to a key: its place on the ring, and its replicas with the reason why each is one. For the statement `EXPLAIN`
//! and for `nodetool explain`.

use dunlin_replication::view::{Placed, TableView, View};
use dunlin_ring::{Layout, Member, Vnode};
use dunlin_types::{HostId, Key, Token, TokenRange};

/// See the module's comment.
pub(crate) struct Way {
    pub token: Token,
    pub vnode: Vnode,
    /// Virtual nodes of the ring.
    pub vnodes: u32,
    /// Tokens of the virtual node.
    pub range: TokenRange,
    /// Under every active layout, oldest first.
    pub layouts: Vec<Owners>,
}

/// Where a key is under one layout.
pub(crate) struct Owners {
    pub version: u64,
    /// Whether reads go by it; writes go by all of them.
    pub is_read: bool,
    /// In preference order.
    pub replicas: Vec<Owner>,
}

/// A replica of a key.
pub(crate) struct Owner {
    pub host: HostId,
    pub data_center: String,
    pub rack: String,
    /// What made it one.
    pub why: &'static str,
}

impl Way {
    /// `None` before the node is part of a cluster.
    pub fn to(view: &View, table: &TableView, key: &Key) -> Option<Way> {
        let layout = view.read_layout()?;
        let token = layout.token(table.def.key_type, key);
        let vnode = layout.vnode_of(token);
        let owners = |placed: &Placed| Owners {
            version: placed.layout.version,
            is_read: placed.layout.version == layout.version,
            replicas: owners(&placed.layout, token, placed.replicas(token)),
        };
        Some(Way {
            token,
            vnode,
            vnodes: layout.vnodes.get(),
            range: layout.range_of(vnode),
            layouts: table.keyspace.placed.iter().map(owners).collect(),
        })
    }
}

fn owners(layout: &Layout, token: Token, replicas: &[HostId]) -> Vec<Owner> {
    let first = layout.owner(layout.vnode_of(token));
    let members: Vec<&Member> = replicas.iter().filter_map(|host| layout.member(*host)).collect();
    let owner = |(at, member): (usize, &&Member)| Owner {
        host: member.host,
        data_center: member.data_center.clone(),
        rack: member.rack.clone(),
        why: if member.host == first { "owner of the vnode" } else { next(&members[..at], member) },
    };
    members.iter().enumerate().map(owner).collect()
}

/// Why the walk round the ring took a member after those before it.
fn next(before: &[&Member], member: &Member) -> &'static str {
    let near = || before.iter().filter(|other| other.data_center == member.data_center);
    match near().next() {
        None => "next on the ring in its data centre",
        Some(_) if near().any(|other| other.rack == member.rack) => "next on the ring",
        Some(_) => "next on the ring in another rack",
    }
}
