//! What servers answer (section 4.2), errors (section 9) and events.

use crate::column::Columns;
use crate::frame::{self, flags};
use crate::request::consistency_code;
use crate::wire::{put_bytes, put_inet, put_int, put_short, put_short_bytes, put_string, put_string_list};
use bytes::Bytes;
use dunlin_types::Consistency;
use std::net::SocketAddr;
use std::sync::Arc;

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Go on.
    Ready,
    /// Who is it? With the class that says how to answer: drivers know Cassandra's, by name.
    Authenticate(&'static str),
    /// The credentials are right.
    Authenticated,
    /// What is spoken: each option with its choices.
    Supported(Vec<(String, Vec<String>)>),
    /// Something went wrong.
    Error(Failure),
    /// Done.
    Void,
    /// Done: that is the keyspace now.
    Keyspace(String),
    /// Rows.
    Rows(Rows),
    /// A statement that is ready.
    Prepared(Prepared),
    /// The schema has changed as asked.
    SchemaChange(SchemaChange),
    /// Something happened in the cluster.
    Event(Event),
}

/// What an answer carries beside itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Beside {
    /// For whoever wrote the program.
    pub warnings: Vec<String>,
    /// Under which id the trace is found that was asked for.
    pub trace: Option<[u8; 16]>,
    /// Custom payload. Only for a client that asked: some drivers cannot read one.
    pub payload: Vec<(&'static str, Bytes)>,
}

/// Rows of a result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rows {
    /// Their columns.
    pub columns: Arc<Columns>,
    /// Where the next page begins, if there is one. Never empty: some drivers would begin anew.
    pub page: Option<Bytes>,
    /// How many.
    pub count: usize,
    /// Their cells, one after the other, as [`put_bytes`] writes them.
    pub cells: Vec<u8>,
}

/// A prepared statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepared {
    /// By which it is executed.
    pub id: Bytes,
    /// Its markers.
    pub markers: Columns,
    /// Which of the markers make the partition key: by them drivers find the replicas.
    pub keys: Vec<u16>,
    /// What it answers; `None`: no rows.
    pub result: Option<Arc<Columns>>,
}

/// What happened to the schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    /// New.
    Created,
    /// Other than before.
    Updated,
    /// Gone.
    Dropped,
}

/// A change of the schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaChange {
    /// What happened.
    pub changed: Changed,
    /// To which keyspace,
    pub keyspace: String,
    /// or to which of its tables.
    pub table: Option<String>,
}

/// News of the cluster. Drivers know these words and no others: some lose their connection over a new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node serves here for the first time.
    NewNode(SocketAddr),
    /// It has left for good.
    RemovedNode(SocketAddr),
    /// It serves.
    Up(SocketAddr),
    /// It does not; some drivers drop their connections to it, working or not.
    Down(SocketAddr),
    /// The schema has changed.
    Schema(SchemaChange),
}

/// An error, as clients' programs act on it: by default many send a write again after some of these, and after a
/// connection that broke.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// What kind.
    pub kind: FailureKind,
    /// For a person.
    pub message: String,
}

/// Kinds of errors, with what each carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureKind {
    /// A defect, or what fits nowhere else. Only if nothing was applied: drivers send the statement again.
    Server,
    /// The client speaks wrongly.
    Protocol,
    /// Credentials.
    BadCredentials,
    /// Too few replicas are up; nothing was applied.
    Unavailable {
        /// The level asked for.
        consistency: Consistency,
        /// Needed.
        required: u32,
        /// Up.
        alive: u32,
    },
    /// Nothing was applied; come again.
    Overloaded,
    /// Nothing was applied; ask another node.
    Bootstrapping,
    /// A write that may have been applied.
    WriteTimeout(Replies),
    /// Too few answers came in time.
    ReadTimeout(Replies),
    /// Replicas failed the read.
    ReadFailure(Replies),
    /// Replicas failed the write, which may have been applied.
    WriteFailure(Replies),
    /// Not in the language.
    Syntax,
    /// The user may not.
    Unauthorized,
    /// Cannot be done.
    Invalid,
    /// It is there already.
    AlreadyExists {
        /// The keyspace,
        keyspace: String,
        /// and the table; empty if the keyspace itself is meant.
        table: String,
    },
    /// The id is not known here (any more): prepare it again.
    Unprepared(Bytes),
}

/// What replicas answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replies {
    /// The level asked for.
    pub consistency: Consistency,
    /// That came.
    pub received: u32,
    /// Needed.
    pub required: u32,
    /// That failed.
    pub failures: u32,
    /// Of a batch.
    pub batch: bool,
}

