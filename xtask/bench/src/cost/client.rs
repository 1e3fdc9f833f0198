//! A client that sends a burst of requests in one write, and then waits for all their responses. The load, and not the
//! timing, thus decides which requests share a packet.

use super::workloads::{CostWorkload, Expected, Marker, PARTITION_ROWS};
use crate::frames::{self, ERROR, QUORUM, STARTUP, long_string, with_length};
use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0a;
/// Flags of an execution that has values and a timestamp, as those of drivers do.
const VALUES_AND_TIMESTAMP: u8 = 0x21;
const VALUE_BYTES: usize = 100;
/// Time after which a missing response is an error. The nodes' own timeouts follow their slow clocks.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// One connection, which sends the requests of one workload at QUORUM.
pub(super) struct BurstClient<'a> {
    workload: &'a CostWorkload,
    socket: BufReader<TcpStream>,
    /// Id of the prepared statement, with its length.
    prepared: Vec<u8>,
}

impl<'a> BurstClient<'a> {
    /// Connects to a node, and prepares the statement if necessary.
    pub(super) fn connect(ip: &str, workload: &'a CostWorkload) -> Result<BurstClient<'a>> {
        let socket = TcpStream::connect((ip, if workload.is_text() { 9041 } else { 9042 }))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut client = BurstClient { workload, socket: BufReader::new(socket), prepared: Vec::new() };

        if !workload.is_text() {
            client.call(STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0")?;
            let result = client.call(PREPARE, &long_string(workload.statement))?;
            let length = result.get(4..).and_then(<[u8]>::first_chunk).context("the statement has no id")?;
            client.prepared = result[4..][..2 + usize::from(u16::from_be_bytes(*length))].to_vec();
        }
        Ok(client)
    }

    /// Sends the requests of one round. Their timestamps, which also make values and new keys unique, count up from
    /// `first_micros`. Fails unless every request has the expected result.
    pub(super) fn run_round(&mut self, first_micros: i64) -> Result<()> {
        let requests = Vec::from_iter((0..self.workload.requests).zip(first_micros..));
        for burst in requests.chunks(self.workload.burst) {
            let bytes =
                Vec::from_iter(burst.iter().flat_map(|&(number, micros)| self.request(number, micros)));
            self.socket.get_mut().write_all(&bytes)?;
            for _ in burst {
                if self.workload.is_text() { self.check_text_reply() } else { self.check_result() }?;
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

        if self.workload.is_text() {
            let literals = values.map(|value| [b"'", &value[..], b"'"].concat()).chain([b";\n".to_vec()]);
            let parts = statement.split('?').zip(literals);
            return parts.flat_map(|(text, literal)| [text.as_bytes(), &literal].concat()).collect();
        }
        let count = (markers.len() as u16).to_be_bytes();
        let mut body = [&self.prepared[..], &QUORUM, &[VALUES_AND_TIMESTAMP], &count].concat();
        body.extend(values.flat_map(|value| with_length(&[], &value)));
        body.extend(micros.to_be_bytes());
        frames::request(number as u16, EXECUTE, &body)
    }

    fn call(&mut self, opcode: u8, body: &[u8]) -> Result<Vec<u8>> {
        self.socket.get_mut().write_all(&frames::request(0, opcode, body))?;
        self.read_body()
    }

    fn read_body(&mut self) -> Result<Vec<u8>> {
        let frame = frames::read(&mut self.socket)?;
        ensure!(frame.opcode != ERROR, "a request failed: {}", String::from_utf8_lossy(&frame.body));
        Ok(frame.body)
    }

    fn check_result(&mut self) -> Result<()> {
        let body = self.read_body()?;
        let is_expected = match self.workload.expected {
            Expected::Success => true,
            // The only cell is a boolean.
            Expected::Applied => body.ends_with(&[0, 0, 0, 1, 1]),
            Expected::Rows(rows) => body.len() > rows * VALUE_BYTES,
        };
        ensure!(is_expected, "unexpected result: {}", body.escape_ascii());
        Ok(())
    }

    fn check_text_reply(&mut self) -> Result<()> {
        let mut rows = 0;
        for line in (&mut self.socket).lines() {
            let line = line?;
            match (line.split('\t').next(), self.workload.expected) {
                (Some("OK"), Expected::Success) => return Ok(()),
                (Some("END"), Expected::Rows(expected)) if rows == expected => return Ok(()),
                (Some("OK" | "END" | "ERROR"), _) => bail!("unexpected reply after {rows} rows: {line}"),
                (Some("ROW"), _) => rows += 1,
                _ => {}
            }
        }
        bail!("the node has closed the connection")
    }
}
