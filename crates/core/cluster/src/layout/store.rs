//! Persistence of the chain. A modified chain is a private draft until a background task has saved it, off the
//! node's main thread.

use crate::data_directory::LAYOUTS;
use crate::membership::shared::MembershipCore;
use crate::membership::state::join_request::LEFT;
use crate::schema::keyspaces_with_tables;
use dunlin_ranges::RangeFile;
use dunlin_ring::{ChangeSubject, LayoutChain, StageError, Staging};
use dunlin_types::HostId;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Delay after a failed attempt to save the chain to disk.
const RETRY: Duration = Duration::from_secs(1);

/// Error returned for an operator's topology command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OperateError {
    /// This node has not joined a cluster yet.
    #[error("this node is not part of a cluster yet")]
    NoCluster,
    /// The node to be removed is up. A live node must be decommissioned instead.
    #[error("node {0} is up: run `nodetool decommission` on it, or stop it first")]
    IsUp(HostId),
    /// The change could not be persisted and was discarded.
    #[error(
        "the change could not be saved (see this node's log): free disk space on this node, or run the \
         command on another node"
    )]
    NotSaved,
    /// The keyspace has no pending replication change.
    #[error("no replication change of keyspace {0} is staged or in progress")]
    NotAltered(String),
    /// This node has permanently left the cluster.
    #[error("{}", LEFT)]
    Left,
    /// This node has a cluster already, or does not have the given name of the member that it is to replace.
    #[error(
        "this command is for a new node named {0} that is waiting to be admitted: start such a node with an empty \
         data directory, or start a node of any name with `dunlin server --replace {0}`"
    )]
    NotReplacement(String),
    /// The text is neither the name of a known node nor a host id.
    #[error("no node has the name or host id {0:?}")]
    UnknownNode(String),
    /// Several nodes have this name; contains their host ids too.
    #[error("several nodes are named {0:?}; specify the host id: {ids}", ids = .1.join(" or "))]
    AmbiguousName(String, Vec<String>),
    /// The vnodes cannot be doubled while data is streamed.
    #[error("a topology change is in progress: run `nodetool wait`, and then this command again")]
    Changing,
    /// The vnodes cannot be doubled again.
    #[error("the ring has {0} vnodes, which is the most that it can have")]
    MostVnodes(u32),
    /// The members did not agree on a doubling in time.
    #[error(
        "no majority of the members has confirmed the doubling, which may still take effect: start the nodes that are \
         down, and repeat the command only if `nodetool describecluster` then still shows {0} vnodes"
    )]
    NotDecided(u32),
    /// The topology change is invalid or would lose data.
    #[error(transparent)]
    Stage(#[from] StageError),
}

/// Saves each draft of the chain to disk, and then lets it take effect.
pub(crate) async fn save_loop(core: Arc<MembershipCore>) {
    loop {
        core.save_now.notified().await;
        let Some(draft) = core.state.lock().draft.clone() else { continue };
        let fs = core.fs.clone();
        let chain = draft.clone();
        let ranges = core.state.lock().ranges.clone();

        // Invariant R3: the held ranges on disk are at most one chain behind, so a start knows what was given up.
        let save = move || ranges.save_file(&*fs, RangeFile::Held).and_then(|()| LAYOUTS.save(&*fs, &chain));
        match core.run_blocking(move || Ok(save()?)).await {
            // Changes made to the draft during the write are saved in the next iteration.
            Ok(()) => core.update_state(|state| {
                debug_assert!(
                    state.chain.as_ref().is_some_and(|saved| saved.epoch() <= draft.epoch()),
                    "invariant D4: the saved epoch never falls"
                );
                state.chain = Some(draft);
            }),
            Err(error) => {
                tracing::error!(
                    error = error.to_string(),
                    "cannot write the ring to disk (system/layouts, system/held): this node ignores topology \
                     changes until the write succeeds"
                );
                core.state.lock().discard_draft();
                // Wake the waiters before the retry delay, so that their commands fail without waiting
                // for it.
                core.draft_ended.notify_waiters();
                core.runtime.sleep(RETRY).await;
                // The empty update reconciles the state, which stages this node's own request again.
                core.update_state(|_| ());
            }
        }
        core.draft_ended.notify_waiters();
    }
}

/// Waits until all unsaved changes to the chain have been written to disk or discarded.
pub(crate) async fn wait_until_saved(core: &MembershipCore) {
    loop {
        let mut saved = pin!(core.draft_ended.notified());
        // Register before checking the state, so that a notification in between is not missed.
        saved.as_mut().enable();
        if core.state.lock().draft.is_none() {
            return;
        }
        saved.await;
    }
}

/// Runs `command`, which stages or cancels a topology change and is given this node's host id. Returns
/// once the result is durable.
pub(crate) async fn modify_staging<T>(
    core: &MembershipCore,
    command: impl FnOnce(HostId, &mut LayoutChain) -> Result<T, StageError>,
) -> Result<T, OperateError> {
    let (result, staged) = core.update_state(|state| {
        let me = state.me();
        let chain = state.draft().ok_or(OperateError::NoCluster)?;
        let result = command(me, chain)?;
        Ok::<_, OperateError>((result, chain.staging().clone()))
    })?;
    wait_until_saved(core).await;
    // If the save failed, the draft was discarded along with the command. Merging changes nothing only if
    // it was saved.
    let state = core.state.lock();
    let is_saved = state.chain.as_ref().is_some_and(|chain| !Staging::clone(chain.staging()).merge(&staged));
    if is_saved { Ok(result) } else { Err(OperateError::NotSaved) }
}

/// Stages a topology or replication change by calling `stage`, unless it would lose data in a keyspace
/// not listed in `accepted`. Returns once the change is on disk.
pub(crate) async fn stage_checked<T>(
    core: &MembershipCore,
    subject: ChangeSubject,
    accepted: &[String],
    stage: impl FnOnce(HostId, &mut LayoutChain) -> Result<T, StageError>,
) -> Result<T, OperateError> {
    let keyspaces = keyspaces_with_tables(&core.committed().schema);
    let resyncing = core.state.lock().resyncing();
    let stage = |me, chain: &mut LayoutChain| {
        let staged = stage(me, chain)?;
        if let ChangeSubject::Host(host) = subject {
            chain.check_sources((me, host), &resyncing, &keyspaces, accepted)?;
        }
        Ok(staged)
    };
    let staged = modify_staging(core, |me, chain| {
        chain.stage_checked(me, &subject, &keyspaces, accepted, |chain| stage(me, chain))
    })
    .await?;
    if !accepted.is_empty() {
        tracing::info!(keyspaces = accepted.join(","), "operator accepted data loss");
    }
    Ok(staged)
}
