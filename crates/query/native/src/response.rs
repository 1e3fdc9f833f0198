//! Native protocol responses (section 4.2) and events.

use crate::column::{ColumnSpecs, ResultId, RowsMetadata};
use crate::frame::{self, FrameFormat, ProtocolVersion, flags};
use crate::wire::{
    put_bytes, put_inet, put_int, put_short_bytes, put_short_count, put_string, put_string_list,
};
use bytes::Bytes;
use dunlin_types::binding::cell_values;
use dunlin_types::named_enum;
use std::net::SocketAddr;
use std::sync::Arc;

pub use crate::error::{
    FailureReason, FailureReasons, NativeError, NativeErrorKind, ReplicaCounts, WriteType,
};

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
    /// The form in which the columns are sent.
    pub metadata: RowsMetadata,
    /// Paging state of the next page, if there is one. Never empty, because some drivers would restart from
    /// the first page.
    pub page: Option<Bytes>,
    /// Number of rows.
    pub count: usize,
    /// Cells of all rows in row order, one for each column, each encoded as `[bytes]`.
    pub cells: Vec<u8>,
}

/// The result of `PREPARE`: a statement's id and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedResult {
    /// Id to send in `EXECUTE` requests.
    pub id: Bytes,
    /// Id of the result columns; sent from version 5 on.
    pub result_id: ResultId,
    /// Names and types of the bind markers.
    pub markers: ColumnSpecs,
    /// Indexes of the bind markers that form the partition key. Drivers use them for token-aware routing.
    pub keys: Vec<u16>,
    /// Columns of the result, or `None` if the statement returns no rows.
    pub result: Option<Arc<ColumnSpecs>>,
}

named_enum! {
    /// Type of a schema change.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum SchemaChangeType {
        /// The object was created.
        Created = "CREATED",
        /// The object was altered.
        Updated = "UPDATED",
        /// The object was dropped.
        Dropped = "DROPPED",
    }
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

