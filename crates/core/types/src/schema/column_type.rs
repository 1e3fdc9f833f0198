//! CQL types of columns, bind markers and results, and the limits on their nesting.

use crate::display::listed;
use crate::limits::{TYPE_DEPTH_MAX, TYPE_SIZE_MAX, VECTOR_ELEMENT_SIZE_MAX};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Stored value of the [`ColumnType::Date`] 1970-01-01. Dates are stored as days since the Unix epoch, offset
/// by 2^31.
pub const DATE_EPOCH_DAYS: u32 = 1 << 31;
/// Java package of the classes that implement the types in Cassandra.
pub const CLASS_PACKAGE: &str = "org.apache.cassandra.db.marshal";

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
    /// `vector<T, n>`.
    Vector(Arc<VectorType>),
    /// 64-bit signed integer that can only be added to. Its column is multi-cell, with a cell for each shard.
    Counter,
}

/// Parameters of a vector type.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VectorType {
    /// Type of the elements.
    pub element: ColumnType,
    /// Exact number of elements, at least one.
    pub dimension: usize,
    /// Whether the element type is a collection or user type that was declared without `frozen`. The values are the
    /// same, but Cassandra describes the type as it was declared, and some drivers accept only this form.
    pub omits_frozen: bool,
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
#[derive(Clone, Eq, Debug, Serialize, Deserialize)]
pub struct FieldDef {
    /// Field name.
    pub name: String,
    /// Name with which the field was created, unless release 0.1.0 has stored it. It tells a renamed field from that of
    /// another fork of the schema, and plays no part in equality.
    #[serde(default, with = "json_only")]
    pub original_name: Option<String>,
    /// Field type.
    pub ty: ColumnType,
    /// Whether the field is a collection that was declared without `frozen`. A type with such a field can only
    /// be used frozen.
    pub is_multi_cell: bool,
}

/// Keeps a value in a schema's JSON, and leaves it out of binary messages, whose encoding is frozen.
mod json_only {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { value.serialize(serializer) } else { serializer.serialize_unit() }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<String>, D::Error> {
        if deserializer.is_human_readable() { Deserialize::deserialize(deserializer) } else { Ok(None) }
    }
}

impl FieldDef {
    /// Defines a new field.
    pub fn new(name: impl Into<String>, ty: ColumnType, is_multi_cell: bool) -> FieldDef {
        let name = name.into();
        FieldDef { original_name: Some(name.clone()), name, ty, is_multi_cell }
    }

    /// Returns whether values mean the same in this field and in `other`, which has its position in another definition
    /// of the type. The fields of nested user types are not compared.
    pub fn is_same_field(&self, other: &FieldDef) -> bool {
        let originals = self.original_name.as_ref().zip(other.original_name.as_ref());
        (self.name == other.name || originals.is_none_or(|(own, others)| own == others))
            && self.ty.to_string() == other.ty.to_string()
    }
}

impl PartialEq for FieldDef {
    fn eq(&self, other: &FieldDef) -> bool {
        (&self.name, &self.ty, self.is_multi_cell) == (&other.name, &other.ty, other.is_multi_cell)
    }
}

