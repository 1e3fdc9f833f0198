//! Propagation of the chain between nodes.

use crate::data_directory::check_ring_settings;
use crate::discovery::ADDRESSES_MAX;
use crate::error::{ExchangeError, MetadataError};
use crate::layout::store;
use crate::membership::shared::MembershipCore;
use crate::message::{ChainMessage, MembershipMessage};
use dunlin_ring::LayoutChain;
use dunlin_types::runtime::timeout;
use futures::stream::{FuturesUnordered, StreamExt};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between two broadcasts of a changed chain to peers.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum number of peers to which a changed chain is pushed at once. Other peers get it from those, or see the new
/// digest in gossip and fetch it.
pub(crate) const BROADCAST_PEERS_MAX: usize = 7;
/// Increase of [`throttle_delay`] for each live peer beyond [`BROADCAST_PEERS_MAX`].
const DELAY_PER_PEER: Duration = Duration::from_micros(500);
/// Time for which a broadcast waits for the responses.
const BROADCAST_TIMEOUT: Duration = Duration::from_millis(250);

/// Builds the message that carries this node's chain or, if it has no cluster, the state of its search for one.
pub(crate) fn chain_message(core: &MembershipCore) -> ChainMessage {
    let (from, chain, replaces) = {
        let state = core.state.lock();
        (state.me(), state.chain.clone(), state.join_request.mode.replaces().map(str::to_owned))
    };

    let is_discovering = chain.is_none();
    let discovery = core.discovery.lock();
    ChainMessage {
        from,
        address: core.transport.local_addr(),
        cluster_name: core.settings.cluster_name.clone(),
        chain,
        seeds: if is_discovering {
            discovery.addresses(&core.seeds).into_iter().take(ADDRESSES_MAX).collect()
        } else {
            Vec::new()
        },
        nominee: discovery.nominee.filter(|_| is_discovering),
        replaces: replaces.filter(|_| is_discovering),
    }
}

/// Merges a peer's chain, or adopts the peer's cluster if this node has none. `is_response` means that the
/// message responds to a request sent since this node started, and so is current.
pub(crate) async fn merge_chain(
    core: &Arc<MembershipCore>,
    message: ChainMessage,
    is_response: bool,
) -> Result<(), ExchangeError> {
    if message.cluster_name != core.settings.cluster_name {
        return ExchangeError::conflict(format!(
            "cluster name is {:?}, expected {:?}",
            message.cluster_name, core.settings.cluster_name
        ));
    }

    let Some(theirs) = message.chain else { return Ok(()) };
    if !core.has_cluster() {
        core.enter_cluster(adopt_cluster(core.clone(), theirs.clone())).await?;
    }

    core.update_state(|state| {
        match state.draft() {
            Some(mine) if mine.cluster() != theirs.cluster() => {
                return ExchangeError::conflict(format!(
                    "the peer belongs to cluster {}, but this node belongs to {}",
                    theirs.cluster(),
                    mine.cluster()
                ));
            }
            Some(mine) => drop(mine.merge(&theirs)),
            None => return Err(MetadataError::Stopping.into()),
        }
        if is_response {
            // The peer counts toward the startup sync only once the merged layouts are on disk.
            state.startup_sync.layouts_unsaved.insert(message.from);
        }
        Ok(())
    })
}

/// Exchanges chains with the node at `address`.
pub(crate) async fn fetch_chain(core: &Arc<MembershipCore>, address: SocketAddr) {
    let message = MembershipMessage::Chain(chain_message(core));
    let Some(MembershipMessage::Chain(response)) = core.send_request(address, &message).await else { return };
    if let Err(reason) = merge_chain(core, response, true).await {
        core.contacts.log_rejection(address, &reason);
    }
}

/// Fetches the chain of the node at `address`, unless this node has saved `epoch` or a later one. Returns whether it has
/// afterwards.
pub(crate) async fn fetch_epoch(core: &Arc<MembershipCore>, address: SocketAddr, epoch: u64) -> bool {
    if core.epoch() < epoch && !core.is_disk_stalled() {
        fetch_chain(core, address).await;
        store::wait_until_saved(core).await;
    }
    core.epoch() >= epoch
}

/// Returns the time to add between two broadcasts, and between two gossip rounds that changes cause. The size of a chain
/// and the number of progress reports grow with the cluster. The delay grows likewise, which bounds the bytes that a node
/// sends per second.
pub(crate) fn throttle_delay(core: &MembershipCore) -> Duration {
    let further = core.state.lock().live_members().len().saturating_sub(BROADCAST_PEERS_MAX);
    DELAY_PER_PEER * u32::try_from(further).unwrap_or(u32::MAX)
}

/// Pushes each change of the chain to live peers immediately, and merges their responses.
#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
pub(crate) async fn broadcast_loop(core: Arc<MembershipCore>) {
    loop {
        core.broadcast_now.notified().await;
        if core.runtime.buggify("spread_late") {
            core.runtime.sleep(Duration::from_millis(300)).await;
        }
        let mut targets = core.state.lock().peers_with_different_chain();
        while targets.len() > BROADCAST_PEERS_MAX {
            let skipped = core.runtime.below(targets.len() as u64) as usize;
            targets.swap_remove(skipped);
        }
        let mut calls: FuturesUnordered<_> =
            targets.into_iter().map(|(_, address)| fetch_chain(&core, address)).collect();
        let all = async { while calls.next().await.is_some() {} };
        // A slow peer must not delay later broadcasts to the others; it catches up through gossip.
        timeout(&*core.runtime, BROADCAST_TIMEOUT, all).await;
        core.runtime.sleep(BROADCAST_INTERVAL + throttle_delay(&core)).await;
    }
}

/// Makes the cluster of a peer's `chain` this node's, on disk and then in memory.
async fn adopt_cluster(core: Arc<MembershipCore>, mut chain: LayoutChain) -> Result<(), ExchangeError> {
    // Stage a requested replacement in the first saved chain, so that it survives a restart.
    core.state.lock().stage_replacement(&mut chain)?;
    check_ring_settings(core.settings.vnodes, core.settings.partitioner, &chain)?;
    let cluster = chain.cluster();
    let saver = core.clone();
    let chain = core.run_blocking(move || saver.save_first_chain(&chain).map(|()| chain)).await?;
    core.update_state(|state| {
        debug_assert!(state.chain.is_none(), "a node enters only one cluster");
        state.gossip.set_cluster(cluster);
        state.chain = Some(chain);
    });
    core.runtime.event("cluster_discovered", cluster.short(), 0);
    tracing::info!(%cluster, "discovered the cluster");
    Ok(())
}
