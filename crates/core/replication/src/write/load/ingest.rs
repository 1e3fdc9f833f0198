//! Writes a batch of restored or loaded records as SSTable blocks, past the commit logs and memtables of its owners.
//!
//! Invariant D8: this is only a faster write at a consistency level. In every unusual state it fails, and the caller
//! writes the records one by one.

use super::record_batch::RecordBatch;
use crate::coordinator::Coordinator;
use crate::write::load::on_owner::{ARCHIVING, INGEST_TIMEOUT, OpenIngestions};
use dunlin_peers::core::{CallError, ReplicationCore, decode_response};
use dunlin_peers::message::restore::IngestRequest;
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_ring::Layout;
use dunlin_storage::{BlockPage, BlockPageBuilder};
use dunlin_transport::Lane;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::raw::{JoinResult, join};
use dunlin_types::runtime::{blocking, timeout};
use dunlin_types::{Consistency, HostId, MonoTime, ReplicaOutcome, TableDef, TokenRange};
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

/// Reason why an owner has not ingested its share, as a sentence about that owner.
enum ShareError {
    /// It is down, cut off, or has lost data.
    Absent(String),
    /// It is healthy, and may accept the records one by one.
    Declined(String),
}

impl Coordinator {
    /// Has the owners of a batch durably ingest their shares, as one SSTable each. Waits for all that are up. Returns the
    /// reason if an owner that `level` does not need lacks its share, which repair then brings it. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the topology is changing, an owner archives its commit log or stays overloaded, or too
    /// many are down, are being resynchronised or do not acknowledge in time. Some owners may have the records.
    pub async fn ingest(
        &self,
        table: &TableDef,
        batch: &Arc<RecordBatch>,
        level: Consistency,
    ) -> Result<Option<String>, String> {
        let core = &*self.core;
        let view = core.views.load();
        let made = core.runtime.wall();
        // A resynchronisation waits that long for old records that are in flight.
        let deadline = core.runtime.mono().after(INGEST_TIMEOUT.min(core.node.time.bounds.flight));
        core.node.ranges.note_backdated(made);

        let table = view.table(table.id).ok_or("the table was dropped")?;
        let [layout] = &view.layouts[..] else { return Err(CHANGING.to_owned()) };
        let (layout, def, records) = (Arc::clone(layout), Arc::clone(&table.def), Arc::clone(batch));
        let pages = blocking(&*core.runtime, move || encode_pages(&layout, &def, &records)).await;
        let pages = pages.ok_or("the node is shutting down")?.map_err(|error| error.to_string())?;

        let mut shares = BTreeMap::<HostId, Vec<_>>::new();
        for (range, page) in pages {
            let replicas = view.replicas(table, range.first);
            if replicas.hosts.is_empty() {
                return Err("the keyspace has no replicas".to_owned());
            }
            if level == Consistency::All && replicas.former_owners > 0 {
                return Err("a former owner has yet to hand over its ranges".to_owned());
            }
            for host in replicas.hosts {
                shares.entry(host).or_default().push((range, page.clone()));
            }
        }

        let file = core.runtime.random();
        let hosts: Vec<HostId> = shares.keys().copied().collect();
        let mut calls = Vec::new();
        for (host, pages) in shares {
            let whole = IngestRequest { table: table.def.id, made, file, part: 0, is_last: true, pages };
            calls.push(send_share(core, &view, host, whole, deadline));
        }
        let mut absent = BTreeMap::new();
        for (host, sent) in hosts.into_iter().zip(join_all(calls).await) {
            match sent {
                Ok(()) => {}
                Err(ShareError::Absent(reason)) => _ = absent.insert(host, reason),
                Err(ShareError::Declined(reason)) => return Err(reason),
            }
        }

        // Invariant L2: the new owners in a later layout may have streamed before the records arrived.
        if core.views.peek().fence.newest != view.fence.newest {
            return Err(CHANGING.to_owned());
        }
        let is_met = batch.needed_owners(&view, table, level, |host| !absent.contains_key(&host)).is_empty();
        let reasons = absent.into_values().reduce(|all, next| format!("{all}; {next}"));
        if is_met { Ok(reasons) } else { Err(reasons.unwrap_or_default()) }
    }
}