impl SchemaChangeNotice {
    fn put(&self, out: &mut Vec<u8>) {
        let (target, name) = match &self.target {
            SchemaChangeTarget::Keyspace => ("KEYSPACE", None),
            SchemaChangeTarget::Table(name) => ("TABLE", Some(name)),
            SchemaChangeTarget::Type(name) => ("TYPE", Some(name)),
        };
        put_string(out, self.change_type.name());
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

    /// Returns whether the response must not be in a self-contained segment. The Java driver does not read the
    /// last field of a `CAS` timeout, and would take it for the start of the segment's next frame.
    pub fn needs_separate_segment(&self) -> bool {
        matches!(self, NativeResponse::Error(error) if error.kind.has_contentions())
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
            if let Some(trace) = &extras.trace {
                out.extend_from_slice(trace);
            }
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
                kind.put_details(out, version);
            }
            NativeResponse::Void => put_int(out, result::VOID),
            NativeResponse::Keyspace(name) => {
                put_int(out, result::KEYSPACE);
                put_string(out, name);
            }
            NativeResponse::Rows(rows) => {
                // With fewer cells, a driver would read into the next frame.
                debug_assert!(rows.values().count() >= rows.count * rows.columns.list().len());
                put_int(out, result::ROWS);
                rows.columns.put(out, rows.metadata, rows.page.as_deref(), version);
                put_int(out, i32::try_from(rows.count).expect("the row count of a page fits in an i32"));
                out.extend_from_slice(&rows.cells);
            }
            NativeResponse::Prepared(prepared) => {
                put_int(out, result::PREPARED);
                put_short_bytes(out, &prepared.id);
                if version >= ProtocolVersion::V5 {
                    put_short_bytes(out, &prepared.result_id);
                }
                prepared.markers.put_bound(out, &prepared.keys, version);
                match &prepared.result {
                    Some(columns) => columns.put(out, RowsMetadata::Listed, None, version),
                    None => ColumnSpecs::default().put(out, RowsMetadata::Omitted, None, version),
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
    /// Creates a last page of `count` rows, which lists its columns.
    pub fn new(columns: Arc<ColumnSpecs>, count: usize, cells: Vec<u8>) -> RowsResult {
        RowsResult { columns, metadata: RowsMetadata::Listed, page: None, count, cells }
    }

    /// Iterates over the values of the cells; `None` is null.
    pub fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        cell_values(&self.cells)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::ColumnType;
    use dunlin_types::Consistency;
    use std::net::IpAddr;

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
        let cells = [0, 0, 0, 4, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff];
        let rows = RowsResult::new(columns.into(), 2, cells.to_vec());
        assert!(rows.values().eq([Some(&[0, 0, 0, 5][..]), None]));
        let head = [0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 1, b'k', 0, 1, b't', 0, 1, b'a', 0, 9, 0, 0, 0, 2];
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
        let prepared =
            PreparedResult { id: Bytes::new(), result_id: [0; 8], markers, keys: vec![0], result: None };
        let expected =
            b"\0\0\0\x01\0\0\0\x01\0\0\0\0\0\x01a\0\0\0\x28org.apache.cassandra.db.marshal.TimeType";
        assert!(body(NativeResponse::Prepared(prepared))[6..].starts_with(expected));
        let failure = NativeError { kind: NativeErrorKind::FunctionFailure, message: String::new() };
        assert_eq!(body(NativeResponse::Error(failure)), [0, 0, 0x22, 0, 0, 0]);
    }

    fn body_v5(response: &NativeResponse) -> Vec<u8> {
        let (mut out, negotiated) = (Vec::new(), Some(ProtocolVersion::V5));
        response.put(&mut out, 7, &ResponseExtras::default(), FrameFormat { negotiated, compression: None });
        out.split_off(frame::HEADER_BYTES)
    }

    #[test]
    fn version_5_has_result_ids_and_an_id_for_durations() {
        let columns = Arc::new(ColumnSpecs::new("k", "t", [("a", ColumnType::Duration)]));
        let rows = |metadata| {
            let rows = RowsResult {
                columns: columns.clone(),
                metadata,
                page: Some("p".into()),
                ..RowsResult::default()
            };
            body_v5(&NativeResponse::Rows(rows)).split_off(7)
        };
        assert_eq!(rows(RowsMetadata::Omitted), b"\x06\0\0\0\x01\0\0\0\x01p\0\0\0\0");
        let changed = b"\x0b\0\0\0\x01\0\0\0\x01p\0\x08rrrrrrrr\0\x01k\0\x01t\0\x01a\0\x15\0\0\0\0";
        assert_eq!(rows(RowsMetadata::Changed([b'r'; 8])), changed);
        let markers = ColumnSpecs::default();
        let prepared =
            PreparedResult { id: "i".into(), result_id: [b'r'; 8], markers, keys: vec![], result: None };
        assert!(
            body_v5(&NativeResponse::Prepared(prepared)).starts_with(b"\0\0\0\x04\0\x01i\0\x08rrrrrrrr\0")
        );
    }

    #[test]
    fn version_5_has_failure_reasons_and_contentions() {
        let counts = ReplicaCounts {
            consistency: Consistency::Two,
            received: 0,
            required: 2,
            write_type: WriteType::Cas,
        };
        let error = |kind| NativeResponse::Error(NativeError::new(kind, ""));
        let reasons = FailureReasons::from([(IpAddr::from([10, 0, 0, 1]), FailureReason::Timeout)]);
        let failure = error(NativeErrorKind::WriteFailure(counts, reasons));
        assert_eq!(body(&failure, &[])[16..], *b"\0\0\0\x02\0\x03CAS");
        assert_eq!(body_v5(&failure)[16..], *b"\0\0\0\x01\x04\x0a\0\0\x01\0\x02\0\x03CAS");
        let timeout = error(NativeErrorKind::WriteTimeout(counts));
        assert_eq!(body_v5(&timeout)[16..], *b"\0\x03CAS\0\0");
        assert!(timeout.needs_separate_segment() && !failure.needs_separate_segment());
    }

    #[test]
    fn event_identifies_node_by_address() {
        let event = NativeResponse::Event(NativeEvent::Up("10.0.0.1:9042".parse().unwrap()));
        let expected = [&[0, 13][..], b"STATUS_CHANGE", &[0, 2], b"UP", &[4, 10, 0, 0, 1, 0, 0, 0x23, 0x52]];
        assert_eq!(body(&event, &[]), expected.concat());
    }
}
