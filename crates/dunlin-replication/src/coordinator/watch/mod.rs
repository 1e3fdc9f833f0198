//! The poll of `WATCH`; see `docs/decisions/watch.md`.
//!
//! A poll runs rounds until it has something to return. A round reads the changes of every owner (`poll`),
//! compares the owners' records of the changed keys (`compare`), and turns the new ones into events (`page`, `clear`).

mod clear;
mod compare;
mod owners;
mod page;
mod poll;
mod read;

use self::poll::{PollFailure, WatchPoll};
use super::Coordinator;
use crate::core::count;
use crate::watch::progress::WatchProgress;
use crate::watch::token::WatchTokens;
use crate::watch::{PAGE_ROWS_MAX, WAIT_MAX, WatchEvent, WatchPage, WatchRequest, WatchStart};
use dunlin_types::runtime::boxed;
use dunlin_types::{ClusterError, Consistency, ErrorCode};
use std::sync::atomic::Ordering;

impl Coordinator {
    /// Returns the next page of changes as soon as there is one, or an empty page after `request.wait`. Every row
    /// has the guarantees of a quorum read. A token can be used any number of times. Cancel-safe.
    ///
    /// If changes may have been missed, the page is empty and the next one begins with [`WatchEvent::Reset`].
    ///
    /// # Errors
    ///
    /// Fails if the token is not one of this cluster, table and scope, the table was dropped, or too few
    /// replicas of any watched token are up or respond in time.
    pub async fn watch(&self, mut request: WatchRequest) -> Result<WatchPage, Box<ClusterError>> {
        let is_local = request.consistency.is_local();
        request.consistency = if is_local { Consistency::LocalQuorum } else { Consistency::Quorum };
        (request.limit, request.wait) = (request.limit.clamp(1, PAGE_ROWS_MAX), request.wait.min(WAIT_MAX));
        let (core, table, view) = (&self.core, &*request.table, self.core.views.load());
        self.table_view(&view, table)?;
        let layout = view.newest_layout().expect("`table_view` fails without a layout");
        let tokens = WatchTokens::new(layout, table, &request.scope);
        let data_center = is_local.then_some(view.data_center.as_str());
        let new =
            WatchProgress::new(table, data_center, request.since == WatchStart::Now, core.runtime.wall());
        let resumed = if let WatchStart::Token(text) = &request.since { tokens.open(text)? } else { None };
        let poll = async {
            resumed.iter().try_for_each(|progress| progress.check_resumable(&new, table))?;
            WatchPoll::new(self, &request, resumed.is_none(), resumed.unwrap_or(new)).run().await
        };
        match boxed(poll).await {
            Ok(mut result) => {
                let rows = result.events.iter().filter(|event| matches!(event, WatchEvent::Row { .. }));
                core.stats.watch.rows_delivered.fetch_add(rows.count() as u64, Ordering::Relaxed);
                result.progress.issued_at = core.runtime.wall();
                let token = tokens.seal(Some(&result.progress));
                Ok(WatchPage { events: result.events, token, is_caught_up: result.is_caught_up })
            }
            // A client may apply a reset and then return to its previous token, which must reset it again.
            Err(PollFailure::Reset(reason)) => {
                count(&core.stats.watch.resets[reason as usize]);
                core.runtime.event(reason.event(), table.id.0, 0);
                Ok(WatchPage { events: Vec::new(), token: tokens.seal(None), is_caught_up: false })
            }
            Err(PollFailure::Read(failure)) => Err(failure.0),
        }
    }
}
