//! Execution of `DESCRIBE`.

use crate::result::QueryRows;
use crate::services::ClientServices;
use dunlin_cql::operation::Describe;
use dunlin_cql::schema::describe;

/// Returns the result of `DESCRIBE`.
pub(crate) fn describe(services: &ClientServices, what: Describe) -> QueryRows {
    let view = services.view();
    let schema = &view.schema;
    match what {
        Describe::Keyspaces => QueryRows::of_texts(["keyspace"], schema.keyspaces().map(|def| [&def.name])),
        Describe::Tables(keyspace) => {
            names("table", schema.tables().map(|def| [&def.keyspace, &def.name]), keyspace)
        }
        Describe::Types(keyspace) => {
            names("type", schema.user_types().map(|def| [&def.keyspace, &def.name]), keyspace)
        }
        Describe::Type(def) => statements([describe::user_type(&def)]),
        Describe::Schema => statements(describe::schema(schema)),
        Describe::Keyspace(name) => statements(describe::keyspace_and_tables(schema, &name)),
        Describe::OnlyKeyspace(def) => statements([describe::keyspace(&def)]),
        Describe::NoObjects => names("name", std::iter::empty(), None),
        Describe::Table(def) => {
            statements([describe::table(&def)].into_iter().chain(describe::indexes(&def)))
        }
        Describe::Index(table, def) => statements([describe::index(&table, &def)]),
        Describe::Cluster => cluster(services),
    }
}

/// Lists objects of one `kind` by keyspace and name; only those of `keyspace` if it is given.
fn names<'a>(kind: &str, all: impl Iterator<Item = [&'a String; 2]>, keyspace: Option<String>) -> QueryRows {
    let rows = all.filter(|[own, _]| keyspace.as_ref().is_none_or(|wanted| wanted == *own));
    QueryRows::of_texts(["keyspace", kind], rows)
}

fn statements(texts: impl IntoIterator<Item = String>) -> QueryRows {
    QueryRows::of_texts(["statement"], texts.into_iter().map(|text| [text]))
}

fn cluster(services: &ClientServices) -> QueryRows {
    let view = services.view();
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push([name.to_owned(), value]);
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
    QueryRows::of_texts(["item", "value"], rows)
}
