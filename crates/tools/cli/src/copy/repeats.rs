//! The conditions under which COPY sends an increment again although it may have counted.

use anyhow::Context as _;
use dunlin_client::failover::OnLostReply;
use dunlin_client::{
    ColumnType, Consistency, CqlValue, DATA_CENTER_QUERY, FailoverConnection, StatementReply, TableSchema,
};
use dunlin_cql::Literal;
use serde::{Deserialize, Serialize};

/// The least number of replicas of which a quorum remembers a request id after one of them has crashed.
const REPLICAS_MIN: u32 = 3;

/// Which nodes recognise a repeated increment by its request id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RepeatPolicy {
    /// How long the replicas know an id.
    pub memory: IdMemory,
    /// At a local level, the only data centre that recognises it.
    pub data_center: Option<String>,
}

/// What the replicas that a repetition reaches know of the first attempt.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum IdMemory {
    /// Paxos has stored its id.
    Stored,
    /// Some have its id in memory, unless several nodes have failed.
    Cached,
    /// They may know nothing, so an increment is not repeated.
    Unreliable,
}

impl RepeatPolicy {
    /// Asks the cluster for the level of the session and the replicas of a counter table.
    ///
    /// # Errors
    ///
    /// Fails if no node answers.
    pub async fn of(cluster: &mut FailoverConnection, schema: &TableSchema) -> anyhow::Result<RepeatPolicy> {
        let mut query = async |statement: &str| {
            let reply = cluster.execute(statement, OnLostReply::Resend, |_| ()).await;
            reply.with_context(|| format!("{statement} has failed"))
        };
        let session = query("SHOW SESSION").await?;
        let level = session.field("consistency").and_then(|level| level.parse().ok());
        let is_local = level.is_some_and(Consistency::is_local);
        let data_center =
            if is_local { only_cell(&query(DATA_CENTER_QUERY).await?).map(str::to_owned) } else { None };

        let memory = match level {
            _ if !schema.has_available_counters() => IdMemory::Stored,
            Some(
                Consistency::Quorum | Consistency::LocalQuorum | Consistency::EachQuorum | Consistency::All,
            ) => {
                let keyspace = Literal::Text(schema.name.keyspace.clone().unwrap_or_default());
                let select = format!(
                    "SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = {keyspace}"
                );
                let reply = query(&select).await?;
                let replicas = count_replicas(only_cell(&reply).unwrap_or_default(), data_center.as_deref());
                if replicas >= REPLICAS_MIN { IdMemory::Cached } else { IdMemory::Unreliable }
            }
            _ => IdMemory::Unreliable,
        };
        Ok(RepeatPolicy { memory, data_center })
    }
}

/// Returns the cell of a reply that has one.
pub fn only_cell(reply: &StatementReply) -> Option<&str> {
    reply.rows.first()?.first()?.as_deref()
}

/// Returns the number of replicas in a keyspace's `replication`, in one data centre or in all.
fn count_replicas(replication: &str, data_center: Option<&str>) -> u32 {
    let ty = ColumnType::map(ColumnType::Text, ColumnType::Text);
    let Ok(CqlValue::Map(entries)) = CqlValue::from_text(&ty, replication) else { return 0 };
    let is_counted = |name: &str| name == "replication_factor" || data_center.is_none_or(|own| own == name);
    let counted = entries.iter().filter(|(name, _)| name.as_str().is_some_and(is_counted));
    counted.filter_map(|(_, factor)| factor.as_str()?.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_level_counts_only_its_own_replicas() {
        let spread = "{'class': 'NetworkTopologyStrategy', 'east': '1', 'west': '2'}";
        assert_eq!([None, Some("west")].map(|center| count_replicas(spread, center)), [3, 2]);
        assert_eq!(count_replicas("{'class': 'SimpleStrategy', 'replication_factor': '3'}", Some("west")), 3);
    }
}
