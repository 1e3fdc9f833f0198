//! The definitions of the system tables, as those of user tables are represented.

use crate::type_name::resolve_type;
use dunlin_cql::parse;
use dunlin_cql::syntax::statement::{ColumnDeclaration, SchemaStatement, Statement};
use dunlin_cql::system::{DEFINITIONS, KEYSPACES};
use dunlin_types::TableId;
use dunlin_types::schema::{ColumnDef, ColumnKind, Columns, ConflictMode, Schema, SortOrder, TableDef};
use std::sync::{Arc, LazyLock};

/// Returns the system tables, sorted by keyspace and name.
fn all() -> &'static [Arc<TableDef>] {
    static TABLES: LazyLock<Vec<Arc<TableDef>>> = LazyLock::new(|| {
        let definitions = DEFINITIONS.split("\n\n").zip(1..);
        let mut tables: Vec<_> = definitions.map(|(text, id)| Arc::new(define(text, TableId(id)))).collect();
        tables.sort_by(|a, b| (&a.keyspace, &a.name).cmp(&(&b.keyspace, &b.name)));
        tables
    });
    &TABLES
}

/// Returns the tables of a schema, and then the system tables.
pub fn with_user_tables(schema: &Schema) -> impl Iterator<Item = &TableDef> {
    schema.tables().chain(all().iter().map(|def| &**def))
}

/// Returns the names of a schema's keyspaces and of the system keyspaces, sorted.
pub fn all_keyspace_names(schema: &Schema) -> Vec<&str> {
    let mut names: Vec<&str> = KEYSPACES.to_vec();
    names.extend(schema.keyspaces().map(|def| def.name.as_str()));
    names.sort_unstable();
    names
}

/// Returns the system tables of a keyspace, sorted by name.
pub(crate) fn of_keyspace(keyspace: &str) -> impl Iterator<Item = &'static Arc<TableDef>> {
    all().iter().filter(move |def| def.keyspace == keyspace)
}

/// Returns the columns of a system table in the order of `SELECT *`, which is that of the cells of its rows.
pub fn columns(def: &TableDef) -> impl Iterator<Item = &ColumnDef> {
    def.primary_key().iter().chain(def.value_columns())
}

fn define(text: &str, id: TableId) -> TableDef {
    let (comment, statement) = text.split_once('\n').expect("a comment precedes each system table");
    let Ok(Statement::Schema { statement: SchemaStatement::CreateTable(create), .. }) = parse(statement)
    else {
        panic!("invalid definition of a system table: {statement}");
    };
    let keyspace = create.table.keyspace.as_deref().expect("the name of a system table is qualified");
    let column = |ColumnDeclaration { name, type_name, .. }: &ColumnDeclaration| {
        let kind = match &create.primary_keys[0] {
            key if key.partition.contains(name) => ColumnKind::PartitionKey,
            key if key.clustering.contains(name) => ColumnKind::Clustering(SortOrder::Ascending),
            _ => ColumnKind::Regular,
        };
        let ty =
            resolve_type(type_name, &Schema::default(), keyspace).expect("system tables use built-in types");
        ColumnDef { is_multi_cell: type_name.is_multi_cell(), ..(name.as_str(), ty, kind).into() }
    };
    let columns = Columns::new(create.columns.iter().map(column)).expect("the columns are valid");
    let def = TableDef::new(id, keyspace, &create.table.table, columns, ConflictMode::LastWriteWins);
    TableDef { comment: comment.trim_start_matches("-- ").to_owned(), ..def }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_cql::system;

    #[test]
    fn definitions_are_valid() {
        assert_eq!(all().len(), system::table_names().count());
        assert!(all().iter().all(|def| system::is_keyspace(&def.keyspace) && def.partition_key().len() == 1));
        let built = of_keyspace("system").find(|def| def.name == "IndexInfo").unwrap();
        let names: Vec<_> = columns(built).map(|column| column.name.as_str()).collect();
        assert_eq!(names, ["table_name", "index_name", "value"]);
    }
}
