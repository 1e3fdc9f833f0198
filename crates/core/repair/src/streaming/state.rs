//! State that a node's copies share, as their source and as their receiver: what it has pulled, and their rate.

use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::stream::PulledTokens;
use dunlin_peers::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_types::codec::stable;
use dunlin_types::{HostId, MonoTime, TableId, TokenBucket, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of pages that a source reads or holds back at a time.
const PAGES_MAX: usize = 64;
/// Idle time that counts towards the configured rate, so that late timers do not lower it.
const BURST: Duration = Duration::from_millis(10);

pub(crate) struct StreamState {
    /// The tokens that the local replica has pulled for each active layout.
    pulled_tokens: Mutex<BTreeMap<LayoutStamp, BTreeMap<TableId, PulledTokens>>>,
    /// Layout of the transfer that is running.
    running: Mutex<Weak<LayoutStamp>>,
    /// Times until which this node pulls nothing from owners that have failed. The lock is held during those pulls, so
    /// that they run one at a time.
    pub(super) avoided: tokio::sync::Mutex<BTreeMap<HostId, MonoTime>>,
    pub(super) pages: Semaphore,
    /// Random number that differs after a restart.
    pub(super) run: OnceLock<u64>,
    bucket: tokio::sync::Mutex<TokenBucket>,
}

impl Default for StreamState {
    fn default() -> StreamState {
        StreamState {
            pulled_tokens: Mutex::default(),
            running: Mutex::default(),
            avoided: tokio::sync::Mutex::default(),
            pages: Semaphore::new(PAGES_MAX),
            run: OnceLock::new(),
            bucket: tokio::sync::Mutex::new(TokenBucket::new(BURST)),
        }
    }
}

pub(super) fn is_active(view: &View, layout: LayoutStamp) -> bool {
    view.layouts.iter().any(|active| LayoutStamp::of(active) == layout)
}

impl StreamState {
    /// Records that this node streams for `layout` until the result is dropped.
    pub(super) fn begin(&self, layout: LayoutStamp) -> Arc<LayoutStamp> {
        let guard = Arc::new(layout);
        *self.running.lock() = Arc::downgrade(&guard);
        guard
    }

    pub(super) fn is_running(&self, layout: LayoutStamp) -> bool {
        self.running.lock().upgrade().is_some_and(|running| *running == layout)
    }

    /// Returns the tokens of a table that the local replica has pulled for a layout.
    pub(super) fn pulled(&self, core: &ReplicationCore, layout: LayoutStamp, table: TableId) -> PulledTokens {
        self.record(core, layout, table, &PulledTokens::default())
    }

    /// Adds tokens whose data is durable here (invariant L12), and returns all that were pulled.
    pub(super) fn record(
        &self,
        core: &ReplicationCore,
        layout: LayoutStamp,
        table: TableId,
        added: &PulledTokens,
    ) -> PulledTokens {
        let view = core.views.load();
        let mut layouts = self.pulled_tokens.lock();
        layouts.retain(|known, _| is_active(&view, *known));
        let tokens =
            layouts.entry(layout).or_default().entry(table).or_insert_with(|| read_note(core, layout, table));
        tokens.add(added, TokenRange::ALL);
        tokens.clone()
    }

    /// Returns the note for the ingestion of a file that has the data of `added`. Of concurrent ingestions the last
    /// note remains, which at worst lists too little.
    pub(super) fn note(
        &self,
        core: &ReplicationCore,
        layout: LayoutStamp,
        table: TableId,
        added: &PulledTokens,
    ) -> Bytes {
        let mut tokens = self.pulled(core, layout, table);
        tokens.add(added, TokenRange::ALL);
        stable::encode(&(layout, tokens)).into()
    }

    /// Pauses for a page that was sent or received, according to client load and the configured rate.
    ///
    /// Pages wait for their turn, so each is charged at the rate of that moment. Charging all pages in flight at once
    /// would delay every change of the rate.
    pub(super) async fn pace(&self, core: &ReplicationCore, bytes: usize) {
        let mut bucket = self.bucket.lock().await;
        core.foreground
            .throttle_bytes(&*core.runtime, bytes, core.node.config.repair.stream_rate_min.get())
            .await;
        keep_rate(core, &mut bucket, bytes).await;
    }

    /// Pauses for the messages of an exchange, according to the configured rate. An exchange yields to clients itself.
    pub(crate) async fn pace_exchange(&self, core: &ReplicationCore, bytes: usize) {
        if core.node.config.repair.stream_rate.get() > 0 {
            let mut bucket = self.bucket.lock().await;
            keep_rate(core, &mut bucket, bytes).await;
        }
    }
}

async fn keep_rate(core: &ReplicationCore, bucket: &mut TokenBucket, bytes: usize) {
    let rate = core.node.config.repair.stream_rate.get();
    if rate > 0 {
        let now = core.runtime.mono();
        bucket.charge(now, Duration::from_secs_f64(bytes as f64 / rate as f64));
        let delay = bucket.delay(now);
        if !delay.is_zero() {
            core.runtime.sleep(delay).await;
        }
    }
}

/// Returns the tokens that an earlier run of this node had ingested for the layout.
fn read_note(core: &ReplicationCore, layout: LayoutStamp, table: TableId) -> PulledTokens {
    match stable::decode::<(LayoutStamp, PulledTokens)>(&core.local.store.ingest_note(table), "note") {
        Ok((noted, tokens)) if noted == layout => {
            core.runtime.event("stream_resumed", table.0, 0);
            tokens
        }
        _ => PulledTokens::default(),
    }
}
