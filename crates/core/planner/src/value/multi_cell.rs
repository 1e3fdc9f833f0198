//! Conversion between the value of a multi-cell column and the cells of its elements.
//!
//! | type | path | data |
//! |---|---|---|
//! | set | the element, in the order-preserving encoding | empty |
//! | map | the key, in the order-preserving encoding | the value |
//! | user-defined type | the position of the field, in 2 bytes | the value |
//! | list | see [`dunlin_types::record::row::list`] | a sort key, then the value |
//! | counter | the shard: 0, or 1 and the name of a data centre; or see [`counter`] | a total, in 8 bytes |
//!
//! If a path may not preserve the element or key as it was written, the data starts with it and its length.

use bytes::Bytes;
use dunlin_cql::value::ordered::{decode_ordered, encode_ordered};
use dunlin_types::Micros;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes};
use dunlin_types::mutation::ElementOperation;
use dunlin_types::record::RawValue;
use dunlin_types::record::row::{RawElements, counter, list};
use dunlin_types::schema::ColumnType;

/// Maximum number of fields of a tuple that is restored from its path. This is part of the storage format.
const PATH_TUPLE_FIELDS_MAX: usize = 8;

/// A path omits the scale of a decimal, and `ALTER TYPE` can add a decimal to any user-defined type. It also omits
/// trailing nulls, so a collection of wide tuples could be hundreds of times as large as its row.
pub(crate) fn keeps_key_in_data(key_type: &ColumnType) -> bool {
    matches!(key_type, ColumnType::Decimal | ColumnType::User(_))
        || matches!(key_type, ColumnType::Tuple(fields) if fields.len() > PATH_TUPLE_FIELDS_MAX)
        || key_type.children().any(keeps_key_in_data)
}

/// Sets or deletes the entry of a map. An element of a set is an entry with an empty value.
pub(crate) fn set_entry(key_type: &ColumnType, key: &[u8], mut data: Option<Bytes>) -> ElementOperation {
    let mut path = Vec::with_capacity(key.len() + 4);
    encode_ordered(key_type, key, &mut path);
    if let Some(value) = data.as_mut().filter(|_| keeps_key_in_data(key_type)) {
        let mut both = Vec::with_capacity(4 + key.len() + value.len());
        put_bytes(&mut both, key);
        both.extend_from_slice(value);
        *value = both.into();
    }
    ElementOperation::Set { path: path.into(), data }
}

/// Deletes the entries of a map whose text keys begin with `prefix`. Only for a `siblings` table.
pub(crate) fn remove_text_prefix(prefix: &str) -> ElementOperation {
    let mut path = Vec::with_capacity(prefix.len() + 2);
    encode_ordered(&ColumnType::Text, prefix.as_bytes(), &mut path);
    path.truncate(text_prefix(&path).len());
    ElementOperation::Set { path: path.into(), data: None }
}

/// Returns the path of a text key without its end. The paths of all keys that begin with that text begin with it.
pub(crate) fn text_prefix(path: &[u8]) -> &[u8] {
    path.strip_suffix(&[0, 0]).unwrap_or(path)
}

/// Splits the data of an entry into key and value. Requires [`keeps_key_in_data`].
pub(crate) fn split_entry(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut reader = ByteReader::from_slice(data);
    Some((reader.slice("key").ok()?, &data[data.len() - reader.remaining()..]))
}

/// Sets or deletes a field of a user-defined type.
pub(crate) fn set_field(position: usize, data: Option<Bytes>) -> ElementOperation {
    ElementOperation::Set { path: Bytes::copy_from_slice(&field_path(position)), data }
}

fn field_path(position: usize) -> [u8; 2] {
    u16::try_from(position).unwrap_or(u16::MAX).to_be_bytes()
}

