//! The current cluster view of a node, which all of its workers read.
//!
//! A node has one current [`View`] (invariant S2), so that no worker acts on an older one than another has seen. Each
//! worker but the first uses an equal copy of it, so that requests on different workers update no common
//! reference count. Every read compares the copy with the current view, and renews it if that has changed.

use super::{ArcSwap, AtomicUsize, Guard, Mutex};
use crate::message::ReplicaRejection;
use crate::view::View;
use dunlin_ring::{Fence, FenceMismatch, LayoutStamp};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, HostId, TableId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Callbacks for synchronising with a peer that has a different ring layout or schema.
pub trait PeerSync: Send + Sync {
    /// Reports that a peer has a ring layout unknown to this node. The server fetches the peer's ring layouts
    /// and schema and publishes a new [`View`]. Must not block.
    fn on_newer_layout(&self, peer: HostId, stamp: LayoutStamp);

    /// Exchanges schemas with a peer. Returns whether both nodes then have the same schema and it is in the
    /// current cluster view.
    fn compare_schema(&self, peer: HostId) -> BoxFuture<'static, bool>;

    /// Exchanges durable commit log positions with a peer, so that either node can later detect that the other's
    /// data directory was rolled back, and schemas if they differ. Returns whether both succeeded.
    fn exchange_progress(&self, _peer: HostId) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Commits the schema change that gives a table its Paxos table, unless it has one or was dropped.
    ///
    /// # Errors
    ///
    /// Fails like any schema change.
    fn create_paxos_table(&self, _base: TableId) -> BoxFuture<'static, Result<(), Box<ClusterError>>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// A worker's handle on its node's current [`View`], with notification of changes.
pub struct Views {
    node: Arc<Published>,
    /// This worker's copy of the view that was current when it last looked. The first worker has none.
    copy: Option<ArcSwap<View>>,
}

struct Published {
    current: ArcSwap<View>,
    /// Address of the current view; zero while it is being replaced.
    address: AtomicUsize,
    /// Held while the view is replaced.
    replacing: Mutex<()>,
    changed: Notify,
    peer_sync: Arc<dyn PeerSync>,
    /// Highest ring layout version that a peer was [reported](Views::report) with.
    reported: AtomicU64,
}

impl Views {
    /// Creates the holder with an initial cluster view, and the callbacks for newer ring layouts and schemas.
    pub fn with_peer_sync(view: View, peer_sync: Arc<dyn PeerSync>) -> Views {
        let current = ArcSwap::from_pointee(view);
        let node = Published {
            address: AtomicUsize::new(address_of(&current.load())),
            current,
            replacing: Mutex::new(()),
            changed: Notify::new(),
            peer_sync,
            reported: AtomicU64::new(0),
        };
        Views { node: Arc::new(node), copy: None }
    }

    /// Creates the handle of another worker of the same node.
    pub fn for_worker(&self) -> Views {
        let copy = ArcSwap::from_pointee(self.node.current.load_full().copy(None));
        Views { node: Arc::clone(&self.node), copy: Some(copy) }
    }

    /// Publishes a new cluster view and wakes all waiting tasks.
    pub fn set(&self, view: impl Into<Arc<View>>) {
        let view = view.into();
        let address = address_of(&view);
        let replacing = self.node.replacing.lock();
        // Invariant S2: once any worker can see the new view, none takes the old one for current.
        self.node.address.store(0, Ordering::SeqCst);
        self.node.current.store(view);
        self.node.address.store(address, Ordering::SeqCst);
        drop(replacing);
        self.node.changed.notify_waiters();
    }

    /// Returns `true` only if a view that was loaded earlier is still the current one. That is faster than a load.
    #[inline]
    pub fn is_current(&self, view: &View) -> bool {
        // The caller's view cannot have been freed, so no other has its address.
        self.node.address.load(Ordering::SeqCst) == address_of(view.original.as_deref().unwrap_or(view))
    }

    /// Replaces a view that was loaded earlier by the current one.
    #[inline]
    pub fn renew(&self, view: &mut Arc<View>) {
        if !self.is_current(view) {
            *view = self.load();
        }
    }

