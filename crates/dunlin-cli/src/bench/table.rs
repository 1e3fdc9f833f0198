//! The benchmark's table: either a temporary keyspace that is dropped afterwards, or the user's table, in
//! which only keys with a unique prefix are changed.

use super::args::BenchArgs;
use super::fill;
use super::plan::{BenchPlan, with_progress};
use anyhow::{Context, ensure};
use dunlin_client::Connection;
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_terminal::errln;
use dunlin_types::schema::ColumnType;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Maximum replication factor per data centre of the benchmark keyspace.
pub(super) const REPLICAS: usize = 3;
/// Maximum time to wait for the table to appear in the schema of every target node.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to retry the final DROP KEYSPACE; the cluster may be very busy.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The table used by one benchmark run, with the state needed to clean it up.
pub struct BenchTable {
    /// The temporary keyspace; `None` when the user's table is used.
    keyspace: Option<String>,
    table: TableName,
    prefix: String,
    keep: bool,
    /// Whether the run may have created a keyspace or keys that need cleaning up.
    needs_cleanup: Cell<bool>,
    plan: OnceCell<Arc<BenchPlan>>,
}

impl BenchTable {
    /// Chooses the keyspace, table and key prefix. The cluster is not changed until [`BenchTable::prepare`].
    pub fn choose(plan: &BenchPlan) -> BenchTable {
        // A random name avoids collisions with concurrent runs and with the remains of killed ones.
        let run = format!("dunlin_bench_{:08x}", rand::random::<u32>());
        let (keyspace, table, prefix) = match &plan.args.table {
            Some(table) => (None, table.clone(), format!("{run}_")),
            None => {
                let table = TableName { keyspace: Some(run.clone()), table: "kv".to_owned() };
                (Some(run), table, "key".to_owned())
            }
        };
        BenchTable {
            keyspace,
            table,
            prefix,
            keep: plan.args.keep,
            needs_cleanup: Cell::new(false),
            plan: OnceCell::new(),
        }
    }

    /// Creates the temporary table if needed, waits until every target node has the table, and returns the
    /// completed plan.
    ///
    /// # Errors
    ///
    /// Fails if a node is unreachable, or the table cannot be created, does not exist, has non-text columns
    /// or does not reach every node in time.
    pub async fn prepare(&self, mut plan: BenchPlan) -> anyhow::Result<Arc<BenchPlan>> {
        (plan.table, plan.prefix) = (self.table.clone(), self.prefix.clone());
        let mut connection = plan.connect(0).await?;
        if let Some(keyspace) = &self.keyspace {
            // Set before CREATE KEYSPACE, which may take effect even if it fails or is interrupted.
            self.needs_cleanup.set(true);
            let replication = replication(&mut connection).await?;
            let keyspace = Quoted(keyspace);
            connection
                .execute(&format!("CREATE KEYSPACE {keyspace} WITH replication = {replication}"))
                .await?;
            let create = format!(
                "CREATE TABLE {} (key text PRIMARY KEY, value text) WITH conflicts = {}",
                self.table,
                Literal::Text(plan.args.conflicts.name().to_owned())
            );
            connection.execute(&create).await?;
        }
        let schema = connection.schema(&self.table).await?;
        let schema = schema.with_context(|| format!("table {} does not exist", self.table))?;
        let ([key], [value]) = (schema.primary_key(), schema.value_columns()) else {
            anyhow::bail!("the benchmark needs one key column and one value column, unlike {}", self.table);
        };
        ensure!(
            key.ty == ColumnType::Text && value.ty == ColumnType::Text,
            "the benchmark needs text keys and values, but {} maps {} to {}",
            self.table,
            key.ty,
            value.ty
        );
        (plan.key_column, plan.value_column) = (key.to_string(), value.to_string());
        let known = async {
            for client in 1..plan.hosts.len() {
                let mut connection = plan.connect(client).await?;
                while connection.schema(&self.table).await?.is_none() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
            anyhow::Ok(())
        };
        timeout(SCHEMA_TIMEOUT, known)
            .await
            .with_context(|| format!("timed out waiting for table {} to reach every node", self.table))??;
        if self.keyspace.is_none() && !self.keep {
            plan.track_writes();
        }
        self.needs_cleanup.set(true);
        Ok(self.plan.get_or_init(|| Arc::new(plan)).clone())
    }

    /// Drops the temporary keyspace or deletes the written keys. With `--keep`, only reports what remains.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace cannot be dropped in time or the keys cannot be deleted.
    pub async fn clean(&self, args: &BenchArgs) -> anyhow::Result<()> {
        if !self.needs_cleanup.get() {
            return Ok(());
        }
        if self.keep {
            errln!("{}", self.describe_remaining());
            return Ok(());
        }
        match (&self.keyspace, self.plan.get()) {
            (Some(keyspace), _) => drop_keyspace(args, keyspace).await,
            (None, Some(plan)) => fill::remove(plan, |n| plan.was_written(n)).await,
            (None, None) => Ok(()),
        }
    }

    /// Returns a message that describes the benchmark data remaining in the cluster.
    pub fn describe_remaining(&self) -> String {
        match &self.keyspace {
            Some(keyspace) => {
                format!("keyspace {0} was not dropped: remove it with DROP KEYSPACE {0}", Quoted(keyspace))
            }
            None => format!("keys with prefix {} remain in {}", self.prefix, self.table),
        }
    }
}

/// Returns the number of nodes in each data centre.
pub(super) async fn nodes_per_data_centre(
    connection: &mut Connection,
) -> anyhow::Result<BTreeMap<String, usize>> {
    let mut centres: BTreeMap<String, usize> = BTreeMap::new();
    let members = ["SELECT data_center FROM system.local", "SELECT data_center FROM system.peers"];
    for query in members {
        for row in connection.execute(query).await?.rows {
            let name = row.into_iter().next().flatten().map_or_else(String::new, |name| name.to_string());
            *centres.entry(name).or_default() += 1;
        }
    }
    Ok(centres)
}

/// Builds the CQL replication map: one replica per node in each data centre, up to three.
async fn replication(connection: &mut Connection) -> anyhow::Result<String> {
    let centres = nodes_per_data_centre(connection).await?;
    let replicas = |nodes: &usize| (*nodes).min(REPLICAS);
    Ok(match centres.len() {
        0 | 1 => {
            let replicas = centres.values().next().map_or(1, replicas);
            format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}")
        }
        _ => {
            let each =
                centres.iter().map(|(name, n)| format!(", {}: {}", Literal::Text(name.clone()), replicas(n)));
            format!("{{'class': 'NetworkTopologyStrategy'{}}}", each.collect::<String>())
        }
    })
}

/// Drops the keyspace, trying the nodes in turn until one succeeds or `CLEANUP_TIMEOUT` expires.
async fn drop_keyspace(args: &BenchArgs, keyspace: &str) -> anyhow::Result<()> {
    let settings = args.settings()?;
    let statement = format!("DROP KEYSPACE IF EXISTS {}", Quoted(keyspace));
    let until = Instant::now() + CLEANUP_TIMEOUT;
    let connector = settings.connector();
    for host in settings.hosts().iter().cycle() {
        let dropped = async { anyhow::Ok(connector.connect(host).await?.execute(&statement).await?) };
        match with_progress(args.format, || (format!("dropping {keyspace}"), None), dropped).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    }
    anyhow::bail!(
        "no node to connect to for dropping keyspace {keyspace}: name one with --host, DUNLIN_HOST or \
         `hosts` in the client configuration file"
    )
}
