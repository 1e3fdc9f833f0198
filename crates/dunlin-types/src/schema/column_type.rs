//! CQL types of columns, bind markers and results.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Stored value of the [`ColumnType::Date`] 1970-01-01. Dates are stored as days since the Unix epoch, offset
/// by 2^31.
pub const DATE_EPOCH_DAYS: u32 = 1 << 31;

/// The CQL type of a value. Nested values are always frozen; whether a column is frozen is part of its
/// definition. `Display` prints the type without `frozen`. Schemas store the variant names, which must not
/// change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ColumnType {
    /// UTF-8 string.
    Text,
    /// Arbitrary bytes.
    Blob,
    /// 64-bit signed integer.
    Bigint,
    /// IEEE 754 double-precision number.
    Double,
    /// True or false.
    Boolean,
    /// 128-bit UUID.
    Uuid,
    /// 32-bit signed integer.
    Int,
    /// 16-bit signed integer.
    Smallint,
    /// 8-bit signed integer.
    Tinyint,
    /// IEEE 754 single-precision number.
    Float,
    /// Point in time, with millisecond precision.
    Timestamp,
    /// Calendar date without a time of day.
    Date,
    /// Time of day, with nanosecond precision.
    Time,
    /// An IP address.
    Inet,
    /// Time-based UUID.
    Timeuuid,
    /// Arbitrary-precision integer.
    Varint,
    /// Arbitrary-precision decimal number.
    Decimal,
    /// ASCII string.
    Ascii,
    /// Months, days and nanoseconds. Durations have no order, so they cannot be part of a primary key.
    Duration,
    /// `list<T>`.
    List(Arc<ColumnType>),
    /// `set<T>`.
    Set(Arc<ColumnType>),
    /// `map<K, V>`.
    Map(Arc<(ColumnType, ColumnType)>),
    /// `tuple<A, B, ...>`.
    Tuple(Arc<Vec<ColumnType>>),
    /// A user-defined type.
    User(Arc<UserType>),
    /// `vector<T, n>`: exactly `n` elements, at least one.
    Vector(Arc<(ColumnType, usize)>),
    /// 64-bit signed integer that can only be added to. Its column is multi-cell, with a cell for each shard.
    Counter,
}

/// Definition of a user-defined type. Tables and other types contain the definitions of the types that they
/// use, and a schema change updates all of these copies together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserType {
    /// Name of the keyspace that contains the type and everything that uses it.
    pub keyspace: String,
    /// Type name.
    pub name: String,
    /// The fields, which are stored by position. They can be renamed and appended, but not removed.
    pub fields: Vec<FieldDef>,
}

/// Field of a user-defined type.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FieldDef {
    /// Field name.
    pub name: String,
    /// Field type.
    pub ty: ColumnType,
    /// Whether the field is a collection that was declared without `frozen`. A type with such a field can only
    /// be used frozen.
    pub is_multi_cell: bool,
}

impl ColumnType {
    /// All types that have no type parameters.
    pub const SCALARS: [ColumnType; 20] = [
        ColumnType::Text,
        ColumnType::Blob,
        ColumnType::Bigint,
        ColumnType::Double,
        ColumnType::Boolean,
        ColumnType::Uuid,
        ColumnType::Int,
        ColumnType::Smallint,
        ColumnType::Tinyint,
        ColumnType::Float,
        ColumnType::Timestamp,
        ColumnType::Date,
        ColumnType::Time,
        ColumnType::Inet,
        ColumnType::Timeuuid,
        ColumnType::Varint,
        ColumnType::Decimal,
        ColumnType::Ascii,
        ColumnType::Duration,
        ColumnType::Counter,
    ];

    /// Looks up a scalar type by its lower-case CQL name. `varchar` is an alias of `text`.
    pub fn from_name(name: &str) -> Option<ColumnType> {
        let name = if name == "varchar" { "text" } else { name };
        ColumnType::SCALARS.into_iter().find(|ty| ty.name() == name)
    }

    /// Returns the type `list<element>`.
    pub fn list(element: ColumnType) -> ColumnType {
        ColumnType::List(Arc::new(element))
    }

    /// Returns the type `set<element>`.
    pub fn set(element: ColumnType) -> ColumnType {
        ColumnType::Set(Arc::new(element))
    }

    /// Returns the type `map<key, value>`.
    pub fn map(key: ColumnType, value: ColumnType) -> ColumnType {
        ColumnType::Map(Arc::new((key, value)))
    }

    /// Returns the CQL name of the type, without type parameters.
    pub fn name(&self) -> &'static str {
        match self {
            ColumnType::Text => "text",
            ColumnType::Blob => "blob",
            ColumnType::Bigint => "bigint",
            ColumnType::Double => "double",
            ColumnType::Boolean => "boolean",
            ColumnType::Uuid => "uuid",
            ColumnType::Int => "int",
            ColumnType::Smallint => "smallint",
            ColumnType::Tinyint => "tinyint",
            ColumnType::Float => "float",
            ColumnType::Timestamp => "timestamp",
            ColumnType::Date => "date",
            ColumnType::Time => "time",
            ColumnType::Inet => "inet",
            ColumnType::Timeuuid => "timeuuid",
            ColumnType::Varint => "varint",
            ColumnType::Decimal => "decimal",
            ColumnType::Ascii => "ascii",
            ColumnType::Duration => "duration",
            ColumnType::Counter => "counter",
            ColumnType::List(_) => "list",
            ColumnType::Set(_) => "set",
            ColumnType::Map(_) => "map",
            ColumnType::Tuple(_) => "tuple",
            ColumnType::User(_) => "user type",
            ColumnType::Vector(_) => "vector",
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if let ColumnType::User(def) = self { &def.name } else { self.name() })?;
        match self {
            ColumnType::Vector(vector) => write!(f, "<{}, {}>", vector.0, vector.1),
            ColumnType::List(element) | ColumnType::Set(element) => write!(f, "<{element}>"),
            ColumnType::Map(entry) => write!(f, "<{}, {}>", entry.0, entry.1),
            ColumnType::Tuple(fields) => {
                let fields: Vec<_> = fields.iter().map(ColumnType::to_string).collect();
                write!(f, "<{}>", fields.join(", "))
            }
            _ => Ok(()),
        }
    }
}
