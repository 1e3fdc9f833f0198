//! Entry point for schema changes. Changes that move no data are committed directly through Paxos.
//!
//! A replication change (`ALTER KEYSPACE`) is carried out as a layout change, like a join. Data is streamed
//! first; until every node has its data, reads use the old replicas and writes go to both old and new. The
//! keyspace definition is updated last.

use crate::layout::store::{self, OperateError};
use crate::membership::shared::MembershipCore;
use crate::schema::electorate::{Electorate, schema_error};
use crate::schema::proposer::SchemaProposer;
use crate::schema::truncation::truncate;
use crate::schema::{self, keyspaces_with_tables};
use dunlin_peers::view::View;
use dunlin_planner::operation::SchemaChange;
use dunlin_ring::{ChangeSubject, LayoutChain, StageError};
use dunlin_types::runtime::{spawn_detached, timeout as within};
use dunlin_types::{ClusterError, ErrorCode, KeyspaceDef, TableDef, TableId};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// `ALTER KEYSPACE` waits for its data to be streamed for at most the statement timeout divided by this
/// number, then returns with a warning.
const TIMEOUT_DIVISOR: u32 = 2;
/// Timeout for the schema changes that a node makes by itself.
const DEFINITION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay, per live node with a lower host id, before this node writes a completed replication change into the
/// schema. It keeps all nodes from proposing the same change at once.
const STAGGER_DELAY: Duration = Duration::from_millis(300);

/// Result of a running schema change, for which several requests may wait.
type SharedSchemaChange = Shared<oneshot::Receiver<Result<(), Box<ClusterError>>>>;

/// Executes schema changes, including those that move data.
pub struct SchemaChanges {
    core: Arc<MembershipCore>,
    proposer: Arc<SchemaProposer>,
    /// Running creations of Paxos tables, by base table.
    creating: Mutex<BTreeMap<TableId, SharedSchemaChange>>,
}

impl SchemaChanges {
    pub(crate) fn new(core: &Arc<MembershipCore>, proposer: &Arc<SchemaProposer>) -> Arc<SchemaChanges> {
        Arc::new(SchemaChanges { core: core.clone(), proposer: proposer.clone(), creating: Mutex::default() })
    }

    /// Commits a schema change and waits up to `timeout` until every live node has it. With `if_needed`, a
    /// change that has nothing to do is not an error. Returns warnings for the client.
    ///
    /// # Errors
    ///
    /// Fails if the change is invalid or would lose data, the node has no cluster, a majority is down or does
    /// not vote in time, or the result cannot be saved locally. The error's `applied` field says whether the
    /// change may still take effect.
    pub async fn change_schema(
        &self,
        change: SchemaChange,
        if_needed: bool,
        timeout: Duration,
    ) -> Result<Vec<String>, Box<ClusterError>> {
        let view = self.core.views.load();
        schema::check_data_centers(&view.schema, &change, &view.layouts)
            .map_err(|error| schema_error(ErrorCode::Config, error.to_string()))?;
        match change {
            SchemaChange::AlterKeyspace { from, to, sets_replication: true }
                if from.replication != to.replication || self.is_altering(&from) =>
            {
                Electorate::of(self.core.chain(), &view)?;
                self.alter_replication(from, to, timeout).await
            }
            SchemaChange::Truncate(table) => truncate(&self.core, &self.proposer, table, timeout).await,
            change => self.proposer.commit_definition(change, if_needed, timeout).await,
        }
    }

    /// Gives a table its Paxos table, unless it has one or was dropped. Concurrent calls share one schema change,
    /// which continues if they are cancelled.
    pub(crate) async fn create_paxos_table(self: Arc<Self>, base: TableId) -> Result<(), Box<ClusterError>> {
        let from = self.core.views.load().table(base).map(|table| Arc::clone(&table.def));
        let Some(from) = from.filter(|def| !def.has_paxos_table) else { return Ok(()) };
        let start = || {
            let this = Arc::clone(&self);
            let to = TableDef { has_paxos_table: true, ..TableDef::clone(&from) };
            let task = async move {
                let change = SchemaChange::AlterTable { from, to };
                let committed = this.proposer.commit_definition(change, true, DEFINITION_TIMEOUT).await;
                this.creating.lock().remove(&base);
                committed.map(drop)
            };
            spawn_detached(&*self.core.runtime, "schema", task).shared()
        };
        let running = self.creating.lock().entry(base).or_insert_with(start).clone();
        running.await.unwrap_or_else(|_| Err(schema_error(ErrorCode::NotReady, "this node is stopping")))
    }

    /// Returns whether a keyspace has a pending replication change, or a completed one that its definition
    /// does not reflect yet.
    fn is_altering(&self, def: &KeyspaceDef) -> bool {
        let state = self.core.state.lock();
        state.chain.as_ref().is_some_and(|chain| {
            let waits = chain.pending_keyspaces().any(|(name, _)| name == def.name);
            waits || *chain.completed().replication_of(def) != def.replication
        })
    }

