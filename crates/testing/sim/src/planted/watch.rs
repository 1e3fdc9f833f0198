//! Bugs planted in the messages of `WATCH`. A coordinator's own replica gets no message, and stays correct.

use crate::bug::Bug;
use dunlin_peers::message::watch::{WatchAction, WatchReply};
use dunlin_peers::message::{Envelope, MergeReason, ReplicaRequest, ReplicaResponse};
use dunlin_types::watch::{ChangeCursor, ChangeGap};
use dunlin_types::{Key, Record};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The keys that a worker has last read for a poll rather than for another statement.
#[derive(Default)]
pub(super) struct PolledKeys(Mutex<BTreeSet<Key>>);

impl PolledKeys {
    /// Notes a request, and returns a fake response if the planted bug suppresses it.
    pub fn fake_response(&self, bug: Bug, request: &ReplicaRequest) -> Option<ReplicaResponse> {
        let mut polled = self.0.lock();
        match request {
            ReplicaRequest::Watch(call) => match (bug, &call.action) {
                (Bug::WatchRepairsNothing, WatchAction::Lookup { keys, .. }) => {
                    polled.extend(keys.iter().map(|(_, key)| key.clone()))
                }
                (Bug::PollNotWoken, WatchAction::Notify(_)) => {
                    return Some(ReplicaResponse::Watch(Box::new(WatchReply::Notify)));
                }
                _ => {}
            },
            ReplicaRequest::Read(read) if read.slice.is_none() => _ = polled.remove(&read.at.key),
            ReplicaRequest::Merge(merge)
                if merge.reason == MergeReason::Repair && polled.contains(&merge.at.key) =>
            {
                return Some(ReplicaResponse::Merged { superseded_by: None });
            }
            _ => {}
        }
        None
    }
}

/// Returns a request with another cursor, if its response is to replace `response`.
pub(super) fn substitute_read(bug: Bug, sent: &Envelope, response: &ReplicaResponse) -> Option<Envelope> {
    let (ReplicaRequest::Watch(call), ReplicaResponse::Watch(reply)) = (&sent.request, response) else {
        return None;
    };
    let mut call = call.clone();
    let (WatchAction::Changes { request, wait_ms, .. }, WatchReply::Changes { page, .. }) =
        (&mut call.action, &**reply)
    else {
        return None;
    };
    let cursor = request.after.take()?;
    request.after = match (bug, page.gap) {
        // The first poll of a watch does not wait.
        (Bug::NewOwnerReadFromNow, _) if cursor == ChangeCursor::default() && *wait_ms > 0 => None,
        (Bug::PurgeUnreported, Some(ChangeGap::Purged)) => Some(ChangeCursor::default()),
        (Bug::EpochIgnored, Some(ChangeGap::Lost)) => {
            Some(ChangeCursor { position: cursor.position.min(page.next.position), ..page.next.clone() })
        }
        _ => return None,
    };
    Some(Envelope { request: ReplicaRequest::Watch(call), ..sent.clone() })
}

/// Alters a replica's page of changes.
pub(super) fn alter_response(bug: Bug, request: &ReplicaRequest, response: &mut ReplicaResponse) {
    let (ReplicaRequest::Watch(call), ReplicaResponse::Watch(reply)) = (request, response) else { return };
    let (WatchAction::Changes { request, .. }, WatchReply::Changes { page, .. }) =
        (&call.action, &mut **reply)
    else {
        return;
    };
    let has_restarted =
        request.after.as_ref().is_some_and(|after| after.position > 0 && after.epoch != page.next.epoch);
    match bug {
        // The only replica of a key assigns the versions of all writes that it receives directly.
        Bug::RepairUnreported => page.entries.retain(|entry| match entry.record.decode() {
            Ok(Record::Siblings(set)) => {
                set.values().iter().any(|(dot, _)| dot.actor.host.short() == call.to.short())
            }
            _ => true,
        }),
        Bug::IngestionUnreported => page.entries.clear(),
        // The cursor is right unless the limit leaves a part of the replica's page for the next poll.
        Bug::CursorAhead => {
            for entry in &mut page.entries {
                entry.position = page.next.position;
            }
        }
        Bug::ResetAfterRestart if has_restarted => page.gap = Some(ChangeGap::Lost),
        _ => {}
    }
}
