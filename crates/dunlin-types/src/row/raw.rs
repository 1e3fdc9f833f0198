//! Reading the cells of an encoded row without allocating.

use crate::codec::{ByteReader, DecodeError};
use crate::host::HostId;
use crate::time::{Hlc, Micros};

/// Flag bits of an encoded cell.
pub(super) mod flags {
    pub const DATA: u8 = 1;
    /// The cell stores its own timestamp and host, because they differ from the record's.
    pub const OWN_WRITE: u8 = 2;
    pub const EXPIRES: u8 = 4;
    /// The cell stores its own expiry time, because it differs from the record's.
    pub const OWN_EXPIRY: u8 = 8;
    pub const ALL: u8 = 15;
}

/// Borrowed view of a written value or tombstone: a cell, or the value of a whole record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawValue<'a> {
    /// Node that assigned the timestamp.
    pub host: HostId,
    /// Write timestamp.
    pub written: Hlc,
    /// Expiry time, from which the value reads as absent.
    pub expires: Option<Micros>,
    /// Payload; `None` marks a tombstone.
    pub data: Option<&'a [u8]>,
}

impl RawValue<'_> {
    /// Returns whether the value is neither a tombstone nor expired at `now`.
    #[inline]
    pub fn is_live(&self, now: Micros) -> bool {
        self.data.is_some() && self.expires.is_none_or(|at| at > now)
    }
}

/// Cursor over the cells of an encoded row.
#[derive(Clone, Debug)]
pub struct RawRow<'a> {
    /// Time and host of the latest row tombstone.
    pub deleted: Option<(Hlc, HostId)>,
    record: RawValue<'a>,
    reader: ByteReader<'a>,
    remaining: usize,
    previous: Option<u16>,
}

impl<'a> RawRow<'a> {
    /// Opens the row that is the payload of a record's value.
    ///
    /// # Errors
    ///
    /// Fails if the start of the row is malformed.
    #[inline]
    pub fn open(record: RawValue<'a>) -> Result<RawRow<'a>, DecodeError> {
        let mut reader = ByteReader::from_slice(record.data.unwrap_or_default());
        let (mut deleted, mut remaining) = (Some((record.written, record.host)), 0);
        if record.data.is_some() {
            deleted = match reader.varint("row tombstone")? {
                0 => None,
                at => Some((Micros(at - 1), HostId(reader.array("row tombstone host")?))),
            };
            remaining = reader.count(2, "cells")?;
        }
        Ok(RawRow { deleted, record, reader, remaining, previous: None })
    }

    /// Returns the number of cells that have not been read.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Returns the next cell with its column id, in ascending order; `None` at the end of the row.
    ///
    /// # Errors
    ///
    /// Fails if the cell is malformed or out of order, or if bytes follow the last one.
    #[inline]
    pub fn next_cell(&mut self) -> Result<Option<(u16, RawValue<'a>)>, DecodeError> {
        let reader = &mut self.reader;
        if self.remaining == 0 {
            return if reader.remaining() == 0 { Ok(None) } else { Err(reader.error("end of row")) };
        }
        let bad = reader.error("cell: out of order or with unknown flags");
        let column = u16::try_from(reader.varint("column")?).ok();
        let bits = reader.u8("cell flags")?;
        let column = column.filter(|_| bits <= flags::ALL && self.previous < column).ok_or(bad)?;
        (self.previous, self.remaining) = (Some(column), self.remaining - 1);
        let has = |bit: u8| bits & bit != 0;
        let (written, host) = match has(flags::OWN_WRITE) {
            true => (Micros(reader.varint("write time")?), HostId(reader.array("host")?)),
            false => (self.record.written, self.record.host),
        };
        let expires = match (has(flags::EXPIRES), has(flags::OWN_EXPIRY)) {
            (false, _) => None,
            (true, true) => Some(Micros(reader.varint("expiry")?)),
            (true, false) => self.record.expires,
        };
        let data = if has(flags::DATA) { Some(reader.slice("cell")?) } else { None };
        Ok(Some((column, RawValue { host, written, expires, data })))
    }

    /// Returns the earliest time of a cell or of the row tombstone, and the latest local deletion time.
    pub(crate) fn times(mut self) -> Result<(Hlc, Micros), DecodeError> {
        let mut local_deletion = self.deleted.map_or(Micros(0), |(_, host)| host.local_deletion_time());
        let mut earliest = self.deleted.map_or(self.record.written, |(at, _)| at);
        while let Some((_, cell)) = self.next_cell()? {
            earliest = earliest.min(cell.written);
            if cell.data.is_none() {
                local_deletion = local_deletion.max(cell.host.local_deletion_time());
            }
        }
        Ok((earliest, local_deletion))
    }

    /// Returns whether this row has a later cell for every cell of `older`, and at least its row tombstone,
    /// so that merging the two yields this row.
    pub(crate) fn overwrites(mut self, mut older: RawRow<'_>) -> Result<bool, DecodeError> {
        while let Some((column, old)) = older.next_cell()? {
            loop {
                match self.next_cell()? {
                    Some((other, _)) if other < column => {}
                    Some((other, new)) if other == column && new.written > old.written => break,
                    _ => return Ok(false),
                }
            }
        }
        Ok(self.deleted >= older.deleted)
    }
}