    /// Returns the ring layouts of the current view, which `known` usually still is.
    #[inline]
    pub fn fence(&self, known: &View) -> Fence {
        if self.is_current(known) { known.fence } else { self.peek().fence }
    }

    /// Returns a guard for the current cluster view, for brief use.
    pub fn peek(&self) -> Guard<Arc<View>> {
        let current = self.node.current.load();
        let Some(copy) = &self.copy else { return current };
        let last = copy.load();
        if last.original.as_ref().is_some_and(|original| Arc::ptr_eq(original, &current)) {
            return last;
        }

        let renewed = Arc::new(View::copy(&current, Some(&last)));
        copy.store(Arc::clone(&renewed));
        Guard::from_inner(renewed)
    }

    /// Returns the current cluster view as an `Arc` that may be held for long.
    #[inline]
    pub fn load(&self) -> Arc<View> {
        Guard::into_inner(self.peek())
    }

    /// Compares the ring layouts under which a peer sent a request with those in `view`, using one of the
    /// rules in [`dunlin_ring::fence`]. If the peer knows a later decision, also has the server fetch it.
    ///
    /// # Errors
    ///
    /// Fails with `StaleLayout` if the rule finds the sender outdated, or with `Behind` if it finds this node
    /// outdated.
    pub fn check(
        &self,
        view: &View,
        (peer, fence): (HostId, Fence),
        rule: impl FnOnce(Fence, Fence) -> Result<(), FenceMismatch>,
    ) -> Result<(), ReplicaRejection> {
        let mine = view.fence.newest;
        if fence.newest.version > mine.version || fence.read > view.fence.read {
            self.report(peer, fence.newest);
        }

        rule(view.fence, fence).map_err(|why| match why {
            FenceMismatch::SenderStale => ReplicaRejection::StaleLayout(mine),
            FenceMismatch::ReplicaBehind => ReplicaRejection::Behind(mine),
        })
    }

    /// Reports that a peer, whose newest ring layout is `stamp`, knows a later decision than this node, so that the
    /// server fetches it.
    pub fn report(&self, peer: HostId, stamp: LayoutStamp) {
        self.node.reported.fetch_max(stamp.version, Ordering::SeqCst);
        self.node.peer_sync.on_newer_layout(peer, stamp);
    }

    /// Returns the callbacks for synchronising with a peer.
    pub fn peer_sync(&self) -> &dyn PeerSync {
        &*self.node.peer_sync
    }

    /// Returns whether a peer was seen with a newer ring layout. Writes made under it may already be stored here.
    ///
    /// Versions never fall, so this ends when the node catches up. The exception is a node that returns after its removal
    /// was forced: its version may be one that the cluster does not reach, and cleanup then waits for a restart.
    pub fn is_behind(&self) -> bool {
        let mine = self.peek().fence.newest.version;
        self.node.reported.load(Ordering::SeqCst) > mine
    }

    /// Waits until the current cluster view satisfies `condition`, and returns it. Has no timeout; the caller
    /// must apply one. Cancel-safe.
    pub async fn wait_until(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        loop {
            // Register for notification before loading the view, so that no change in between is missed.
            let mut changed = std::pin::pin!(self.node.changed.notified());
            changed.as_mut().enable();
            let view = self.load();
            if condition(&view) {
                return view;
            }
            changed.await;
        }
    }
}

#[inline]
fn address_of(view: &View) -> usize {
    std::ptr::from_ref(view).addr()
}

#[cfg(test)]
impl Views {
    /// Creates the holder of a node that never synchronises with its peers.
    pub fn new(view: View) -> Views {
        struct NoPeers;

        impl PeerSync for NoPeers {
            fn on_newer_layout(&self, _peer: HostId, _stamp: LayoutStamp) {}

            fn compare_schema(&self, _peer: HostId) -> BoxFuture<'static, bool> {
                Box::pin(std::future::ready(false))
            }
        }

        Views::with_peer_sync(view, Arc::new(NoPeers))
    }
}
