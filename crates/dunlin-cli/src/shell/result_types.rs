//! Infers the types of a result's columns for JSON output, because replies of the text protocol do not have them.

use dunlin_client::{ColumnType, StatementReply, TableSchema};
use dunlin_cql::term::{Selector, Term};

/// Returns the type of each selected item, or `text` where it is unknown. No items means `*`.
pub fn result_types(schema: &TableSchema, items: &[Selector]) -> Vec<ColumnType> {
    if items.is_empty() {
        return schema.columns.iter().map(|column| column.ty.clone()).collect();
    }
    items.iter().map(|item| term_type(schema, &item.term).unwrap_or(ColumnType::Text)).collect()
}

/// Returns the types in the result of a conditional statement: `[applied]`, then columns of the table.
pub fn conditional_types(schema: &TableSchema, reply: &StatementReply) -> Vec<ColumnType> {
    let of = |name: &String| term_type(schema, &Term::Column(name.clone())).unwrap_or(ColumnType::Text);
    std::iter::once(ColumnType::Boolean).chain(reply.columns.iter().flatten().skip(1).map(of)).collect()
}

fn term_type(schema: &TableSchema, term: &Term) -> Option<ColumnType> {
    let of = |term| term_type(schema, term);
    Some(match term {
        Term::Column(name) => schema.columns.iter().find(|column| *column.name == **name)?.ty.clone(),
        Term::Cast(_, ty) => ty.clone(),
        Term::CountRows => ColumnType::Bigint,
        Term::Slice(collection, ..) => of(collection)?,
        Term::Element(collection, _) => member_type(&of(collection)?)?,
        Term::Field(value, name) => match of(value)? {
            ColumnType::User(user) => user.fields.iter().find(|field| field.name == *name)?.ty.clone(),
            _ => return None,
        },
        Term::Call { name, arguments } => match (name.as_str(), arguments.first().and_then(of)) {
            ("ttl" | "count" | "collection_count", _) => ColumnType::Bigint,
            ("min" | "max" | "sum" | "avg", argument) => argument?,
            ("map_keys", Some(ColumnType::Map(entry))) => ColumnType::set(entry.0.clone()),
            ("map_values", argument) => ColumnType::list(member_type(&argument?)?),
            (name, argument) if name.starts_with("collection_") => member_type(&argument?)?,
            (name, _) if name.starts_with("similarity_") => ColumnType::Float,
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns the type of a map's values, or of the elements of a list or set.
fn member_type(collection: &ColumnType) -> Option<ColumnType> {
    match collection {
        ColumnType::List(element) | ColumnType::Set(element) => Some(ColumnType::clone(element)),
        ColumnType::Map(entry) => Some(entry.1.clone()),
        _ => None,
    }
}
