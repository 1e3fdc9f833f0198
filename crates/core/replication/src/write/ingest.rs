//! Writes a batch of restored or loaded records as SSTable blocks, past the commit logs and memtables of its owners.
//!
//! Invariant D8: this is only a faster write at ALL. In every unusual state it fails, and the caller writes the
//! records one by one.

use crate::coordinator::Coordinator;
use crate::core::{CallError, ReplicationCore, decode_response};
use crate::message::restore::IngestRequest;
use crate::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::replica::ingest::{INGEST_TIMEOUT, OpenIngestions};
use crate::view::View;
use dunlin_ring::Layout;
use dunlin_storage::{BlockPage, BlockPageBuilder};
use dunlin_transport::Lane;
use dunlin_types::runtime::{blocking, timeout};
use dunlin_types::{HostId, Key, MonoTime, Record, ReplicaOutcome, TableDef, TokenRange};
use futures::future::join_all;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Size of a block before compression, in bytes.
const BLOCK_BYTES: usize = 4096;
/// Size in bytes at which a page ends.
const PAGE_BYTES: usize = 512 << 10;
/// Size in bytes at which a request ends, so that it leaves room for other calls on the bulk lane.
const REQUEST_BYTES: usize = 3 << 20;
/// Delay before a request to an overloaded owner is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Reason why nothing is ingested while there are several layouts.
const CHANGING: &str = "the topology is changing";

impl Coordinator {
    /// Has every owner of `records` durably ingest its share as one SSTable. They may be in any order, and must not be
    /// bundles. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the topology is changing, or an owner is down, archives its commit log, is being
    /// resynchronised or does not acknowledge in time. Some owners may have the records.
    pub async fn ingest(&self, table: &TableDef, records: Arc<Vec<(Key, Record)>>) -> Result<(), String> {
        let core = &*self.core;
        let view = core.views.load();
        let made = core.runtime.wall();
        // A resynchronisation waits that long for old records that are in flight.
        let deadline = core.runtime.mono().after(INGEST_TIMEOUT.min(core.time.bounds.flight));
        core.ranges.note_backdated(made);

        let table = view.table(table.id).ok_or("the table was dropped")?;
        let [layout] = &view.layouts[..] else { return Err(CHANGING.to_owned()) };
        let layout = Arc::clone(layout);
        let def = Arc::clone(&table.def);
        let pages = blocking(&*core.runtime, move || encode_pages(&layout, &def, &records)).await;

        let mut shares = BTreeMap::<HostId, Vec<_>>::new();
        for (range, page) in pages.ok_or("the node is shutting down")? {
            let owners = view.replicas(table, range.first).hosts;
            if owners.is_empty() {
                return Err("the keyspace has no replicas".to_owned());
            }
            for host in owners {
                shares.entry(host).or_default().push((range, page.clone()));
            }
        }
        if let Some(down) = shares.keys().find(|host| !view.is_alive(**host)) {
            return Err(format!("{} is down", view.name_of(*down)));
        }

        let table = table.def.id;
        let file = core.runtime.random();
        let mut calls = Vec::new();
        for (host, pages) in shares {
            let whole = IngestRequest { table, made, file, part: 0, is_last: true, pages };
            calls.push(send_share(core, &view, host, whole, deadline));
        }
        join_all(calls).await.into_iter().collect::<Result<(), String>>()?;

        // Invariant L2: the new owners in a later layout may have streamed before the records arrived.
        if core.views.peek().fence.newest == view.fence.newest { Ok(()) } else { Err(CHANGING.to_owned()) }
    }
}

/// Sorts records, merges those of one key, and returns their pages. No page spans two vnodes.
fn encode_pages(
    layout: &Layout,
    table: &TableDef,
    records: &[(Key, Record)],
) -> Vec<(TokenRange, BlockPage)> {
    let mut sorted: Vec<_> =
        records.iter().map(|(key, record)| (layout.token(table, key), key, record)).collect();
    sorted.sort_by_key(|(token, key, _)| (*token, *key));

    let mut pages = Vec::new();
    for of_vnode in sorted.chunk_by(|a, b| layout.vnode_of(a.0) == layout.vnode_of(b.0)) {
        let mut keys = of_vnode.chunk_by(|a, b| a.1 == b.1).peekable();
        while let Some(first) = keys.peek() {
            let mut range = TokenRange::single(first[0].0);
            let mut page = BlockPageBuilder::new(table.compression, BLOCK_BYTES);
            while page.bytes() < PAGE_BYTES
                && let Some([(token, key, record), others @ ..]) = keys.next()
            {
                let mut merged = Cow::Borrowed(*record);
                for (_, _, other) in others {
                    merged.to_mut().merge(other);
                }
                merged.with_bytes(|bytes| page.push(*token, key.as_bytes(), bytes));
                range.last = *token;
            }
            pages.push((range, page.finish()));
        }
    }
    pages
}

/// Has one owner ingest all its pages, and waits while it is overloaded.
async fn send_share(
    core: &ReplicationCore,
    view: &View,
    host: HostId,
    whole: IngestRequest,
    deadline: MonoTime,
) -> Result<(), String> {
    let peer = view.peers.get(&host).filter(|_| host != view.me);
    let bytes_max = if core.runtime.buggify("ingest_short_request") { 1 } else { REQUEST_BYTES };
    let parts = if peer.is_some() { split_request(&whole, bytes_max) } else { vec![whole] };
    let failed = |reason: &str| format!("{} did not ingest them ({reason})", view.name_of(host));

    let mut next = 0;
    while let Some(request) = parts.get(next).cloned() {
        let left = core.remaining(deadline);
        if left.is_zero() {
            return Err(failed("timeout"));
        }

        let response = match peer {
            // Not `core.call`, whose latency estimates are for reads.
            Some(peer) => {
                let body = view.encode(ReplicaRequest::Ingest(Box::new(request)));
                decode_response(core.transport.call(peer.address, Lane::Bulk, body, left).await)
            }
            None => {
                let open = Arc::new(OpenIngestions::default());
                let received = open.receive(core, (host, view.fence), request);
                let received =
                    timeout(&*core.runtime, left, received).await.ok_or_else(|| failed("timeout"))?;
                Ok(received.map_or_else(ReplicaResponse::Rejected, |()| ReplicaResponse::Ingested))
            }
        };

        match response {
            Ok(ReplicaResponse::Ingested) => {
                next += 1;
                continue;
            }
            Err(CallError::NotSent(ReplicaOutcome::Overloaded)) => {}
            // A rejection has made the owner abandon the earlier parts.
            Ok(ReplicaResponse::Rejected(ReplicaRejection::Overloaded { .. })) => next = 0,
            Ok(ReplicaResponse::Rejected(rejection)) => return Err(failed(&rejection.to_string())),
            Ok(_) => return Err(failed("unexpected response")),
            Err(error) => return Err(failed(error.outcome().name())),
        }
        core.runtime.sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Splits a request into parts that end with the page that reaches `bytes_max`.
fn split_request(whole: &IngestRequest, bytes_max: usize) -> Vec<IngestRequest> {
    let mut parts = Vec::new();
    let mut pages = Vec::new();
    let mut bytes = 0;
    for (number, page) in (1..).zip(&whole.pages) {
        bytes += page.1.blocks.len();
        pages.push(page.clone());
        let is_last = number == whole.pages.len();
        if is_last || bytes >= bytes_max {
            parts.push(IngestRequest {
                part: parts.len(),
                is_last,
                pages: std::mem::take(&mut pages),
                ..*whole
            });
            bytes = 0;
        }
    }
    parts
}
