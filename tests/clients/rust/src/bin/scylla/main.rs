//! Compatibility test of the Rust driver `scylla`. Started by `run.py`, like `steps.py` for the Python
//! drivers. Node addresses come from `DUNLIN_NODES`. If `DUNLIN_SUPERUSER` contains the superuser's password,
//! it tests logins instead (`roles.py`).

mod values;

use anyhow::{Result, bail, ensure};
use dunlin_test_drivers::load::{DriverLoad, LoadTable};
use dunlin_test_drivers::roles::{self, DriverLogin};
use dunlin_test_drivers::runner::{TIMEOUT, ask, define, same, step, until};
use futures::TryStreamExt;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::serialize::row::SerializeRow;
use scylla::statement::Consistency;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use scylla::value::{CqlValue, Row};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const KEYSPACE: &str = "scylla";

fn to(node: &str) -> SessionBuilder {
    // Interval at which the driver refreshes its cluster metadata.
    let every = Duration::from_secs(1);
    SessionBuilder::new().known_node(format!("{node}:9042")).cluster_metadata_refresh_interval(every)
}

struct ScyllaLogin(Session);

impl DriverLogin for ScyllaLogin {
    async fn log_in(node: &str, user: &str, password: &str) -> Result<ScyllaLogin> {
        Ok(ScyllaLogin(to(node).user(user, password).build().await?))
    }

    async fn run(&self, statement: &str) -> Result<()> {
        run(&self.0, statement).await
    }
}

fn connected(session: &Session) -> BTreeSet<String> {
    let state = session.get_cluster_state();
    let nodes = state.get_nodes_info().iter().filter(|node| node.is_connected());
    nodes.map(|node| node.address.ip().to_string()).collect()
}

fn knows(session: &Session, table: &str) -> bool {
    session
        .get_cluster_state()
        .get_keyspace(KEYSPACE)
        .is_some_and(|keyspace| keyspace.tables.contains_key(table))
}

async fn run(session: &Session, text: &str) -> Result<()> {
    session.query_unpaged(text, ()).await?;
    Ok(())
}

async fn rows(
    session: &Session,
    statement: &PreparedStatement,
    values: impl SerializeRow,
) -> Result<Vec<Vec<Option<CqlValue>>>> {
    let response = session.execute_unpaged(statement, values).await?.into_rows_result()?;
    response.rows::<Row>()?.map(|row| Ok(row?.columns)).collect()
}

fn text(text: &str) -> Option<CqlValue> {
    Some(CqlValue::Text(text.to_owned()))
}

async fn definitions(session: &Session) -> Result<String> {
    let statements = [
        "CREATE KEYSPACE scylla WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "CREATE TABLE scylla.plain (k text PRIMARY KEY, v text) WITH conflicts = 'siblings'",
        "CREATE TABLE scylla.many (k bigint PRIMARY KEY, v text)",
    ];
    define(&statements, async |statement| run(session, statement).await).await?;
    ensure!(
        knows(session, "plain") && knows(session, "many"),
        "the driver's metadata lacks the tables that it created"
    );
    Ok(String::new())
}

async fn statements(session: &Session) -> Result<String> {
    run(session, "INSERT INTO scylla.plain (k, v) VALUES ('a', 'simple')").await?;
    let insert = session.prepare("INSERT INTO scylla.plain (k, v) VALUES (?, ?) USING TTL ?").await?;
    session.execute_unpaged(&insert, ("b", "it's bound", 1000)).await?;
    let select = session.prepare("SELECT v FROM scylla.plain WHERE k = ?").await?;
    same(rows(session, &select, ("a",)).await?, vec![vec![text("simple")]])?;
    same(rows(session, &select, ("b",)).await?, vec![vec![text("it's bound")]])?;
    run(session, "DELETE FROM scylla.plain WHERE k = 'a'").await?;
    same(rows(session, &select, ("a",)).await?, vec![])?;
    ensure!(
        run(session, "SELECT * FROM scylla.none").await.is_err(),
        "reading a nonexistent table succeeded"
    );
    Ok(String::new())
}

