//! Infers the types of a result's columns for JSON output, because replies of the text protocol do not have them.

use dunlin_client::{ColumnType, StatementReply, TableSchema};
use dunlin_cql::syntax::term::{Selector, Term};

/// Returns the type of each selected item, or `text` where it is unknown. No items means `*`.
pub fn result_types(schema: &TableSchema, items: &[Selector]) -> Vec<ColumnType> {
    if items.is_empty() {
        return schema.columns.iter().map(|column| column.ty.clone()).collect();
    }
    items.iter().map(|item| term_type(schema, &item.term).unwrap_or(ColumnType::Text)).collect()
}

/// Returns the types in the result of a conditional statement: `[applied]`, then columns of the table.
pub fn conditional_types(schema: &TableSchema, reply: &StatementReply) -> Vec<ColumnType> {
    let columns = reply.columns.iter().flatten().skip(1).map(|name| column_type(schema, name));
    std::iter::once(ColumnType::Boolean).chain(columns).collect()
}

/// Returns the types in the result of a WATCH, up to its last column, `[token]`, which the selected items precede.
pub fn watch_types(schema: &TableSchema, items: &[Selector], reply: &StatementReply) -> Vec<ColumnType> {
    let names = reply.columns.as_deref().unwrap_or_default();
    let named = names.iter().take(names.len().saturating_sub(items.len() + 1));
    let selected = result_types(schema, items).into_iter().take(items.len());
    named.map(|name| column_type(schema, name)).chain(selected).collect()
}

fn column_type(schema: &TableSchema, name: &str) -> ColumnType {
    term_type(schema, &Term::Column(name.to_owned())).unwrap_or(ColumnType::Text)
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
