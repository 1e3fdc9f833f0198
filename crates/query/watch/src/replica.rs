//! The replica's side of `WATCH`, for polls of other nodes and of its own.

use crate::request::{PAGE_BYTES, PAGE_ROWS_MAX, WAIT_MAX};
use crate::subscriptions::{Subscriber, WatchSubscriptions};
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::message::watch::{WatchAction, WatchMessage, WatchReply};
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::store::StoreError;
use dunlin_replication::checks::is_witness;
use dunlin_replication::replica::receivers::{ReceivedCall, RequestReceiver, Serving};
use dunlin_ring::Fence;
use dunlin_transport::Lane;
use dunlin_types::partition::key::STATICS;
use dunlin_types::runtime::{self, BoxFuture, boxed};
use dunlin_types::watch::WatchScope;
use dunlin_types::{HostId, Key, TableId, Token, TokenRange, TokenRanges};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Timeout of a notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after each failed attempt to send a notification, in milliseconds.
const NOTIFY_PAUSES_MS: [u64; 4] = [20, 200, 1000, 0];

/// Reads the local replica's changes for polls, and notifies those that wait. Each worker has one.
pub struct WatchReplica {
    pub(crate) core: Arc<ReplicationCore>,
    /// Shared by all workers.
    pub(crate) subscriptions: Arc<WatchSubscriptions>,
}

impl RequestReceiver<WatchMessage> for WatchReplica {
    fn receive(self: Arc<Self>, call: ReceivedCall<'_>, message: WatchMessage) -> Serving<'_> {
        boxed(async move {
            let is_ready = call.replica.check_serving().is_ok() && !self.core.views.peek().is_lone;
            let reply = self.serve(call.sender, message, is_ready, call.timeout).await?;
            Ok(ReplicaResponse::Watch(Box::new(reply)))
        })
    }
}

impl WatchReplica {
    /// Executes a call within `timeout`. `is_ready` tells whether this node has synchronised its layouts since it started.
    ///
    /// # Errors
    ///
    /// Fails if the call is for another node or an outdated layout, its ranges of rows are out of order, this replica
    /// has lost data that it is read from for, or the store fails.
    pub async fn serve(
        self: &Arc<Self>,
        sender: (HostId, Fence),
        WatchMessage { to, action }: WatchMessage,
        is_ready: bool,
        timeout: Duration,
    ) -> Result<WatchReply, ReplicaRejection> {
        let core = &*self.core;
        if to != core.me() {
            return Err(ReplicaRejection::Failed("the call is for another node".into()));
        }
        if let WatchAction::Changes { request, .. } = &action
            && let WatchScope::Partition { rows, .. } = &request.scope
            && !rows.is_sorted_by(|a, b| !a.is_empty() && a.end <= b.start)
        {
            return Err(ReplicaRejection::Malformed);
        }

        let range = action.range();
        let check = || {
            let Some((table, tokens)) = range else { return Ok(Vec::new()) };
            let view = core.views.peek();
            core.views.check(&view, sender, Fence::check_read)?;
            self.withheld_ranges(sender.1, table, tokens)
        };
        let before = check()?;
        let tokens: Vec<Token> = match &action {
            WatchAction::Lookup { keys, .. } => keys.iter().map(|(token, _)| *token).collect(),
            _ => Vec::new(),
        };

        core.runtime.preemption_point("watch_read");
        let reply = runtime::timeout(&*core.runtime, timeout, self.execute(sender.0, action)).await;
        let mut reply = reply.unwrap_or(Err(StoreError::Overloaded))?;

        // Checked again, because the layouts or the state of a range may have changed during the read.
        let withheld: TokenRanges = before.into_iter().chain(check()?).collect();
        if !withheld.is_empty() {
            withhold(&mut reply, &tokens, &withheld);
        }

        if let (WatchReply::Changes { page, .. }, Some((table, _))) = (&reply, range)
            && (!is_ready || core.views.is_behind())
        {
            // A change may have been written under a layout that neither node knows yet.
            let view = core.views.peek();
            let table = view.table(table).ok_or(ReplicaRejection::UnknownTable)?;
            let tokens = page.entries.iter().map(|entry| entry.token);
            let unowned = tokens.filter(|token| !view.owns(table, *token, to));
            let unowned: TokenRanges = unowned.map(TokenRange::single).collect();

            // A node that joins or leaves is not ready for as long as the change waits. It is only a witness.
            let is_read_from = view.read_layout().is_none_or(|layout| layout.contains(to));
            if !unowned.is_empty() {
                if is_read_from || sender.1.read != view.fence.read {
                    return Err(ReplicaRejection::Behind(view.fence.newest));
                }
                withhold(&mut reply, &[], &unowned);
            }
        }
        Ok(reply)
    }

