//! The table of requests: what a node must know about each before it starts it.

use super::hints::{BatchLogRequest, Hint, HintsPurpose};
use super::paxos::PaxosAction;
use super::{MergeReason, ReplicaReadKind, ReplicaRequest};
use dunlin_transport::Lane;
use dunlin_types::TableId;

/// One row of the table of requests.
pub struct RequestProperties<'a> {
    /// Name of the request in a trace.
    pub name: &'static str,
    /// The rules under which it is served.
    pub class: RequestClass,
    /// The tables that must be in the receiver's schema. It first exchanges schemas with the sender if one is not.
    pub tables: RequestTables<'a>,
    /// The lane on which a relay passes the request on, if it may be relayed.
    pub relayed_on: Option<Lane>,
}

/// The rules under which a node serves a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestClass {
    /// Only reads records, so it may be executed again if its response must wait for memory (invariant E7).
    Read,
    /// Must store something on the receiver's disk, and is rejected once the commit log has stalled.
    Write,
    /// Does not count as client load. A topology change sends these, which must not throttle its own streaming.
    Probe,
    /// None of these rules applies.
    Plain,
}

/// The tables that a request names.
#[derive(Clone, Copy)]
pub enum RequestTables<'a> {
    /// The request has none, or its receiver looks them up itself.
    NoTable,
    /// A single table.
    One(TableId),
    /// The table of each hint.
    OfHints(&'a [Hint]),
}

impl RequestTables<'_> {
    /// Returns the tables, possibly with repetitions.
    #[inline]
    pub fn ids(self) -> impl Iterator<Item = TableId> {
        let (one, hints) = match self {
            RequestTables::NoTable => (None, &[][..]),
            RequestTables::One(table) => (Some(table), &[][..]),
            RequestTables::OfHints(hints) => (None, hints),
        };
        one.into_iter().chain(hints.iter().map(|hint| hint.at.table))
    }
}

impl ReplicaRequest {
    /// Returns the request's row of the table.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new request must not compile without its row")]
    pub fn properties(&self) -> RequestProperties<'_> {
        use RequestClass::{Plain, Probe, Read, Write};
        use RequestTables::{NoTable, OfHints, One};

        let (name, class, tables, relayed_on) = match self {
            Self::Coordinate(write, _) => ("forwarded write", Write, One(write.table), None),
            Self::Merge(merge) => {
                let is_repair = merge.reason == MergeReason::Repair && merge.idempotent.is_none();
                let name = if is_repair { "read repair" } else { "write" };
                (name, Write, One(merge.at.table), Some(Lane::Request))
            }
            Self::LookupRequestId(_) => ("request id lookup", Plain, NoTable, None),
            Self::Claim(_) => ("request id claim", Write, NoTable, None),
            Self::Offer(offer) => ("write", Write, One(offer.merge.at.table), None),
            Self::Relay(_) => ("relayed write", Plain, NoTable, None),
            Self::BatchLog(BatchLogRequest::Store(batch)) => {
                ("batch log", Write, OfHints(&batch.writes), None)
            }
            Self::BatchLog(
                BatchLogRequest::Remove(_) | BatchLogRequest::Postpone(_) | BatchLogRequest::CheckFold(_),
            ) => ("batch log", Plain, NoTable, None),

            Self::Read(read) if read.slice.is_some() => ("slice", Read, One(read.at.table), None),
            Self::Read(read) => {
                let name = if read.wanted == ReplicaReadKind::Digest { "digest read" } else { "read" };
                (name, Read, One(read.at.table), None)
            }
            Self::Scan(scan) => ("scan", Read, One(scan.table), None),
            Self::ScanStep(step) => ("scan", Read, One(step.table), None),
            Self::IndexStep(step) => ("index lookup", Read, One(step.table), None),
            Self::Watch(call) => {
                ("watch", Read, call.action.range().map_or(NoTable, |(table, _)| One(table)), None)
            }

            Self::Hints(request) => {
                let relayed_on = (request.purpose == HintsPurpose::Deliver).then_some(Lane::Bulk);
                ("hint", Write, OfHints(&request.hints), relayed_on)
            }
            Self::ReadHints(_) => ("fallback read", Read, NoTable, None),
            Self::PurgeHorizon(..) => ("purge horizon", Plain, NoTable, None),

            Self::Paxos(step) => {
                let name = match step.action {
                    PaxosAction::Prepare(_) => "Paxos prepare",
                    PaxosAction::Accept { .. } => "Paxos accept",
                    PaxosAction::Read => "serial read",
                };
                (name, Write, One(step.at.table.paxos()), Some(Lane::Request))
            }
            Self::PaxosClose(_) => ("call", Write, NoTable, None),
            Self::Propose(_) => ("Paxos request", Plain, NoTable, None),

            Self::Ping => ("ping", Probe, NoTable, None),
            Self::Ingest(request) => ("call", Write, One(request.table), None),
            Self::Repair(_)
            | Self::Stream(_)
            | Self::Snapshot(_)
            | Self::Restore(_)
            | Self::Reset(_)
            | Self::Traced(_)
            | Self::TraceSession(_) => ("call", Plain, NoTable, None),
        };
        RequestProperties { name, class, tables, relayed_on }
    }
}
