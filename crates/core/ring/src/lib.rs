//! The token ring: vnodes, layouts, replica placement, and the protocol for changing layouts.
//!
//! The ring is the `u64` token space divided into equal virtual nodes ([`vnode`]). A [`Layout`] is an
//! immutable map from vnodes to members; [`assign`] derives the next map from the previous one with little
//! data movement. The replicas of a token are found by walking the ring ([`walk`], cached in [`Placement`]).
//! [`LayoutChain`] moves the cluster from one layout to the next without a leader.
//!
//! This crate performs no I/O and reads no clock. Start with [`layout`], then [`chain`].
//!
//! # Examples
//!
//! Bootstrap a cluster, grow it to four nodes, and find the replicas of a key:
//!
//! ```
//! use dunlin_ring::{Layout, Member, VnodeCount};
//! use dunlin_types::schema::{ConflictMode, Replication, TableDef};
//! use dunlin_types::{ClusterId, HostId, Key, PartitionerKey, TableId};
//! use std::net::SocketAddr;
//!
//! fn member(n: u8) -> Member {
//!     Member {
//!         host: HostId([n; 16]),
//!         name: format!("node{n}"),
//!         rack: "rack1".into(),
//!         data_center: "dc1".into(),
//!         weight: 1,
//!         internode: SocketAddr::from(([10, 0, 0, n], 7000)),
//!         client: SocketAddr::from(([10, 0, 0, n], 7001)),
//!         admin: SocketAddr::from(([10, 0, 0, n], 7002)),
//!     }
//! }
//!
//! let vnodes = VnodeCount::try_from(16)?;
//! let first = Layout::bootstrap(ClusterId([1; 16]), "demo", PartitionerKey([2; 16]), vnodes, member(1));
//! let layout = first.next(2, (1..=4).map(member).collect(), Vec::new());
//!
//! let table = TableDef::key_value(TableId(1), "shop", "users", ConflictMode::Siblings);
//! let token = layout.token(&table, &Key::new("alice")?);
//! let replicas = layout.replicas(token, &Replication::Simple(3));
//! assert_eq!(replicas.len(), 3);
//! assert_eq!(replicas[0], layout.owner(layout.vnode_of(token)));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod altered;
pub mod assignment;
pub mod chain;
pub mod data_loss;
pub mod fence;
pub mod layout;
pub mod member;
pub mod missed;
pub mod partitioner;
pub mod placement;
pub mod progress;
pub mod staging;
pub mod transition;
pub mod vnode;
pub mod walk;

pub use altered::{AlteredKeyspaces, ReplicationOverride};
pub use assignment::assign;
pub use chain::{ClusterFacts, Decision, LayoutChain, LayoutPreview};
pub use data_loss::{ChangeTarget, DataLoss, LossCause, data_loss, describe_losses};
pub use fence::{Fence, FenceMismatch, LayoutStamp};
pub use layout::{Layout, LayoutDigest, LayoutError};
pub use member::Member;
pub use missed::{MissedRanges, MissedTransfers};
pub use partitioner::Partitioner;
pub use placement::{Move, Placement, RackDistribution, moves_between, rack_distribution, too_few_nodes};
pub use progress::{MemberProgress, Obstacle};
pub use staging::{BlockedChange, ChangeSubject, StageError, StagedChange, Staging};
pub use transition::{OwnerChange, missing_from_majority};
pub use vnode::{BadVnodeCount, Vnode, VnodeCount};
