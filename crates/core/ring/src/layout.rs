//! Ring layouts: numbered, immutable snapshots of cluster membership and vnode ownership.

use crate::altered::{AlteredKeyspaces, effective_replication};
use crate::assignment::assign;
use crate::member::Member;
use crate::partitioner::Partitioner;
use crate::vnode::{BadVnodeCount, Vnode, VnodeCount};
use crate::walk::Walker;
use dunlin_types::codec::{ByteReader, DecodeError, stable};
use dunlin_types::schema::{KeyspaceDef, Replication, TableDef};
use dunlin_types::{ClusterId, HostId, Key, PartitionerKey, Token, TokenRange};
use std::collections::BTreeMap;
use std::fmt;

/// BLAKE3 hash of a layout's canonical encoding. Two layouts are equal exactly when their digests are.
pub type LayoutDigest = [u8; 32];

/// Maximum number of members in a cluster. Vnode owners are stored as 16-bit indexes into the member list.
pub const MEMBERS_MAX: usize = u16::MAX as usize;

/// Immutable snapshot of the cluster's members and the owner of each vnode.
///
/// Built by [`Layout::bootstrap`], [`Layout::next`] or decoding. The fields are public for reading only: a
/// modified copy no longer matches its digest.
///
/// Invariant: `members` is sorted by host id and not empty, `removed` is sorted and contains no member, and
/// every vnode is owned by a member.
///
/// # Examples
///
/// Here `member(n)` builds a [`Member`] of weight 1, as in the [crate-level example](crate).
///
/// ```
/// # use dunlin_ring::{Layout, Member, VnodeCount};
/// # use dunlin_types::{ClusterId, HostId, PartitionerKey};
/// # fn member(n: u8) -> Member {
/// #     let address = std::net::SocketAddr::from(([10, 0, 0, n], 7000));
/// #     let (name, rack, data_center) = (format!("node{n}"), "rack1".into(), "dc1".into());
/// #     let (internode, client, admin) = (address, address, address);
/// #     Member { host: HostId([n; 16]), name, rack, data_center, weight: 1, internode, client, admin }
/// # }
/// let vnodes = VnodeCount::try_from(16)?;
/// let first = Layout::bootstrap(ClusterId([1; 16]), "demo", PartitionerKey([2; 16]), vnodes, member(1));
/// assert_eq!(first.vnodes_owned(member(1).host), 16);
///
/// // Vnodes are shared out in proportion to weight.
/// let second = first.next(2, vec![member(1), Member { weight: 3, ..member(2) }], Vec::new());
/// assert_eq!(second.vnodes_owned(member(1).host), 4);
/// assert_eq!(second.vnodes_owned(member(2).host), 12);
/// assert_eq!(second.parent, first.digest());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Layout {
    /// Version number of the ring, which increases with every topology change; a new cluster starts at 1.
    pub version: u64,
    /// Digest of the layout that this one was derived from; all zeros for the bootstrap layout.
    pub parent: LayoutDigest,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub cluster_name: String,
    /// Hash function that maps keys to tokens.
    pub partitioner: Partitioner,
    /// The cluster's secret hash key. Besides keying the SipHash partitioner, it authenticates the causal
    /// contexts given to clients and keys the Merkle tree hashes, whichever partitioner is used.
    pub partitioner_key: PartitionerKey,
    /// Number of vnodes in the ring.
    pub vnodes: VnodeCount,
    /// Number of times that the vnodes have been [doubled](Layout::with_doubled_vnodes).
    pub doublings: u8,
    /// Members, sorted by host.
    pub members: Vec<Member>,
    /// Members of the previous ring layout that an operator removed as dead. Their data is given up.
    pub removed: Vec<HostId>,
    /// Replication settings changed by `ALTER KEYSPACE`, which take precedence over the keyspace definitions.
    pub altered: AlteredKeyspaces,
    /// The owners in the order of the walk. See [`Layout::position_of`].
    owners: Vec<u16>,
    digest: LayoutDigest,
}