/// Returns whether a [block of elements](dunlin_types::record::row::RawColumn::Elements) has one that is live at `now`.
///
/// # Errors
///
/// Fails if the block is malformed before that element.
pub fn has_live_element(block: RawValue<'_>, now: Micros) -> Result<bool, DecodeError> {
    let mut elements = RawElements::new(block);
    while let Some((_, cell)) = elements.next_element()? {
        if cell.is_live(now) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the live elements of a block in the order of their paths, as far as it is well-formed.
fn live(block: RawValue<'_>, now: Micros) -> impl Iterator<Item = (&[u8], RawValue<'_>)> {
    let mut elements = RawElements::new(block);
    std::iter::from_fn(move || elements.next_element().ok()?).filter(move |(_, cell)| cell.is_live(now))
}

/// Returns the path and cell of each live element of a block, in the order of the value. A user-defined type has
/// an item for each field, which is `None` if the field is null.
pub fn ordered_cells<'a>(
    ty: &ColumnType,
    block: RawValue<'a>,
    now: Micros,
) -> Vec<Option<(&'a [u8], RawValue<'a>)>> {
    if let ColumnType::User(user) = ty {
        let mut cells = live(block, now).peekable();
        return (0..user.fields.len()).map(|at| cells.next_if(|(path, _)| *path == field_path(at))).collect();
    }
    let mut cells: Vec<_> = live(block, now).map(Some).collect();
    if matches!(ty, ColumnType::List(_)) {
        cells.sort_by_key(|cell| Some(u64::from_be_bytes(*list::split(cell.as_ref()?.1.data?)?.0)));
    }
    cells
}

/// Returns the value that the live elements of a block form; `None` if there are none, or if they are not of this
/// type. A set or map is written in one pass into one buffer.
pub fn assemble_block(ty: &ColumnType, block: RawValue<'_>, now: Micros) -> Option<Bytes> {
    if *ty == ColumnType::Counter {
        let mut elements = RawElements::new(block);
        let all = std::iter::from_fn(|| elements.next_element().ok()?);
        let value = counter::value(all.map(|(path, cell)| (path, cell.data.filter(|_| cell.is_live(now)))));
        return value.map(counter::encode_number);
    }

    let size = block.data?.len();
    let mut out = Vec::with_capacity(4 + size + size.min(4096));
    let mut count = 0u32;
    // Room for the count, which is known only at the end.
    if !matches!(ty, ColumnType::User(_)) {
        out.extend([0; 4]);
    }

    if let ColumnType::Set(_) | ColumnType::Map(_) = ty {
        let key_type = ty.children().next()?;
        let is_key_in_data = keeps_key_in_data(key_type);
        for (path, cell) in live(block, now) {
            let mut value = cell.data?;
            if is_key_in_data {
                let (key, rest) = split_entry(value)?;
                put_element(&mut out, key)?;
                value = rest;
            } else {
                put_decoded(&mut out, key_type, path)?;
            }
            if matches!(ty, ColumnType::Map(_)) {
                put_element(&mut out, value)?;
            }
            count += 1;
        }
    } else {
        for cell in ordered_cells(ty, block, now) {
            match (ty, cell) {
                (_, None) => out.extend((-1i32).to_be_bytes()),
                (ColumnType::List(_), Some((_, cell))) => put_element(&mut out, list::split(cell.data?)?.1)?,
                (_, Some((_, cell))) => put_element(&mut out, cell.data?)?,
            }
            count += u32::from(cell.is_some());
        }
    }

    if !matches!(ty, ColumnType::User(_)) {
        *out.first_chunk_mut()? = count.to_be_bytes();
    }
    // The only live field may be one that a later schema adds.
    (count > 0 || live(block, now).next().is_some()).then(|| out.into())
}

#[inline]
fn put_element(out: &mut Vec<u8>, element: &[u8]) -> Option<()> {
    out.extend(i32::try_from(element.len()).ok()?.to_be_bytes());
    out.extend_from_slice(element);
    Some(())
}

/// Appends the element that a path encodes, with its length.
#[inline]
fn put_decoded(out: &mut Vec<u8>, ty: &ColumnType, path: &[u8]) -> Option<()> {
    let start = out.len();
    out.extend([0; 4]);
    decode_ordered(ty, path, out)?;
    let (length, element) = out[start..].split_first_chunk_mut()?;
    *length = i32::try_from(element.len()).ok()?.to_be_bytes();
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_fields_of_a_wide_tuple_count_towards_the_size_of_its_row() {
        let (ty, nulls) = (ColumnType::Tuple(vec![ColumnType::Int; 256].into()), [0xff; 1024]);
        let entry = set_entry(&ty, &nulls, Some(Bytes::new()));
        assert!(matches!(entry, ElementOperation::Set { data: Some(data), .. } if data.ends_with(&nulls)));
    }
}
