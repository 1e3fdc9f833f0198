//! Internode messages about records: the requests on the `Request` and `Bulk` lanes, and their responses.
//!
//! Every request is wrapped in an [`Envelope`] that names the sender's layouts, so that a replica with newer
//! information can reject it. The deadline is carried by the transport call.

pub mod claim;
pub mod hints;
pub mod paxos;
mod paxos_codec;
pub mod properties;
mod rejection;
pub mod relay;
pub mod repair;
mod request_id;
pub mod reset;
pub mod restore;
pub mod rows;
pub mod scan;
mod sibling_write;
pub mod stream;
pub mod trace;
pub mod watch;
mod wire;
mod write;

pub use rejection::ReplicaRejection;
pub use request_id::{FingerprintedId, RequestId, WriteFingerprint};
pub use wire::{RequestHead, RequestKind, RequestRef};
pub use write::{
    IdempotentWrite, KnownWrite, Lookup, MergeReason, MergeRequest, RequestIdLookup, SiblingOutcome,
    SiblingWrite, WaitLimit, WriteMark,
};

use bytes::Bytes;
use dunlin_ring::Fence;
use dunlin_types::partition::Slice;
use dunlin_types::{
    ClusterError, Hlc, HostId, KeyAddress, Micros, Position, RecordBytes, RecordPage, TableId, Token,
    TokenRange,
};
use hints::{BatchLogRequest, HintsRequest, HintsResponse};
use repair::{RepairRequest, RepairResponse};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Revision of the internode protocol, including membership messages. Released messages never change. A new
/// variant increments the revision, and is sent only once [`crate::view::View::revision`] has reached it.
pub const REVISION: u32 = 3;
/// Revision of the previous release. Nodes below it are rejected.
pub const REVISION_MIN: u32 = 2;
/// First revision in which a write [claims](claim) its request id.
pub const CLAIM_REVISION: u32 = 3;

/// An internode request with its sender and the ring layouts under which it was sent.
/// It is sent in the form of [`Envelope::encode`]; `Deserialize` serves only to build samples.
#[derive(Clone, PartialEq, Debug, Deserialize)]
pub struct Envelope {
    /// Host id of the sender.
    pub from: HostId,
    /// Ring layout versions that the sender uses, so that the receiver can reject an outdated request.
    pub fence: Fence,
    /// The request itself.
    pub request: ReplicaRequest,
}

/// Request from one node to another. Each has a row in the table of [`ReplicaRequest::properties`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ReplicaRequest {
    /// Coordinates a write to a `siblings` table. Not idempotent: never resent once it may have arrived.
    Coordinate(SiblingWrite, WaitLimit),
    /// Merges a record into the replica. Idempotent.
    Merge(MergeRequest),
    /// Reads the replica's record for a key, or a slice of a partition.
    Read(ReadRequest),
    /// Reads a page of the replica's records.
    Scan(ScanReplicaRequest),
    /// Performs one step of an anti-entropy exchange.
    Repair(RepairRequest),
    /// Delivers hints to the receiver, or has it store them for another node. Idempotent.
    Hints(HintsRequest),
    /// Checks whether the replica has applied a write with a given request id.
    LookupRequestId(RequestIdLookup),
    /// Liveness check.
    Ping,
    /// Takes a snapshot of all tables.
    Snapshot(SnapshotRequest),
    /// Wraps the encoded [`Envelope`] of a traced request.
    Traced(Bytes),
    /// Fetches a trace from the node that recorded it.
    TraceSession(trace::TraceId),
    /// Changes the batch log.
    BatchLog(BatchLogRequest),
    /// Executes one step of a client's scan.
    ScanStep(Box<scan::ScanStepRequest>),
    /// Executes one step of a Paxos acceptor. Unlike other requests, it may have taken effect even if it is
    /// rejected.
    Paxos(Box<paxos::PaxosRequest>),
    /// Has the replica's proposer decide an operation.
    Propose(Arc<paxos::ProposeRequest>),
    /// Reads for a poll of `WATCH`, or wakes one.
    Watch(Box<watch::WatchMessage>),
    /// Executes one step of a query that uses an index.
    IndexStep(Box<scan::IndexStepRequest>),
    /// Reads from the node's snapshots, or restores a slice of those of all members.
    Restore(Box<restore::RestoreRequest>),
    /// Has the replica execute a request and pass it on to others. If this is rejected, it has done neither.
    Relay(Box<relay::RelayRequest>),
    /// Performs one step of the copy of ranges to a new owner. Idempotent.
    Stream(Box<stream::StreamRequest>),
    /// Adds restored or loaded records to the replica as an SSTable. Idempotent.
    Ingest(Box<restore::IngestRequest>),
    /// Executes the steps that close the ballots of several partitions. Their votes are not returned. Idempotent.
    PaxosClose(Vec<paxos::PaxosRequest>),
    /// Performs one step of `nodetool resethorizons`. Idempotent.
    Reset(reset::ResetStep),
    /// Reads a key or a slice from the hints of a fallback replica.
    ReadHints(Box<hints::HintReadRequest>),
    /// Asks an owner for its purge horizon at a token.
    PurgeHorizon(TableId, Token),
    /// Looks up a request id, and grants or revokes a claim of it. Idempotent.
    Claim(Box<claim::ClaimRequest>),
    /// Merges a record whose coordinator has not stored it, unless that attempt is revoked. Idempotent.
    Offer(Arc<claim::Offer>),
}

