//! A blocking connection for each protocol. Unlike a driver, it keeps to one node and never retries.

use crate::frames::{self, QUERY, ResponseFrame, STARTUP};
use anyhow::{Context, Result, ensure};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

const BUFFER_BYTES: usize = 64 << 10;

/// A connection of the text protocol.
pub(crate) struct TextConnection(BufReader<TcpStream>);

impl TextConnection {
    /// Connects to a node. A read or write fails if it makes no progress for `timeout`.
    pub(crate) fn open(ip: &str, timeout: Duration) -> Result<TextConnection> {
        open(ip, 9041, timeout).map(TextConnection)
    }

    /// Returns the socket, for writing requests that are already encoded.
    pub(crate) fn socket(&self) -> &TcpStream {
        self.0.get_ref()
    }

    /// Sends a statement, without waiting for its reply.
    pub(crate) fn send(&self, statement: &str) -> io::Result<()> {
        self.socket().write_all(format!("{statement};\n").as_bytes())
    }

    /// Reads the next reply, passes the cells of each row to `on_row`, and returns the last line, which may report an
    /// error. A broken connection is an [`io::Error`].
    pub(crate) fn receive(&mut self, on_row: impl FnMut(&[u8]) -> Result<()>) -> Result<String> {
        read_reply(&mut self.0, on_row)
    }

    /// Executes a statement that must succeed, and returns the last line of its reply.
    pub(crate) fn execute(&mut self, statement: &str) -> Result<String> {
        self.send(statement)?;
        let last = self.receive(|_| Ok(()))?;
        ensure!(!last.starts_with("ERROR"), "{statement:.200}: {last}");
        Ok(last)
    }
}

/// A connection of the native protocol.
pub(crate) struct NativeConnection(BufReader<TcpStream>);

impl NativeConnection {
    /// Connects to a node and sends `STARTUP`. A read or write fails if it makes no progress for `timeout`.
    pub(crate) fn open(ip: &str, timeout: Duration) -> Result<NativeConnection> {
        let mut connection = NativeConnection(open(ip, 9042, timeout)?);
        connection.call(STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0")?.into_body()?;
        Ok(connection)
    }

    /// Returns the socket, for writing requests that are already encoded.
    pub(crate) fn socket(&self) -> &TcpStream {
        self.0.get_ref()
    }

    /// Reads the next response, which may report an error.
    pub(crate) fn receive(&mut self) -> io::Result<ResponseFrame> {
        frames::read(&mut self.0)
    }

    /// Sends a request and returns its response, which may report an error.
    pub(crate) fn call(&mut self, opcode: u8, body: &[u8]) -> Result<ResponseFrame> {
        self.socket().write_all(&frames::request(0, opcode, body))?;
        self.receive().context("no response")
    }

    /// Executes a statement that must succeed, at QUORUM unless it names a level. Returns the body of its result.
    pub(crate) fn execute(&mut self, statement: &str) -> Result<Vec<u8>> {
        let response = self.call(QUERY, &frames::query(statement));
        response.and_then(ResponseFrame::into_body).with_context(|| format!("{statement:.200}"))
    }
}

/// A connection to the HTTP port.
pub(crate) struct HttpConnection(BufReader<TcpStream>);

/// The parts of an HTTP response that the benchmarks use.
#[derive(Debug, PartialEq)]
pub(crate) struct HttpResponse {
    pub status: u16,
    /// The header `Dunlin-Context`.
    pub context: Option<String>,
    pub body: Vec<u8>,
}

impl HttpConnection {
    /// Connects to a node. A read or write fails if it makes no progress for `timeout`.
    pub(crate) fn open(ip: &str, timeout: Duration) -> Result<HttpConnection> {
        open(ip, 9040, timeout).map(HttpConnection)
    }

    /// Returns the socket, for writing requests that are already encoded.
    pub(crate) fn socket(&self) -> &TcpStream {
        self.0.get_ref()
    }

    /// Reads the next response, which may report an error. A body needs a `Content-Length`.
    pub(crate) fn receive(&mut self) -> Result<HttpResponse> {
        read_http_response(&mut self.0)
    }
}

fn open(ip: &str, port: u16, timeout: Duration) -> Result<BufReader<TcpStream>> {
    let socket = TcpStream::connect((ip, port)).with_context(|| format!("cannot connect to {ip}"))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, socket))
}

/// Returns whether a line ends a reply of the text protocol.
pub(crate) fn ends_reply(line: &[u8]) -> bool {
    line.starts_with(b"OK") || line.starts_with(b"END") || line.starts_with(b"ERROR")
}

fn read_reply(input: &mut impl BufRead, mut on_row: impl FnMut(&[u8]) -> Result<()>) -> Result<String> {
    let mut line = Vec::new();
    loop {
        line.clear();
        input.read_until(b'\n', &mut line)?;
        match line.as_slice() {
            [b'R', b'O', b'W', b'\t', cells @ .., b'\n'] => on_row(cells)?,
            [last @ .., b'\n'] if ends_reply(last) => return Ok(String::from_utf8_lossy(last).into_owned()),
            [.., b'\n'] => {}
            _ => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
        }
    }
}

fn read_http_response(input: &mut impl BufRead) -> Result<HttpResponse> {
    let mut lines = input.by_ref().lines();
    let mut next_line = || anyhow::Ok(lines.next().context("the node closed the connection")??);
    let status = next_line()?.split(' ').nth(1).context("the response has no status")?.parse()?;

    let mut response = HttpResponse { status, context: None, body: Vec::new() };
    while let Some((name, value)) = next_line()?.split_once(": ") {
        match name.to_ascii_lowercase().as_str() {
            "content-length" => response.body.resize(value.parse()?, 0),
            "dunlin-context" => response.context = Some(value.to_owned()),
            _ => {}
        }
    }
    input.read_exact(&mut response.body)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_yields_its_rows_and_its_last_line() {
        let reply = "COLUMNS\tk\tv\nROW\t0\ta\nROW\t907\tb\nEND\trows=2\tpage=x\n";
        let mut rows = Vec::new();

        let last = read_reply(&mut reply.as_bytes(), |cells| {
            rows.push(String::from_utf8(cells.to_vec())?);
            Ok(())
        });

        assert_eq!(last.unwrap(), "END\trows=2\tpage=x");
        assert_eq!(rows, ["0\ta", "907\tb"]);
    }

    #[test]
    fn http_response_ends_after_its_body() {
        let mut input = "HTTP/1.1 200 OK\r\nDunlin-Context: AQ\r\ncontent-length: 3\r\n\r\ntea\
                         HTTP/1.1 204 No Content\r\n\r\n"
            .as_bytes();

        let first = HttpResponse { status: 200, context: Some("AQ".to_owned()), body: b"tea".to_vec() };
        assert_eq!(read_http_response(&mut input).unwrap(), first);
        let second = HttpResponse { status: 204, context: None, body: Vec::new() };
        assert_eq!(read_http_response(&mut input).unwrap(), second);
        assert!(read_http_response(&mut input).is_err());
    }

    #[test]
    fn reply_that_is_cut_short_is_an_io_error() {
        for reply in ["ROW\t1\tcut", "END", ""] {
            assert!(read_reply(&mut reply.as_bytes(), |_| Ok(())).unwrap_err().is::<io::Error>());
        }
    }
}
