//! Columns of results and of bind markers, and their types (section 4.2.5.2 of the native protocol
//! specification).

use crate::frame::ProtocolVersion;
use crate::wire::{put_int, put_short, put_short_bytes, put_short_count, put_string};
use bytes::Bytes;
use dunlin_types::ColumnSpec;
use dunlin_types::schema::CLASS_PACKAGE;
use std::sync::OnceLock;

pub use dunlin_types::schema::ColumnType;

/// Maximum size in bytes of an encoding of columns that is kept. Each use of a user type is spelled out, so an encoding
/// can be far larger than the columns.
const KEPT_BYTES_MAX: usize = 1024;

/// Column metadata of a result or of a statement's bind markers. All columns belong to one table. The encoding for the
/// first response is kept for later ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ColumnSpecs {
    keyspace: String,
    table: String,
    columns: Vec<ColumnSpec>,
    encodings: KeptEncodings,
}

/// The encoded names and types for each protocol version in which they were sent. Comparisons ignore them.
#[derive(Clone, Eq, Debug, Default)]
struct KeptEncodings([OnceLock<Box<[u8]>>; ProtocolVersion::ALL.len()]);

impl PartialEq for KeptEncodings {
    fn eq(&self, _: &KeptEncodings) -> bool {
        true
    }
}

/// Flag bits of the `<metadata>` part of a native protocol result.
const GLOBAL_TABLE: i32 = 0x01;
const MORE_PAGES: i32 = 0x02;
const NO_METADATA: i32 = 0x04;
const METADATA_CHANGED: i32 = 0x08;

/// Hash of a prepared statement's result columns. With version 5, each `EXECUTE` says which the client holds.
pub type ResultId = [u8; 8];

/// The form in which a `Rows` result describes its columns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RowsMetadata {
    /// The columns are listed.
    #[default]
    Listed,
    /// The columns are listed with their id, because those that the client holds are outdated (version 5).
    Changed(ResultId),
    /// Only the number of columns is sent, because the client holds them.
    Omitted,
}

impl ColumnSpecs {
    /// Creates the metadata from the name and type of each column.
    pub fn new<N: Into<String>>(
        keyspace: &str,
        table: &str,
        columns: impl IntoIterator<Item = (N, ColumnType)>,
    ) -> ColumnSpecs {
        let columns = columns.into_iter().map(|(name, ty)| ColumnSpec { name: name.into(), ty });
        ColumnSpecs {
            keyspace: keyspace.to_owned(),
            table: table.to_owned(),
            columns: columns.collect(),
            encodings: KeptEncodings::default(),
        }
    }

    /// Returns the columns, in wire order.
    pub fn list(&self) -> &[ColumnSpec] {
        &self.columns
    }

    /// Appends the `<metadata>` of a `Rows` result. `page` is the paging state of the next page.
    pub(crate) fn put(
        &self,
        out: &mut Vec<u8>,
        form: RowsMetadata,
        page: Option<&[u8]>,
        version: ProtocolVersion,
    ) {
        let flags = match form {
            RowsMetadata::Listed => self.global_table_flag(),
            RowsMetadata::Changed(_) => self.global_table_flag() | METADATA_CHANGED,
            RowsMetadata::Omitted => NO_METADATA,
        };
        put_int(out, flags | if page.is_some() { MORE_PAGES } else { 0 });
        self.put_count(out);
        if page.is_some() {
            crate::wire::put_bytes(out, page);
        }
        if let RowsMetadata::Changed(id) = form {
            put_short_bytes(out, &id);
        }
        if form != RowsMetadata::Omitted {
            self.put_specs(out, version);
        }
    }

    /// Appends the `<metadata>` of bind markers. `keys` are the indexes of the markers that form the
    /// partition key.
    pub(crate) fn put_bound(&self, out: &mut Vec<u8>, keys: &[u16], version: ProtocolVersion) {
        debug_assert!(keys.iter().all(|key| usize::from(*key) < self.columns.len()), "a key is a marker");
        put_int(out, self.global_table_flag());
        self.put_count(out);
        if version >= ProtocolVersion::V4 {
            put_int(out, i32::try_from(keys.len()).expect("the partition key's column count fits in an i32"));
            for key in keys {
                put_short(out, *key);
            }
        }
        self.put_specs(out, version);
    }

    fn put_count(&self, out: &mut Vec<u8>) {
        put_int(out, i32::try_from(self.columns.len()).expect("the column count fits in an i32"));
    }

    /// Returns the `Global_tables_spec` flag, which names the table once for all columns, or 0 if there are
    /// no columns.
    fn global_table_flag(&self) -> i32 {
        if self.columns.is_empty() { 0 } else { GLOBAL_TABLE }
    }

    fn put_specs(&self, out: &mut Vec<u8>, version: ProtocolVersion) {
        if self.columns.is_empty() {
            return;
        }
        let kept = &self.encodings.0[usize::from(version.number() - ProtocolVersion::V3.number())];
        if let Some(encoding) = kept.get() {
            return out.extend_from_slice(encoding);
        }

        let start = out.len();
        put_string(out, &self.keyspace);
        put_string(out, &self.table);
        for column in &self.columns {
            put_string(out, &column.name);
            put_type(out, &column.ty, version);
        }
        if out.len() - start <= KEPT_BYTES_MAX {
            kept.get_or_init(|| out[start..].into());
        }
    }
}

/// Id of the types that are identified by the name of Cassandra's Java class.
const CUSTOM: u16 = 0;

