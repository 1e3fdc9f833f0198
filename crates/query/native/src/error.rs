//! Errors of the native protocol (section 9).

use crate::frame::ProtocolVersion;
use crate::wire::{
    Malformed, consistency_code, put_inet_address, put_int, put_short, put_short_bytes, put_string,
};
use bytes::Bytes;
use dunlin_types::Consistency;
use dunlin_types::named_enum;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The body of an `ERROR` response. Its kind drives the retry policy: by default many drivers resend a write
/// after certain kinds, and after a broken connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NativeError {
    /// Error code and its code-specific fields.
    pub kind: NativeErrorKind,
    /// Human-readable error message.
    pub message: String,
}

impl NativeError {
    /// Creates an error of any kind.
    pub fn new(kind: NativeErrorKind, message: impl Into<String>) -> NativeError {
        NativeError { kind, message: message.into() }
    }

    /// Creates the error for a request that violates the protocol.
    pub fn protocol(message: impl Into<String>) -> NativeError {
        NativeError::new(NativeErrorKind::Protocol, message)
    }

    /// Creates the error for a request that is well-formed but not supported by this server.
    pub fn invalid(message: impl Into<String>) -> NativeError {
        NativeError::new(NativeErrorKind::Invalid, message)
    }
}

impl From<Malformed> for NativeError {
    fn from(error: Malformed) -> NativeError {
        NativeError::protocol(error.to_string())
    }
}

/// Native protocol error codes, each with its code-specific fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NativeErrorKind {
    /// The client violated the protocol.
    Protocol,
    /// Authentication failed.
    BadCredentials,
    /// Too few replicas are up; nothing was applied.
    Unavailable {
        /// Requested consistency level.
        consistency: Consistency,
        /// Number of replicas required.
        required: u32,
        /// Number of replicas that are up.
        alive: u32,
    },
    /// The node is overloaded. Nothing was applied, and the client may retry.
    Overloaded,
    /// The node is not ready. Nothing was applied, and the client should try another node.
    Bootstrapping,
    /// The write timed out and may have been applied.
    WriteTimeout(ReplicaCounts),
    /// Too few replicas responded to the read in time.
    ReadTimeout(ReplicaCounts),
    /// The read failed on too many replicas.
    ReadFailure(ReplicaCounts, FailureReasons),
    /// The write failed on too many replicas and may have been applied.
    WriteFailure(ReplicaCounts, FailureReasons),
    /// The statement has a syntax error.
    Syntax,
    /// The user lacks a required permission.
    Unauthorized,
    /// The statement is syntactically correct but invalid.
    Invalid,
    /// An option of a keyspace or table has an invalid value.
    Config,
    /// The keyspace or table already exists.
    AlreadyExists {
        /// Name of the keyspace.
        keyspace: String,
        /// Name of the table; empty if the error is about the keyspace itself.
        table: String,
    },
    /// A function or operator failed.
    FunctionFailure,
    /// This node has no prepared statement with this id; the client must prepare it again.
    Unprepared(Bytes),
}

/// The address of each replica that failed, with the reason. Earlier versions than 5 only have a number of failures,
/// in which every missing response counts.
pub type FailureReasons = BTreeMap<IpAddr, FailureReason>;

/// The reason why a replica failed, with Cassandra's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureReason {
    /// The protocol has no code for the reason.
    Unknown = 0,
    /// The replica did not respond in time.
    Timeout = 2,
    /// The replica does not know the table.
    IncompatibleSchema = 3,
}

/// Replica counts reported in a timeout or failure error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Requested consistency level.
    pub consistency: Consistency,
    /// Number of replica responses received.
    pub received: u32,
    /// Number of replica responses required.
    pub required: u32,
    /// Kind of the failed write; not sent for a read.
    pub write_type: WriteType,
}

named_enum! {
    /// The `writeType` field of an error, by which drivers decide whether to retry.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum WriteType {
        /// A single statement.
        #[default]
        Simple = "SIMPLE",
        /// A batch that may be applied in part.
        UnloggedBatch = "UNLOGGED_BATCH",
        /// A batch that was logged, and will be applied.
        Batch = "BATCH",
        /// A batch that could not be logged. Drivers retry it.
        BatchLog = "BATCH_LOG",
        /// A conditional statement whose outcome is unknown.
        Cas = "CAS",
        /// A write to counters.
        Counter = "COUNTER",
    }
}