/// Reason why a type cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NestingError {
    /// The type exceeds [`TYPE_DEPTH_MAX`].
    #[error("types can be nested at most {TYPE_DEPTH_MAX} levels deep")]
    TooDeep,
    /// The type exceeds [`TYPE_SIZE_MAX`].
    #[error("a type or table can contain at most {TYPE_SIZE_MAX} types, counting each use of a nested type")]
    TooLarge,
    /// The element type of a vector exceeds [`VECTOR_ELEMENT_SIZE_MAX`].
    #[error("the element type of a vector can contain at most {VECTOR_ELEMENT_SIZE_MAX} types")]
    VectorElementTooLarge,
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

    /// Returns the type `vector<element, dimension>`, whose elements are shown as frozen.
    pub fn vector(element: ColumnType, dimension: usize) -> ColumnType {
        ColumnType::Vector(Arc::new(VectorType { element, dimension, omits_frozen: false }))
    }

    /// Returns the CQL name of the type, without type parameters.
    pub fn name(&self) -> &'static str {
        self.identifiers().0
    }

    /// Returns the id of the type in the latest version of the native protocol, and the simple name of its class in
    /// [`CLASS_PACKAGE`]. The id is 0 if only the class identifies the type.
    pub fn id_and_class(&self) -> (u16, &'static str) {
        let (_, id, class) = self.identifiers();
        (id, class)
    }

    fn identifiers(&self) -> (&'static str, u16, &'static str) {
        match self {
            ColumnType::Ascii => ("ascii", 0x01, "AsciiType"),
            ColumnType::Bigint => ("bigint", 0x02, "LongType"),
            ColumnType::Blob => ("blob", 0x03, "BytesType"),
            ColumnType::Boolean => ("boolean", 0x04, "BooleanType"),
            ColumnType::Counter => ("counter", 0x05, "CounterColumnType"),
            ColumnType::Decimal => ("decimal", 0x06, "DecimalType"),
            ColumnType::Double => ("double", 0x07, "DoubleType"),
            ColumnType::Float => ("float", 0x08, "FloatType"),
            ColumnType::Int => ("int", 0x09, "Int32Type"),
            ColumnType::Timestamp => ("timestamp", 0x0b, "TimestampType"),
            ColumnType::Uuid => ("uuid", 0x0c, "UUIDType"),
            ColumnType::Text => ("text", 0x0d, "UTF8Type"),
            ColumnType::Varint => ("varint", 0x0e, "IntegerType"),
            ColumnType::Timeuuid => ("timeuuid", 0x0f, "TimeUUIDType"),
            ColumnType::Inet => ("inet", 0x10, "InetAddressType"),
            ColumnType::Date => ("date", 0x11, "SimpleDateType"),
            ColumnType::Time => ("time", 0x12, "TimeType"),
            ColumnType::Smallint => ("smallint", 0x13, "ShortType"),
            ColumnType::Tinyint => ("tinyint", 0x14, "ByteType"),
            ColumnType::List(_) => ("list", 0x20, "ListType"),
            ColumnType::Map(_) => ("map", 0x21, "MapType"),
            ColumnType::Set(_) => ("set", 0x22, "SetType"),
            ColumnType::User(_) => ("user type", 0x30, "UserType"),
            ColumnType::Tuple(_) => ("tuple", 0x31, "TupleType"),
            ColumnType::Duration => ("duration", 0x15, "DurationType"),
            ColumnType::Vector(_) => ("vector", 0, "VectorType"),
        }
    }

    /// Returns the types directly inside this one: its parameters, or the types of its fields.
    pub fn children(&self) -> impl Iterator<Item = &ColumnType> {
        (0..).map_while(move |at| match (self, at) {
            (ColumnType::List(element) | ColumnType::Set(element), 0) => Some(&**element),
            (ColumnType::Vector(vector), 0) => Some(&vector.element),
            (ColumnType::Map(entry), 0) => Some(&entry.0),
            (ColumnType::Map(entry), 1) => Some(&entry.1),
            (ColumnType::Tuple(fields), _) => fields.get(at),
            (ColumnType::User(def), _) => def.fields.get(at).map(|field| &field.ty),
            _ => None,
        })
    }

    /// Returns this type and all types inside it, each before those that it contains.
    pub fn walk(&self) -> impl Iterator<Item = &ColumnType> {
        let mut stack = vec![self];
        std::iter::from_fn(move || stack.pop().inspect(|ty| stack.extend(ty.children())))
    }

    /// Returns whether the type contains no other types.
    #[inline]
    pub fn is_scalar(&self) -> bool {
        self.children().next().is_none()
    }

    /// Returns whether the type is or contains a duration, so that its values have no meaningful order.
    pub fn has_duration(&self) -> bool {
        *self == ColumnType::Duration || self.children().any(ColumnType::has_duration)
    }

    /// Returns every use of a user type in this type, including the type itself.
    pub fn user_types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        self.walk().filter_map(|ty| if let ColumnType::User(def) = ty { Some(def) } else { None })
    }

    /// Returns whether the type is or contains the user type `name`.
    pub fn uses_type(&self, name: &str) -> bool {
        self.user_types().any(|def| def.name == name)
    }

    /// Returns the number of levels of nesting: 0 for a scalar.
    pub fn depth(&self) -> usize {
        self.children().map(|child| child.depth() + 1).max().unwrap_or(0)
    }

    /// Returns the number of types in this one when user types are written out, as result metadata does. That
    /// can be exponential in the size of the definitions, so counting stops just above [`TYPE_SIZE_MAX`].
    pub fn expanded_size(&self) -> usize {
        self.walk().take(TYPE_SIZE_MAX + 1).count()
    }

    /// Checks the limits on the size of a type.
    ///
    /// # Errors
    ///
    /// Names the limit that the type exceeds.
    pub fn check_limits(&self) -> Result<(), NestingError> {
        if self.expanded_size() > TYPE_SIZE_MAX {
            return Err(NestingError::TooLarge);
        }
        if self.depth() > TYPE_DEPTH_MAX {
            return Err(NestingError::TooDeep);
        }
        let mut elements =
            self.walk().filter(|ty| matches!(ty, ColumnType::Vector(_))).flat_map(ColumnType::children);
        if elements.any(|element| element.expanded_size() > VECTOR_ELEMENT_SIZE_MAX) {
            return Err(NestingError::VectorElementTooLarge);
        }
        Ok(())
    }

    /// Returns this type with each user type replaced by the result of `replace`, innermost first.
    pub fn map_user_types(&self, replace: &impl Fn(UserType) -> ColumnType) -> ColumnType {
        let map = |ty: &ColumnType| ty.map_user_types(replace);
        match self {
            ColumnType::List(element) => ColumnType::list(map(element)),
            ColumnType::Set(element) => ColumnType::set(map(element)),
            ColumnType::Map(entry) => ColumnType::map(map(&entry.0), map(&entry.1)),
            ColumnType::Tuple(fields) => ColumnType::Tuple(Arc::new(fields.iter().map(map).collect())),
            ColumnType::Vector(vector) => {
                ColumnType::Vector(Arc::new(VectorType { element: map(&vector.element), ..**vector }))
            }
            ColumnType::User(def) => replace(def.map_fields(map)),
            scalar => scalar.clone(),
        }
    }
}

impl UserType {
    /// Returns this definition with the type of each field replaced by the result of `map`.
    pub fn map_fields(&self, map: impl Fn(&ColumnType) -> ColumnType) -> UserType {
        let fields = self.fields.iter().map(|field| FieldDef { ty: map(&field.ty), ..field.clone() });
        UserType { keyspace: self.keyspace.clone(), name: self.name.clone(), fields: fields.collect() }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if let ColumnType::User(def) = self { &def.name } else { self.name() })?;
        match self {
            ColumnType::Vector(vector) => write!(f, "<{}, {}>", vector.element, vector.dimension),
            ColumnType::List(element) | ColumnType::Set(element) => write!(f, "<{element}>"),
            ColumnType::Map(entry) => write!(f, "<{}, {}>", entry.0, entry.1),
            ColumnType::Tuple(fields) => write!(f, "<{}>", listed(fields.iter())),
            _ => Ok(()),
        }
    }
}
