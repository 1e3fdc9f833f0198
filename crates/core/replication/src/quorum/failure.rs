//! The failure of a request to replicas, and its conversion into the client's error.
//!
//! The same failure is worded differently for a read, a write, and the read that precedes a write. It is therefore
//! passed on as a [`Failure`], and converted once, when the request gives up.

use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_types::display::format_count;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, NotReadyReason, ReplicaOutcome};

/// The outcome at a replica that has rejected a write because its disk is full.
pub(crate) const DISK_FULL: ReplicaOutcome = ReplicaOutcome::NotServing(NotReadyReason::DiskFull);

/// Failure of one attempt of a request. It is boxed in results, which keeps successful ones small.
#[derive(Debug)]
pub struct Failure {
    /// Reason for the failure.
    pub cause: FailureCause,
    /// Counts and outcomes of the replicas.
    pub(super) replicas: ReplicaReport,
    /// Rejections that another attempt may not get.
    pub retry: RetryReasons,
}

/// Reason for a [`Failure`].
#[derive(Debug)]
pub enum FailureCause {
    /// Too few replicas are up, so nothing was sent.
    Unavailable,
    /// Like [`FailureCause::Unavailable`], because too many calls to a replica are in flight.
    TooManyCalls,
    /// Too few replicas succeeded before the deadline.
    TooFewReplies,
    /// Every live replica rejected a write for overload.
    Overloaded,
    /// Every live replica rejected a write, at least one because its disk is full.
    DiskFull,
    /// The node with this name, to which a write was forwarded, did not respond.
    ForwardingFailed(String),
    /// Replicas differ, and too few stored the merged record.
    RepairFailed,
    /// No replica that responded has the versions of the client's causal context.
    ContextNotCovered,
    /// The ring layouts under which a read succeeded were replaced while it ran.
    LayoutChanged,
    /// Any other reason, with the code and message for the client.
    Other(Box<ClusterError>),
}

/// Counts and outcomes of the replicas of a failed request.
#[derive(Debug, Default)]
pub(super) struct ReplicaReport {
    /// `None` if the failure was not counted from responses, and the rest of the report is empty.
    pub level: Option<Consistency>,
    /// Number of replicas required from the set that is furthest from meeting the level.
    pub required: u32,
    /// Number of those that succeeded; if nothing was sent, of those that are up and have not failed.
    pub available: u32,
    pub alive: u32,
    /// Node name and outcome of each replica.
    pub outcomes: Vec<(String, ReplicaOutcome)>,
    /// Likewise for the fallback replicas that have not succeeded.
    pub fallbacks: Vec<(String, ReplicaOutcome)>,
    /// Whether the level was missed because replicas are overloaded.
    pub is_overloaded: bool,
    /// Names of the former owners that the level also needs.
    pub former_owners: Vec<String>,
    pub is_timeout: bool,
    /// Whether the level applies to several sets of owners.
    pub is_topology_changing: bool,
}

/// Replica rejections of one request that a retry with a newer ring layout or schema may resolve.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetryReasons {
    /// Replica that knows a later decision on the ring than this node, and its newest layout.
    pub(super) newer: Option<(HostId, LayoutStamp)>,
    /// Whether a replica has an older ring layout or schema than this node.
    pub(super) behind: bool,
    /// Whether a replica needs a repair to be read again.
    pub(crate) stale_copy: bool,
    /// Replica that does not know the table.
    pub(super) unknown: Option<HostId>,
}

impl RetryReasons {
    /// Records the rejection by `host` of a request sent under `view`.
    pub fn record(&mut self, view: &View, host: HostId, rejection: &ReplicaRejection) {
        match rejection {
            ReplicaRejection::StaleLayout(stamp) => self.newer = Some((host, *stamp)),
            ReplicaRejection::NotOwner(stamp) if *stamp > view.fence.newest => {
                self.newer = Some((host, *stamp))
            }
            // A replica that is no owner in the same layout has another schema, or has seen the change finish.
            ReplicaRejection::NotOwner(_) | ReplicaRejection::Behind(_) => self.behind = true,
            ReplicaRejection::StaleCopy => self.stale_copy = true,
            ReplicaRejection::UnknownTable => self.unknown = Some(host),
            _ => {}
        }
    }

    /// Returns whether a replica reported a newer ring layout, in which case waiting for other responses is
    /// pointless.
    pub fn has_newer_layout(&self) -> bool {
        self.newer.is_some()
    }