    /// Stages a new replication setting for a keyspace and waits a limited time for it to take effect.
    /// Requesting the previous setting in the meantime cancels the change.
    async fn alter_replication(
        &self,
        from: KeyspaceDef,
        to: KeyspaceDef,
        timeout: Duration,
    ) -> Result<Vec<String>, Box<ClusterError>> {
        let KeyspaceDef { name, replication, .. } = to.clone();
        let subject = ChangeSubject::Keyspace(name.clone());
        // Do a dry run first: a rejected statement must not have changed the other options.
        if let Some(mut chain) = self.core.chain() {
            let me = self.core.me();
            let keyspaces = keyspaces_with_tables(&self.core.committed().schema);
            let stage = |chain: &mut LayoutChain| Ok(chain.stage_keyspace(me, &from, replication.clone()));
            chain
                .stage_checked(me, &subject, &keyspaces, &[], stage)
                .map_err(|error| statement_error(error.into()))?;
        }

        let mut warnings = Vec::new();
        // Options other than replication take effect immediately.
        let others = KeyspaceDef { replication: from.replication.clone(), ..to };
        if others != from {
            let change = SchemaChange::AlterKeyspace { from, to: others, sets_replication: false };
            warnings = self.proposer.commit_definition(change, false, timeout).await?;
        }

        let Some(def) = self.core.committed().schema.keyspace(&name).cloned() else {
            return Err(schema_error(
                ErrorCode::Invalid,
                format!("Keyspace '{name}' doesn't exist any more"),
            ));
        };
        let wanted = replication.clone();
        let staged = store::stage_checked(&self.core, subject, &[], |me, chain| {
            Ok(chain.stage_keyspace(me, &def, wanted))
        });
        let staged = staged.await.map_err(statement_error)?;
        if staged {
            tracing::info!(
                keyspace = name,
                ?replication,
                "keyspace replication change staged: data will be streamed first"
            );
        }

        let is_applied =
            |view: &View| view.schema.keyspace(&name).is_none_or(|def| def.replication == replication);
        if within(&*self.core.runtime, timeout / TIMEOUT_DIVISOR, self.core.views.wait_until(is_applied))
            .await
            .is_none()
        {
            warnings.push(pending_replication_warning(&name, &self.core));
        }
        Ok(warnings)
    }

    /// Writes each keyspace's new replication into the schema once its data has been streamed. Any node may
    /// do this; staggered delays let the live node with the lowest host id go first.
    pub(crate) async fn update_definitions_loop(self: Arc<Self>) {
        loop {
            let view = self.core.views.wait_until(|view| definition_updates(view).next().is_some()).await;
            let before = view.alive.iter().filter(|host| **host < view.me).count();
            self.core.runtime.sleep(STAGGER_DELAY * u32::try_from(before).unwrap_or(u32::MAX)).await;
            let changes: Vec<SchemaChange> = definition_updates(&self.core.views.load()).collect();
            for change in changes {
                if let Err(error) = self.proposer.commit_definition(change, false, DEFINITION_TIMEOUT).await {
                    tracing::debug!(
                        ?error,
                        "cannot update the keyspace definition to its new replication; retrying"
                    );
                    self.core.runtime.sleep(STAGGER_DELAY).await;
                }
            }
        }
    }
}

/// Converts a failure to start a replication change into the error returned for `ALTER KEYSPACE`.
fn statement_error(error: OperateError) -> Box<ClusterError> {
    match error {
        OperateError::NoCluster => schema_error(ErrorCode::NotReady, error.to_string()),
        OperateError::Stage(StageError::DataLoss(_)) => {
            schema_error(ErrorCode::Invalid, format!("{error}. To accept the data loss, use DROP KEYSPACE"))
        }
        error => schema_error(ErrorCode::Internal, error.to_string()),
    }
}

/// Returns the schema changes that copy the replication settings of the current ring layout into the keyspace
/// definitions. Empty while a topology change is in progress.
fn definition_updates(view: &View) -> impl Iterator<Item = SchemaChange> + '_ {
    let layout = view.newest_layout().filter(|_| view.layouts.len() == 1);
    let defs = layout.into_iter().flat_map(|layout| view.schema.keyspaces().map(move |def| (layout, def)));
    defs.filter_map(|(layout, from)| {
        let replication = layout.replication_of(from);
        let to = KeyspaceDef { replication: replication.clone(), ..from.clone() };
        let change = || SchemaChange::AlterKeyspace { from: from.clone(), to, sets_replication: true };
        (*replication != from.replication).then(change)
    })
}

/// Returns the client's warning for a replication change of keyspace `name` that has not taken effect yet.
fn pending_replication_warning(name: &str, core: &MembershipCore) -> String {
    let view = core.views.load();
    let awaited = core.state.lock().awaited_nodes();
    let down: Vec<String> = awaited.into_iter().map(|host| view.name_of(host)).collect();
    let now = if down.is_empty() {
        "its data is being streamed".to_owned()
    } else {
        format!("the change is waiting for nodes that are down or failing: {}", down.join(", "))
    };

    format!(
        "keyspace {name} still uses its previous replicas: {now}; nodetool status shows the \
         progress, and an ALTER KEYSPACE back to the previous replication cancels the change"
    )
}