impl NativeErrorKind {
    /// Returns the protocol's numeric error code.
    pub fn code(&self) -> i32 {
        match self {
            NativeErrorKind::Protocol => 0x000a,
            NativeErrorKind::BadCredentials => 0x0100,
            NativeErrorKind::Unavailable { .. } => 0x1000,
            NativeErrorKind::Overloaded => 0x1001,
            NativeErrorKind::Bootstrapping => 0x1002,
            NativeErrorKind::WriteTimeout(_) => 0x1100,
            NativeErrorKind::ReadTimeout(_) => 0x1200,
            NativeErrorKind::ReadFailure(..) => 0x1300,
            NativeErrorKind::WriteFailure(..) => 0x1500,
            NativeErrorKind::FunctionFailure => 0x1400,
            NativeErrorKind::Syntax => 0x2000,
            NativeErrorKind::Unauthorized => 0x2100,
            NativeErrorKind::Invalid => 0x2200,
            NativeErrorKind::Config => 0x2300,
            NativeErrorKind::AlreadyExists { .. } => 0x2400,
            NativeErrorKind::Unprepared(_) => 0x2500,
        }
    }

    /// Returns the closest error that `version` defines. Drivers retry neither a failure nor these timeouts.
    pub(crate) fn for_version(&self, version: ProtocolVersion) -> NativeErrorKind {
        match self {
            _ if version >= ProtocolVersion::V4 => self.clone(),
            NativeErrorKind::ReadFailure(counts, _) => NativeErrorKind::ReadTimeout(*counts),
            NativeErrorKind::WriteFailure(counts, _) => NativeErrorKind::WriteTimeout(*counts),
            NativeErrorKind::FunctionFailure => NativeErrorKind::Invalid,
            _ => self.clone(),
        }
    }

    /// Returns whether version 5 appends the number of contended Paxos rounds.
    pub(crate) fn has_contentions(&self) -> bool {
        matches!(self, NativeErrorKind::WriteTimeout(ReplicaCounts { write_type: WriteType::Cas, .. }))
    }

    pub(crate) fn put_details(&self, out: &mut Vec<u8>, version: ProtocolVersion) {
        match self {
            NativeErrorKind::Unavailable { consistency, required, alive } => {
                put_short(out, consistency_code(*consistency));
                put_count(out, *required);
                put_count(out, *alive);
            }
            NativeErrorKind::WriteTimeout(replies) => {
                replies.put(out);
                put_string(out, replies.write_type.name());
                if version >= ProtocolVersion::V5 && self.has_contentions() {
                    // The coordinator does not count them.
                    put_short(out, 0);
                }
            }
            NativeErrorKind::WriteFailure(replies, reasons) => {
                replies.put_failure(out, reasons, version);
                put_string(out, replies.write_type.name());
            }
            // Always report `data_present`; otherwise drivers retry the read.
            NativeErrorKind::ReadTimeout(replies) => {
                replies.put(out);
                out.push(1);
            }
            NativeErrorKind::ReadFailure(replies, reasons) => {
                replies.put_failure(out, reasons, version);
                out.push(1);
            }
            NativeErrorKind::AlreadyExists { keyspace, table } => {
                put_string(out, keyspace);
                put_string(out, table);
            }
            NativeErrorKind::FunctionFailure => {
                // The function's keyspace, name and argument types. Only the message says what failed.
                put_string(out, "system");
                put_string(out, "");
                put_short(out, 0);
            }
            NativeErrorKind::Unprepared(id) => put_short_bytes(out, id),
            _ => {}
        }
    }
}

impl ReplicaCounts {
    fn put(&self, out: &mut Vec<u8>) {
        put_short(out, consistency_code(self.consistency));
        put_count(out, self.received);
        put_count(out, self.required);
    }

    fn put_failure(&self, out: &mut Vec<u8>, reasons: &FailureReasons, version: ProtocolVersion) {
        self.put(out);
        if version < ProtocolVersion::V5 {
            return put_count(out, self.required.saturating_sub(self.received));
        }
        put_int(out, i32::try_from(reasons.len()).expect("the number of replicas fits in an i32"));
        for (address, reason) in reasons {
            put_inet_address(out, *address);
            put_short(out, *reason as u16);
        }
    }
}

fn put_count(out: &mut Vec<u8>, n: u32) {
    put_int(out, i32::try_from(n).unwrap_or(i32::MAX));
}
