//! Types as statements spell them: with `frozen`, and with user types by name.

use crate::syntax::name::{Quoted, TableName};
use dunlin_types::display::listed;
use dunlin_types::schema::ColumnType;
use std::fmt;

/// Syntax tree of a type. `Display` prints it in CQL syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypeName {
    /// One of [`ColumnType::SCALARS`].
    Scalar(ColumnType),
    /// `list<T>`.
    List(Box<TypeName>),
    /// `set<T>`.
    Set(Box<TypeName>),
    /// `map<K, V>`.
    Map(Box<TypeName>, Box<TypeName>),
    /// `tuple<A, B, ...>`.
    Tuple(Vec<TypeName>),
    /// `vector<T, n>`.
    Vector(Box<TypeName>, usize),
    /// The name of a user type.
    User(TableName),
    /// `frozen<T>`, where `T` is not a scalar.
    Frozen(Box<TypeName>),
}

impl TypeName {
    /// Returns the type of a column or field as `DESCRIBE` and `system_schema` spell it.
    pub fn of(ty: &ColumnType, is_multi_cell: bool) -> TypeName {
        let nested = |ty| TypeName::of(ty, false);
        let name = match ty {
            ColumnType::List(element) => TypeName::List(nested(element).into()),
            ColumnType::Set(element) => TypeName::Set(nested(element).into()),
            ColumnType::Map(entry) => TypeName::Map(nested(&entry.0).into(), nested(&entry.1).into()),
            ColumnType::Tuple(fields) => TypeName::Tuple(fields.iter().map(nested).collect()),
            ColumnType::User(def) => TypeName::User(TableName { keyspace: None, table: def.name.clone() }),
            ColumnType::Vector(vector) => {
                let element = TypeName::of(&vector.element, vector.omits_frozen);
                return TypeName::Vector(element.into(), vector.dimension);
            }
            scalar => return TypeName::Scalar(scalar.clone()),
        };
        if is_multi_cell { name } else { TypeName::Frozen(name.into()) }
    }

    /// Returns whether this is a collection or user type without `frozen`.
    pub fn is_multi_cell(&self) -> bool {
        matches!(self, TypeName::List(_) | TypeName::Set(_) | TypeName::Map(..) | TypeName::User(_))
    }
}

/// Returns whether a lower-case identifier that can name a column needs quotes to name a user type, as in Cassandra.
pub(crate) fn is_reserved_type_name(name: &str) -> bool {
    ColumnType::from_name(name).is_some()
        || ["bitstring", "byte", "complex", "enum", "interval", "macaddr"].contains(&name)
        || ["cast", "count", "distinct", "json", "maxwritetime", "ttl", "writetime"].contains(&name)
}

impl fmt::Display for TypeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TypeName::Scalar(ty) => ty.fmt(f),
            TypeName::List(element) => write!(f, "list<{element}>"),
            TypeName::Set(element) => write!(f, "set<{element}>"),
            TypeName::Map(key, value) => write!(f, "map<{key}, {value}>"),
            TypeName::Tuple(fields) => write!(f, "tuple<{}>", listed(fields)),
            TypeName::Vector(element, dimension) => write!(f, "vector<{element}, {dimension}>"),
            TypeName::User(name) if is_reserved_type_name(&name.table) => {
                name.keyspace.iter().try_for_each(|keyspace| write!(f, "{}.", Quoted(keyspace)))?;
                write!(f, "\"{}\"", name.table)
            }
            TypeName::User(name) => name.fmt(f),
            TypeName::Frozen(inner) => write!(f, "frozen<{inner}>"),
        }
    }
}
