//! A client that sends a burst of requests in one write, and then waits for all their responses. The load, and not the
//! timing, thus decides which requests share a packet.

use super::workloads::{CostWorkload, Expected, Marker, PARTITION_ROWS};
use crate::connection::{NativeConnection, TextConnection};
use crate::frames::{self, EXECUTE, PREPARE, QUORUM, long_string, with_length};
use anyhow::{Context, Result, bail, ensure};
use std::io::Write;
use std::time::Duration;

/// Flags of an execution that has values and a timestamp, as those of drivers do.
const VALUES_AND_TIMESTAMP: u8 = 0x21;
const VALUE_BYTES: usize = 100;
/// Time after which a missing response is an error. The nodes' own timeouts follow their slow clocks.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// One connection, which sends the requests of one workload at QUORUM.
pub(super) struct BurstClient<'a> {
    workload: &'a CostWorkload,
    connection: BurstConnection,
}

enum BurstConnection {
    Text(TextConnection),
    /// With the id of the prepared statement.
    Native(NativeConnection, Vec<u8>),
}

impl<'a> BurstClient<'a> {
    /// Connects to a node, and prepares the statement if necessary.
    pub(super) fn connect(ip: &str, workload: &'a CostWorkload) -> Result<BurstClient<'a>> {
        let connection = if workload.is_text() {
            BurstConnection::Text(TextConnection::open(ip, RESPONSE_TIMEOUT)?)
        } else {
            let mut connection = NativeConnection::open(ip, RESPONSE_TIMEOUT)?;
            let id = connection.call(PREPARE, &long_string(workload.statement))?.into_prepared_id()?;
            BurstConnection::Native(connection, id)
        };
        Ok(BurstClient { workload, connection })
    }

    /// Sends the requests of one round. Their timestamps, which also make values and new keys unique, count up from
    /// `first_micros`. Fails unless every request has the expected result.
    pub(super) fn run_round(&mut self, first_micros: i64) -> Result<()> {
        let requests = Vec::from_iter((0..self.workload.requests).zip(first_micros..));
        for burst in requests.chunks(self.workload.burst) {
            let bytes =
                Vec::from_iter(burst.iter().flat_map(|&(number, micros)| self.request(number, micros)));
            let expected = self.workload.expected;
            match &mut self.connection {
                BurstConnection::Text(connection) => {
                    connection.socket().write_all(&bytes)?;
                    burst.iter().try_for_each(|_| check_reply(connection, expected))?;
                }
                BurstConnection::Native(connection, _) => {
                    connection.socket().write_all(&bytes)?;
                    burst.iter().try_for_each(|_| check_result(connection, expected))?;
                }
            }
        }
        Ok(())
    }

    fn request(&self, number: usize, micros: i64) -> Vec<u8> {
        let CostWorkload { statement, markers, .. } = self.workload;
        let values = markers.iter().map(|marker| match marker {
            Marker::Key => format!("key{number:013}").into_bytes(),
            Marker::NewKey => format!("{micros:016x}").into_bytes(),
            Marker::Partition => format!("part{:012}", number / PARTITION_ROWS).into_bytes(),
            Marker::Row => ((number % PARTITION_ROWS) as u32).to_be_bytes().to_vec(),
            Marker::Value => format!("{micros:x<VALUE_BYTES$}").into_bytes(),
        });

        let BurstConnection::Native(_, id) = &self.connection else {
            let literals = values.map(|value| [b"'", &value[..], b"'"].concat()).chain([b";\n".to_vec()]);
            let parts = statement.split('?').zip(literals);
            return parts.flat_map(|(text, literal)| [text.as_bytes(), &literal].concat()).collect();
        };
        let count = (markers.len() as u16).to_be_bytes();
        let mut body = [&id[..], &QUORUM, &[VALUES_AND_TIMESTAMP], &count].concat();
        body.extend(values.flat_map(|value| with_length(&[], &value)));
        body.extend(micros.to_be_bytes());
        frames::request(number as u16, EXECUTE, &body)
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

fn check_reply(connection: &mut TextConnection, expected: Expected) -> Result<()> {
    let mut rows = 0;
    let last = connection.receive(|_| {
        rows += 1;
        Ok(())
    })?;
    match (last.split('\t').next(), expected) {
        (Some("OK"), Expected::Success) => Ok(()),
        (Some("END"), Expected::Rows(expected)) if rows == expected => Ok(()),
        _ => bail!("unexpected reply after {rows} rows: {last}"),
    }
}
