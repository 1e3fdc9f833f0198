//! A client that sends a burst of requests in one write, and then waits for all their responses. The load, and not the
//! timing, thus decides which requests share a packet.

use super::workloads::{CostWorkload, Expected, Marker, PARTITION_ROWS, Port};
use crate::connection::{HttpConnection, HttpResponse, NativeConnection, TextConnection};
use crate::frames::{self, EXECUTE, PREPARE, QUORUM, long_string, with_length};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// Flags of an execution that has values and a timestamp, as those of drivers do.
const VALUES_AND_TIMESTAMP: u8 = 0x21;
const VALUE_BYTES: usize = 100;
/// Time after which a missing response is an error. The nodes' own timeouts follow their slow clocks.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The last context that a response has had for each key, by the key's number.
pub(super) type Contexts = BTreeMap<usize, String>;

/// One connection, which sends the requests of one workload at QUORUM.
pub(super) struct BurstClient<'a> {
    workload: &'a CostWorkload,
    connection: BurstConnection,
}

enum BurstConnection {
    Text(TextConnection),
    Http(HttpConnection),
    /// With the id of the prepared statement.
    Native(NativeConnection, Vec<u8>),
}

impl<'a> BurstClient<'a> {
    /// Connects to a node, and prepares the statement if necessary.
    pub(super) fn connect(ip: &str, workload: &'a CostWorkload) -> Result<BurstClient<'a>> {
        let connection = match workload.port() {
            Port::Text => BurstConnection::Text(TextConnection::open(ip, RESPONSE_TIMEOUT)?),
            Port::Http => BurstConnection::Http(HttpConnection::open(ip, RESPONSE_TIMEOUT)?),
            Port::Native => {
                let mut connection = NativeConnection::open(ip, RESPONSE_TIMEOUT)?;
                let id = connection.call(PREPARE, &long_string(workload.statement))?.into_prepared_id()?;
                BurstConnection::Native(connection, id)
            }
        };
        Ok(BurstClient { workload, connection })
    }

    /// Sends the requests of one round. Their timestamps, which also make values and new keys unique, count up from
    /// `first_micros`. Fails unless every request has the expected result.
    pub(super) fn run_round(&mut self, first_micros: i64, contexts: &mut Contexts) -> Result<()> {
        let requests = Vec::from_iter((0..self.workload.requests).zip(first_micros..));
        for burst in requests.chunks(self.workload.burst) {
            let request = |&(number, micros): &_| self.request(number, micros, contexts);
            let bytes = Vec::from_iter(burst.iter().flat_map(request));
            self.connection.socket().write_all(&bytes)?;
            for &(number, _) in burst {
                let context = self.connection.check_response(self.workload.expected)?;
                contexts.extend(context.map(|context| (number, context)));
            }
        }
        Ok(())
    }

    fn request(&self, number: usize, micros: i64, contexts: &Contexts) -> Vec<u8> {
        let CostWorkload { statement, markers, .. } = self.workload;
        let values = markers.iter().map(|marker| match marker {
            Marker::Key => format!("key{number:013}").into_bytes(),
            Marker::NewKey => format!("{micros:016x}").into_bytes(),
            Marker::Partition => format!("part{:012}", number / PARTITION_ROWS).into_bytes(),
            Marker::Row => ((number % PARTITION_ROWS) as u32).to_be_bytes().to_vec(),
            Marker::Value => format!("{micros:x<VALUE_BYTES$}").into_bytes(),
            Marker::LastContext => contexts[&number].clone().into_bytes(),
        });

        let id = match &self.connection {
            BurstConnection::Text(_) => return [fill_in(statement, values, b"'"), b";\n".to_vec()].concat(),
            BurstConnection::Http(_) => return fill_in(statement, values, b""),
            BurstConnection::Native(_, id) => id,
        };
        let count = (markers.len() as u16).to_be_bytes();
        let mut body = [&id[..], &QUORUM, &[VALUES_AND_TIMESTAMP], &count].concat();
        body.extend(values.flat_map(|value| with_length(&[], &value)));
        body.extend(micros.to_be_bytes());
        frames::request(number as u16, EXECUTE, &body)
    }
}

impl BurstConnection {
    fn socket(&self) -> &TcpStream {
        match self {
            BurstConnection::Text(connection) => connection.socket(),
            BurstConnection::Http(connection) => connection.socket(),
            BurstConnection::Native(connection, _) => connection.socket(),
        }
    }

    /// Reads the next response, which must be as expected. Returns its context, if it has one outside its rows.
    fn check_response(&mut self, expected: Expected) -> Result<Option<String>> {
        match self {
            BurstConnection::Text(connection) => check_reply(connection, expected),
            BurstConnection::Http(connection) => check_http_response(connection, expected),
            BurstConnection::Native(connection, _) => check_result(connection, expected).map(|()| None),
        }
    }
}

/// Replaces each `?` of a statement by the next value between two of `quote`.
fn fill_in(statement: &str, values: impl Iterator<Item = Vec<u8>>, quote: &[u8]) -> Vec<u8> {
    let literals = values.map(|value| [quote, &value, quote].concat()).chain([Vec::new()]);
    let parts = statement.split('?').zip(literals);
    parts.flat_map(|(text, literal)| [text.as_bytes(), &literal].concat()).collect()
}

fn check_http_response(connection: &mut HttpConnection, expected: Expected) -> Result<Option<String>> {
    let HttpResponse { status, context, body } = connection.receive()?;
    match (status, expected) {
        (204, Expected::Success) => Ok(context),
        (200, Expected::Rows(1)) if body.len() == VALUE_BYTES => Ok(context),
        _ => bail!("unexpected response with status {status}: {}", body.escape_ascii()),
    }
}

fn check_result(connection: &mut NativeConnection, expected: Expected) -> Result<()> {
    let body = connection.receive()?.into_body().context("a request failed")?;
    let is_expected = match expected {
        Expected::Success => true,
        // The only cell is a boolean.
        Expected::Applied => body.ends_with(&[0, 0, 0, 1, 1]),
        Expected::Rows(rows) => body.len() > rows * VALUE_BYTES,
    };
    ensure!(is_expected, "unexpected result: {}", body.escape_ascii());
    Ok(())
}

fn check_reply(connection: &mut TextConnection, expected: Expected) -> Result<Option<String>> {
    let mut rows = 0;
    let last = connection.receive(|_| {
        rows += 1;
        Ok(())
    })?;
    let context = last.split('\t').find_map(|field| field.strip_prefix("context=")).map(str::to_owned);
    match (last.split('\t').next(), expected) {
        (Some("OK"), Expected::Success) => Ok(context),
        (Some("END"), Expected::Rows(expected)) if rows == expected => Ok(context),
        _ => bail!("unexpected reply after {rows} rows: {last}"),
    }
}
