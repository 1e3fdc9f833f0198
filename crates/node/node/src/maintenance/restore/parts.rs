//! The parts of a restore, each one node's snapshot of the table, and whether they are complete.
//!
//! As in a backup, the parts must have no [conflicts](find_conflicts), and a stale replica is not used. A backup needs
//! every member, but here up to half of the replicas of any token may be lacking. The others then have every write and
//! every deletion that was acknowledged at QUORUM.

use dunlin_peers::message::restore::StoredSnapshotPart;
use dunlin_types::schema::Replication;
use dunlin_types::snapshot::{
    SnapshotConflictKind, SnapshotMember, SnapshotMetadata, SnapshotTableDef, find_conflicts,
};
use dunlin_types::{HostId, Micros, Token, TokenRange, TokenRanges};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// One node's snapshot of the table.
pub(super) struct RestorePart {
    /// Member that stores the snapshot, which may be a copy.
    pub server: HostId,
    pub stored: StoredSnapshotPart,
    pub about: SnapshotMetadata,
    /// Ranges that the node owned.
    held: TokenRanges,
    /// Ranges that are restored from this part.
    pub trusted: TokenRanges,
}

impl RestorePart {
    pub fn new(server: HostId, stored: StoredSnapshotPart, about: SnapshotMetadata) -> RestorePart {
        let id = stored.table.to_string();
        let ranges = about.ranges_of(&id);
        let held = TokenRanges::from_bounds(&ranges.held);
        let trusted = if stored.is_stale || about.tables_stale.contains(&id) {
            TokenRanges::default()
        } else {
            held.without(&TokenRanges::from_bounds(&ranges.untrusted))
        };
        RestorePart { server, stored, about, held, trusted }
    }

    /// Returns the table as the metadata has it; `None` if it was being dropped when a named snapshot was taken.
    pub fn recorded(&self) -> Option<&SnapshotTableDef> {
        let id = self.stored.table.to_string();
        self.about.tables.values().find(|table| table.id == id)
    }

    fn member(&self) -> Option<&SnapshotMember> {
        self.about.members.iter().find(|member| member.host_id == self.about.host_id)
    }

    fn data_center(&self) -> &str {
        self.member().map_or("", |member| &member.data_center)
    }
}

/// The parts that a restore uses.
pub(super) struct RestoreParts {
    /// At most one for each node. The first has the latest definition of the table.
    pub all: Vec<RestorePart>,
    /// Time of the earliest part.
    pub taken: Micros,
    /// Members at that time that have no part.
    missing: Vec<SnapshotMember>,
    /// Whether the parts are from different rings.
    has_mixed_layouts: bool,
    /// The replication of the table's keyspace, if that still exists.
    pub replication: Option<Replication>,
}

impl RestoreParts {
    /// Selects the parts of the latest table among those found. Returns `None` if there are none.
    pub fn select(mut all: Vec<RestorePart>) -> Option<RestoreParts> {
        // A node that was not a member had stale data.
        all.retain(|part| part.member().is_some());
        // Automatic snapshots have no schema version. A late one is from a node that may have missed an `ALTER`.
        all.sort_by_cached_key(|part| {
            (part.recorded().is_none(), Reverse(part.about.schema_version.clone()), part.stored.created)
        });
        let table = all.first()?.stored.table;
        let mut hosts = BTreeSet::new();
        all.retain(|part| part.stored.table == table && hosts.insert(part.about.host_id.clone()));
        let earliest = all.iter().min_by_key(|part| part.stored.created)?;
        let (taken, mut missing) = (earliest.stored.created, earliest.about.members.clone());
        missing.retain(|member| !hosts.contains(&member.host_id));

        let id = table.to_string();
        let mut has_mixed_layouts = false;
        let mut too_old = Vec::new();
        for conflict in
            find_conflicts(&Vec::from_iter(all.iter().map(|part| (&part.about, part.stored.created.0))))
        {
            match conflict.kind {
                SnapshotConflictKind::OtherCluster | SnapshotConflictKind::OtherRing => {
                    has_mixed_layouts = true
                }
                SnapshotConflictKind::TooOld { table: Some(other), .. } if other != id => {}
                SnapshotConflictKind::TooOld { .. } => too_old.push(conflict.part),
            }
        }
        for at in too_old {
            all[at].trusted = TokenRanges::default();
        }
        Some(RestoreParts { all, taken, missing, has_mixed_layouts, replication: None })
    }

