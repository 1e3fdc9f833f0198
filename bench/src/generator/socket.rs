//! One connection of the generator, which never blocks.

use super::exchange::{Exchange, Framing, Outcome};
use super::grpc::GrpcSession;
use anyhow::{Context, Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Interest, Poll, Token};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

/// The first size of a connection's buffer, and the size beyond which it does not grow.
const INPUT_BYTES_MIN: usize = 16 << 10;
const INPUT_BYTES_MAX: usize = 16 << 20;

/// A connection with at most one request in flight. All its requests must be in one protocol.
pub(super) struct ClientSocket {
    pub address: SocketAddr,
    /// The time at which the last request began.
    pub sent_at: Instant,
    stream: TcpStream,
    input: Vec<u8>,
    received_bytes: usize,
    /// The bytes of the request that are still to be written, unless `grpc` sends it.
    unsent_bytes: usize,
    grpc: Option<GrpcSession>,
}

impl ClientSocket {
    /// Connects, and registers the connection with `poll`.
    pub(super) fn open(address: SocketAddr, poll: &Poll, token: Token) -> Result<ClientSocket> {
        let stream =
            std::net::TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;

        let mut stream = TcpStream::from_std(stream);
        poll.registry().register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let (input, sent_at) = (vec![0; INPUT_BYTES_MIN], Instant::now());
        Ok(ClientSocket { address, sent_at, stream, input, received_bytes: 0, unsent_bytes: 0, grpc: None })
    }

    /// Begins an exchange, which [`ClientSocket::advance`] completes.
    pub(super) fn send(&mut self, exchange: &Exchange) -> Result<()> {
        self.sent_at = Instant::now();
        match exchange.framing {
            Framing::Grpc { method } => {
                self.grpc.get_or_insert_with(GrpcSession::new).begin(method, exchange.request.len());
            }
            Framing::Http | Framing::Resp { .. } => self.unsent_bytes = exchange.request.len(),
        }
        self.write(&exchange.request)
    }

    /// Reads and writes what it can of the exchange that was sent last. Returns its outcome once.
    pub(super) fn advance(&mut self, exchange: &Exchange, is_readable: bool) -> Result<Option<Outcome>> {
        if is_readable {
            self.read()?;
        }

        let input = &self.input[..self.received_bytes];
        let mut outcome = None;
        if let Some(grpc) = &mut self.grpc {
            let used_bytes = grpc.receive(input)?;
            self.input.copy_within(used_bytes..self.received_bytes, 0);
            self.received_bytes -= used_bytes;
            outcome = grpc.take_response().map(|response| exchange.check(response)).transpose()?;
        } else if exchange.framing.is_complete(input)? {
            outcome = Some(exchange.check(input)?);
            (self.received_bytes, self.unsent_bytes) = (0, 0);
        }
        self.write(&exchange.request)?;
        Ok(outcome)
    }

    /// Empties the socket, as edge-triggered polling requires. A read that does not fill the buffer has done so.
    fn read(&mut self) -> Result<()> {
        loop {
            self.received_bytes += match self.stream.read(&mut self.input[self.received_bytes..]) {
                Ok(0) => bail!("{} closed the connection", self.address),
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                read => read?,
            };
            if self.received_bytes < self.input.len() {
                return Ok(());
            }
            ensure!(self.received_bytes < INPUT_BYTES_MAX, "a response has {INPUT_BYTES_MAX} bytes or more");
            self.input.extend_from_within(..);
        }
    }

    fn write(&mut self, request: &[u8]) -> Result<()> {
        if let Some(grpc) = &mut self.grpc {
            let output = grpc.output(request);
            let written_bytes = write_until_full(&mut self.stream, output)?;
            output.drain(..written_bytes);
        } else if self.unsent_bytes > 0 {
            let unsent = &request[request.len() - self.unsent_bytes..];
            self.unsent_bytes -= write_until_full(&mut self.stream, unsent)?;
        }
        Ok(())
    }
}

/// Returns the number of bytes that the socket has taken.
fn write_until_full(stream: &mut TcpStream, bytes: &[u8]) -> Result<usize> {
    let mut written_bytes = 0;
    while written_bytes < bytes.len() {
        match stream.write(&bytes[written_bytes..]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            written => written_bytes += written?,
        }
    }
    Ok(written_bytes)
}
