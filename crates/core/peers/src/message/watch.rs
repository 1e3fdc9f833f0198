//! Messages of `WATCH`. None of them waits for a change: a replica notifies the coordinator with a call of its own.

use dunlin_types::partition::Slice;
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions};
use dunlin_types::{HostId, KeyAddress, Position, RecordBytes, TableId, TokenRange};
use serde::{Deserialize, Serialize};

/// A request on behalf of a poll.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct WatchMessage {
    /// Intended receiver. A node that has taken over its address rejects the call.
    pub to: HostId,
    /// What the receiver is to do.
    pub action: WatchAction,
}

/// The kinds of [`WatchMessage`]. All reads return durable data only.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum WatchAction {
    /// Reads a page of the replica's changes, and subscribes the poll if there is none.
    Changes {
        /// Page to read.
        request: ChangesRequest,
        /// Id of the poll at the sender.
        poll: u64,
        /// Lifetime of the subscription in milliseconds; 0 for none.
        wait_ms: u32,
        /// Polls of the sender that have ended, whose subscriptions can be removed.
        ended: Vec<u64>,
    },
    /// Looks up records that have changed on other replicas.
    Lookup {
        /// Table to read.
        table: TableId,
        /// Token range that contains the keys.
        range: TokenRange,
        /// Storage keys, with their tokens.
        keys: Vec<Position>,
        /// Size of the records, in bytes, after which the remaining keys are left out.
        bytes: u32,
    },
    /// Reads rows of the partition with the given prefix.
    Rows(KeyAddress, Slice),
    /// Tells a coordinator that the scope of its poll with this id has changed.
    Notify(u64),
}

impl WatchAction {
    /// Returns the table and the tokens that the action reads, if any.
    pub fn range(&self) -> Option<(TableId, TokenRange)> {
        match self {
            WatchAction::Changes { request, .. } => Some((request.table, request.scope.tokens())),
            WatchAction::Lookup { table, range, .. } => Some((*table, *range)),
            WatchAction::Rows(at, _) => Some((at.table, TokenRange::single(at.token))),
            WatchAction::Notify(_) => None,
        }
    }
}

/// Response to the [`WatchAction`] of the same name.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum WatchReply {
    /// A page of changes.
    Changes {
        /// The changes, including those of tokens that the replica no longer owns.
        page: ChangesPage,
        /// Whether the replica will report the next change.
        is_subscribed: bool,
        /// Highest position of a change that was left out, because the replica is a witness that may not serve it.
        withheld: Option<u64>,
    },
    /// The records of the first keys.
    Lookup(RecordPositions),
    /// The bundle of the slice, unless it is empty.
    Rows(Option<RecordBytes>),
    /// The notification has arrived.
    Notify,
}

impl WatchReply {
    /// Returns the size of the keys and records in the reply.
    pub fn record_bytes(&self) -> usize {
        match self {
            WatchReply::Changes { page, .. } => {
                page.entries.iter().map(|entry| entry.key.as_bytes().len() + entry.record.length()).sum()
            }
            WatchReply::Lookup(found) => {
                found.records.iter().flatten().map(|(record, _)| record.length()).sum()
            }
            WatchReply::Rows(rows) => rows.as_ref().map_or(0, RecordBytes::length),
            WatchReply::Notify => 0,
        }
    }
}
