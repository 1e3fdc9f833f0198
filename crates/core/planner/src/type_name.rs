//! Resolution of type names against the schema, with Cassandra's rules for nesting.

use crate::error::{PlanResult, invalid, nearest};
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_types::limits::COLLECTION_ELEMENTS_MAX;
use dunlin_types::schema::{ColumnType, Schema, VectorType};
use std::sync::Arc;

/// Returns the type that `name` means in `keyspace`.
///
/// Fails if a user type is not defined in that keyspace, a collection cannot have such elements, or the
/// type exceeds a size limit.
pub(crate) fn resolve_type(name: &TypeName, schema: &Schema, keyspace: &str) -> PlanResult<ColumnType> {
    let ty = resolve_within(name, schema, keyspace, false)?;
    ty.check_limits().map_err(|error| invalid(error.to_string()))?;
    if !ty.is_scalar() && ty.walk().any(|inner| *inner == ColumnType::Counter) {
        return Err(invalid("a counter cannot be part of another type: use bigint"));
    }
    Ok(ty)
}

/// `is_frozen` tells whether an enclosing type is frozen, which freezes everything inside it.
fn resolve_within(
    name: &TypeName,
    schema: &Schema,
    keyspace: &str,
    is_frozen: bool,
) -> PlanResult<ColumnType> {
    let frozen = |name: &TypeName| resolve_within(name, schema, keyspace, true);
    let element = |name: &TypeName| match frozen(name)? {
        _ if name.is_multi_cell() && !is_frozen => Err(invalid(format!(
            "a collection or user type inside a collection must be frozen: use frozen<{}>",
            shorten(&name.to_string())
        ))),
        ty => Ok(ty),
    };
    let sorted = |name: &TypeName| match element(name)? {
        ColumnType::Duration => {
            Err(invalid("a set element or map key cannot be a duration, because durations have no order"))
        }
        ty => Ok(ty),
    };

    Ok(match name {
        TypeName::Scalar(ty) => ty.clone(),
        TypeName::List(name) => ColumnType::list(element(name)?),
        TypeName::Set(name) => ColumnType::set(sorted(name)?),
        TypeName::Map(key, value) => ColumnType::map(sorted(key)?, element(value)?),
        TypeName::Tuple(names) => {
            ColumnType::Tuple(Arc::new(names.iter().map(frozen).collect::<PlanResult<_>>()?))
        }
        TypeName::Vector(name, dimension @ 1..=COLLECTION_ELEMENTS_MAX) => {
            // As in Cassandra, `frozen` around a vector does not extend to its elements.
            let element = resolve_within(name, schema, keyspace, false)?;
            let omits_frozen = name.is_multi_cell();
            ColumnType::Vector(Arc::new(VectorType { element, dimension: *dimension, omits_frozen }))
        }
        TypeName::Vector(..) => {
            return Err(invalid(format!("a vector must have 1 to {COLLECTION_ELEMENTS_MAX} dimensions")));
        }
        TypeName::User(name) => user_type(name, schema, keyspace)?,
        TypeName::Frozen(name) => frozen(name)?,
    })
}

fn user_type(name: &TableName, schema: &Schema, keyspace: &str) -> PlanResult<ColumnType> {
    if name.keyspace.as_deref().is_some_and(|other| other != keyspace) {
        return Err(invalid(format!(
            "type {} belongs to another keyspace: create it in keyspace {} too",
            shorten(&name.to_string()),
            Quoted(keyspace)
        )));
    }
    if let Some(def) = schema.user_type(keyspace, &name.table) {
        return Ok(ColumnType::User(def.clone()));
    }
    let name = shorten(&name.table);
    let scalars = ColumnType::SCALARS.map(|ty| ty.name());
    let defined = schema.user_types().filter(|def| def.keyspace == keyspace).map(|def| def.name.as_str());
    Err(invalid(match cql_equivalent(&name).or_else(|| nearest(&name, defined.chain(scalars))) {
        Some(hint) => format!("Unknown type {keyspace}.{name}; did you mean {hint}?"),
        None => format!(
            "Unknown type {keyspace}.{name}: define it with CREATE TYPE, or use list<T>, set<T>, map<K, V>, tuple<...>, \
             vector<T, n>, {}",
            scalars.join(", ")
        ),
    }))
}

/// Returns the CQL equivalent of a type name from another database, for error suggestions.
fn cql_equivalent(type_name: &str) -> Option<&'static str> {
    Some(match type_name {
        "string" | "char" | "character" | "nvarchar" => "text",
        "integer" | "int4" | "serial" => "int",
        "long" | "int8" | "bigserial" => "bigint",
        "short" | "int2" => "smallint",
        "numeric" | "money" => "decimal",
        "real" => "float",
        "bool" => "boolean",
        "guid" => "uuid",
        "bytes" | "bytea" | "binary" | "varbinary" => "blob",
        "datetime" | "timestamptz" => "timestamp",
        _ => return None,
    })
}
