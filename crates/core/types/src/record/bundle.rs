//! Bundles: several records of one partition that are sent, logged and applied together (invariant V2), and their
//! encoding (`design/formats.md`).

use super::range_tombstones::{RangeTombstones, TOMBSTONES_KIND};
use crate::codec::{ByteReader, DecodeError, put_bytes};
use crate::partition::Cut;
use crate::partition::key::{self, ROW, STATICS, TOMBSTONES};
use crate::time::Hlc;
use bytes::Bytes;
use smallvec::SmallVec;

/// Kind byte that starts the encoding.
pub(super) const BUNDLE_KIND: u8 = 5;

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

/// Records of one partition by their [key suffixes](crate::partition::key): a batch, its hint, a replica's result for a
/// [`Slice`](crate::partition::Slice), or a read repair. It is addressed by the partition's prefix and never stored as
/// such; the engine applies its members atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bundle<R> {
    pub(super) members: Vec<(Bytes, R)>,
    pub(super) cut: Option<Cut>,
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

    /// Like [`Bundle::members`], with mutable records.
    pub fn members_mut(&mut self) -> impl Iterator<Item = (&[u8], &mut R)> {
        self.members.iter_mut().map(|(suffix, record)| (&suffix[..], record))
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
    pub(super) fn encode(&self, out: &mut Vec<u8>, encode_member: impl Fn(&R, &mut Vec<u8>)) {
        let mut writer = BundleWriter::new(false);
        let mut encoded = Vec::new();
        for (suffix, record) in &self.members {
            encoded.clear();
            encode_member(record, &mut encoded);
            writer.push(suffix, &encoded);
        }
        out.extend_from_slice(&writer.finish(self.cut()));
    }
}

/// Borrowed view of an encoded [`Bundle`].
#[derive(Debug, Default)]
pub struct RawBundle<'a> {
    /// Key suffixes in ascending order, with their encoded records.
    pub members: SmallVec<(&'a [u8], &'a [u8]), 4>,
    /// Position at which the read stopped; `None` if the bundle is complete.
    pub cut: Option<Cut>,
}

impl<'a> RawBundle<'a> {
    /// Splits an encoded bundle into its members, of which only the kind is checked.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are a record of another kind or malformed, or if a member is out of order, beyond
    /// the cut, or of a kind that does not belong under its suffix.
    pub fn parse(bytes: &'a [u8]) -> Result<RawBundle<'a>, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        reader.expect_u8(BUNDLE_KIND, "record kind")?;
        let bundle = RawBundle::read(&mut reader)?;
        reader.finish("end of record").map(|()| bundle)
    }

    /// Parses the bytes after the kind byte.
    pub(super) fn read(reader: &mut ByteReader<'a>) -> Result<RawBundle<'a>, DecodeError> {
        let mut members = SmallVec::new();
        let cut = read_members(reader, |suffix, record| {
            members.push((suffix, record));
            Ok(())
        })?;
        Ok(RawBundle { members, cut })
    }

    /// Returns the encoded record with the given suffix.
    pub fn get(&self, suffix: &[u8]) -> Option<&'a [u8]> {
        self.members.binary_search_by(|member| member.0.cmp(suffix)).ok().map(|at| self.members[at].1)
    }

    /// Returns the members that are rows, without the static row.
    pub fn rows(&self) -> &[(&'a [u8], &'a [u8])] {
        &self.members[self.members.partition_point(|(suffix, _)| !key::is_row(suffix))..]
    }
}

/// Reads the bytes of a bundle after its kind byte, calls `visitor` with the suffix and record of each member, and returns
/// the cut. Fails like [`RawBundle::parse`], or with the first error of `visitor`.
#[inline]
pub(super) fn read_members<'a>(
    reader: &mut ByteReader<'a>,
    mut visitor: impl FnMut(&'a [u8], &'a [u8]) -> Result<(), DecodeError>,
) -> Result<Option<Cut>, DecodeError> {
    let mut first_row = None;
    let mut last: &[u8] = &[];
    while let suffix @ [_, ..] = reader.slice("member key")? {
        let record = reader.slice("member record")?;
        let belongs = match (suffix, record) {
            ([TOMBSTONES, ..], [kind, ..]) => *kind == TOMBSTONES_KIND,
            ([STATICS] | [ROW, ..], [kind, ..]) => !matches!(*kind, TOMBSTONES_KIND | BUNDLE_KIND),
            _ => false,
        };
        if !belongs || last >= suffix {
            return Err(reader.error("bundle member: out of order or of the wrong kind"));
        }
        if first_row.is_none() && key::is_row(suffix) {
            first_row = Some(suffix);
        }
        last = suffix;
        visitor(suffix, record)?;
    }

    let cut = match reader.u8("cut")? {
        0 => return Ok(None),
        1 => Cut::Before(reader.bytes("cut")?),
        2 => Cut::From(reader.bytes("cut")?),
        _ => return Err(reader.error("cut")),
    };
    if first_row.is_some_and(|first| !cut.includes(first) || !cut.includes(last)) {
        return Err(reader.error("bundle member: beyond the cut"));
    }
    Ok(Some(cut))
}

/// Returns the encoded records in the bytes of a bundle after its kind byte, as far as they can be read. Checks nothing.
pub(super) fn member_records(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = ByteReader::from_slice(bytes);
    std::iter::from_fn(move || {
        reader.slice("member key").ok().filter(|suffix| !suffix.is_empty())?;
        reader.slice("member record").ok()
    })
}

/// Encoder of a bundle whose members are already encoded.
#[derive(Debug)]
pub struct BundleWriter {
    out: Vec<u8>,
    /// Offsets of the rows, if they are added in descending order.
    reversed_rows: Option<Vec<usize>>,
}

impl BundleWriter {
    /// Creates an empty bundle. Members must be added in ascending order, except that with `reversed` the
    /// rows, which come last, are added in descending order.
    pub fn new(reversed: bool) -> BundleWriter {
        let mut out = Vec::with_capacity(256);
        out.push(BUNDLE_KIND);
        BundleWriter { out, reversed_rows: reversed.then(Vec::new) }
    }

    /// Adds a member.
    #[inline]
    pub fn push(&mut self, suffix: &[u8], record: &[u8]) {
        if let Some(offsets) = self.reversed_rows.as_mut().filter(|_| key::is_row(suffix)) {
            offsets.push(self.out.len());
        }
        put_bytes(&mut self.out, suffix);
        put_bytes(&mut self.out, record);
    }

    /// Returns the encoded size of the members so far, in bytes.
    pub fn len(&self) -> usize {
        self.out.len() - 1
    }

    /// Returns whether no member was added.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the canonical encoding.
    pub fn finish(self, cut: Option<&Cut>) -> Bytes {
        let mut out = self.out;
        if let Some(offsets @ [first, _, ..]) = self.reversed_rows.as_deref() {
            let mut rows = out.split_off(*first);
            for offset in offsets.iter().rev() {
                out.extend_from_slice(&rows[offset - first..]);
                rows.truncate(offset - first);
            }
        }

        // An empty suffix ends the members.
        out.push(0);
        match cut {
            None => out.push(0),
            Some(Cut::Before(at) | Cut::From(at)) => {
                out.push(if matches!(cut, Some(Cut::Before(_))) { 1 } else { 2 });
                put_bytes(&mut out, at);
            }
        }
        out.into()
    }
}
