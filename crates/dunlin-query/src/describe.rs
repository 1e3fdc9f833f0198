//! Execution of `DESCRIBE`.

use crate::result::QueryRows;
use crate::services::ClientServices;
use dunlin_cql::ReplyCell;
use dunlin_cql::operation::Describe;
use dunlin_cql::schema::describe;

/// Returns the result of `DESCRIBE`.
pub(crate) fn describe(services: &ClientServices, what: Describe) -> QueryRows {
    let view = services.view();
    let schema = &view.schema;
    match what {
        Describe::Keyspaces => {
            let rows = schema.keyspaces().map(|def| vec![ReplyCell::text(&def.name)]).collect();
            QueryRows::new(vec!["keyspace".to_owned()], rows)
        }
        Describe::Tables(keyspace) => {
            let tables =
                schema.tables().filter(|def| keyspace.as_ref().is_none_or(|name| def.keyspace == *name));
            let rows =
                tables.map(|def| vec![ReplyCell::text(&def.keyspace), ReplyCell::text(&def.name)]).collect();
            QueryRows::new(vec!["keyspace".to_owned(), "table".to_owned()], rows)
        }
        Describe::Types(keyspace) => {
            let types =
                schema.user_types().filter(|def| keyspace.as_ref().is_none_or(|name| def.keyspace == *name));
            let rows =
                types.map(|def| vec![ReplyCell::text(&def.keyspace), ReplyCell::text(&def.name)]).collect();
            QueryRows::new(vec!["keyspace".to_owned(), "type".to_owned()], rows)
        }
        Describe::Type(def) => statements(vec![describe::user_type(&def)]),
        Describe::Schema => statements(describe::schema(schema)),
        Describe::Keyspace(name) => statements(describe::keyspace_and_tables(schema, &name)),
        Describe::OnlyKeyspace(def) => statements(vec![describe::keyspace(&def)]),
        Describe::NoObjects => QueryRows::new(vec!["keyspace".to_owned(), "name".to_owned()], Vec::new()),
        Describe::Table(def) => {
            statements([describe::table(&def)].into_iter().chain(describe::indexes(&def)).collect())
        }
        Describe::Index(table, def) => statements(vec![describe::index(&table, &def)]),
        Describe::Cluster => cluster(services),
    }
}

fn statements(texts: Vec<String>) -> QueryRows {
    QueryRows::new(
        vec!["statement".to_owned()],
        texts.into_iter().map(|text| vec![ReplyCell::text(text)]).collect(),
    )
}

fn cluster(services: &ClientServices) -> QueryRows {
    let view = services.view();
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push(vec![ReplyCell::text(name), ReplyCell::text(value)]);
    if let Some(layout) = view.newest_layout() {
        row("name", layout.cluster_name.clone());
        row("id", layout.cluster.to_string());
        row("partitioner", layout.partitioner.algorithm().to_owned());
        row("vnodes", layout.vnodes.get().to_string());
        row("layout", layout.version.to_string());
        for member in &layout.members {
            let state = if view.is_alive(member.host) { "up" } else { "down" };
            row(
                "node",
                format!("{} {} {}/{} {state}", member.name, member.client, member.data_center, member.rack),
            );
        }
    }
    QueryRows::new(vec!["item".to_owned(), "value".to_owned()], rows)
}
