//! Native protocol responses (section 4.2), errors (section 9) and events.

use crate::column::ColumnSpecs;
use crate::frame::{self, FrameFormat, ProtocolVersion, flags};
use crate::wire::{
    Malformed, consistency_code, put_bytes, put_inet, put_int, put_short, put_short_bytes, put_short_count,
    put_string, put_string_list,
};
use bytes::Bytes;
use dunlin_types::Consistency;
use std::net::SocketAddr;
use std::sync::Arc;

/// A message from the server to a native protocol client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NativeResponse {
    /// `READY`: the connection accepts queries.
    Ready,
    /// `AUTHENTICATE`: the client must log in. Carries the authenticator's class name, which drivers match
    /// against Cassandra's.
    Authenticate(&'static str),
    /// `AUTH_SUCCESS`: the credentials are valid.
    Authenticated,
    /// `SUPPORTED`: each `STARTUP` option with its supported values.
    Supported(Vec<(String, Vec<String>)>),
    /// `ERROR`: the request failed.
    Error(NativeError),
    /// `Void` result: the statement succeeded and returns no rows.
    Void,
    /// `Set_keyspace` result: the connection's new default keyspace.
    Keyspace(String),
    /// `Rows` result: one page of rows.
    Rows(RowsResult),
    /// `Prepared` result: the id and metadata of a prepared statement.
    Prepared(PreparedResult),
    /// `Schema_change` result: the statement changed the schema.
    SchemaChange(SchemaChangeNotice),
    /// `EVENT`: a topology, status or schema notification.
    Event(NativeEvent),
}

/// Optional fields that precede the body of a response: warnings, trace id and custom payload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResponseExtras {
    /// Warnings for the application developer.
    pub warnings: Vec<String>,
    /// Id of the trace, if the request enabled tracing.
    pub trace: Option<[u8; 16]>,
    /// Custom payload. Sent only to a client that requested it, because some drivers cannot parse one.
    pub payload: Vec<(&'static str, Bytes)>,
}

/// One page of rows in a `Rows` result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowsResult {
    /// Column metadata of the rows.
    pub columns: Arc<ColumnSpecs>,
    /// Paging state of the next page, if there is one. Never empty, because some drivers would restart from
    /// the first page.
    pub page: Option<Bytes>,
    /// Number of rows.
    pub count: usize,
    /// Cells of all rows in row order, encoded by [`put_bytes`].
    pub cells: Vec<u8>,
}

/// The result of `PREPARE`: a statement's id and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedResult {
    /// Id to send in `EXECUTE` requests.
    pub id: Bytes,
    /// Names and types of the bind markers.
    pub markers: ColumnSpecs,
    /// Indexes of the bind markers that form the partition key. Drivers use them for token-aware routing.
    pub keys: Vec<u16>,
    /// Columns of the result, or `None` if the statement returns no rows.
    pub result: Option<Arc<ColumnSpecs>>,
}

/// Type of a schema change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaChangeType {
    /// The object was created.
    Created,
    /// The object was altered.
    Updated,
    /// The object was dropped.
    Dropped,
}

/// A schema change as reported to drivers, in a result or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaChangeNotice {
    /// Type of the change.
    pub change_type: SchemaChangeType,
    /// The changed keyspace, or the keyspace of the changed table or type.
    pub keyspace: String,
    /// The changed object.
    pub target: SchemaChangeTarget,
}

/// Object of a schema change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaChangeTarget {
    /// The keyspace itself.
    Keyspace,
    /// The table with this name.
    Table(String),
    /// The user type with this name.
    Type(String),
}

/// A cluster event pushed to registered clients. Do not add event types: some drivers drop the connection on
/// an unknown one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NativeEvent {
    /// A new node serves clients at this address.
    NewNode(SocketAddr),
    /// The node has left the cluster permanently.
    RemovedNode(SocketAddr),
    /// The node is up and serves clients.
    Up(SocketAddr),
    /// The node is down. Some drivers close their connections to it, even working ones.
    Down(SocketAddr),
    /// The schema has changed.
    Schema(SchemaChangeNotice),
}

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
    ReadFailure(ReplicaCounts),
    /// The write failed on too many replicas and may have been applied.
    WriteFailure(ReplicaCounts),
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