async fn types(session: &Session) -> Result<String> {
    for (name, values) in values::values() {
        run(session, &format!("CREATE TABLE scylla.t_{name} (k {name} PRIMARY KEY, v {name})")).await?;
        let insert = session.prepare(format!("INSERT INTO scylla.t_{name} (k, v) VALUES (?, ?)")).await?;
        let select = session.prepare(format!("SELECT k, v FROM scylla.t_{name} WHERE k = ?")).await?;
        for key in values.iter().filter(|value| values::is_key(value)) {
            for value in &values {
                session.execute_unpaged(&insert, (key, value)).await?;
                same(
                    rows(session, &select, (key,)).await?,
                    vec![vec![Some(key.clone()), Some(value.clone())]],
                )?;
            }
        }
        run(session, &format!("DROP TABLE scylla.t_{name}")).await?;
    }
    Ok(String::new())
}

async fn pages(session: &Session) -> Result<String> {
    let insert = session.prepare("INSERT INTO scylla.many (k, v) VALUES (?, ?)").await?;
    let all: Vec<(i64, String)> = (0..5000).map(|n| (n, format!("row {n}"))).collect();
    for some in all.chunks(50) {
        futures::future::try_join_all(some.iter().map(|row| session.execute_unpaged(&insert, row))).await?;
    }
    let mut select = session.prepare("SELECT k, v FROM scylla.many").await?;
    select.set_page_size(300);
    let found = session.execute_iter(select, ()).await?.rows_stream::<(i64, String)>()?;
    let mut found: Vec<_> = found.try_collect().await?;
    found.sort_unstable();
    same(found == all, true)?;
    Ok(String::new())
}

async fn batch(session: &Session) -> Result<String> {
    let insert = session.prepare("INSERT INTO scylla.plain (k, v) VALUES (?, ?)").await?;
    let mut batch = Batch::new(BatchType::Unlogged);
    let all: Vec<(String, String)> = (0..20).map(|n| (format!("batch {n}"), format!("value {n}"))).collect();
    for _ in &all {
        batch.append_statement(insert.clone());
    }
    session.batch(&batch, &all).await?;
    let select = session.prepare("SELECT v FROM scylla.plain WHERE k = ?").await?;
    for (key, value) in &all {
        same(rows(session, &select, (key,)).await?, vec![vec![text(value)]])?;
    }
    Ok(String::new())
}

async fn siblings(session: &Session) -> Result<String> {
    let seen = session.prepare("SELECT CONTEXT(v) FROM scylla.plain WHERE k = ?").await?;
    let write = session.prepare("INSERT INTO scylla.plain (k, v) VALUES (?, ?) USING CONTEXT ?").await?;
    let read = session.prepare("SELECT v, CONTEXT(v) FROM scylla.plain WHERE k = ?").await?;
    let context = rows(session, &seen, ("cart",)).await?[0][0].clone();
    for value in ["milk", "bread"] {
        same(rows(session, &write, ("cart", value, &context)).await?.len(), 1)?;
    }
    let found = rows(session, &read, ("cart",)).await?;
    same(
        found.iter().filter_map(|row| row[0].as_ref()?.as_text()).map(String::as_str).collect(),
        BTreeSet::from(["bread", "milk"]),
    )?;
    rows(session, &write, ("cart", "milk, bread", &found[0][1])).await?;
    let found = rows(session, &read, ("cart",)).await?;
    same(found.iter().map(|row| row[0].clone()).collect(), vec![text("milk, bread")])?;
    Ok(String::new())
}

/// Another client re-creates a table with different columns while statements are prepared for it.
async fn changed_table(session: &Session, other: &Session) -> Result<String> {
    run(session, "CREATE TABLE scylla.changing (k text PRIMARY KEY, v text)").await?;
    let insert = session.prepare("INSERT INTO scylla.changing (k, v) VALUES (?, ?)").await?;
    let select = session.prepare("SELECT * FROM scylla.changing WHERE k = ?").await?;
    session.execute_unpaged(&insert, ("a", "eight888")).await?;
    same(rows(session, &select, ("a",)).await?, vec![vec![text("a"), text("eight888")]])?;
    run(other, "DROP TABLE scylla.changing").await?;
    run(other, "CREATE TABLE scylla.changing (k text PRIMARY KEY, number bigint)").await?;
    run(other, "INSERT INTO scylla.changing (k, number) VALUES ('a', 7)").await?;
    let now = vec![vec![text("a"), Some(CqlValue::BigInt(7))]];
    for _ in 0..6 {
        same(rows(session, &select, ("a",)).await?, now.clone())?;
    }
    if session.execute_unpaged(&insert, ("a", "no number")).await.is_ok() {
        bail!("a write to a dropped column was accepted");
    }
    same(rows(session, &select, ("a",)).await?, now)?;
    Ok(String::new())
}

