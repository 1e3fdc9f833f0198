//! Operator commands that change the topology: join, replace, decommission, remove, abort, and the doubling of vnodes.

use crate::layout::store::{self, OperateError};
use crate::membership::shared::MembershipCore;
use crate::membership::state::join_request::JoinMode;
use crate::schema::proposer::SchemaProposer;
use dunlin_peers::view::View;
use dunlin_ring::{ChangeSubject, StageError, StagedChange};
use dunlin_types::HostId;
use dunlin_types::runtime::timeout;
use dunlin_types::schema::Schema;
use std::sync::Arc;
use std::time::Duration;

/// Maximum time for which `--accept-data-loss` on a new node waits for the cluster's ring and schema, which
/// are needed to compute the loss.
const CLUSTER_STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for the members to agree on a doubling of the vnodes.
const DOUBLING_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts at that.
const DOUBLING_RETRY: Duration = Duration::from_millis(200);

/// Stages and cancels topology changes.
pub struct Topology {
    pub(crate) core: Arc<MembershipCore>,
    pub(crate) proposer: Arc<SchemaProposer>,
}

impl Topology {
    /// Makes this node stage its join request again after the request was aborted.
    ///
    /// # Errors
    ///
    /// Fails if the node has permanently left the cluster.
    pub fn retry_join(&self) -> Result<(), OperateError> {
        self.core.update_state(|state| {
            state.join_request.staged_for = None;
            if state.join_request.has_left { Err(OperateError::Left) } else { Ok(()) }
        })
    }

    /// Requests that this new node replace the member `dead`, after the cluster rejected it for having the
    /// same name. The names must be equal: under another name the node could be admitted at any moment,
    /// before the members have checked that the old node is dead.
    ///
    /// # Errors
    ///
    /// Fails if this node already has a cluster or is not named `dead`.
    pub fn replace_same_name(&self, dead: &str) -> Result<(), OperateError> {
        self.core.update_state(|state| {
            let me = state.me();
            let replaced = state.chain.as_ref().and_then(|chain| chain.replacement_target(me));
            if replaced.is_some_and(|host| state.name(host) == dead) {
                return Ok(());
            }
            if state.chain.is_some() || state.member.name != dead {
                return Err(OperateError::NotReplacement(dead.to_owned()));
            }
            state.join_request.mode = JoinMode::Replace(dead.to_owned());
            Ok(())
        })
    }

    /// Accepts data loss in `keyspaces` for the change that this node requested at startup (a join, a
    /// replacement, or a new weight, rack or data center). Returns once the acceptance is durable.
    ///
    /// # Errors
    ///
    /// Fails with [`StageError::DataLoss`], accepting nothing, if the change also loses data in other
    /// keyspaces. Also fails if the cluster's layouts and schema do not arrive in time or the change cannot
    /// be saved.
    pub async fn accept_data_loss(&self, keyspaces: &[String]) -> Result<(), OperateError> {
        let knows_cluster = |view: &View| !view.layouts.is_empty() && *view.schema != Schema::default();
        let known =
            timeout(&*self.core.runtime, CLUSTER_STATE_TIMEOUT, self.core.views.wait_until(knows_cluster));
        known.await.ok_or(OperateError::NoCluster)?;
        store::wait_until_saved(&self.core).await;
        let host = self.core.state.lock().own_change();
        store::stage_checked(&self.core, ChangeSubject::Host(host), keyspaces, |_, _| Ok(())).await
    }

    /// Stages the decommissioning of this node, whose data is then streamed to the other nodes. Does not wait
    /// for the streaming.
    ///
    /// # Errors
    ///
    /// Fails if the change would drop the last replica of a range in a keyspace not listed in `accepted`, is
    /// invalid (for example, for the last member) or cannot be saved, or if this node has no cluster.
    pub async fn decommission(&self, accepted: &[String]) -> Result<(), OperateError> {
        let me = self.core.me();
        self.stage(me, StagedChange::Leave, accepted).await
    }

