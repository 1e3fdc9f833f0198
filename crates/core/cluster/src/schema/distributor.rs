//! Application of committed schemas on this node, and their propagation to peers that have an older schema.

use crate::error::{ExchangeError, MetadataError};
use crate::layout::exchange;
use crate::membership::shared::{CommittedSchema, MembershipCore};
use crate::membership::state::schema_digest;
use crate::message::{MembershipMessage, SchemaMessage};
use crate::schema::acceptor::SchemaAcceptor;
use dunlin_gossip::key;
use dunlin_paxos::Ballot;
use dunlin_types::runtime::{spawn_detached, timeout as within};
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{HostId, TableDef, TableId};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying the removal of dropped tables.
const RETRY: Duration = Duration::from_secs(5);
/// Poll interval while a node that was rolled back catches up.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
/// Delay before retrying to send the schema to a peer.
const SEND_RETRY: Duration = Duration::from_millis(50);

/// Applies committed schemas on this node and exchanges them with peers.
pub(crate) struct SchemaDistributor {
    core: Arc<MembershipCore>,
    pub(crate) acceptor: Arc<Mutex<SchemaAcceptor>>,
    /// Lock held while a committed schema is applied locally.
    applying_schema: tokio::sync::Mutex<()>,
}

impl SchemaDistributor {
    pub(crate) fn new(core: &Arc<MembershipCore>, acceptor: SchemaAcceptor) -> Arc<SchemaDistributor> {
        Arc::new(SchemaDistributor {
            core: core.clone(),
            acceptor: Arc::new(Mutex::new(acceptor)),
            applying_schema: tokio::sync::Mutex::default(),
        })
    }

