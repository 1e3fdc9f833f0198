//! A minimal client of both protocols, which pipelines requests and discards their results.

use super::generator::HostileCase;
use crate::frames::{self, ERROR, QUERY, QUORUM, STARTUP, long_string, with_length};
use anyhow::{Result, ensure};
use socket2::SockRef;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Time after which a client that floods a node disconnects.
const FLOOD_TIME: Duration = Duration::from_secs(3);

const RESULT: u8 = 0x08;
const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0a;
const BATCH: u8 = 0x0d;
const AUTH_RESPONSE: u8 = 0x0f;
const AUTH_SUCCESS: u8 = 0x10;
const UNLOGGED: u8 = 1;
/// Query flags: there are values, and a page size.
const VALUES_AND_PAGE_SIZE: u8 = 0x05;
const PAGE_ROWS: u32 = 5000;

pub(super) struct HostileClient {
    input: BufReader<TcpStream>,
    is_native: bool,
}

impl HostileClient {
    /// Connects, and logs in with a user name and password if they are given.
    pub(super) fn connect(ip: &str, is_native: bool, login: Option<(&str, &str)>) -> Result<HostileClient> {
        let stream = TcpStream::connect((ip, if is_native { 9042 } else { 9041 }))?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let mut client = HostileClient { input: BufReader::new(stream), is_native };
        match login {
            Some((user, password)) if is_native => {
                client.call(STARTUP, &[0, 0])?;
                let (opcode, _) =
                    client.call(AUTH_RESPONSE, &long_string(&format!("\0{user}\0{password}")))?;
                ensure!(opcode == AUTH_SUCCESS, "{user} cannot log in");
            }
            Some((user, password)) => _ = client.execute(&format!("LOGIN '{user}' '{password}'"))?,
            None => {}
        }
        Ok(client)
    }

    /// Executes a statement that must succeed, in the text protocol. Returns the last line of the reply.
    pub(super) fn execute(&mut self, statement: &str) -> Result<String> {
        self.input.get_mut().write_all(format!("{statement};\n").as_bytes())?;
        let reply = self.read_reply()?;
        ensure!(!reply.starts_with("ERROR"), "{statement:.200}: {reply}");
        Ok(reply)
    }

    /// Sends all copies of a case at once, reads responses for a short time, and disconnects. Returns the first response,
    /// if one came in time, like the last line of a reply in the text protocol.
    pub(super) fn flood(mut self, case: &HostileCase) -> Option<String> {
        let (mut statement, copies) = (long_string(&case.text), case.copies);
        if case.is_prepared {
            let (opcode, body) = self.call(PREPARE, &statement).ok()?;
            if opcode != RESULT {
                return Some(summary(opcode, &body));
            }
            // The kind of result is followed by the id, with its length in two bytes.
            statement = body.get(4..6 + usize::from(*body.get(5)?))?.to_vec();
        }
        let request =
            if self.is_native { request(case, &statement) } else { format!("{};\n", case.text).into_bytes() };
        let mut output = self.input.get_ref().try_clone().ok()?;
        output.set_read_timeout(Some(FLOOD_TIME)).ok()?;
        if copies > 1 {
            // Disconnect with a reset. An orderly close arrives behind the waiting statements, and looks like a client
            // that still reads, so the node must go on until its next response.
            SockRef::from(&output).set_linger(Some(Duration::ZERO)).ok()?;
        }
        let (started, mut first) = (Instant::now(), None);
        std::thread::scope(|scope| {
            scope.spawn(move || (0..copies).all(|_| output.write_all(&request).is_ok()));
            for _ in (0..copies).take_while(|_| started.elapsed() < FLOOD_TIME) {
                let read = if self.is_native {
                    self.read_frame().map(|(opcode, body)| summary(opcode, &body))
                } else {
                    self.read_reply()
                };
                let Ok(reply) = read else { break };
                first.get_or_insert(reply);
            }
            // This also ends a write that is blocked. The node may have closed the connection already.
            let _ = self.input.get_ref().shutdown(Shutdown::Both);
        });
        first
    }

    fn call(&mut self, opcode: u8, body: &[u8]) -> io::Result<(u8, Vec<u8>)> {
        self.input.get_mut().write_all(&frame(opcode, body))?;
        self.read_frame()
    }

    fn read_frame(&mut self) -> io::Result<(u8, Vec<u8>)> {
        frames::read(&mut self.input).map(|response| (response.opcode, response.body))
    }

    /// Returns the last line of the next reply.
    fn read_reply(&mut self) -> io::Result<String> {
        let mut line = String::new();
        while !["OK", "END", "ERROR"].iter().any(|last| line.starts_with(last)) {
            line.clear();
            if self.input.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(line)
    }
}

/// Returns the frame of a case whose statement has the given text or id.
fn request(case: &HostileCase, statement: &[u8]) -> Vec<u8> {
    let mut values = (case.values.len() as u16).to_be_bytes().to_vec();
    values.extend(case.values.iter().flat_map(|value| with_length(&[], value)));
    let Some(count) = case.batched else {
        let body =
            [statement, &QUORUM[..], &[VALUES_AND_PAGE_SIZE][..], &values[..], &PAGE_ROWS.to_be_bytes()[..]];
        return frame(if case.is_prepared { EXECUTE } else { QUERY }, &body.concat());
    };
    let mut body = vec![UNLOGGED];
    body.extend((count as u16).to_be_bytes());
    body.extend([&[u8::from(case.is_prepared)][..], statement, &values[..]].concat().repeat(count));
    body.extend(QUORUM);
    // No flags.
    body.push(0);
    frame(BATCH, &body)
}

/// Describes a response in the terms of the text protocol, which has a code of its own for exceeded limits.
fn summary(opcode: u8, body: &[u8]) -> String {
    let (ERROR, [0, 0, code, _, _, _, message @ ..]) = (opcode, body) else { return "OK".to_owned() };
    let message = String::from_utf8_lossy(message);
    let is_limit = ["too ", "more than", "exceed"].iter().any(|word| message.contains(word));
    let is_invalid = matches!(code, 0x0 | 0x20 | 0x22) && !is_limit;
    format!("ERROR\t{}\t{message}", if is_invalid { "INVALID" } else { "OTHER" })
}

/// Returns a request of protocol version 4. All use one stream id, because responses are only counted.
fn frame(opcode: u8, body: &[u8]) -> Vec<u8> {
    frames::request(1, opcode, body)
}
