//! The form that a document has after a write and a read, for tools that compare one with a file.

use super::read::to_json;
use super::write::{DocumentEdit, edit};
use crate::meter::Meter;
use bytes::Bytes;
use dunlin_cql::value::join_elements;
use dunlin_cql::value::ordered::decode_next;
use dunlin_types::mutation::ElementOperation;
use dunlin_types::schema::ColumnType;
use std::collections::BTreeMap;

/// Returns the JSON that a read gives after this has been written as a whole document; `None` if it is not one.
pub fn as_stored(json: &[u8]) -> Option<Bytes> {
    let operations =
        edit(DocumentEdit::Replace, Some(b""), Some(json), usize::MAX, &Meter::unlimited()).ok()?;
    let mut members = BTreeMap::new();
    for operation in operations {
        if let ElementOperation::Set { path, data: Some(value) } = operation {
            members.insert(decode_next(&ColumnType::Text, &path, &mut 0, 0), Some(value));
        }
    }
    let ty = ColumnType::map(ColumnType::Text, ColumnType::Text);
    let map = join_elements(&ty, &Vec::from_iter(members.into_iter().flat_map(<[_; 2]>::from)));
    to_json(&ty, Some(&map), Some(b"")).ok()?
}