/// Request to read one key or one slice from a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReadRequest {
    /// Table, token and key to read.
    pub at: KeyAddress,
    /// Form in which the record should be returned.
    pub wanted: ReplicaReadKind,
    /// Rows to read as a bundle. The key is then the prefix of their partition.
    pub slice: Option<Slice>,
}

/// Form in which a replica returns a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaReadKind {
    /// The full record.
    Record,
    /// The record's digest; a short record is returned in full instead.
    Digest,
    /// The record without its siblings' data; a short record is returned in full instead.
    Versions,
}

/// Request to read a page of a token range from a replica, in (token, key) order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanReplicaRequest {
    /// Table to scan.
    pub table: TableId,
    /// Token range to scan.
    pub range: TokenRange,
    /// Exclusive start position, for paging.
    pub after: Option<Position>,
    /// Maximum number of records in the page.
    pub limit: u32,
    /// Approximate maximum size of the page in bytes.
    pub bytes: u32,
}

/// Request to take a snapshot of all tables.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// Name of the snapshot.
    pub name: String,
    /// Creation time, by the clock of the requesting node.
    pub created: Micros,
    /// Metadata stored with the snapshot, describing its origin.
    pub metadata: Bytes,
}

/// [Digest](crate::read_digest) of a record; `None` if the record is absent.
pub type RecordDigest = Option<[u8; 16]>;

/// Response to a [`ReplicaRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ReplicaResponse {
    /// Response to `Coordinate`: the context for the client, or the write's error.
    Coordinated(Result<SiblingOutcome, Box<ClusterError>>),
    /// Response to `Merge`: the record is merged with the requested durability.
    Merged {
        /// For a client's `last_write_wins` write: the timestamp that the replica already had, if not earlier
        /// than the write's.
        superseded_by: Option<Hlc>,
    },
    /// Response to `Read` or `ReadHints`: the record, or `None` if the key is absent.
    Record(Option<RecordBytes>),
    /// Response to a `Read` that requested a digest.
    Digest(RecordDigest),
    /// Response to `Scan`: one page of records.
    Page(RecordPage),
    /// The request was rejected and nothing was applied.
    Rejected(ReplicaRejection),
    /// Response to `Repair`.
    Repair(RepairResponse),
    /// Response to `Hints`.
    Hints(HintsResponse),
    /// Response to `LookupRequestId`.
    Lookup(Lookup),
    /// Response to `Ping`.
    Pong {
        /// Whether the node has recorded itself as slow.
        is_disk_slow: bool,
    },
    /// Response to `Snapshot`: `Ok` once the snapshot is durable, or an error message.
    Snapshot(Result<(), String>),
    /// Response to `Traced`: the encoded inner response and the spans recorded while handling it.
    Traced(Bytes, Vec<trace::Span>),
    /// Response to `TraceSession`; `None` if the trace is no longer stored.
    TraceSession(Option<Arc<trace::TraceSession>>),
    /// Response to `BatchLog`: the batch is stored durably or removed, or no batch prevents the fold.
    BatchLogged,
    /// Response to `ScanStep`.
    ScanStep(Box<scan::ScanStepReply>),
    /// Response to `Paxos`.
    Paxos(Box<paxos::PaxosResponse>),
    /// Response to `Propose`.
    Proposed(paxos::ProposeResult),
    /// Response to `Watch`.
    Watch(Box<watch::WatchReply>),
    /// Response to `IndexStep`.
    IndexStep(Box<scan::IndexStepReply>),
    /// Response to `Restore`, or an error message.
    Restore(Result<Box<restore::RestoreReply>, String>),
    /// Response to `Relay`: the encoded response of the relay, and then that of each other replica. A replica
    /// without one may or may not execute the request.
    Relayed(Vec<Option<Bytes>>),
    /// Response to `Stream`.
    Stream(Box<stream::StreamResponse>),
    /// Response to `Ingest`: the part is appended and, if it is the last, all parts are durable.
    Ingested,
    /// Response to `PaxosClose`. It does not say which steps were accepted, or that they are durable.
    PaxosClosed,
    /// Response to `Reset`, or an error message.
    Reset(Result<reset::ResetStatus, String>),
    /// Response to `PurgeHorizon`.
    PurgeHorizon(Micros),
    /// Response to `Claim`.
    Claim(claim::ClaimReply),
    /// Response to `Offer`.
    Offer(claim::OfferReply),
}