impl FailureKind {
    /// Its number.
    pub fn code(&self) -> i32 {
        match self {
            FailureKind::Server => 0x0000,
            FailureKind::Protocol => 0x000a,
            FailureKind::BadCredentials => 0x0100,
            FailureKind::Unavailable { .. } => 0x1000,
            FailureKind::Overloaded => 0x1001,
            FailureKind::Bootstrapping => 0x1002,
            FailureKind::WriteTimeout(_) => 0x1100,
            FailureKind::ReadTimeout(_) => 0x1200,
            FailureKind::ReadFailure(_) => 0x1300,
            FailureKind::WriteFailure(_) => 0x1500,
            FailureKind::Syntax => 0x2000,
            FailureKind::Unauthorized => 0x2100,
            FailureKind::Invalid => 0x2200,
            FailureKind::AlreadyExists { .. } => 0x2400,
            FailureKind::Unprepared(_) => 0x2500,
        }
    }

    fn put_details(&self, out: &mut Vec<u8>) {
        match self {
            FailureKind::Unavailable { consistency, required, alive } => {
                put_short(out, consistency_code(*consistency));
                put_count(out, *required);
                put_count(out, *alive);
            }
            FailureKind::WriteTimeout(replies) => {
                replies.put(out);
                put_string(out, replies.write_type());
            }
            FailureKind::WriteFailure(replies) => {
                replies.put(out);
                put_count(out, replies.failures);
                put_string(out, replies.write_type());
            }
            // Data was present: if not, drivers read once more.
            FailureKind::ReadTimeout(replies) => {
                replies.put(out);
                out.push(1);
            }
            FailureKind::ReadFailure(replies) => {
                replies.put(out);
                put_count(out, replies.failures);
                out.push(1);
            }
            FailureKind::AlreadyExists { keyspace, table } => {
                put_string(out, keyspace);
                put_string(out, table);
            }
            FailureKind::Unprepared(id) => put_short_bytes(out, id),
            _ => {}
        }
    }
}

impl Replies {
    fn put(&self, out: &mut Vec<u8>) {
        put_short(out, consistency_code(self.consistency));
        put_count(out, self.received);
        put_count(out, self.required);
    }

    /// Other words make drivers repeat the write or close the connection.
    fn write_type(&self) -> &'static str {
        if self.batch { "UNLOGGED_BATCH" } else { "SIMPLE" }
    }
}

fn put_count(out: &mut Vec<u8>, n: u32) {
    put_int(out, i32::try_from(n).unwrap_or(i32::MAX));
}

impl SchemaChange {
    fn put(&self, out: &mut Vec<u8>) {
        put_string(
            out,
            match self.changed {
                Changed::Created => "CREATED",
                Changed::Updated => "UPDATED",
                Changed::Dropped => "DROPPED",
            },
        );
        put_string(out, if self.table.is_some() { "TABLE" } else { "KEYSPACE" });
        put_string(out, &self.keyspace);
        if let Some(table) = &self.table {
            put_string(out, table);
        }
    }
}

impl Event {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, word, address) = match self {
            Event::NewNode(at) => ("TOPOLOGY_CHANGE", "NEW_NODE", at),
            Event::RemovedNode(at) => ("TOPOLOGY_CHANGE", "REMOVED_NODE", at),
            Event::Up(at) => ("STATUS_CHANGE", "UP", at),
            Event::Down(at) => ("STATUS_CHANGE", "DOWN", at),
            Event::Schema(change) => {
                put_string(out, "SCHEMA_CHANGE");
                return change.put(out);
            }
        };
        put_string(out, kind);
        put_string(out, word);
        put_inet(out, *address);
    }
}

/// Kinds of results.
mod result {
    pub const VOID: i32 = 1;
    pub const ROWS: i32 = 2;
    pub const KEYSPACE: i32 = 3;
    pub const PREPARED: i32 = 4;
    pub const SCHEMA_CHANGE: i32 = 5;
}

impl Answer {
    fn opcode(&self) -> u8 {
        match self {
            Answer::Error(_) => 0x00,
            Answer::Ready => 0x02,
            Answer::Authenticate(_) => 0x03,
            Answer::Authenticated => 0x10,
            Answer::Supported(_) => 0x06,
            Answer::Event(_) => 0x0c,
            _ => 0x08,
        }
    }