    /// Runs `work` on the schema acceptor, off the node's main thread.
    pub(crate) async fn with_acceptor<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SchemaAcceptor) -> Result<T, MetadataError> + Send + 'static,
    ) -> Result<T, MetadataError> {
        let acceptor = self.acceptor.clone();
        self.core.run_blocking(move || work(&mut acceptor.lock())).await
    }

    /// Returns the ballot of a proposal that this node has accepted, and whose outcome it does not know.
    pub(crate) async fn undecided_vote(&self) -> Result<Option<Ballot>, MetadataError> {
        let epoch = self.core.epoch();
        self.with_acceptor(move |acceptor| Ok(acceptor.undecided_vote(epoch))).await
    }

    /// Applies a committed schema delta: persists it, creates its tables, then makes it visible to requests.
    /// Runs to completion even if the caller is cancelled.
    pub(crate) async fn apply_schema(
        self: &Arc<Self>,
        ballot: Ballot,
        delta: Schema,
    ) -> Result<(), MetadataError> {
        let this = Arc::clone(self);
        let task = async move { this.apply_schema_inner(ballot, delta).await };
        // Cancellation between the disk write and the state update would leave the two with different
        // schemas, so the work runs in its own task.
        spawn_detached(&*self.core.runtime, "schema", task).await.unwrap_or(Err(MetadataError::Stopping))
    }

    async fn apply_schema_inner(&self, ballot: Ballot, delta: Schema) -> Result<(), MetadataError> {
        let _guard = self.applying_schema.lock().await;
        let before = self.core.committed().schema;
        // The same change can arrive from both the proposer and a peer.
        if before.includes(&delta) {
            return Ok(());
        }
        let mut schema = Schema::clone(&before);
        schema.merge(&delta);
        debug_assert!(schema.includes(&before), "invariant L6: a committed schema never goes back");
        if schema.version() == before.version() {
            tracing::warn!("applying schema changes that a rollback had lost");
        }
        if self.core.runtime.buggify("schema_applied_late") {
            self.core.runtime.sleep(Duration::from_secs(2)).await;
        }

        // Keeps this node's later timestamps ahead of the change, even if its clock is a little behind.
        self.core.clock.observe(schema.stamp_max(), self.core.runtime.wall());
        let (created, dropped) = diff_tables(&before, &schema, &delta);
        let tables = self.core.tables.clone();
        let save = move |acceptor: &mut SchemaAcceptor| {
            acceptor.commit(ballot, &delta).map_err(MetadataError::Schema)?;
            tables.create_tables(&created)
        };
        // Invariant D4: the schema is durable, and its tables exist, before any request or peer sees it.
        self.with_acceptor(save).await?;

        let schema = Arc::new(schema);
        self.core.update_state(|state| state.set_schema(schema, ballot));
        self.core.runtime.event("schema_changed", self.core.committed().schema.stamp_max().0, 0);
        // Remove tables only after the new view is published, so that new requests no longer refer to them.
        self.spawn_drop_tables(dropped);
        Ok(())
    }

    /// Removes dropped tables from storage in a background task, retrying on failure. Tables that remain at shutdown
    /// are removed at the next startup.
    fn spawn_drop_tables(&self, tables: Vec<TableId>) {
        if tables.is_empty() {
            return;
        }
        let core = self.core.clone();
        let task = async move {
            while let Err(reason) = core.tables.drop_tables(tables.clone(), &core.views.load()).await {
                if core.state.lock().stopping {
                    return;
                }
                tracing::warn!(
                    reason = reason.to_string(),
                    "cannot remove a dropped table from disk; retrying"
                );
                core.runtime.sleep(RETRY).await;
            }
        };
        drop(self.core.runtime.spawn("schema-drop", Box::pin(task)));
    }

    /// Exchanges committed schemas with a peer. Returns its host id if it then has this node's schema or a
    /// newer one.
    pub(crate) async fn exchange_schema(self: &Arc<Self>, address: SocketAddr) -> Option<HostId> {
        let chosen = self.core.committed();
        // A delta lacks the changes of another fork. A rolled-back node needs them before it resynchronises.
        let may_have_forked = {
            let state = self.core.state.lock();
            let is_forked = |(host, at): (HostId, SocketAddr)| at == address && state.has_forked_schema(host);
            state.ranges.is_everything_lost() || state.live_members().into_iter().any(is_forked)
        };
        let base = if may_have_forked { SchemaStamp::default() } else { chosen.schema.version() };
        self.send_schema(address, &chosen, base).await
    }

    /// Exchanges committed schemas with `peer`. Returns whether it then has this node's schema or a newer
    /// one; `false` if its address is unknown, or another node responds there.
    pub(crate) async fn exchange_schema_with(self: &Arc<Self>, peer: HostId) -> bool {
        let address = self.core.state.lock().address(peer);
        match address {
            Some(address) => self.exchange_schema(address).await == Some(peer),
            None => false,
        }
    }

    /// Sends a committed schema, which this node may not have applied yet, to a peer as a delta from `base`,
    /// the version that the peer probably has. Returns its host id if it then has that schema or a newer one.
    async fn send_schema(
        self: &Arc<Self>,
        address: SocketAddr,
        committed: &CommittedSchema,
        mut base: SchemaStamp,
    ) -> Option<HostId> {
        let version = committed.schema.version();
        // Retry with the peer's actual version as the base. A few attempts suffice because that version only
        // grows.
        for _ in 0..3 {
            let message = MembershipMessage::Schema(self.schema_message(committed, base));
            let Some(MembershipMessage::Schema(response)) = self.core.send_request(address, &message).await
            else {
                return None;
            };

            let from = response.from;
            let theirs = response.version;
            if theirs >= version
                && let Err(reason) = self.receive_schema(&response, address).await
            {
                self.core.contacts.log_rejection(address, &reason);
                return None;
            }

            if theirs >= version {
                self.core.update_state(|state| {
                    state.startup_sync.committed_schema.insert(from);
                    // A peer with an undecided vote may lack a committed change, so it does not count toward
                    // the startup majority.
                    if !response.undecided_vote {
                        state.startup_sync.schema.insert(from);
                    }
                });
                return Some(from);
            }
            base = theirs;
        }
        None
    }

    fn schema_message(&self, committed: &CommittedSchema, base: SchemaStamp) -> SchemaMessage {
        let CommittedSchema { ballot, schema } = committed;
        SchemaMessage {
            from: self.core.me(),
            cluster: self.core.cluster(),
            epoch: self.core.epoch(),
            ballot: *ballot,
            version: schema.version(),
            base,
            delta: schema.since(base),
            undecided_vote: false,
        }
    }

    /// Applies a peer's schema delta and responds with the changes that the peer lacks.
    pub(crate) async fn handle_schema(
        self: &Arc<Self>,
        message: SchemaMessage,
        from: SocketAddr,
    ) -> Result<SchemaMessage, ExchangeError> {
        let theirs = if message.base == SchemaStamp::default() { message.base } else { message.version };
        self.receive_schema(&message, from).await?;
        // Requests wait for this response, and the acceptor for the disk. To assume an open vote is always safe.
        let open_vote = self.core.is_disk_stalled()
            || self.undecided_vote().await?.is_some()
            || !self.core.state.lock().has_schema_of_epoch();
        Ok(SchemaMessage { undecided_vote: open_vote, ..self.schema_message(&self.core.committed(), theirs) })
    }

    /// Applies a peer's schema delta, unless it has nothing new or is based on a version that this node lacks.
    async fn receive_schema(
        self: &Arc<Self>,
        message: &SchemaMessage,
        from: SocketAddr,
    ) -> Result<(), ExchangeError> {
        let schema = {
            let state = self.core.state.lock();
            if message.cluster.is_none() || message.cluster != state.gossip.cluster() {
                return ExchangeError::conflict("received the schema of a different cluster");
            }
            state.schema.clone()
        };
        // If the base is missing, the sender sees this node's version in the response and resends from it.
        if schema.version() < message.base || schema.includes(&message.delta) {
            return Ok(());
        }
        // Peers offer the change again and again, and each copy would wait in memory, with a request behind it.
        if self.core.is_disk_stalled() {
            return ExchangeError::conflict("the disk has stalled, so the schema change is applied later");
        }
        // Invariant L1: a table that was created during a topology change is written only under both of its layouts.
        if !exchange::fetch_epoch(&self.core, from, message.epoch).await {
            return ExchangeError::conflict(
                "this node has not saved the latest ring yet, so the schema change is applied later",
            );
        }
        Ok(self.apply_schema(message.ballot, message.delta.clone()).await?)
    }

    /// Sends a committed schema to every live node, and returns the names of those that did not confirm it
    /// within `timeout`, or whose disk has stalled.
    pub(crate) async fn broadcast_schema(
        self: &Arc<Self>,
        chosen: &CommittedSchema,
        base: SchemaStamp,
        timeout: Duration,
    ) -> Vec<String> {
        let nodes = {
            let state = self.core.state.lock();
            let known = schema_digest(chosen.schema.version());
            let mut nodes = state.live_members();
            nodes.retain(|(host, _)| !state.announces(*host, key::SCHEMA_DIGEST, &known));
            nodes
        };

        let send = |(host, address)| async move {
            let delivered = within(&*self.core.runtime, timeout, async {
                while self.send_schema(address, chosen, base).await.is_none() {
                    self.core.runtime.sleep(SEND_RETRY).await;
                    // A node that has gone down or stalled must not hold up the statement until the timeout.
                    if !self.core.state.lock().gossip.is_up(host) {
                        break;
                    }
                    if self.core.views.load().is_stalled(host) {
                        return false;
                    }
                }
                true
            });
            (host, delivered.await == Some(true))
        };

        let delivered = futures::future::join_all(nodes.into_iter().map(send)).await;
        delivered
            .into_iter()
            .filter(|(_, delivered)| !delivered)
            .map(|(host, _)| self.core.state.lock().name(host))
            .collect()
    }

    /// Starts removing the dropped tables whose files were still on disk when this process started.
    pub(crate) async fn resume_drops(self: Arc<Self>) {
        // Invariant D10: to a schema from before a truncation, the current table looks dropped.
        while self.core.state.lock().ranges.is_everything_lost() {
            self.core.runtime.sleep(CATCH_UP_PAUSE).await;
        }
        let _guard = self.applying_schema.lock().await;
        let tables = self.core.tables.clone();
        // Unlike the published schema, the saved one has the tables of a change that was only partly applied.
        let dropped = self.with_acceptor(move |acceptor| Ok(tables.find_dropped(acceptor.schema()))).await;
        self.spawn_drop_tables(dropped.unwrap_or_default());
    }
}

/// Returns the tables that a schema change created or altered, and the ids of those it replaced or dropped.
/// `delta` must name every table that differs.
fn diff_tables(before: &Schema, after: &Schema, delta: &Schema) -> (Vec<Arc<TableDef>>, Vec<TableId>) {
    let mut created = Vec::new();
    let mut dropped = Vec::new();
    for (keyspace, name) in delta.table_names() {
        let old = before.shared_table(keyspace, name);
        let new = after.shared_table(keyspace, name);
        created.extend(new.filter(|new| old != Some(*new)).cloned());
        let removed = old.filter(|old| new.is_none_or(|new| new.id != old.id));
        dropped.extend(removed.map(|old| old.id));
        dropped.extend(removed.filter(|old| old.has_paxos_table).map(|old| old.id.paxos()));
    }
    (created, dropped)
}
