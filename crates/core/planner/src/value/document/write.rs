//! The changes of elements by which a statement changes a document. They depend on no stored value.

use super::{OBJECT, ROOT, check_depth, compact, escape_name, path_of};
use crate::error::{PlanError, PlanResult, invalid, too_large};
use crate::expression::{cost, parsing_bytes};
use crate::meter::Meter;
use crate::value::json_object::{JsonObject, RepeatedName, check_names, nesting_bytes};
use crate::value::multi_cell::{remove_text_prefix, set_entry};
use bytes::Bytes;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_types::mutation::ElementOperation;
use dunlin_types::schema::ColumnType;
use serde_json::value::RawValue;

/// How a value is written to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DocumentEdit {
    /// Removes all that is there.
    Replace,
    /// A JSON merge patch (RFC 7396): objects are merged, `null` removes, and anything else replaces.
    Merge,
}

/// Returns the operations that write `json` to the member at `pointer`. A null removes the member.
///
/// # Errors
///
/// Fails if the pointer or the JSON is invalid or too deep, an object has a name twice, the root would not be an object,
/// or the paths and values have more than `bytes_max` bytes.
pub(crate) fn edit(
    edit: DocumentEdit,
    pointer: Option<&[u8]>,
    json: Option<&[u8]>,
    bytes_max: usize,
    meter: &Meter<'_>,
) -> PlanResult<Vec<ElementOperation>> {
    let mut path = path_of(pointer)?;
    let json = json.map_or(&b"null"[..], |json| json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json));
    meter.charge(cost::JSON_PER_BYTE * json.len() as u64)?;
    meter.hold(parsing_bytes(json))?;
    let value = serde_json::from_slice::<&RawValue>(json).map_err(malformed)?.get();
    if path == ROOT && !value.starts_with('{') {
        return Err(invalid(
            "a document must be a JSON object, such as {\"name\": 1}; to remove it, delete its key",
        ));
    }

    let mut writer = ElementWriter { operations: Vec::new(), bytes: 0, bytes_max, meter };
    if value != "null" {
        for (end, _) in path[..path.len() - 1].match_indices('/') {
            writer.set(&path[..=end], OBJECT)?;
        }
    }
    if edit == DocumentEdit::Replace {
        writer.remove(&path)?;
    }
    writer.write(&mut path, value, edit == DocumentEdit::Merge)?;
    Ok(writer.operations)
}

struct ElementWriter<'a> {
    operations: Vec<ElementOperation>,
    /// Size of their paths and values. A name is repeated in the path of every member below it.
    bytes: usize,
    bytes_max: usize,
    meter: &'a Meter<'a>,
}

impl ElementWriter<'_> {
    /// Writes valid JSON to `path`. `is_occupied` tells whether stored members may remain there.
    fn write(&mut self, path: &mut String, json: &str, is_occupied: bool) -> PlanResult<()> {
        if !json.starts_with('{') {
            if json.starts_with('[') && json.contains('{') {
                self.meter.hold(nesting_bytes(json))?;
                check_names(json).map_err(|error| repeated(path, &error))?;
            }
            if is_occupied {
                self.remove(path)?;
            }
            return if json == "null" { Ok(()) } else { self.set(path, &compact(json)) };
        }

        self.set(path, OBJECT)?;
        let object: JsonObject<'_> = serde_json::from_str(json).map_err(malformed)?;
        let members = object.into_members().map_err(|error| repeated(path, &error))?;

        let length = path.len();
        for (name, value) in members {
            path.extend([&escape_name(&name), "/"]);
            check_depth(path)?;
            self.write(path, value.get(), is_occupied)?;
            path.truncate(length);
        }
        Ok(())
    }

    fn set(&mut self, path: &str, value: &str) -> PlanResult<()> {
        self.reserve(path.len() + value.len())?;
        let value = Bytes::copy_from_slice(value.as_bytes());
        self.operations.push(set_entry(&ColumnType::Text, path.as_bytes(), Some(value)));
        Ok(())
    }

    /// Removes a member and all below it.
    fn remove(&mut self, path: &str) -> PlanResult<()> {
        self.reserve(path.len())?;
        self.operations.push(if path == ROOT { ElementOperation::Clear } else { remove_text_prefix(path) });
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> PlanResult<()> {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            return Err(too_large(format!(
                "document too large: with the path of each member, it has more than {} bytes",
                self.bytes_max
            )));
        }
        self.meter.hold(size_of::<ElementOperation>() + bytes)
    }
}

fn repeated(path: &str, error: &RepeatedName) -> PlanError {
    invalid(format!("at {} in the document, {error}", shorten(path)))
}

fn malformed(error: serde_json::Error) -> PlanError {
    invalid(format!("the document is not valid JSON: {error}; names and strings need double quotes"))
}
