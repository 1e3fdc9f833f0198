//! The requests whose instructions are counted.

use anyhow::{Context, Result};

/// Number of requests that are sent in one write, unless they are sent singly.
const BURST: usize = 16;
/// Number of rows in a partition of the table `b.p`, and in a slice.
pub(super) const PARTITION_ROWS: usize = 100;
/// Names of the workloads whose counts are saved in the repository.
pub(super) const SAVED: [&str; 16] = [
    "put",
    "get",
    "append",
    "slice",
    "count",
    "insert-if",
    "text-put",
    "text-get",
    "put-1",
    "get-1",
    "text-put-1",
    "http-put-1",
    "text-put-context-1",
    "http-put-context-1",
    "text-get-context-1",
    "http-get-1",
];

/// Creates the tables. Only Paxos waits for an fsync, and no read asks a further replica.
pub(super) const SCHEMA: &str = "
CREATE KEYSPACE b WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3} AND durable_writes = false;
CREATE TABLE b.t (k text PRIMARY KEY, v blob) WITH conflicts = 'last_write_wins' AND speculative_retry = 'none';
CREATE TABLE b.p (k text, c int, v blob, PRIMARY KEY (k, c))
    WITH conflicts = 'last_write_wins' AND speculative_retry = 'none';
CREATE TABLE b.n (k text PRIMARY KEY, n counter) WITH speculative_retry = 'none';
CREATE TABLE b.i (k text PRIMARY KEY, v blob) WITH conflicts = 'last_write_wins' AND speculative_retry = 'none';
CREATE TABLE b.s (k text PRIMARY KEY, v text) WITH conflicts = 'siblings' AND speculative_retry = 'none';";

/// The value of a bind marker, for the requests of a round in their order.
#[derive(Clone, Copy)]
pub(super) enum Marker {
    /// The same keys in every round.
    Key,
    /// A key that no request has had.
    NewKey,
    /// The partition key and the clustering value of consecutive rows.
    Partition,
    Row,
    /// A value of 100 bytes.
    Value,
    /// The context in the last response for the same [`Marker::Key`].
    LastContext,
}

/// The protocol in which a workload is sent.
#[derive(Clone, Copy)]
pub(super) enum Port {
    /// As a prepared statement.
    Native,
    /// With a literal for each marker.
    Text,
    /// The statement is a whole request, with the bare value for each marker.
    Http,
}

/// The result that a request must have.
#[derive(Clone, Copy)]
pub(super) enum Expected {
    Success,
    Applied,
    Rows(usize),
}

/// One statement, and how it is sent.
#[derive(Clone)]
pub(super) struct CostWorkload {
    pub name: String,
    pub statement: &'static str,
    pub markers: &'static [Marker],
    pub expected: Expected,
    /// Numbers of requests in a round, and in one write.
    pub requests: usize,
    pub burst: usize,
    /// Name of the workload that writes the rows which this one reads, or whose contexts it uses.
    pub filled_by: Option<&'static str>,
}

impl CostWorkload {
    /// Returns the workload of a name. With the suffix `-1`, its requests are sent singly.
    pub(super) fn named(name: &str) -> Result<CostWorkload> {
        let base = name.strip_suffix("-1");
        let workload = in_bursts(base.unwrap_or(name)).with_context(|| format!("unknown workload {name}"))?;
        Ok(match base {
            Some(_) => {
                CostWorkload { name: name.to_owned(), requests: workload.requests / 4, burst: 1, ..workload }
            }
            None => workload,
        })
    }

    /// Returns the protocol, which the start of the name gives.
    pub(super) fn port(&self) -> Port {
        match self.name.split('-').next() {
            Some("text") => Port::Text,
            Some("http") => Port::Http,
            _ => Port::Native,
        }
    }
}

fn in_bursts(name: &str) -> Option<CostWorkload> {
    use Marker::{Key, LastContext, NewKey, Partition, Row, Value};
    let write = |statement, markers, requests| CostWorkload {
        name: name.to_owned(),
        statement,
        markers,
        expected: Expected::Success,
        requests,
        burst: BURST,
        filled_by: None,
    };
    let get = |statement, filled_by| CostWorkload {
        expected: Expected::Rows(1),
        filled_by: Some(filled_by),
        ..write(statement, &[Key], 320)
    };
    let update = |statement, markers, filled_by| CostWorkload {
        filled_by: Some(filled_by),
        ..write(statement, markers, 320)
    };

    Some(match name {
        "put" => write("INSERT INTO b.t (k, v) VALUES (?, ?)", &[Key, Value], 320),
        "get" => get("SELECT v FROM b.t WHERE k = ?", "put"),
        "append" => write("INSERT INTO b.p (k, c, v) VALUES (?, ?, ?)", &[Partition, Row, Value], 320),
        "slice" => CostWorkload {
            expected: Expected::Rows(PARTITION_ROWS),
            filled_by: Some("append"),
            ..write("SELECT c, v FROM b.p WHERE k = ? LIMIT 100", &[Partition], 48)
        },
        "count" => write("UPDATE b.n SET n = n + 1 WHERE k = ?", &[Key], 128),
        "increment" => write("UPDATE dunlin.counts SET value = value + 1 WHERE key = ?", &[Key], 320),
        "insert-if" => CostWorkload {
            expected: Expected::Applied,
            ..write("INSERT INTO b.i (k, v) VALUES (?, ?) IF NOT EXISTS", &[NewKey, Value], 128)
        },
        "text-put" => write("INSERT INTO b.s (k, v) VALUES (?, ?)", &[Key, Value], 320),
        "text-get" => get("SELECT v FROM b.s WHERE k = ?", "text-put"),
        "text-put-context" => update(
            "INSERT INTO b.s (k, v) VALUES (?, ?) USING CONTEXT ?",
            &[Key, Value, LastContext],
            "text-put",
        ),
        "text-get-context" => get("SELECT v, CONTEXT(v) FROM b.s WHERE k = ?", "text-put"),
        "http-put" => write(
            "PUT /v1/b/s/? HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n?",
            &[Key, Value],
            320,
        ),
        "http-put-context" => update(
            "PUT /v1/b/s/? HTTP/1.1\r\nHost: localhost\r\nDunlin-Context: ?\r\nContent-Length: 100\r\n\r\n?",
            &[Key, LastContext, Value],
            "text-put",
        ),
        "http-get" => get("GET /v1/b/s/? HTTP/1.1\r\nHost: localhost\r\n\r\n", "text-put"),
        _ => return None,
    })
}
