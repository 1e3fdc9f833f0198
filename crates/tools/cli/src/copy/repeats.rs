//! The conditions under which COPY sends an increment again although it may have counted.

use anyhow::Context as _;
use dunlin_client::failover::OnLostReply;
use dunlin_client::{Consistency, DATA_CENTER_QUERY, FailoverConnection, StatementReply, TableSchema};
use serde::{Deserialize, Serialize};

/// The levels at which a repetition reaches a replica that has the request id of the first attempt, if that has counted.
const INTERSECTING_LEVELS: [Consistency; 4] =
    [Consistency::Quorum, Consistency::LocalQuorum, Consistency::EachQuorum, Consistency::All];

/// The nodes that recognise a repeated increment by its request id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RepeatPolicy {
    /// Whether there are any that are certain to.
    pub may_repeat: bool,
    /// At a local level, the only data centre that has them.
    pub data_center: Option<String>,
}

impl RepeatPolicy {
    /// Returns the policy for a counter table at the level of a session.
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
        // Paxos decides the other increments, with a majority at every level.
        let may_repeat = !schema.has_available_counters()
            || level.is_some_and(|level| INTERSECTING_LEVELS.contains(&level));
        Ok(RepeatPolicy { may_repeat, data_center })
    }
}

/// Returns the cell of a reply that has one.
pub fn only_cell(reply: &StatementReply) -> Option<&str> {
    reply.rows.first()?.first()?.as_deref()
}