    /// Describes the nodes whose data is not restored; `None` if all of it is. `absence` says, by host id, why a
    /// present member has no part.
    pub fn lacking(&self, snapshot: &str, absence: impl Fn(&str) -> Option<String>) -> Option<String> {
        let missing = self.missing.iter().map(|SnapshotMember { name, host_id, .. }| {
            absence(host_id).unwrap_or_else(|| {
                format!(
                    "{name} has left the cluster (copy snapshots/{snapshot} from its data directory to \
                     snapshots/{snapshot}-{name} on a member)"
                )
            })
        });
        let stale = self.all.iter().filter(|part| part.trusted != part.held).filter_map(RestorePart::member);
        let stale = stale.map(|SnapshotMember { name, .. }| {
            format!("that of {name} is stale (resynchronising, rolled back, or much older than the others)")
        });
        let mixed = self.has_mixed_layouts.then(|| {
            "the ring changed between the nodes' snapshots, or they are of different clusters".to_owned()
        });
        missing.chain(stale).chain(mixed).reduce(|all, next| format!("{all}; {next}"))
    }

    /// Lets the stale parts supply the ranges that no part is trusted for.
    pub fn include_stale(&mut self) {
        let covered: TokenRanges = self.all.iter().flat_map(|part| part.trusted.iter().copied()).collect();
        for part in &mut self.all {
            part.trusted = part.held.without(&covered.without(&part.trusted));
        }
    }

