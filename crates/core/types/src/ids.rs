//! Ids of nodes, clusters and tables, and the generations and actors of version vectors.

use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

/// Error for text that is not a host id or cluster id.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid id {0:?}: expected a UUID (8-4-4-4-12 hex digits)")]
pub struct InvalidId(String);

macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// Builds an id from two random 64-bit integers (big-endian, `high` first).
            pub fn from_words(high: u64, low: u64) -> Self {
                Self((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
            }

            /// Returns the first four bytes as a short tag for logs and trace hashes. The tag is not unique.
            pub fn short(&self) -> u64 {
                u64::from(u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]))
            }
        }

        /// The order of the bytes, in one comparison.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&uuid::Uuid::from_bytes(self.0), f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let id = uuid::Uuid::parse_str(text).map_err(|_| InvalidId(text.to_owned()))?;
                Ok(Self(id.into_bytes()))
            }
        }
    };
}

id128! {
    /// Unique id of a node, generated randomly at its first start and stored in its data directory. Displayed
    /// as a UUID. The default is [`HostId::NONE`].
    #[derive(Default)]
    HostId
}
id128! {
    /// Unique id of a cluster, generated randomly at cluster bootstrap. Two clusters never merge.
    ClusterId
}

impl HostId {
    /// Stands for no node.
    pub const NONE: HostId = HostId([0; 16]);
}

/// Unique id of a table, generated randomly when the table is created or truncated, so that a later table
/// with the same name never sees the old data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TableId(pub u64);

impl TableId {
    /// Returns the id of this table's [Paxos table](crate::TableDef::paxos_table). Part of the data format.
    pub const fn paxos(self) -> TableId {
        TableId(self.0.wrapping_add(u64::from_be_bytes(*b"paxos\0\0\0")))
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TableId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<TableId, Self::Err> {
        u64::from_str_radix(text, 16).map(TableId)
    }
}

impl fmt::Debug for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Counter that increases at every start of a node: `max(previous + 1, unix seconds)`. It is persisted and
/// fsynced before the node sends any message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Generation(pub u64);

/// Actor in a version vector, also called an incarnation: a host id plus the generation of its current start.
/// Because the generation changes at every start, a node that lost unsynced writes, was restored, or was rolled
/// back never reuses a dot (invariant V1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// Host id of the node.
    pub host: HostId,
    /// Generation (start counter) of the node process that coordinated the writes.
    pub generation: Generation,
}

impl Actor {
    /// Returns the version vector actor for writes that this node coordinates for keys of which it is not a
    /// replica. It must differ from the regular actor, whose counter in a version vector also covers all of
    /// that actor's earlier writes.
    pub fn non_replica_actor(self) -> Actor {
        self.masked(*b"without any copy")
    }

    /// Returns the version vector actor for the logged batches that this node coordinates.
    pub fn batch_actor(self) -> Actor {
        self.masked(*b"a logged batch..")
    }

    /// Returns the version vector actor for the writes whose request ids this node has claimed. It stores those only after
    /// another replica has, and changes to the next `epoch` if it cannot tell whether one has.
    pub fn claim_actor(self, epoch: u32) -> Actor {
        let mut masks = [0; 16];
        masks[..4].copy_from_slice(&epoch.to_le_bytes());
        self.masked(*b"a claimed write.").masked(masks)
    }

    /// Derives another actor. The masks determine stored actor ids and must not change.
    fn masked(self, masks: [u8; 16]) -> Actor {
        let mut host = self.host;
        for (byte, mask) in host.0.iter_mut().zip(masks) {
            *byte ^= mask;
        }
        Actor { host, generation: self.generation }
    }

    /// Returns the actor under which this one writes to a table. Counters are shared by all tables, so with one actor
    /// a write would supersede the rows that are later restored from another table, without having seen them.
    pub fn in_table(self, table: TableId) -> Actor {
        let mut masks = [0; 16];
        masks[8..].copy_from_slice(&table.0.to_be_bytes());
        self.masked(masks)
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}/{}", self.host.short(), self.generation.0)
    }
}