async fn events(session: &Session, other: &Session) -> Result<String> {
    run(other, "CREATE TABLE scylla.told (k text PRIMARY KEY, v text)").await?;
    until("the driver sees a table that another client created", TIMEOUT, || knows(session, "told")).await?;
    run(other, "DROP TABLE scylla.told").await?;
    until("the driver sees that another client dropped a table", TIMEOUT, || !knows(session, "told")).await?;
    Ok(String::new())
}

struct ScyllaLoadTable {
    session: Arc<Session>,
    read: PreparedStatement,
    read_all: PreparedStatement,
    write: PreparedStatement,
    upsert: PreparedStatement,
}

impl ScyllaLoadTable {
    async fn new(session: Arc<Session>) -> Result<ScyllaLoadTable> {
        run(&session, "CREATE TABLE scylla.load (k text PRIMARY KEY, v bigint) WITH conflicts = 'siblings'")
            .await?;
        let read = session.prepare("SELECT v, CONTEXT(v) FROM scylla.load WHERE k = ?").await?;
        let mut read_all = read.clone();
        read_all.set_consistency(Consistency::All);
        let write = session.prepare("INSERT INTO scylla.load (k, v) VALUES (?, ?) USING CONTEXT ?").await?;
        let upsert = session.prepare("INSERT INTO scylla.load (k, v) VALUES (?, ?)").await?;
        Ok(ScyllaLoadTable { session, read, read_all, write, upsert })
    }
}

impl LoadTable for ScyllaLoadTable {
    async fn read(&self, key: &str, of_all: bool) -> Result<(Vec<i64>, Option<String>)> {
        let statement = if of_all { &self.read_all } else { &self.read };
        let rows = self.session.execute_unpaged(statement, (key,)).await?.into_rows_result()?;
        let rows: Vec<(i64, String)> = rows.rows()?.collect::<Result<_, _>>()?;
        let context = rows.first().map(|(_, context)| context.clone());
        Ok((rows.into_iter().map(|(value, _)| value).collect(), context))
    }

    async fn write(&self, key: &str, value: i64, context: Option<String>) -> Result<()> {
        self.session.execute_unpaged(&self.write, (key, value, context)).await?;
        Ok(())
    }

    async fn upsert(&self, key: &str, value: i64) -> Result<()> {
        self.session.execute_unpaged(&self.upsert, (key, value)).await?;
        Ok(())
    }
}

async fn killed_node(session: &Arc<Session>, nodes: &[String]) -> Result<String> {
    let load = DriverLoad::start(ScyllaLoadTable::new(Arc::clone(session)).await?);
    tokio::time::sleep(Duration::from_secs(1)).await;
    // Kill the driver's contact point, which has its control connection.
    ask("kill 2").await?;
    until("the killed node is down for the driver", TIMEOUT, || !connected(session).contains(&nodes[1]))
        .await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    ask("start 2").await?;
    until("the node is up again for the driver", 2 * TIMEOUT, || connected(session).len() == nodes.len())
        .await?;
    load.end().await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let nodes: Vec<String> = std::env::var("DUNLIN_NODES")?.split(',').map(str::to_owned).collect();
    let superuser = std::env::var("DUNLIN_SUPERUSER")?;
    if !superuser.is_empty() {
        return roles::steps::<ScyllaLogin>(&nodes, &superuser, "scylla").await;
    }
    let (session, other) = (Arc::new(to(&nodes[1]).build().await?), to(&nodes[2]).build().await?);
    step("connect through one node, see three", async {
        until("the driver has all nodes", TIMEOUT, || connected(&session) == nodes.iter().cloned().collect())
            .await?;
        Ok(String::new())
    })
    .await;
    step("definitions, each agreed on at once", definitions(&session)).await;
    step("simple and prepared statements", statements(&session)).await;
    step("every type there and back", types(&session)).await;
    step("5,000 rows in pages", pages(&session)).await;
    step("a batch", batch(&session)).await;
    step("siblings made and resolved", siblings(&session)).await;
    step("another table under prepared statements", changed_table(&session, &other)).await;
    step("told of tables that others make and drop", events(&session, &other)).await;
    step("a node killed and back under load", killed_node(&session, &nodes)).await;
    Ok(())
}
