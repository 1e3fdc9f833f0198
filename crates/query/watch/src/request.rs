//! The requests of watchers, and their results.

use bytes::Bytes;
use dunlin_types::partition::KeyRange;
use dunlin_types::watch::WatchScope;
use dunlin_types::{Consistency, Key, RecordBytes, TableDef};
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Maximum number of rows in a page.
pub(crate) const PAGE_ROWS_MAX: u32 = 1000;
/// Size in bytes after which no further row is added to a page.
pub(crate) const PAGE_BYTES: u32 = 1 << 20;
/// Maximum time for which a poll waits, and a replica keeps its subscription.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Client request for the next page of changes.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// Table to watch.
    pub table: Arc<TableDef>,
    /// Rows to watch.
    pub scope: WatchScope,
    /// Point from which changes are returned.
    pub since: WatchStart,
    /// Maximum number of rows in the page, and also of cleared ranges. Clamped to between 1 and 1,000.
    pub limit: u32,
    /// Time to wait for a change, at most 60 seconds.
    pub wait: Duration,
    /// A local level reads at LOCAL_QUORUM, and any other at QUORUM.
    pub consistency: Consistency,
    /// Timeout for reading the page, in addition to `wait`.
    pub timeout: Duration,
    /// Moves a position among the rows of a partition up (`true`) or down, to one that the client can be given as the
    /// end of a range. It must keep the position after a row.
    pub round_position: fn(&TableDef, &Bytes, bool) -> Bytes,
}

/// The point from which a poll returns changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchStart {
    /// A reset, followed by all rows.
    Beginning,
    /// The present. The poll only returns a token, and does not wait.
    Now,
    /// The end of the page that had this token.
    Token(String),
}

/// An instruction that brings a watcher's copy of the scope up to date.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchEvent {
    /// Remove everything; all rows follow. Only the first event of a page can be a reset.
    Reset,
    /// Replace a row.
    Row {
        /// Storage key of the row, which may be a static row.
        key: Key,
        /// State of the row, which may be deleted or expired.
        record: RecordBytes,
    },
    /// Remove a range of rows. Those that still exist follow in the same page.
    Clear {
        /// Prefix of the partition.
        partition: Key,
        /// Suffixes of the rows, which may include the static row.
        bounds: KeyRange,
    },
}

/// Result of a poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchPage {
    /// Events to apply in order.
    pub events: Vec<WatchEvent>,
    /// Token from which to continue, at any node, once all events have been applied.
    pub token: String,
    /// Whether every write that a quorum had acknowledged before the poll has been delivered.
    pub is_caught_up: bool,
    /// The result rows that a statement has made of this page.
    pub rows: SharedEncoding,
    /// The encoding of such rows in a protocol.
    pub encoding: SharedEncoding,
}

impl WatchPage {
    /// Creates a page that nobody has encoded yet.
    pub fn new(events: Vec<WatchEvent>, token: String, is_caught_up: bool) -> Arc<WatchPage> {
        let (rows, encoding) = Default::default();
        Arc::new(WatchPage { events, token, is_caught_up, rows, encoding })
    }
}

/// A place in which the first watcher to encode a page leaves the result for the others that got that page.
/// The contents are derived, and so never make two pages unequal.
#[derive(Clone, Debug, Default)]
pub struct SharedEncoding(pub Arc<Mutex<Option<Arc<dyn Any + Send + Sync>>>>);

impl PartialEq for SharedEncoding {
    fn eq(&self, _: &SharedEncoding) -> bool {
        true
    }
}

impl Eq for SharedEncoding {}

/// Reason why a watcher cannot continue from its token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchResetReason {
    /// A replica has purged a deletion that may not have been delivered.
    Purged,
    /// A replica has lost data, a quorum of replicas was removed, or the owners changed in several layouts that were missed.
    DataLoss,
    /// The token is older than the table's `gc_grace_seconds` allow, or than a change of owners allows.
    Outdated,
    /// The table was truncated or created again, a column was dropped, or a field added to one of its user types.
    Schema,
    /// The token was issued for the replicas of other data centres.
    DataCenter,
}

impl WatchResetReason {
    /// All reasons, in the order of [`WatchStats::resets`](crate::WatchStats::resets).
    pub const ALL: [Self; 5] = [Self::Purged, Self::DataLoss, Self::Outdated, Self::Schema, Self::DataCenter];

    /// Returns the reason as a metric label.
    pub fn name(self) -> &'static str {
        self.event().trim_start_matches("watch_reset_")
    }

    /// Returns the name of the runtime event.
    pub(crate) fn event(self) -> &'static str {
        match self {
            Self::Purged => "watch_reset_purged",
            Self::DataLoss => "watch_reset_data_loss",
            Self::Outdated => "watch_reset_outdated",
            Self::Schema => "watch_reset_schema",
            Self::DataCenter => "watch_reset_data_center",
        }
    }
}