#[cfg(test)]
mod tests {
    use super::hints::{Hint, HintOutcome, HintsPurpose};
    use super::rows::RowWrite;
    use super::*;
    use dunlin_ring::LayoutStamp;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::{
        Actor, Consistency, Context, Dot, Durability, Generation, Key, Record, RecordValue, ScannedRecord,
    };
    use proptest::prelude::*;

    fn record(data: Vec<u8>) -> Record {
        let dot = Dot { actor: Actor { host: HostId([1; 16]), generation: Generation(5) }, counter: 7 };
        let value =
            RecordValue { written: Micros(1_700_000_000_000_000), expires: None, data: Some(data.into()) };
        Record::Siblings(SiblingSet::detached(&Context::new(), dot, value))
    }

    fn envelope(request: ReplicaRequest) -> Envelope {
        let fence = Fence { newest: LayoutStamp { version: 300, digest: u64::MAX }, read: 299 };
        Envelope { from: HostId([9; 16]), fence, request }
    }

    fn merge(key: &str, data: Vec<u8>) -> Envelope {
        envelope(ReplicaRequest::Merge(MergeRequest {
            at: KeyAddress {
                table: TableId(u64::MAX),
                token: Token(u64::MAX),
                key: Key::new(key.to_owned()).unwrap(),
            },
            record: RecordBytes::from_record(&record(data)),
            made: Micros(1_700_000_000_000_000),
            durability: Durability::Synced,
            reason: MergeReason::Write,
            idempotent: None,
        }))
    }

