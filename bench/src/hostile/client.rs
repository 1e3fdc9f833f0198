//! A client of both protocols, which pipelines requests and discards their results.

use super::generator::HostileCase;
use crate::connection::{NativeConnection, TextConnection};
use crate::frames::{self, ERROR, EXECUTE, PREPARE, QUERY, QUORUM, ResponseFrame, long_string, with_length};
use anyhow::{Result, ensure};
use socket2::SockRef;
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Time after which a missing response is an error, except in a flood.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a client that floods a node disconnects.
const FLOOD_TIME: Duration = Duration::from_secs(3);

const BATCH: u8 = 0x0d;
const AUTH_RESPONSE: u8 = 0x0f;
const AUTH_SUCCESS: u8 = 0x10;
const UNLOGGED: u8 = 1;
/// Query flags: there are values, and a page size.
const VALUES_AND_PAGE_SIZE: u8 = 0x05;
const PAGE_ROWS: u32 = 5000;

/// A connection that has logged in.
pub(super) enum HostileClient {
    Text(TextConnection),
    Native(NativeConnection),
}

impl HostileClient {
    pub(super) fn log_in(ip: &str, is_native: bool, user: &str, password: &str) -> Result<HostileClient> {
        if !is_native {
            return log_in_as_text(ip, user, password).map(HostileClient::Text);
        }
        let mut connection = NativeConnection::open(ip, RESPONSE_TIMEOUT)?;
        let response = connection.call(AUTH_RESPONSE, &long_string(&format!("\0{user}\0{password}")))?;
        ensure!(response.opcode == AUTH_SUCCESS, "{user} cannot log in");
        Ok(HostileClient::Native(connection))
    }

    /// Sends all copies of a case at once, reads responses for a short time, and disconnects. Returns the first response,
    /// if one came in time, like the last line of a reply in the text protocol.
    pub(super) fn flood(self, case: &HostileCase) -> Option<String> {
        match self {
            HostileClient::Text(mut connection) => {
                let socket = connection.socket().try_clone().ok()?;
                let request = format!("{};\n", case.text);
                flood(&socket, request.as_bytes(), case.copies, || connection.receive(|_| Ok(())).ok())
            }
            HostileClient::Native(mut connection) => {
                let mut statement = long_string(&case.text);
                if case.is_prepared {
                    let response = connection.call(PREPARE, &statement).ok()?;
                    if response.opcode == ERROR {
                        return Some(summary(response));
                    }
                    statement = response.into_prepared_id().ok()?;
                }
                let socket = connection.socket().try_clone().ok()?;
                let request = request(case, &statement);
                flood(&socket, &request, case.copies, || connection.receive().ok().map(summary))
            }
        }
    }
}

/// Opens a connection of the text protocol, and logs in.
pub(super) fn log_in_as_text(ip: &str, user: &str, password: &str) -> Result<TextConnection> {
    let mut connection = TextConnection::open(ip, RESPONSE_TIMEOUT)?;
    connection.execute(&format!("LOGIN '{user}' '{password}'"))?;
    Ok(connection)
}

/// Writes the copies of a request while `receive` reads responses from the same socket. Returns the first response.
fn flood(
    mut socket: &TcpStream,
    request: &[u8],
    copies: usize,
    mut receive: impl FnMut() -> Option<String>,
) -> Option<String> {
    socket.set_read_timeout(Some(FLOOD_TIME)).ok()?;
    if copies > 1 {
        // Disconnect with a reset. An orderly close arrives behind the waiting statements, and looks like a client
        // that still reads, so the node must go on until its next response.
        SockRef::from(socket).set_linger(Some(Duration::ZERO)).ok()?;
    }

    let (started, mut first) = (Instant::now(), None);
    std::thread::scope(|scope| {
        scope.spawn(move || (0..copies).all(|_| socket.write_all(request).is_ok()));
        for _ in (0..copies).take_while(|_| started.elapsed() < FLOOD_TIME) {
            let Some(reply) = receive() else { break };
            first.get_or_insert(reply);
        }
        // This also ends a write that is blocked. The node may have closed the connection already.
        let _ = socket.shutdown(Shutdown::Both);
    });
    first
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
fn summary(ResponseFrame { opcode, body, .. }: ResponseFrame) -> String {
    let (ERROR, [0, 0, code, _, _, _, message @ ..]) = (opcode, &body[..]) else { return "OK".to_owned() };
    let message = String::from_utf8_lossy(message);
    let is_limit = ["too ", "more than", "exceed"].iter().any(|word| message.contains(word));
    let is_invalid = matches!(code, 0x0 | 0x20 | 0x22) && !is_limit;
    format!("ERROR\t{}\t{message}", if is_invalid { "INVALID" } else { "OTHER" })
}

/// Returns a request of protocol version 4. All use one stream id, because responses are only counted.
fn frame(opcode: u8, body: &[u8]) -> Vec<u8> {
    frames::request(1, opcode, body)
}