    /// Returns whether a replica has an older ring layout or schema than this node, or needs a repair to be read again.
    pub fn has_lagging_replica(&self) -> bool {
        self.behind || self.stale_copy
    }
}

impl From<Box<ClusterError>> for Box<Failure> {
    fn from(error: Box<ClusterError>) -> Box<Failure> {
        Box::new(Failure {
            cause: FailureCause::Other(error),
            replicas: ReplicaReport::default(),
            retry: RetryReasons::default(),
        })
    }
}

/// Returns the failure of a read that has received undecodable data.
pub fn corrupt(reason: impl std::fmt::Display) -> Box<Failure> {
    let message =
        format!("a replica returned a corrupt record ({reason}): run nodetool scrub on the replicas");
    Box::new(ClusterError::new(ErrorCode::ReadFailure, message)).into()
}

impl FailureCause {
    /// Returns the cause if nodes with these outcomes have stored nothing. An unreachable one must not have been sent anything.
    pub(crate) fn of_refusals(outcomes: &[ReplicaOutcome]) -> Option<FailureCause> {
        use ReplicaOutcome::{Down, Overloaded, Unreachable};

        if !outcomes.iter().all(|outcome| matches!(*outcome, DISK_FULL | Overloaded | Down | Unreachable)) {
            None
        } else if outcomes.contains(&DISK_FULL) {
            Some(FailureCause::DiskFull)
        } else if outcomes.contains(&Overloaded) {
            Some(FailureCause::Overloaded)
        } else {
            Some(FailureCause::Unavailable)
        }
    }

    pub(super) fn is_unsent(&self) -> bool {
        matches!(self, FailureCause::Unavailable | FailureCause::TooManyCalls)
    }
}

impl Failure {
    /// Sets the reasons for a retry.
    pub(crate) fn with_retry(mut self: Box<Self>, retry: RetryReasons) -> Box<Failure> {
        self.retry = retry;
        self
    }

    /// Returns whether a replica that did not respond in time may have been the reason.
    pub fn is_timeout(&self) -> bool {
        self.replicas.is_timeout
    }

    /// Returns the client's error for a read.
    pub fn into_read_error(self) -> Box<ClusterError> {
        let code = match self.cause {
            _ if self.is_timeout() => ErrorCode::ReadTimeout,
            FailureCause::TooFewReplies if self.replicas.is_overloaded => ErrorCode::Overloaded,
            _ => ErrorCode::ReadFailure,
        };
        Box::new(self.into_error(code, "responded"))
    }

    /// Returns the client's error for a write.
    pub fn into_write_error(self, applied: WriteApplied) -> Box<ClusterError> {
        assert!(
            applied == WriteApplied::Maybe || !matches!(self.cause, FailureCause::ForwardingFailed(_)),
            "invariant V13: a write whose coordinator did not respond may have been applied"
        );
        let code = if self.is_timeout() { ErrorCode::WriteTimeout } else { ErrorCode::WriteFailure };
        Box::new(ClusterError { applied: Some(applied), ..self.into_error(code, "acknowledged") })
    }

    /// Returns the client's error for a write at `level`, if this is the failure of a read that had to precede it.
    pub fn into_read_before_write_error(self, level: Consistency) -> Box<ClusterError> {
        let read = *self.into_read_error();
        let failed = |code| (code, format!("the read before the write failed: {}", read.message));
        let (code, message) = match read.code {
            ErrorCode::Stale => {
                let message = "the write sets only some cells, and no reachable replica holds the row that its \
                               context was read from; retry, or read the row again";
                (ErrorCode::Stale, message.to_owned())
            }
            ErrorCode::ReadTimeout => failed(ErrorCode::WriteTimeout),
            ErrorCode::ReadFailure => failed(ErrorCode::WriteFailure),
            code => (code, read.message.clone()),
        };

        Box::new(ClusterError {
            code,
            message,
            consistency: Some(level),
            applied: Some(WriteApplied::No),
            ..read
        })
    }