    /// Returns the parts of `tokens` that this replica may not serve. Fails unless it is a witness for all of them.
    fn withheld_ranges(
        &self,
        sender: Fence,
        table: TableId,
        tokens: TokenRange,
    ) -> Result<Vec<TokenRange>, ReplicaRejection> {
        let core = &*self.core;
        let mut withheld = Vec::new();
        if core.local.store.check_readable(table, tokens).is_ok() {
            return Ok(withheld);
        }
        let view = core.views.load();
        for group in view.table(table).ok_or(ReplicaRejection::UnknownTable)?.keyspace.replica_groups() {
            for range in group.within(tokens).iter() {
                match core.local.store.check_readable(table, *range) {
                    Ok(()) => {}
                    Err(_) if is_witness(&view, sender, table, range.first) => withheld.push(*range),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(withheld)
    }

    async fn execute(self: &Arc<Self>, from: HostId, action: WatchAction) -> Result<WatchReply, StoreError> {
        let core = &*self.core;
        let store = &core.local.store;
        match action {
            WatchAction::Changes { mut request, poll, wait_ms, ended } => {
                for poll in ended {
                    self.subscriptions.unsubscribe((from, poll));
                }
                (request.rows, request.bytes) =
                    (request.rows.min(PAGE_ROWS_MAX), request.bytes.min(PAGE_BYTES));

                let page = store.changes(request.clone()).await?;
                if !page.entries.is_empty() {
                    let event = page.scan_until.map_or("watch_index_read", |_| "watch_table_scanned");
                    core.runtime.event(event, request.table.0, page.next.position);
                }

                let is_subscribed = wait_ms > 0 && page.entries.is_empty() && !page.more && {
                    // Invariant W6: the call returns at once, and a task of its own reports the change.
                    let changed = store.wait_for_changes(request.table, &request.scope, page.next.position);
                    self.subscribe((from, poll), changed, Duration::from_millis(wait_ms.into()).min(WAIT_MAX))
                };
                Ok(WatchReply::Changes { page, is_subscribed, withheld: None })
            }
            WatchAction::Lookup { table, mut keys, bytes, .. } => {
                keys.truncate(PAGE_ROWS_MAX as usize);
                store.positions_of(table, keys, bytes.min(PAGE_BYTES) as usize).await.map(WatchReply::Lookup)
            }
            WatchAction::Rows(at, slice) => {
                let rows = store.read(at.borrowed(), Some(&slice)).await?;
                // A read shows buffered writes. If a power failure undid them, no change would tell the watcher.
                // This lookup waits for the next group commit, which is much cheaper than `sync`.
                match Key::new([at.key.as_bytes(), &[STATICS]].concat()) {
                    Ok(row) => drop(store.positions_of(at.table, vec![(at.token, row)], 1).await?),
                    Err(_) => store.sync().await?,
                }
                Ok(WatchReply::Rows(rows))
            }
            WatchAction::Notify(poll) => {
                self.subscriptions.notify(poll);
                Ok(WatchReply::Notify)
            }
        }
    }

    /// Starts a task that notifies the subscriber if `changed` completes within `wait`. Returns `false` if there are too
    /// many. The task does not keep a stopped node alive, and ends with it.
    fn subscribe(
        self: &Arc<Self>,
        subscriber: Subscriber,
        changed: BoxFuture<'static, ()>,
        wait: Duration,
    ) -> bool {
        let Some(removed) = self.subscriptions.subscribe(subscriber) else { return false };
        let weak = Arc::downgrade(self);
        let expired = self.core.runtime.sleep(wait);

        let task = async move {
            let report = async {
                changed.await;
                notify(&weak, subscriber).await
            };
            tokio::select! {
                biased;
                _ = removed => {}
                _ = report => {}
                () = expired => {}
            }
            weak.upgrade().inspect(|replica| replica.subscriptions.remove_finished(subscriber));
        };

        drop(self.core.runtime.spawn("watch_subscription", Box::pin(task)));
        true
    }
}

/// Invariant L9: removes the records in `ranges` from a reply. `tokens` are those of the keys that were looked up.
fn withhold(reply: &mut WatchReply, tokens: &[Token], ranges: &TokenRanges) {
    let is_withheld = |token: Token| ranges.overlaps(TokenRange::single(token));
    match reply {
        WatchReply::Changes { page, withheld, .. } => {
            let entries = page.entries.iter().filter(|entry| is_withheld(entry.token));
            *withheld = entries.map(|entry| entry.changed).max().max(*withheld);
            page.entries.retain(|entry| !is_withheld(entry.token));
        }
        WatchReply::Lookup(found) => {
            for (record, token) in found.records.iter_mut().zip(tokens) {
                record.take_if(|_| is_withheld(*token));
            }
        }
        WatchReply::Rows(rows) => *rows = None,
        WatchReply::Notify => {}
    }
}

/// Wakes a poll. Returns `None` if its coordinator cannot be reached.
async fn notify(replica: &Weak<WatchReplica>, (to, poll): Subscriber) -> Option<()> {
    for pause_ms in NOTIFY_PAUSES_MS {
        let (call, runtime) = {
            let replica = replica.upgrade()?;
            let core = &*replica.core;
            if to == core.me() {
                replica.subscriptions.notify(poll);
                return Some(());
            }
            let view = core.views.load();
            let request =
                ReplicaRequest::Watch(Box::new(WatchMessage { to, action: WatchAction::Notify(poll) }));
            let body = view.encode(request);
            let address = view.peers.get(&to)?.address;
            (core.transport.call(address, Lane::Request, body, NOTIFY_TIMEOUT), core.runtime.clone())
        };
        if let Ok(ReplicaResponse::Watch(_)) = decode_response(call.await) {
            return Some(());
        }
        runtime.sleep(Duration::from_millis(pause_ms)).await;
    }
    None
}