/// Returns the class of a type with its parameters, as Cassandra prints it and drivers parse it.
///
/// `omits_frozen` tells whether the type was declared without `frozen`. Only the outermost frozen type is marked.
fn class_name(ty: &ColumnType, omits_frozen: bool, is_within_frozen: bool) -> String {
    let hex = |name: &str| format!("{:x}", Bytes::copy_from_slice(name.as_bytes()));
    let class = format!("{CLASS_PACKAGE}.{}", ty.id_and_class().1);
    let is_frozen = !omits_frozen
        && matches!(ty, ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Map(_) | ColumnType::User(_));
    let freezes = is_within_frozen || is_frozen || matches!(ty, ColumnType::Tuple(_));
    let inner = |ty: &ColumnType, omits_frozen| class_name(ty, omits_frozen, freezes);
    let name = match ty {
        ColumnType::Vector(vector) => {
            format!("{class}({} , {})", inner(&vector.element, vector.omits_frozen), vector.dimension)
        }
        ColumnType::User(def) => {
            let fields = def
                .fields
                .iter()
                .map(|field| format!("{}:{}", hex(&field.name), inner(&field.ty, field.is_multi_cell)));
            format!("{class}({},{},{})", def.keyspace, hex(&def.name), fields.collect::<Vec<_>>().join(","))
        }
        _ if ty.is_scalar() => class,
        _ => format!("{class}({})", ty.children().map(|ty| inner(ty, false)).collect::<Vec<_>>().join(",")),
    };
    if is_frozen && !is_within_frozen { format!("{CLASS_PACKAGE}.FrozenType({name})") } else { name }
}

/// Appends a type as an `[option]`.
fn put_type(out: &mut Vec<u8>, ty: &ColumnType, version: ProtocolVersion) {
    // A type that the client's version lacks is sent as a custom type, by its class name.
    let has_id_since = match ty {
        ColumnType::Date | ColumnType::Time | ColumnType::Smallint | ColumnType::Tinyint => {
            ProtocolVersion::V4
        }
        ColumnType::Duration => ProtocolVersion::V5,
        _ => ProtocolVersion::V3,
    };
    let id = if version < has_id_since { CUSTOM } else { ty.id_and_class().0 };
    put_short(out, id);

    match ty {
        _ if id == CUSTOM => put_string(out, &class_name(ty, false, false)),
        ColumnType::User(def) => {
            put_string(out, &def.keyspace);
            put_string(out, &def.name);
            put_short_count(out, def.fields.len());
            for field in &def.fields {
                put_string(out, &field.name);
                put_type(out, &field.ty, version);
            }
        }
        ColumnType::Tuple(fields) => {
            put_short_count(out, fields.len());
            for field in fields.iter() {
                put_type(out, field, version);
            }
        }
        _ => {
            for child in ty.children() {
                put_type(out, child, version);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::schema::{FieldDef, UserType, VectorType};
    use std::sync::Arc;

    #[test]
    fn columns_are_sent_alike_each_time_in_each_version() {
        for name in ["a".to_owned(), "a".repeat(KEPT_BYTES_MAX)] {
            let new =
                || ColumnSpecs::new("k", "t", [(&*name, ColumnType::Date), ("b", ColumnType::Duration)]);
            let reused = new();
            for version in ProtocolVersion::ALL.repeat(2) {
                let [first, later] = [&new(), &reused].map(|specs| {
                    let mut out = vec![7];
                    specs.put(&mut out, RowsMetadata::Listed, None, version);
                    out
                });
                assert_eq!(first, later);
            }
            assert_eq!(reused, new());
            assert_eq!(reused.encodings.0[0].get().is_some(), name.len() == 1);
        }
    }

    #[test]
    fn user_types_and_vectors_are_encoded_as_by_cassandra() {
        let encoded = |ty: &ColumnType| {
            let mut out = Vec::new();
            put_type(&mut out, ty, ProtocolVersion::V4);
            out.escape_ascii().to_string().replace(CLASS_PACKAGE, "")
        };
        let vector = |element| encoded(&ColumnType::vector(element, 2));
        let fields = vec![FieldDef::new("a", ColumnType::Int, false)];
        let user = ColumnType::User(Arc::new(UserType { keyspace: "app".into(), name: "z".into(), fields }));
        assert_eq!(encoded(&user), r"\x000\x00\x03app\x00\x01z\x00\x01\x00\x01a\x00\t");
        assert_eq!(vector(ColumnType::Float), r"\x00\x00\x00Y.VectorType(.FloatType , 2)");
        assert_eq!(
            vector(user),
            r"\x00\x00\x00\xb9.VectorType(.FrozenType(.UserType(app,7a,61:.Int32Type)) , 2)"
        );
    }

    #[test]
    fn element_of_a_vector_is_frozen_only_if_declared_so() {
        let element = ColumnType::list(ColumnType::set(ColumnType::Int));
        for (omits_frozen, expected) in [
            (true, ".VectorType(.ListType(.FrozenType(.SetType(.Int32Type))) , 2)"),
            (false, ".VectorType(.FrozenType(.ListType(.SetType(.Int32Type))) , 2)"),
        ] {
            let vector = VectorType { element: element.clone(), dimension: 2, omits_frozen };
            let name = class_name(&ColumnType::Vector(Arc::new(vector)), false, false);
            assert_eq!(name.replace(CLASS_PACKAGE, ""), expected);
        }
    }
}
