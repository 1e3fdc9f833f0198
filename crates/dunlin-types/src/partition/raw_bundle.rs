//! Reading and writing the encoding of a bundle without decoding its members (`docs/formats.md`).

use super::key::{self, ROW, STATICS, TOMBSTONES};
use super::slice::Cut;
use super::tombstones::TOMBSTONES_KIND;
use crate::codec::{ByteReader, DecodeError, put_bytes};
use bytes::Bytes;
use smallvec::SmallVec;

/// Kind byte that starts the encoding.
pub(crate) const BUNDLE_KIND: u8 = 5;

/// Borrowed view of an encoded [`Bundle`](super::Bundle).
#[derive(Debug, Default)]
pub struct RawBundle<'a> {
    /// Key suffixes in ascending order, with their encoded records.
    pub members: SmallVec<[(&'a [u8], &'a [u8]); 4]>,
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
        if reader.u8("record kind")? != BUNDLE_KIND {
            return Err(DecodeError { what: "record kind", offset: 0 });
        }
        let bundle = RawBundle::read(&mut reader)?;
        reader.finish("end of record").map(|()| bundle)
    }

    /// Parses the bytes after the kind byte.
    pub(crate) fn read(reader: &mut ByteReader<'a>) -> Result<RawBundle<'a>, DecodeError> {
        let mut bundle = RawBundle::default();
        while let suffix @ [_, ..] = reader.slice("member key")? {
            let record = reader.slice("member record")?;
            let belongs = match (suffix, record) {
                ([TOMBSTONES, ..], [kind, ..]) => *kind == TOMBSTONES_KIND,
                ([STATICS] | [ROW, ..], [kind, ..]) => ![TOMBSTONES_KIND, BUNDLE_KIND].contains(kind),
                _ => false,
            };
            if !belongs || bundle.members.last().is_some_and(|(last, _)| *last >= suffix) {
                return Err(reader.error("bundle member: out of order or of the wrong kind"));
            }
            bundle.members.push((suffix, record));
        }
        let cut = match reader.u8("cut")? {
            0 => return Ok(bundle),
            1 => Cut::Before(reader.bytes("cut")?),
            2 => Cut::From(reader.bytes("cut")?),
            _ => return Err(reader.error("cut")),
        };
        let rows = bundle.rows();
        if !rows.first().into_iter().chain(rows.last()).all(|(suffix, _)| cut.includes(suffix)) {
            return Err(reader.error("bundle member: beyond the cut"));
        }
        Ok(RawBundle { cut: Some(cut), ..bundle })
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
