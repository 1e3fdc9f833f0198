//! Bundles: several records of one partition that are sent, logged and applied together.

use super::raw_bundle::BundleWriter;
use super::slice::Cut;
use super::tombstones::RangeTombstones;
use crate::time::Hlc;
use bytes::Bytes;

/// Operations that a [`Bundle`] needs of the records in it.
pub trait BundleMember: Clone {
    /// Merges another record of the same key into this one.
    fn merge_member(&mut self, other: &Self);

    /// Returns the record's range tombstones, if it is of that kind.
    fn range_tombstones(&self) -> Option<&RangeTombstones>;

    /// Removes the cells and the row tombstone that are not later than a range tombstone of time `deleted`.
    /// Returns whether anything remains. Siblings are never deleted by time.
    fn retain_after(&mut self, deleted: Hlc) -> bool;
}

/// Records of one partition by their [key suffixes](super::key): a batch, its hint, a replica's result for a
/// [`Slice`](super::Slice), or a read repair. It is addressed by the partition's prefix and never stored as
/// such; the engine applies its members atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bundle<R> {
    pub(crate) members: Vec<(Bytes, R)>,
    pub(crate) cut: Option<Cut>,
}

impl<R: BundleMember> Bundle<R> {
    /// Creates a bundle from members in any order. Records of one suffix are merged, and what is beyond the
    /// cut or deleted by the bundle's own range tombstones is removed.
    pub fn new(mut members: Vec<(Bytes, R)>, cut: Option<Cut>) -> Bundle<R> {
        members.retain(|(suffix, _)| cut.as_ref().is_none_or(|cut| cut.includes(suffix)));
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members.dedup_by(|(suffix, record), (kept_suffix, kept)| {
            let is_same = suffix == kept_suffix;
            if is_same {
                kept.merge_member(record);
            }
            is_same
        });
        let periods: Vec<_> = members.iter().map_while(|(_, record)| record.range_tombstones()).collect();
        let deleted = RangeTombstones::union(&periods);
        members.retain_mut(|(suffix, record)| {
            deleted.deleted_at(suffix).is_none_or(|at| record.retain_after(at))
        });
        Bundle { members, cut }
    }

    /// Returns the suffixes in ascending order, with their records.
    pub fn members(&self) -> &[(Bytes, R)] {
        &self.members
    }

    /// Like [`Bundle::members`], but takes ownership.
    pub fn into_members(self) -> Vec<(Bytes, R)> {
        self.members
    }

    /// Returns the records in the order of their suffixes.
    pub fn records(&self) -> impl Iterator<Item = &R> {
        self.members.iter().map(|(_, record)| record)
    }

    /// Returns the record with the given suffix.
    pub fn get(&self, suffix: &[u8]) -> Option<&R> {
        self.members.binary_search_by(|member| member.0[..].cmp(suffix)).ok().map(|at| &self.members[at].1)
    }

    /// Returns the position at which the read stopped; `None` if the bundle is complete.
    pub fn cut(&self) -> Option<&Cut> {
        self.cut.as_ref()
    }

    /// Merges another replica's bundle. Commutative, associative and idempotent.
    ///
    /// The result ends at the nearer cut. That prevents short reads (CASSANDRA-8933): beyond it, one replica
    /// may hold rows or tombstones that it has not returned.
    pub fn merge(&mut self, other: &Bundle<R>) {
        let mut members = std::mem::take(&mut self.members);
        members.extend_from_slice(&other.members);
        *self =
            Bundle::new(members, self.cut.take().into_iter().chain(other.cut.clone()).reduce(Cut::nearer));
    }

    /// Appends the canonical encoding, including the kind byte.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, encode_member: impl Fn(&R, &mut Vec<u8>)) {
        let (mut writer, mut encoded) = (BundleWriter::new(false), Vec::new());
        for (suffix, record) in &self.members {
            encoded.clear();
            encode_member(record, &mut encoded);
            writer.push(suffix, &encoded);
        }
        out.extend_from_slice(&writer.finish(self.cut()));
    }
}