    /// Returns the group in which the replicas of a data centre are counted. `SimpleStrategy` has one for all.
    fn group<'a>(&self, data_center: &'a str) -> &'a str {
        if self.replication.as_ref().is_none_or(Replication::has_local_quorums) { data_center } else { "" }
    }

    /// Returns whether a group may have had replicas. Its parts tell, or else the keyspace.
    fn has_replicas(&self, group: &str) -> bool {
        let mut local = self.all.iter().filter(|part| self.group(part.data_center()) == group).peekable();
        match &self.replication {
            _ if local.peek().is_some() => local.any(|part| !part.held.is_empty()),
            Some(Replication::NetworkTopology(factors)) => {
                factors.get(group).is_some_and(|factor| *factor > 0)
            }
            _ => true,
        }
    }

    /// Returns whether every token has a trusted part, and lacks no more replicas than it has in any group. A
    /// missing member counts as a replica of every token, because its ranges are not known.
    pub fn is_complete(&self) -> bool {
        // A new owner's part may be unfinished, so it cannot stand in for another.
        let in_transition = self.all.iter().any(|part| part.about.in_transition);
        if self.has_mixed_layouts || in_transition && self.lacking("", |_| None).is_some() {
            return false;
        }
        let mut lacking: BTreeMap<&str, i64> = BTreeMap::new();
        for member in &self.missing {
            let group = self.group(&member.data_center);
            *lacking.entry(group).or_default() += i64::from(self.has_replicas(group));
        }
        let groups: Vec<&str> = self.all.iter().map(|part| self.group(part.data_center())).collect();
        let ranges = self.all.iter().flat_map(|part| part.held.iter().chain(part.trusted.iter()));
        let starts: BTreeSet<u64> =
            ranges.flat_map(|range| [range.first.0, range.last.0.saturating_add(1)]).chain([0]).collect();
        starts.into_iter().all(|token| {
            let at = TokenRange::single(Token(token));
            let mut surplus = lacking.clone();
            for (part, group) in self.all.iter().zip(&groups).filter(|(part, _)| part.held.overlaps(at)) {
                *surplus.entry(group).or_default() += if part.trusted.overlaps(at) { -1 } else { 1 };
            }
            surplus.values().all(|more| *more <= 0) && self.all.iter().any(|part| part.trusted.overlaps(at))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::SnapshotRanges;
    use dunlin_types::TableId;

    /// Returns the part of node `index` of three, which all own the whole ring and keep tombstones for a minute.
    fn part(index: usize, second: u64, untrusted: &[(u64, u64)]) -> RestorePart {
        let member = |n: usize| SnapshotMember { host_id: n.to_string(), ..SnapshotMember::default() };
        let (id, created) = (TableId(1).to_string(), Micros(second * 1_000_000));
        let ranges = SnapshotRanges {
            tables: vec![id.clone()],
            held: vec![(0, u64::MAX)],
            untrusted: untrusted.to_vec(),
        };
        let table = SnapshotTableDef { id, tombstone_life_s: Some(60), ..SnapshotTableDef::default() };
        let about = SnapshotMetadata {
            host_id: index.to_string(),
            members: (0..3).map(member).collect(),
            tables: [("ks.t".to_owned(), table)].into(),
            ranges: vec![ranges],
            completed_us: created.0,
            ..SnapshotMetadata::default()
        };
        let stored = StoredSnapshotPart {
            snapshot: "s".to_owned(),
            table: TableId(1),
            definition: String::new(),
            bytes: 0,
            created,
            is_stale: false,
            metadata: bytes::Bytes::new(),
        };
        RestorePart::new(HostId::NONE, stored, about)
    }

    #[test]
    fn every_token_needs_a_majority_of_trusted_parts() {
        let is_complete = |parts| RestoreParts::select(parts).unwrap().is_complete();
        assert!(is_complete(vec![part(0, 1, &[]), part(1, 1, &[])]));
        assert!(!is_complete(vec![part(0, 1, &[]), part(0, 1, &[])]));
        assert!(!is_complete(vec![part(0, 1, &[]), part(1, 1, &[(5, 9)])]));
        assert!(is_complete(vec![part(0, 1, &[(1, 4)]), part(1, 1, &[(5, 9)]), part(2, 1, &[])]));
        assert!(!is_complete(vec![part(0, 1, &[(1, 5)]), part(1, 1, &[(5, 9)]), part(2, 1, &[])]));
        assert!(is_complete(vec![part(0, 1, &[]), part(1, 99, &[]), part(2, 99, &[])]));
        assert!(!is_complete(vec![part(0, 1, &[]), part(1, 1, &[]), part(2, 99, &[])]));
        let mut joining = part(0, 1, &[]);
        joining.about.in_transition = true;
        assert!(!is_complete(vec![joining, part(1, 1, &[])]));
        let mut outsider = part(0, 1, &[]);
        outsider.about.members.clear();
        assert!(RestoreParts::select(vec![outsider]).is_none());
    }

    #[test]
    fn missing_data_centre_is_needed_only_if_it_has_a_replication_factor() {
        let is_complete = |replication| {
            let mut parts = vec![part(0, 1, &[]), part(1, 1, &[])];
            for part in &mut parts {
                part.about.members[2].data_center = "far".to_owned();
            }
            RestoreParts { replication, ..RestoreParts::select(parts).unwrap() }.is_complete()
        };
        let with_far =
            |factor| Replication::NetworkTopology([(String::new(), 2), ("far".to_owned(), factor)].into());
        assert!(is_complete(Some(Replication::Simple(3))));
        assert!(is_complete(Some(with_far(0))));
        assert!(!is_complete(Some(with_far(1))));
        assert!(!is_complete(None));
    }

    #[test]
    fn stale_parts_supply_only_what_no_other_has() {
        let mut parts = RestoreParts::select(vec![part(0, 1, &[(1, 6)]), part(1, 1, &[(5, 9)])]).unwrap();
        parts.include_stale();
        let unused: Vec<_> = parts.all.iter().map(|part| part.trusted.complement().bounds()).collect();
        assert_eq!(unused, [[(1, 4)], [(7, 9)]]);
    }
}