/// Error for an invalid encoded layout or chain of layouts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LayoutError {
    /// The input is truncated or a field has an invalid value.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The vnode count is not a valid ring size.
    #[error(transparent)]
    Vnodes(#[from] BadVnodeCount),
    /// The fields contradict each other.
    #[error("invalid ring layout: {0}")]
    Inconsistent(&'static str),
    /// The parts of a chain contradict each other, or its format is unknown.
    #[error("invalid ring metadata: {0}")]
    Chain(&'static str),
}

impl Layout {
    /// Creates the first layout of a new cluster, in which a single member owns every vnode. Tokens are computed with
    /// `partitioner_key`, unless [`Layout::with_partitioner`] follows.
    pub fn bootstrap(
        cluster: ClusterId,
        cluster_name: impl Into<String>,
        partitioner_key: PartitionerKey,
        vnodes: VnodeCount,
        first_member: Member,
    ) -> Layout {
        Layout {
            version: 1,
            parent: LayoutDigest::default(),
            cluster,
            cluster_name: cluster_name.into(),
            partitioner: Partitioner::SipHash,
            partitioner_key,
            vnodes,
            doublings: 0,
            members: vec![first_member],
            removed: Vec::new(),
            altered: AlteredKeyspaces::new(),
            owners: vec![0; vnodes.get() as usize],
            digest: LayoutDigest::default(),
        }
        .with_digest()
    }

    /// Returns a new cluster's first ring layout with a different partitioner.
    ///
    /// # Panics
    ///
    /// Panics if the layout's version is not 1.
    pub fn with_partitioner(self, partitioner: Partitioner) -> Layout {
        assert_eq!(self.version, 1, "the partitioner can only be chosen at cluster bootstrap");
        Layout { partitioner, ..self }.with_digest()
    }

    /// Derives the next layout, with the given version and members. `removed` lists the members of this
    /// layout that an operator removed as dead.
    ///
    /// # Panics
    ///
    /// Panics if `members` is empty or has more than [`MEMBERS_MAX`] entries.
    pub fn next(&self, version: u64, members: Vec<Member>, removed: Vec<HostId>) -> Layout {
        self.next_from_spec(version, LayoutSpec { members, removed, ..LayoutSpec::unchanged(self) })
    }

    /// Derives the next ring layout, with the members and replication settings in `spec`, and reassigns the
    /// vnodes.
    pub(crate) fn next_from_spec(&self, version: u64, spec: LayoutSpec) -> Layout {
        let LayoutSpec { mut members, mut removed, altered, replaced } = spec;
        members.sort_by_key(|m| m.host);
        members.dedup_by_key(|m| m.host);
        removed.sort_unstable();
        removed.dedup();
        assert!(
            !members.is_empty() && members.len() <= MEMBERS_MAX,
            "a layout must have 1 to {MEMBERS_MAX} members"
        );
        let owners = assign(&self.inherited_owners(&replaced), &members, self.vnodes);
        Layout { version, parent: self.digest, members, removed, altered, owners, ..self.clone() }
            .with_digest()
    }

    /// Derives a layout with the same members and owners, and a later version.
    pub(crate) fn with_version(&self, version: u64) -> Layout {
        Layout { version, parent: self.digest, removed: Vec::new(), ..self.clone() }.with_digest()
    }

    /// Derives the next layout, in which every vnode is split in two. Each token keeps its replicas, in their order. The
    /// next change of the members shares the vnodes out anew.
    ///
    /// # Errors
    ///
    /// Fails if the ring has the largest number of vnodes already.
    pub fn with_doubled_vnodes(&self) -> Result<Layout, BadVnodeCount> {
        let vnodes = VnodeCount::try_from(2 * self.vnodes.get())?;
        let (doublings, owners) = (self.doublings + 1, self.owners.repeat(2));
        Ok(Layout { vnodes, doublings, owners, ..self.with_version(self.version + 1) }.with_digest())
    }

    /// Returns the index in [`Layout::owners`] at which the walk for a vnode starts.
    ///
    /// A doubling repeats that list, and the second half of each vnode starts in the repetition. If the two halves were
    /// neighbours in the walk, a node that got one would become a replica of about twice as many vnodes as others.
    pub(crate) fn position_of(&self, vnode: Vnode) -> usize {
        let (mut position, mut length) = (vnode.0 >> self.doublings, self.vnodes.get() >> self.doublings);
        for half in (0..self.doublings).rev() {
            position += (vnode.0 >> half & 1) * length;
            length *= 2;
        }
        position as usize
    }

    /// Returns each vnode's owner, or the host that replaces it and so inherits its vnodes.
    pub(crate) fn inherited_owners(&self, replaced: &BTreeMap<HostId, HostId>) -> Vec<HostId> {
        let owners = self.owners.iter().map(|&owner| self.members[usize::from(owner)].host);
        owners.map(|host| replaced.get(&host).copied().unwrap_or(host)).collect()
    }

    fn with_digest(mut self) -> Layout {
        self.digest = *blake3::hash(&self.encode()).as_bytes();
        self
    }

    /// Returns the layout's identity: the BLAKE3 hash of its canonical encoding.
    pub fn digest(&self) -> LayoutDigest {
        self.digest
    }

    /// Returns a hexadecimal digest of everything that determines which nodes own which ranges. Addresses,
    /// names and the version are excluded.
    pub fn ownership_digest(&self) -> String {
        let locations: Vec<_> = self.members.iter().map(|m| (m.host, &m.data_center, &m.rack)).collect();
        blake3::hash(&stable::encode(&(locations, &self.owners, &self.altered))).to_hex()[..32].to_owned()
    }

    /// Returns the owners of the vnodes as indexes into `members`, in the order of the walk that selects replicas. That is
    /// the order of the tokens, unless the vnodes have been doubled.
    pub fn owners(&self) -> &[u16] {
        &self.owners
    }

    /// Returns the owner of a vnode, which is its first replica.
    ///
    /// # Panics
    ///
    /// Panics if the vnode is out of range.
    pub fn owner(&self, vnode: Vnode) -> HostId {
        assert!(vnode.0 < self.vnodes.get(), "vnode {vnode} is out of range");
        self.members[usize::from(self.owners[self.position_of(vnode)])].host
    }

    /// Returns the member with the given host id.
    pub fn member(&self, host: HostId) -> Option<&Member> {
        self.members.binary_search_by_key(&host, |m| m.host).ok().map(|at| &self.members[at])
    }

    /// Returns the data centre of a member.
    pub fn data_center_of(&self, host: HostId) -> Option<&str> {
        self.member(host).map(|member| member.data_center.as_str())
    }

    /// Returns whether `host` is a member.
    pub fn contains(&self, host: HostId) -> bool {
        self.member(host).is_some()
    }

    /// Returns a keyspace's effective replication: its entry in `altered`, or else that of its definition.
    pub fn replication_of<'a>(&'a self, keyspace: &'a KeyspaceDef) -> &'a Replication {
        effective_replication(&self.altered, keyspace)
    }

    /// Computes the token of a storage key or partition prefix of `table` with the cluster's partitioner.
    pub fn token(&self, table: &TableDef, key: &Key) -> Token {
        self.partitioner.token(&self.partitioner_key, table, key)
    }

    /// Returns the vnode that contains `token`.
    pub fn vnode_of(&self, token: Token) -> Vnode {
        self.vnodes.vnode_of(token)
    }

    /// Returns the token range of a vnode.
    pub fn range_of(&self, vnode: Vnode) -> TokenRange {
        self.vnodes.range_of(vnode)
    }

    /// Returns the number of vnodes that `host` owns.
    pub fn vnodes_owned(&self, host: HostId) -> u32 {
        let Ok(at) = self.members.binary_search_by_key(&host, |m| m.host) else { return 0 };
        let owned = self.owners.iter().filter(|&&o| usize::from(o) == at).count();
        u32::try_from(owned).expect("a ring has at most 65536 vnodes")
    }

    /// Returns the replicas of a token in preference order. The list is shorter than the replication factor
    /// if there are too few nodes. For many lookups, build a [`crate::Placement`] once instead.
    pub fn replicas(&self, token: Token, replication: &Replication) -> Vec<HostId> {
        let start = self.position_of(self.vnode_of(token));
        self.hosts(&Walker::new(&self.members, &self.owners, replication).replicas(start))
    }

    /// Iterates over the members that own vnodes, in ring order starting at `token`. The iterator is lazy and
    /// stops once every member has been yielded.
    pub fn walk(&self, token: Token) -> impl Iterator<Item = HostId> + '_ {
        let start = self.position_of(self.vnode_of(token));
        let mut seen = vec![false; self.members.len()];
        let mut left = self.members.len();
        let mut steps = 0..self.owners.len();
        std::iter::from_fn(move || {
            while left > 0 {
                let owner = usize::from(self.owners[(start + steps.next()?) % self.owners.len()]);
                if !std::mem::replace(&mut seen[owner], true) {
                    left -= 1;
                    return Some(self.members[owner].host);
                }
            }
            None
        })
    }

    pub(crate) fn hosts(&self, indexes: &[u16]) -> Vec<HostId> {
        indexes.iter().map(|&index| self.members[usize::from(index)].host).collect()
    }

    /// Returns the canonical encoding, which is both hashed for the digest and stored on disk.
    pub fn encode(&self) -> Vec<u8> {
        let Layout { version, parent, cluster, cluster_name, partitioner, partitioner_key, .. } = self;
        let identity = (version, parent, cluster, cluster_name, partitioner, partitioner_key);
        let owners = (&self.owners, self.doublings);
        stable::encode(&(FORMAT, identity, &self.members, &self.removed, owners, &self.altered))
    }

    /// Decodes a layout and checks its invariants. Never panics.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated or malformed, has an unknown format, or violates a layout invariant.
    pub fn decode(bytes: &[u8]) -> Result<Layout, LayoutError> {
        let mut reader = ByteReader::from_slice(bytes);
        if reader.u8("layout: format")? != FORMAT {
            return Err(LayoutError::Inconsistent("unknown format"));
        }

        let (version, parent, cluster, cluster_name, partitioner, partitioner_key) =
            reader.value("layout")?;
        let (members, removed) = reader.value("layout: members")?;
        let (owners, doublings): (Vec<u16>, u8) = reader.value("layout: owners")?;
        let altered = reader.value("layout: altered keyspaces")?;
        reader.finish("layout: end")?;

        let vnodes = VnodeCount::try_from(u32::try_from(owners.len()).unwrap_or(u32::MAX))?;
        let layout = Layout {
            version,
            parent,
            cluster,
            cluster_name,
            partitioner,
            partitioner_key,
            vnodes,
            doublings,
            members,
            removed,
            altered,
            owners,
            digest: LayoutDigest::default(),
        };
        layout.check()?;
        Ok(layout.with_digest())
    }

    fn check(&self) -> Result<(), LayoutError> {
        let wrong = |what| Err(LayoutError::Inconsistent(what));
        if self.version == 0 {
            return wrong("version 0");
        }
        if u32::from(self.doublings) > self.vnodes.get().ilog2() {
            return wrong("too few vnodes for the number of doublings");
        }
        if self.members.is_empty() || self.members.len() > MEMBERS_MAX {
            return wrong("member count is zero or too large");
        }
        if !self.members.is_sorted_by(|a, b| a.host < b.host) || !self.removed.is_sorted_by(|a, b| a < b) {
            return wrong("hosts out of order");
        }
        if self.removed.iter().any(|&host| self.contains(host)) {
            return wrong("a removed host is still listed as a member");
        }
        if self.owners.iter().any(|&owner| usize::from(owner) >= self.members.len()) {
            return wrong("the owner of a vnode is not a member");
        }
        Ok(())
    }
}

/// Format version, stored in the first byte.
const FORMAT: u8 = 2;

impl PartialEq for Layout {
    fn eq(&self, other: &Layout) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Layout {}

impl fmt::Debug for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "layout {} ({} members, {:02x?})", self.version, self.members.len(), &self.digest[..4])
    }
}

/// Members and replication overrides of the next layout, produced by applying the staged changes.
pub(crate) struct LayoutSpec {
    pub(crate) members: Vec<Member>,
    pub(crate) removed: Vec<HostId>,
    pub(crate) altered: AlteredKeyspaces,
    /// Maps each replaced dead host to the new member that inherits its vnodes.
    pub(crate) replaced: BTreeMap<HostId, HostId>,
}

impl LayoutSpec {
    fn unchanged(layout: &Layout) -> LayoutSpec {
        let members = layout.members.clone();
        let altered = layout.altered.clone();
        LayoutSpec { members, removed: Vec::new(), altered, replaced: BTreeMap::new() }
    }
}
