//! Formats user types as the statements that recreate them.

use crate::syntax::name::{Quoted, TableName};
use crate::syntax::type_name::TypeName;
use dunlin_types::schema::{ColumnType, FieldDef, Schema, TableDef, UserType};
use std::collections::BTreeSet;

/// Returns the `CREATE TYPE` statement for a type, on one line and with a keyspace-qualified name.
pub fn user_type(def: &UserType) -> String {
    format!("CREATE TYPE {} ({});", name_of(def, true), fields(def, ", "))
}

/// Returns the `CREATE TYPE` statement for a type in Cassandra's layout.
pub fn cassandra_type(def: &UserType) -> String {
    format!("CREATE TYPE {} (\n    {}\n);", name_of(def, true), fields(def, ",\n    "))
}

/// Describes how an existing type differs from a requested one, if it does.
pub fn type_difference(existing: &UserType, requested: &UserType) -> Option<String> {
    let [existing, requested] = [existing, requested].map(|def| fields(def, ", "));
    (existing != requested).then(|| format!("its fields are ({existing}), not ({requested})"))
}

/// Returns the user types of a keyspace in an order in which they can be created.
pub fn types_of_keyspace<'a>(schema: &'a Schema, keyspace: &str) -> Vec<&'a UserType> {
    let mut order = DependencyOrder::default();
    schema.user_types().filter(|def| def.keyspace == keyspace).for_each(|def| order.add(def));
    order.sorted
}

/// Returns the user types in the columns of a table in an order in which they can be created.
pub fn types_of_table(table: &TableDef) -> Vec<&UserType> {
    let mut order = DependencyOrder::default();
    table.columns().iter().for_each(|column| order.visit(&column.ty));
    order.sorted
}

/// Returns the statement that creates a type in the current keyspace.
pub(super) fn unqualified(def: &UserType) -> String {
    format!("CREATE TYPE {} ({});", name_of(def, false), fields(def, ", "))
}

fn name_of(def: &UserType, is_qualified: bool) -> TypeName {
    TypeName::User(TableName {
        keyspace: is_qualified.then(|| def.keyspace.clone()),
        table: def.name.clone(),
    })
}

fn fields(def: &UserType, separator: &str) -> String {
    let field = |field: &FieldDef| {
        format!("{} {}", Quoted(&field.name), TypeName::of(&field.ty, field.is_multi_cell))
    };
    def.fields.iter().map(field).collect::<Vec<_>>().join(separator)
}

/// Depth-first topological sort of the user types of one keyspace.
#[derive(Default)]
struct DependencyOrder<'a> {
    seen: BTreeSet<&'a str>,
    sorted: Vec<&'a UserType>,
}

impl<'a> DependencyOrder<'a> {
    fn add(&mut self, def: &'a UserType) {
        if self.seen.insert(&def.name) {
            def.fields.iter().for_each(|field| self.visit(&field.ty));
            self.sorted.push(def);
        }
    }

    fn visit(&mut self, ty: &'a ColumnType) {
        match ty {
            ColumnType::User(def) => self.add(def),
            _ => ty.children().for_each(|child| self.visit(child)),
        }
    }
}