/// Replica counts reported in a timeout or failure error. A failure reports each missing response as failed.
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

/// The `writeType` field of an error, by which drivers decide whether to retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WriteType {
    /// A single statement.
    #[default]
    Simple,
    /// A batch that may be applied in part.
    UnloggedBatch,
    /// A batch that was logged, and will be applied.
    Batch,
    /// A batch that could not be logged. Drivers retry it.
    BatchLog,
    /// A conditional statement whose outcome is unknown.
    Cas,
    /// A write to counters.
    Counter,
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
            NativeErrorKind::ReadFailure(_) => 0x1300,
            NativeErrorKind::WriteFailure(_) => 0x1500,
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
    fn for_version(&self, version: ProtocolVersion) -> NativeErrorKind {
        match self {
            _ if version >= ProtocolVersion::V4 => self.clone(),
            NativeErrorKind::ReadFailure(counts) => NativeErrorKind::ReadTimeout(*counts),
            NativeErrorKind::WriteFailure(counts) => NativeErrorKind::WriteTimeout(*counts),
            NativeErrorKind::FunctionFailure => NativeErrorKind::Invalid,
            _ => self.clone(),
        }
    }

    fn put_details(&self, out: &mut Vec<u8>) {
        match self {
            NativeErrorKind::Unavailable { consistency, required, alive } => {
                put_short(out, consistency_code(*consistency));
                put_count(out, *required);
                put_count(out, *alive);
            }
            NativeErrorKind::WriteTimeout(replies) => {
                replies.put(out);
                put_string(out, replies.write_type());
            }
            NativeErrorKind::WriteFailure(replies) => {
                replies.put(out);
                put_count(out, replies.required.saturating_sub(replies.received));
                put_string(out, replies.write_type());
            }
            // Always report `data_present`; otherwise drivers retry the read.
            NativeErrorKind::ReadTimeout(replies) => {
                replies.put(out);
                out.push(1);
            }
            NativeErrorKind::ReadFailure(replies) => {
                replies.put(out);
                put_count(out, replies.required.saturating_sub(replies.received));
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

    /// Returns the `writeType` field.
    fn write_type(&self) -> &'static str {
        match self.write_type {
            WriteType::Simple => "SIMPLE",
            WriteType::UnloggedBatch => "UNLOGGED_BATCH",
            WriteType::Batch => "BATCH",
            WriteType::BatchLog => "BATCH_LOG",
            WriteType::Cas => "CAS",
            WriteType::Counter => "COUNTER",
        }
    }
}

fn put_count(out: &mut Vec<u8>, n: u32) {
    put_int(out, i32::try_from(n).unwrap_or(i32::MAX));
}

impl SchemaChangeNotice {
    fn put(&self, out: &mut Vec<u8>) {
        let change_type = match self.change_type {
            SchemaChangeType::Created => "CREATED",
            SchemaChangeType::Updated => "UPDATED",
            SchemaChangeType::Dropped => "DROPPED",
        };
        let (target, name) = match &self.target {
            SchemaChangeTarget::Keyspace => ("KEYSPACE", None),
            SchemaChangeTarget::Table(name) => ("TABLE", Some(name)),
            SchemaChangeTarget::Type(name) => ("TYPE", Some(name)),
        };
        put_string(out, change_type);
        put_string(out, target);
        put_string(out, &self.keyspace);
        if let Some(name) = name {
            put_string(out, name);
        }
    }
}

impl NativeEvent {
    /// Returns the type of the event, by which clients register for it.
    pub fn kind(&self) -> &'static str {
        match self {
            NativeEvent::NewNode(_) | NativeEvent::RemovedNode(_) => "TOPOLOGY_CHANGE",
            NativeEvent::Up(_) | NativeEvent::Down(_) => "STATUS_CHANGE",
            NativeEvent::Schema(_) => "SCHEMA_CHANGE",
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_string(out, self.kind());
        let (change, address) = match self {
            NativeEvent::NewNode(at) => ("NEW_NODE", at),
            NativeEvent::RemovedNode(at) => ("REMOVED_NODE", at),
            NativeEvent::Up(at) => ("UP", at),
            NativeEvent::Down(at) => ("DOWN", at),
            NativeEvent::Schema(change) => return change.put(out),
        };
        put_string(out, change);
        put_inet(out, *address);
    }
}

/// Values of the `kind` field of a `RESULT` message.
mod result {
    pub const VOID: i32 = 1;
    pub const ROWS: i32 = 2;
    pub const KEYSPACE: i32 = 3;
    pub const PREPARED: i32 = 4;
    pub const SCHEMA_CHANGE: i32 = 5;
}

impl NativeResponse {
    fn opcode(&self) -> u8 {
        match self {
            NativeResponse::Error(_) => 0x00,
            NativeResponse::Ready => 0x02,
            NativeResponse::Authenticate(_) => 0x03,
            NativeResponse::Authenticated => 0x10,
            NativeResponse::Supported(_) => 0x06,
            NativeResponse::Event(_) => 0x0c,
            _ => 0x08,
        }
    }

    /// Appends this response to `out` as a frame on the given stream. Version 3 omits warnings and the
    /// custom payload.
    pub fn put(&self, out: &mut Vec<u8>, stream: i16, extras: &ResponseExtras, format: FrameFormat) {
        let is_v3 = format.version() == ProtocolVersion::V3;
        let warning_flag = if is_v3 || extras.warnings.is_empty() { 0 } else { flags::WARNING };
        let tracing_flag = if extras.trace.is_none() { 0 } else { flags::TRACING };
        let payload_flag = if is_v3 || extras.payload.is_empty() { 0 } else { flags::PAYLOAD };
        frame::put(out, (stream, self.opcode(), warning_flag | tracing_flag | payload_flag), format, |out| {
            // The protocol fixes this order: trace id, warnings, custom payload, body.
            out.extend(extras.trace.iter().flatten());
            if warning_flag != 0 {
                put_string_list(out, &extras.warnings);
            }
            if payload_flag != 0 {
                put_short_count(out, extras.payload.len());
                for (name, value) in &extras.payload {
                    put_string(out, name);
                    put_bytes(out, Some(value));
                }
            }
            self.put_body(out, format.version());
        });
    }

    fn put_body(&self, out: &mut Vec<u8>, version: ProtocolVersion) {
        match self {
            NativeResponse::Ready => {}
            NativeResponse::Authenticate(class) => put_string(out, class),
            NativeResponse::Authenticated => put_bytes(out, None),
            NativeResponse::Supported(options) => {
                put_short_count(out, options.len());
                for (name, choices) in options {
                    put_string(out, name);
                    put_string_list(out, choices);
                }
            }
            NativeResponse::Error(NativeError { kind, message }) => {
                let kind = kind.for_version(version);
                put_int(out, kind.code());
                put_string(out, message);
                kind.put_details(out);
            }
            NativeResponse::Void => put_int(out, result::VOID),
            NativeResponse::Keyspace(name) => {
                put_int(out, result::KEYSPACE);
                put_string(out, name);
            }
            NativeResponse::Rows(rows) => {
                // Each cell has at least its length. With fewer, a driver would read into the next frame.
                debug_assert!(rows.cells.len() >= 4 * rows.count * rows.columns.columns.len());
                put_int(out, result::ROWS);
                rows.columns.put(out, rows.page.as_deref(), version);
                put_int(out, i32::try_from(rows.count).expect("the row count of a page fits in an i32"));
                out.extend_from_slice(&rows.cells);
            }
            NativeResponse::Prepared(prepared) => {
                put_int(out, result::PREPARED);
                put_short_bytes(out, &prepared.id);
                prepared.markers.put_bound(out, &prepared.keys, version);
                match &prepared.result {
                    Some(columns) => columns.put(out, None, version),
                    None => ColumnSpecs::put_none(out),
                }
            }
            NativeResponse::SchemaChange(change) => {
                put_int(out, result::SCHEMA_CHANGE);
                change.put(out);
            }
            NativeResponse::Event(event) => event.put(out),
        }
    }
}

impl RowsResult {
    /// Appends a cell. Each row consists of one cell per column.
    pub fn put_cell(&mut self, value: Option<&[u8]>) {
        put_bytes(&mut self.cells, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::ColumnType;

    fn body(response: &NativeResponse, warnings: &[String]) -> Vec<u8> {
        let mut out = Vec::new();
        let extras = ResponseExtras { warnings: warnings.to_vec(), ..ResponseExtras::default() };
        response.put(&mut out, 7, &extras, FrameFormat::default());
        assert_eq!(out[..4], [0x84, if warnings.is_empty() { 0 } else { 8 }, 0, 7]);
        out.split_off(frame::HEADER_BYTES)
    }

    #[test]
    fn rows_encoding_matches_specification() {
        let columns = ColumnSpecs::new("k", "t", [("a", ColumnType::Int)]);
        let mut rows = RowsResult { columns: columns.into(), count: 2, ..RowsResult::default() };
        rows.put_cell(Some(&[0, 0, 0, 5]));
        rows.put_cell(None);
        let head = [0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 1, b'k', 0, 1, b't', 0, 1, b'a', 0, 9, 0, 0, 0, 2];
        let cells = [0, 0, 0, 4, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff];
        assert_eq!(body(&NativeResponse::Rows(rows), &[]), [&head[..], &cells].concat());
    }

    #[test]
    fn errors_encode_code_specific_fields() {
        let replies = ReplicaCounts {
            consistency: Consistency::Quorum,
            received: 1,
            required: 2,
            write_type: WriteType::Simple,
        };
        let failure = |kind| NativeResponse::Error(NativeError { kind, message: "m".to_owned() });
        let timeout = body(&failure(NativeErrorKind::WriteTimeout(replies)), &[]);
        let expected = [&[0, 0, 0x11, 0, 0, 1, b'm', 0, 4, 0, 0, 0, 1, 0, 0, 0, 2, 0, 6][..], b"SIMPLE"];
        assert_eq!(timeout, expected.concat());
        let id = Bytes::from_static(&[1, 2]);
        let unprepared = body(&failure(NativeErrorKind::Unprepared(id)), &["w".to_owned()]);
        assert_eq!(unprepared, [0, 1, 0, 1, b'w', 0, 0, 0x25, 0, 0, 1, b'm', 0, 2, 1, 2]);
    }

    #[test]
    fn version_3_omits_what_version_4_added() {
        let body = |response: NativeResponse| {
            let extras = ResponseExtras { warnings: vec!["w".to_owned()], ..ResponseExtras::default() };
            let mut out = Vec::new();
            response.put(
                &mut out,
                7,
                &extras,
                FrameFormat { negotiated: Some(ProtocolVersion::V3), compression: None },
            );
            assert_eq!(out[..2], [0x83, 0]);
            out.split_off(frame::HEADER_BYTES)
        };
        let markers = ColumnSpecs::new("", "", [("a", ColumnType::Time)]);
        let prepared = PreparedResult { id: Bytes::new(), markers, keys: vec![0], result: None };
        let expected =
            b"\0\0\0\x01\0\0\0\x01\0\0\0\0\0\x01a\0\0\0\x28org.apache.cassandra.db.marshal.TimeType";
        assert!(body(NativeResponse::Prepared(prepared))[6..].starts_with(expected));
        let failure = NativeError { kind: NativeErrorKind::FunctionFailure, message: String::new() };
        assert_eq!(body(NativeResponse::Error(failure)), [0, 0, 0x22, 0, 0, 0]);
    }

    #[test]
    fn event_identifies_node_by_address() {
        let event = NativeResponse::Event(NativeEvent::Up("10.0.0.1:9042".parse().unwrap()));
        let expected = [&[0, 13][..], b"STATUS_CHANGE", &[0, 2], b"UP", &[4, 10, 0, 0, 1, 0, 0, 0x23, 0x52]];
        assert_eq!(body(&event, &[]), expected.concat());
    }
}