    /// Checks that the failure detector does not consider `host` up, which every removal requires.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::IsUp`] otherwise.
    pub fn check_is_down(&self, host: HostId) -> Result<(), OperateError> {
        if self.core.state.lock().gossip.is_up(host) { Err(OperateError::IsUp(host)) } else { Ok(()) }
    }

    /// Stages the removal of a node that is permanently dead or never became a member.
    ///
    /// # Errors
    ///
    /// Fails if the node is unknown or up, or if the change cannot be staged or saved. Also fails, regardless
    /// of `force`, if it would drop the last replica of a range in a keyspace not listed in `accepted`.
    pub async fn remove(&self, host: HostId, force: bool, accepted: &[String]) -> Result<(), OperateError> {
        if !self.core.state.lock().known_hosts().contains(&host) {
            return Err(StageError::NotMember(host).into());
        }
        self.check_is_down(host)?;
        self.stage(host, if force { StagedChange::ForceRemove } else { StagedChange::Remove }, accepted).await
    }

    /// Cancels the staged change for a node, as far as this node has seen it. A replacement can be cancelled
    /// by the host id of either the old or the new node.
    ///
    /// # Errors
    ///
    /// Fails if this node has no cluster, no change is pending for `host`, or the cancellation cannot be
    /// saved.
    pub async fn abort_change(&self, host: HostId) -> Result<(), OperateError> {
        let replaced = self.core.state.lock().chain.as_ref().and_then(|chain| chain.replacement_target(host));
        store::modify_staging(&self.core, |_, chain| chain.abort(replaced.unwrap_or(host))).await?;
        self.log_staged(host, "abort");
        Ok(())
    }

    /// Cancels a keyspace's pending replication change, as far as this node has seen it.
    ///
    /// # Errors
    ///
    /// Fails if no such change is pending, this node has no cluster, or the cancellation cannot be saved.
    pub async fn abort_replication(&self, keyspace: &str) -> Result<(), OperateError> {
        if store::modify_staging(&self.core, |_, chain| Ok(chain.abort_keyspace(keyspace))).await? {
            Ok(())
        } else {
            Err(OperateError::NotAltered(keyspace.to_owned()))
        }
    }

    /// Doubles the vnodes of the ring, and returns their new number once a majority of the members has agreed. No data
    /// moves. Concurrent calls count as one.
    ///
    /// # Errors
    ///
    /// Fails if this node is not a member, a change is in progress, or the ring has the most vnodes. After
    /// [`OperateError::NotDecided`] the doubling may still take effect.
    pub async fn double_vnodes(&self) -> Result<u32, OperateError> {
        let core = &self.core;
        let chain = || {
            core.chain().filter(|chain| chain.completed().contains(core.me())).ok_or(OperateError::NoCluster)
        };
        let before = chain()?.completed().vnodes.get();

        let attempts = async {
            loop {
                let chain = chain()?;
                if chain.completed().vnodes.get() > before {
                    return Ok(chain.completed().vnodes.get());
                }
                if chain.in_transition() {
                    return Err(OperateError::Changing);
                }
                let next = chain.with_doubled_vnodes(core.committed().schema.version());
                if self.proposer.commit_chain(next.ok_or(OperateError::MostVnodes(before))?).await {
                    tracing::info!(vnodes = 2 * before, "the vnodes were doubled");
                    return Ok(2 * before);
                }
                core.runtime.sleep(DOUBLING_RETRY).await;
            }
        };
        timeout(&*core.runtime, DOUBLING_TIMEOUT, attempts).await.ok_or(OperateError::NotDecided(before))?
    }

    async fn stage(
        &self,
        host: HostId,
        change: StagedChange,
        accepted: &[String],
    ) -> Result<(), OperateError> {
        let what = change.name();
        store::stage_checked(&self.core, ChangeSubject::Host(host), accepted, |me, chain| {
            chain.stage(me, host, change)
        })
        .await?;
        self.log_staged(host, what);
        Ok(())
    }

    fn log_staged(&self, host: HostId, what: &str) {
        let node = self.core.state.lock().name(host);
        tracing::info!(node, %host, what, "membership change staged");
    }
}