    #[test]
    #[allow(clippy::too_many_lines, reason = "a list of cases")]
    fn requests_and_responses_round_trip() {
        let key = Key::new("k").unwrap();
        let mut context = Context::new();
        context.advance(Actor { host: HostId([1; 16]), generation: Generation(5) }, 9);
        let requests = [
            ReplicaRequest::Ping,
            ReplicaRequest::Snapshot(SnapshotRequest {
                name: "s".to_owned(),
                created: Micros(1),
                metadata: Bytes::from_static(b"{}"),
            }),
            ReplicaRequest::Coordinate(
                SiblingWrite {
                    is_strict: false,
                    table: TableId(1),
                    prefix: None,
                    rows: [RowWrite {
                        key: key.clone(),
                        value: Some(Bytes::from_static(b"v")),
                        is_partial: false,
                        is_rewrite: false,
                        deleted_versions: None,
                        expires: Some(Micros(4)),
                        context: Some(context.clone()),
                    }]
                    .into(),
                    request_id: Some([8; 16]),
                    consistency: Consistency::EachQuorum,
                    durability: Durability::Buffered,
                },
                WaitLimit::HedgeDelay,
            ),
            ReplicaRequest::Read(ReadRequest {
                at: KeyAddress { table: TableId(1), token: Token(2), key: key.clone() },
                wanted: ReplicaReadKind::Digest,
                slice: None,
            }),
            ReplicaRequest::Scan(ScanReplicaRequest {
                table: TableId(1),
                range: TokenRange::ALL,
                after: Some((Token(2), key.clone())),
                limit: 10,
                bytes: 20,
            }),
            ReplicaRequest::Repair(RepairRequest::Tables { layout: 4 }),
            ReplicaRequest::Stream(Box::new(stream::StreamRequest {
                layout: LayoutStamp { version: 4, digest: 5 },
                table: TableId(1),
                action: stream::StreamAction::Blocks { range: TokenRange::ALL, after: None, bytes: 20 },
            })),
            ReplicaRequest::Hints(HintsRequest {
                purpose: HintsPurpose::Fallback(HostId([4; 16])),
                hints: vec![Hint {
                    created: Micros(4),
                    marks: Default::default(),
                    at: KeyAddress { table: TableId(1), token: Token(2), key: key.clone() },
                    record: record(vec![1]),
                    is_counted: false,
                }],
            }),
            ReplicaRequest::LookupRequestId(RequestIdLookup {
                at: KeyAddress { table: TableId(1), token: Token(2), key: key.clone() },
                id: [7; 16],
                limit: WaitLimit::Deadline,
                rows: vec![Bytes::from_static(b"r")],
            }),
        ];
        for request in requests {
            let envelope = envelope(request);
            assert_eq!(Envelope::decode(&envelope.encode()).unwrap(), envelope);
            if let ReplicaRequest::Coordinate(request, limit) = &envelope.request {
                assert_eq!(
                    RequestRef::Coordinate(request, *limit).encode(envelope.from, envelope.fence),
                    envelope.encode()
                );
            }
        }
        let (at, wanted) =
            (KeyAddress { table: TableId(1), token: Token(2), key: key.as_bytes() }, ReplicaReadKind::Digest);
        let owned = KeyAddress { table: at.table, token: at.token, key: key.clone() };
        let read = envelope(ReplicaRequest::Read(ReadRequest { at: owned, wanted, slice: None }));
        assert_eq!(RequestRef::Read { at, wanted, slice: None }.encode(read.from, read.fence), read.encode());
        let merge = merge("k", vec![1]);
        let ReplicaRequest::Merge(request) = &merge.request else { panic!("{merge:?}") };
        assert_eq!(RequestRef::Merge(request).encode(merge.from, merge.fence), merge.encode());
        let entry =
            ScannedRecord { token: Token(2), key, record: RecordBytes::from_record(&record(vec![1])) };
        let responses = [
            ReplicaResponse::Coordinated(Ok(SiblingOutcome { context, fallbacks: 2 })),
            ReplicaResponse::Coordinated(Err(Box::new(ClusterError::new(
                dunlin_types::ErrorCode::Stale,
                "m",
            )))),
            ReplicaResponse::Merged { superseded_by: None },
            ReplicaResponse::Merged { superseded_by: Some(Micros(7)) },
            ReplicaResponse::Lookup(Lookup::Applied(KnownWrite {
                mark: WriteMark::Time(Micros(3)),
                record: record(vec![2]),
            })),
            ReplicaResponse::Record(None),
            ReplicaResponse::Record(Some(RecordBytes::from_record(&record(vec![3; 300])))),
            ReplicaResponse::Digest(Some([4; 16])),
            ReplicaResponse::Digest(None),
            ReplicaResponse::Page(RecordPage { entries: vec![entry], more: true, resume: None }),
            ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(LayoutStamp { version: 4, digest: 5 })),
            ReplicaResponse::Hints(HintsResponse {
                outcomes: vec![HintOutcome::Accepted, HintOutcome::Rejected],
                rate_bytes: 7,
                written_max: Some(Micros(8)),
            }),
        ];
        for response in responses {
            assert_eq!(ReplicaResponse::decode(&response.encode()).unwrap(), response);
        }
    }

    #[test]
    fn every_flag_of_a_merge_or_read_round_trips() {
        let ReplicaRequest::Merge(plain) = merge("k", vec![1]).request else { unreachable!() };
        let id = IdempotentWrite { id: [3; 16], mark: WriteMark::Time(Micros(4)) };
        let mut requests = Vec::new();
        for is_set in [false, true] {
            use MergeReason::{Repair, Restore, TimestampedWrite, Write};
            for reason in [Write, Repair, TimestampedWrite, Restore] {
                for durability in [Durability::Synced, Durability::Buffered] {
                    let idempotent = is_set.then_some(id);
                    let merge = MergeRequest { reason, durability, idempotent, ..plain.clone() };
                    requests.push(ReplicaRequest::Merge(merge));
                }
            }
            for wanted in [ReplicaReadKind::Record, ReplicaReadKind::Digest, ReplicaReadKind::Versions] {
                let slice = is_set.then(|| Slice::new(Default::default()));
                requests.push(ReplicaRequest::Read(ReadRequest { at: plain.at.clone(), wanted, slice }));
            }
        }

        for envelope in requests.into_iter().map(envelope) {
            let encoded = envelope.encode();
            assert_eq!(Envelope::decode(&encoded).unwrap(), envelope);
            assert!(Envelope::decode(&[&encoded[..], &[0]].concat().into()).is_err(), "{envelope:?}");
        }
    }

    proptest! {
        #[test]
        fn encoding_overhead_is_independent_of_value_size(data in prop::collection::vec(any::<u8>(), 0..2000)) {
            let length = data.len();
            let envelope = merge("key", data);
            let bytes = envelope.encode();
            prop_assert!(bytes.len() <= length + 170, "{} for {length}", bytes.len());
            prop_assert_eq!(Envelope::decode(&bytes).unwrap(), envelope);
        }

        #[test]
        fn malformed_bytes_do_not_panic(data: Vec<u8>, at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
            let good = merge("key", data.clone()).encode();
            let mut bad = good.to_vec();
            let place = at.index(bad.len());
            bad[place] = byte;
            let _ = Envelope::decode(&bad.into());
            prop_assert!(Envelope::decode(&good.slice(..cut.index(good.len()))).is_err());
            let _ = Envelope::decode(&data.clone().into());
            let _ = ReplicaResponse::decode(&data.into());
        }
    }
}