/// Merges the records of each key, and returns their pages. No page spans two vnodes.
fn encode_pages(
    layout: &Layout,
    table: &TableDef,
    batch: &RecordBatch,
) -> Result<Vec<(TokenRange, BlockPage)>, DecodeError> {
    let mut pages = Vec::new();
    let mut records = batch.records().peekable();
    while let Some(&(first, ..)) = records.peek() {
        let vnode = layout.range_of(layout.vnode_of(first));
        let mut range = TokenRange::single(first);
        let mut page = BlockPageBuilder::new(table.compression, BLOCK_BYTES);
        while page.bytes() < PAGE_BYTES
            && let Some((token, key, record)) = records.next_if(|(token, ..)| *token <= vnode.last)
        {
            let mut merged = Cow::Borrowed(record);
            while let Some((_, _, other)) = records.next_if(|next| (next.0, next.1) == (token, key)) {
                let mut new = Vec::new();
                match join(&merged, other, &mut new)? {
                    JoinResult::First => {}
                    JoinResult::Second => merged = Cow::Borrowed(other),
                    JoinResult::New => merged = Cow::Owned(new),
                }
            }
            page.push(token, key, &merged);
            range.last = token;
        }
        pages.push((range, page.finish()));
    }
    Ok(pages)
}

/// Has one owner ingest all its pages, and waits while it is overloaded.
async fn send_share(
    core: &ReplicationCore,
    view: &View,
    host: HostId,
    whole: IngestRequest,
    deadline: MonoTime,
) -> Result<(), ShareError> {
    if let Some(reason) = view.why_unreachable(host) {
        return Err(ShareError::Absent(reason));
    }
    let peer = view.peers.get(&host).filter(|_| host != view.me);
    let bytes_max = if core.runtime.buggify("ingest_short_request") { 1 } else { REQUEST_BYTES };
    let parts = if peer.is_some() { split_request(&whole, bytes_max) } else { vec![whole] };
    let failed = |reason: &str| format!("{} did not ingest the rows ({reason})", view.name_of(host));

    let mut next = 0;
    let mut was_overloaded = false;
    while let Some(request) = parts.get(next).cloned() {
        let left = core.remaining(deadline);
        let response = match peer {
            _ if left.is_zero() => None,
            // Not `core.call`, whose latency estimates are for reads.
            Some(peer) => {
                let body = view.encode(ReplicaRequest::Ingest(Box::new(request)));
                Some(decode_response(core.transport.call(peer.address, Lane::Bulk, body, left).await))
            }
            None => {
                let open = Arc::new(OpenIngestions::default());
                let received = open.receive(core, (host, view.fence), request);
                timeout(&*core.runtime, left, received).await.map(|received| {
                    Ok(received.map_or_else(ReplicaResponse::Rejected, |()| ReplicaResponse::Ingested))
                })
            }
        };

        match response {
            Some(Ok(ReplicaResponse::Ingested)) => {
                next += 1;
                continue;
            }
            Some(Err(CallError::NotSent(ReplicaOutcome::Overloaded))) => {}
            // A rejection has made the owner abandon the earlier parts.
            Some(Ok(ReplicaResponse::Rejected(ReplicaRejection::Overloaded { .. }))) => next = 0,
            Some(Ok(ReplicaResponse::Rejected(ReplicaRejection::Failed(reason)))) if reason == ARCHIVING => {
                return Err(ShareError::Declined(failed(&reason)));
            }
            Some(Ok(ReplicaResponse::Rejected(rejection))) => {
                return Err(ShareError::Absent(failed(&rejection.to_string())));
            }
            Some(Ok(_)) => return Err(ShareError::Absent(failed("unexpected response"))),
            None | Some(Err(_)) if was_overloaded => return Err(ShareError::Declined(failed("overloaded"))),
            Some(Err(error)) => return Err(ShareError::Absent(failed(error.outcome().name()))),
            None => return Err(ShareError::Absent(failed("timeout"))),
        }
        was_overloaded = true;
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
