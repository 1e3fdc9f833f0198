//! The documents that the stored rows of a key stand for, and their JSON.

use super::{OBJECT, compact, depth, path_of};
use crate::error::PlanResult;
use crate::value::multi_cell::text_prefix;
use bytes::Bytes;
use dunlin_cql::limits::DOCUMENT_DEPTH_MAX;
use dunlin_cql::value::elements;
use dunlin_types::Micros;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::schema::{ColumnId, ColumnType};
use serde_json::json;
use serde_json::value::RawValue;

/// Returns the distinct documents in the sibling `rows` of a key, whose map is `column`. Of equal ones, that
/// which lives longest is kept.
///
/// Concurrent writes can leave both a leaf and members below it in one row. That row is two documents.
pub fn alternatives(rows: Vec<Row>, column: ColumnId, now: Micros) -> Vec<Row> {
    let mut distinct: Vec<Row> = Vec::new();
    let mut add = |row: Row| match distinct
        .iter_mut()
        .find(|other| content(other, column, now).eq(content(&row, column, now)))
    {
        None => distinct.push(row),
        Some(other) if row.end_of_life() > other.end_of_life() => *other = row,
        Some(_) => {}
    };

    for mut row in rows {
        // Each round uncovers at least one level, and deeper members are never shown.
        for _ in 0..DOCUMENT_DEPTH_MAX {
            let leaves = leaves_above_members(&row, column, now);
            if leaves.is_empty() {
                break;
            }
            let leaf_before = |cell: &RowCell| {
                let before = &leaves[..leaves.partition_point(|leaf| *leaf <= cell.path)];
                before.last().filter(|_| cell.column == column)
            };
            let mut with_leaves = row.clone();
            with_leaves.retain(|cell| !leaf_before(cell).is_some_and(|leaf| is_below(&cell.path, leaf)));
            add(with_leaves);
            row.retain(|cell| leaf_before(cell) != Some(&cell.path));
        }
        add(row);
    }
    distinct
}

/// Returns whether the element with the cell path `path` is below another.
fn is_below(path: &[u8], other: &[u8]) -> bool {
    path != other && path.starts_with(text_prefix(other))
}

/// Returns the cell path and the value of each live member, and whether there are members below it.
fn members(row: &Row, column: ColumnId, now: Micros) -> impl Iterator<Item = (&Bytes, &Bytes, bool)> {
    let cells = row.cells().iter().filter(move |cell| cell.column == column);
    let mut live = cells.filter_map(move |cell| Some((&cell.path, cell.value.visible(now)?))).peekable();
    std::iter::from_fn(move || {
        let (path, value) = live.next()?;
        Some((path, value, live.peek().is_some_and(|(next, _)| is_below(next, path))))
    })
}

/// Returns what determines the JSON of a row. A member implies the objects above it, which may have expired.
fn content(row: &Row, column: ColumnId, now: Micros) -> impl Iterator<Item = (&Bytes, &Bytes, bool)> {
    members(row, column, now).filter(|(_, _, has_members)| !has_members)
}

/// Returns the cell paths of the outermost leaves that have members below them, in ascending order.
fn leaves_above_members(row: &Row, column: ColumnId, now: Micros) -> Vec<Bytes> {
    let mut leaves: Vec<Bytes> = Vec::new();
    for (path, value, has_members) in members(row, column, now) {
        if has_members && value != OBJECT && !leaves.last().is_some_and(|leaf| is_below(path, leaf)) {
            leaves.push(path.clone());
        }
    }
    leaves
}

/// Returns the JSON of the member at `pointer` in a map of type `ty`; `None` if there is none.
///
/// Statements can also write the map itself. A malformed path is then skipped, and invalid JSON is shown as a string.
///
/// # Errors
///
/// Fails if the pointer is invalid.
pub(crate) fn to_json(
    ty: &ColumnType,
    map: Option<&Bytes>,
    pointer: Option<&[u8]>,
) -> PlanResult<Option<Bytes>> {
    let prefix = path_of(pointer)?;
    let entries = map.and_then(|map| elements(ty, map)).unwrap_or_default();
    let members: Vec<_> = (entries.as_chunks::<2>().0.iter())
        .filter_map(|[path, value]| {
            Some((str::from_utf8(path.as_ref()?).ok()?, str::from_utf8(value.as_ref()?).ok()?))
        })
        .filter(|(path, _)| {
            path.starts_with(&prefix) && path.ends_with('/') && depth(path) <= DOCUMENT_DEPTH_MAX
        })
        .collect();
    if members.is_empty() {
        return Ok(None);
    }
    let mut json = String::with_capacity(members.iter().map(|(_, value)| value.len() + 16).sum());
    write_member(&members, prefix.len(), &mut json);
    Ok(Some(json.into()))
}

/// Returns the latest of the write times or TTLs at and below `pointer`, in a map of type `ty` from paths to those. Returns
/// `None` if there is no such member, or a part of it never expires.
///
/// # Errors
///
/// Fails if the pointer is invalid.
pub(crate) fn latest_time(
    ty: &ColumnType,
    times: Option<&Bytes>,
    pointer: Option<&[u8]>,
) -> PlanResult<Option<Bytes>> {
    let prefix = path_of(pointer)?;
    let entries = times.and_then(|times| elements(ty, times)).unwrap_or_default();
    let is_within = |[path, _]: &&[Option<Bytes>; 2]| {
        path.as_ref().is_some_and(|path| path.starts_with(prefix.as_bytes()))
    };
    let times: Option<Vec<_>> =
        entries.as_chunks::<2>().0.iter().filter(is_within).map(|[_, time]| time.as_ref()).collect();
    // The numbers are big-endian, and not negative.
    Ok(times.and_then(|times| times.into_iter().max().cloned()))
}

/// Appends a member, given the sorted paths and values at and below it. Its own path has `length` bytes.
fn write_member(mut members: &[(&str, &str)], length: usize, out: &mut String) {
    if let [(path, value), below @ ..] = members
        && path.len() == length
    {
        if *value != OBJECT {
            return match serde_json::from_str::<&RawValue>(value) {
                Ok(leaf) => out.push_str(&compact(leaf.get())),
                Err(_) => out.push_str(&json!(value).to_string()),
            };
        }
        members = below;
    }

    out.push('{');
    for (at, member) in
        members.chunk_by(|one, other| name_at(one.0, length) == name_at(other.0, length)).enumerate()
    {
        let name = name_at(member[0].0, length);
        out.push_str(if at == 0 { "" } else { "," });
        if name.bytes().any(|byte| matches!(byte, b'~' | b'"' | b'\\' | ..b' ')) {
            out.extend([&json!(name.replace("~1", "/").replace("~0", "~")).to_string(), ":"]);
        } else {
            out.extend(["\"", name, "\":"]);
        }
        write_member(member, length + name.len() + 1, out);
    }
    out.push('}');
}

/// Returns the escaped name that begins at an offset of a path.
fn name_at(path: &str, offset: usize) -> &str {
    let rest = &path[offset..];
    &rest[..rest.bytes().position(|byte| byte == b'/').unwrap_or(rest.len())]
}