    /// `missed` is the code for too few replies, and `verb` says what the replicas that succeeded did.
    fn into_error(self, missed: ErrorCode, verb: &str) -> ClusterError {
        let Failure { cause, replicas, .. } = self;
        let received = if cause.is_unsent() { 0 } else { replicas.available };
        let overloaded = |message: &str| ClusterError {
            retry_after_ms: Some(RETRY_AFTER_MS),
            ..ClusterError::new(ErrorCode::Overloaded, message)
        };

        let error = match cause {
            FailureCause::Unavailable => ClusterError::new(ErrorCode::Unavailable, replicas.too_few_up()),
            FailureCause::TooManyCalls => overloaded(&replicas.too_few_up()),
            FailureCause::TooFewReplies if missed == ErrorCode::Overloaded => {
                overloaded(&replicas.too_few_replies(verb))
            }
            FailureCause::TooFewReplies => ClusterError::new(missed, replicas.too_few_replies(verb)),
            FailureCause::DiskFull => ClusterError::new(
                ErrorCode::DiskFull,
                format!("no replica accepted the write{}", replicas.cause_notes()),
            ),
            FailureCause::Overloaded if !replicas.fallbacks.is_empty() => {
                overloaded(&format!("no replica accepted the write{}", replicas.cause_notes()))
            }
            FailureCause::Overloaded => overloaded(
                "every live replica is overloaded: retry later, and check `nodetool status` for a compaction backlog",
            ),
            FailureCause::ForwardingFailed(name) => ClusterError::new(
                missed,
                format!("no response from {name}, to which the write was forwarded for coordination"),
            ),
            FailureCause::RepairFailed => ClusterError::new(
                missed,
                "read repair failed: replicas differ and too few could be repaired in time",
            ),
            FailureCause::ContextNotCovered => ClusterError::new(
                ErrorCode::Stale,
                "no responding replica has the versions named by the AFTER token yet",
            ),
            FailureCause::LayoutChanged => ClusterError::new(
                ErrorCode::ReadTimeout,
                "the ring topology changed during the read, and the read timed out before it could be retried",
            ),
            FailureCause::Other(error) if replicas.level.is_none() => return *error,
            FailureCause::Other(error) => *error,
        };

        let ReplicaReport { level, required, available, alive, mut outcomes, fallbacks, .. } = replicas;
        outcomes.extend(fallbacks);
        // Clients compare this count with the required one.
        let alive = if error.code == ErrorCode::Unavailable { available } else { alive };
        ClusterError { consistency: level, required, received, alive, replicas: outcomes, ..error }
    }
}

impl ReplicaReport {
    fn too_few_up(&self) -> String {
        let needs = self.needs("live replica");
        let verb = if self.available == 1 { "is" } else { "are" };
        format!("{needs}, but only {} {verb} available{}", self.available, self.topology_note())
    }

    fn too_few_replies(&self, verb: &str) -> String {
        let when = if self.is_timeout { " in time" } else { "" };
        let (needs, topology) = (self.needs("replica"), self.topology_note());
        format!("{needs}, {} {verb}{when}{topology}{}", self.available, self.cause_notes())
    }

    /// Names the nodes whose outcomes need an operator.
    fn cause_notes(&self) -> String {
        let note = |nodes: &[&[(String, ReplicaOutcome)]], outcome, before: &str, after: &str| {
            let found = nodes.iter().copied().flatten().filter(|node| node.1 == outcome);
            let names = found.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
            if names.is_empty() { names } else { format!("; {before} {names}: {after}") }
        };
        let all = [&self.outcomes[..], &self.fallbacks];
        [
            note(
                &all,
                ReplicaOutcome::Corrupt,
                "data is being resynchronised or is corrupt on",
                "run `nodetool status` there",
            ),
            note(&all, DISK_FULL, "the disk is full on", "free disk space there"),
            note(
                &all[1..],
                ReplicaOutcome::Overloaded,
                "no further hints can be taken by the fallback replicas",
                "bring back the owners",
            ),
        ]
        .concat()
    }

    fn needs(&self, noun: &str) -> String {
        let level = self.level.map(|level| level.to_string()).unwrap_or_default();
        format!("{level} needs {}", format_count(self.required.into(), noun))
    }

    /// Explains counts that include former owners, or are those of one of several sets of owners.
    fn topology_note(&self) -> String {
        if !self.former_owners.is_empty() {
            let names = self.former_owners.join(", ");
            format!(
                "; that includes former owners that were absent from a topology change, until they have handed \
                 over ({names}): see `nodetool status`, or use QUORUM"
            )
        } else if self.is_topology_changing {
            "; during a topology change, both the old and the new owners must meet the level".to_owned()
        } else {
            String::new()
        }
    }
}
