//! The check that restored records undo no deletion whose tombstone was purged.
//!
//! Invariant D7: the owners that respond must meet the level of the write. The others do no harm: they have purged only
//! tombstones that they had repaired with those owners, which therefore have either the tombstone or the later horizon.

use super::calls::RestoreCalls;
use super::error::RestoreWriteError;
use super::levels::{absent_owners, current_table};
use dunlin_peers::message::restore::{RestoreReply, RestoreRequest};
use dunlin_replication::write::load::record_batch::RecordBatch;
use dunlin_types::runtime::timeout;
use dunlin_types::{Consistency, HostId, Micros, TableDef};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum wait for the other members once enough owners have responded.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// The time after which a table must not have purged any tombstone.
#[derive(Clone, Debug)]
pub struct PurgeCheck {
    /// That time.
    pub since: Micros,
    /// The event at that time, as in "rows that were deleted after ...".
    pub event: String,
}

impl PurgeCheck {
    /// Returns the check for a restore of a backup or a bulk load that began at `since`.
    pub fn of_load(since: Micros) -> PurgeCheck {
        PurgeCheck { since, event: "its restore or load began".to_owned() }
    }

    /// Asks all members for their purge horizons, which also makes them hold back purging. Fails if one is too late, in
    /// which case `outcome` says what that means for the deleted rows, or if too few owners of `batch` respond.
    pub(super) async fn run(
        &self,
        calls: &RestoreCalls,
        (table, batch): (&TableDef, &RecordBatch),
        level: Consistency,
        outcome: &str,
    ) -> Result<(), RestoreWriteError> {
        let core = calls.coordinator.core();
        let view = core.views.load();
        let current = current_table(&view, table)?;
        let name = view.name_of_table(table.id);

        let mut replies = FuturesUnordered::new();
        for &host in view.peers.keys() {
            let request = RestoreRequest::Horizon(name.clone());
            replies.push(async move { (host, calls.call(host, request).await) });
        }

        let mut responded = BTreeSet::new();
        let mut silent = BTreeMap::<HostId, String>::new();
        let mut needed = batch.needed_owners(&view, current, level, |_| false);
        let mut until = None;
        loop {
            let next = if needed.is_empty() {
                let until = *until.get_or_insert_with(|| core.runtime.mono().after(STRAGGLER_WAIT));
                timeout(&*core.runtime, core.remaining(until), replies.next()).await.flatten()
            } else {
                replies.next().await
            };
            match next {
                None => break,
                Some((_, Ok(RestoreReply::Horizon(horizon)))) if horizon > self.since => {
                    return Err(RestoreWriteError::Incompatible(format!(
                        "{name} may have purged the tombstones of rows that were deleted after {}, so the writing \
                         was stopped: these rows {outcome}. Repeat the command with --merge to accept that",
                        self.event
                    )));
                }
                Some((host, Ok(RestoreReply::Horizon(_)))) => {
                    responded.insert(host);
                    if needed.contains(&host) {
                        needed = batch.needed_owners(&view, current, level, |host| responded.contains(&host));
                    }
                }
                Some((host, other)) => _ = silent.insert(host, other.err().unwrap_or_default()),
            }
        }

        if needed.is_empty() {
            return Ok(());
        }
        let reasons: Vec<String> = needed.iter().filter_map(|host| silent.remove(host)).collect();
        Err(absent_owners(&format!("check whether {name} has purged tombstones"), level, &reasons))
    }
}