    /// Appends its frame for that request.
    pub fn put(&self, out: &mut Vec<u8>, stream: i16, beside: &Beside, compress: bool) {
        let warned = if beside.warnings.is_empty() { 0 } else { flags::WARNING };
        let traced = if beside.trace.is_none() { 0 } else { flags::TRACING };
        let loaded = if beside.payload.is_empty() { 0 } else { flags::PAYLOAD };
        frame::put(out, (stream, self.opcode(), warned | traced | loaded), compress, |out| {
            out.extend(beside.trace.iter().flatten());
            if !beside.warnings.is_empty() {
                put_string_list(out, &beside.warnings);
            }
            if !beside.payload.is_empty() {
                put_short(out, u16::try_from(beside.payload.len()).expect("there are a few"));
                for (name, value) in &beside.payload {
                    put_string(out, name);
                    put_bytes(out, Some(value));
                }
            }
            self.put_body(out);
        });
    }

    fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Answer::Ready => {}
            Answer::Authenticate(class) => put_string(out, class),
            Answer::Authenticated => put_bytes(out, None),
            Answer::Supported(options) => {
                put_short(out, u16::try_from(options.len()).expect("there are a few"));
                for (name, choices) in options {
                    put_string(out, name);
                    put_string_list(out, choices);
                }
            }
            Answer::Error(Failure { kind, message }) => {
                put_int(out, kind.code());
                put_string(out, message);
                kind.put_details(out);
            }
            Answer::Void => put_int(out, result::VOID),
            Answer::Keyspace(name) => {
                put_int(out, result::KEYSPACE);
                put_string(out, name);
            }
            Answer::Rows(rows) => {
                put_int(out, result::ROWS);
                rows.columns.put(out, rows.page.as_deref());
                put_int(out, i32::try_from(rows.count).expect("a page is bounded"));
                out.extend_from_slice(&rows.cells);
            }
            Answer::Prepared(prepared) => {
                put_int(out, result::PREPARED);
                put_short_bytes(out, &prepared.id);
                prepared.markers.put_bound(out, &prepared.keys);
                match &prepared.result {
                    Some(columns) => columns.put(out, None),
                    None => Columns::put_none(out),
                }
            }
            Answer::SchemaChange(change) => {
                put_int(out, result::SCHEMA_CHANGE);
                change.put(out);
            }
            Answer::Event(event) => event.put(out),
        }
    }
}

impl Rows {
    /// Adds a cell; a row is as many as there are columns.
    pub fn put_cell(&mut self, value: Option<&[u8]>) {
        put_bytes(&mut self.cells, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::{Column, Scalar};

    fn body(answer: &Answer, warnings: &[String]) -> Vec<u8> {
        let mut out = Vec::new();
        let beside = Beside { warnings: warnings.to_vec(), ..Beside::default() };
        answer.put(&mut out, 7, &beside, false);
        assert_eq!(out[..4], [0x84, if warnings.is_empty() { 0 } else { 8 }, 0, 7]);
        out.split_off(frame::HEADER_BYTES)
    }

    #[test]
    fn rows_as_in_the_specification() {
        let columns = Columns {
            keyspace: "k".to_owned(),
            table: "t".to_owned(),
            columns: vec![Column::new("a", Scalar::Int)],
        };
        let mut rows = Rows { columns: columns.into(), count: 2, ..Rows::default() };
        rows.put_cell(Some(&[0, 0, 0, 5]));
        rows.put_cell(None);
        let head = [0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 1, b'k', 0, 1, b't', 0, 1, b'a', 0, 9, 0, 0, 0, 2];
        let cells = [0, 0, 0, 4, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff];
        assert_eq!(body(&Answer::Rows(rows), &[]), [&head[..], &cells].concat());
    }

    #[test]
    fn errors_carry_what_their_kind_promises() {
        let replies =
            Replies { consistency: Consistency::Quorum, received: 1, required: 2, failures: 1, batch: false };
        let failure = |kind| Answer::Error(Failure { kind, message: "m".to_owned() });
        let timeout = body(&failure(FailureKind::WriteTimeout(replies)), &[]);
        let expected = [&[0, 0, 0x11, 0, 0, 1, b'm', 0, 4, 0, 0, 0, 1, 0, 0, 0, 2, 0, 6][..], b"SIMPLE"];
        assert_eq!(timeout, expected.concat());
        let id = Bytes::from_static(&[1, 2]);
        let unprepared = body(&failure(FailureKind::Unprepared(id)), &["w".to_owned()]);
        assert_eq!(unprepared, [0, 1, 0, 1, b'w', 0, 0, 0x25, 0, 0, 1, b'm', 0, 2, 1, 2]);
    }

    #[test]
    fn an_event_names_the_node_by_its_address() {
        let event = Answer::Event(Event::Up("10.0.0.1:9042".parse().unwrap()));
        let expected = [&[0, 13][..], b"STATUS_CHANGE", &[0, 2], b"UP", &[4, 10, 0, 0, 1, 0, 0, 0x23, 0x52]];
        assert_eq!(body(&event, &[]), expected.concat());
    }
}
