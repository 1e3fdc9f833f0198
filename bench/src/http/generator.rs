//! The load generator. It shares the cores with the servers, so it has one thread, and sends requests that were
//! encoded beforehand.

use super::protocols::{Exchange, Protocol};
use crate::stats::Measurements;
use anyhow::{Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Larger than any response, so one read empties the socket, as edge-triggered polling requires.
const BUFFER_BYTES: usize = 16 << 10;

/// Connections that each have one request in flight.
pub struct Generator {
    protocol: Protocol,
    poll: Poll,
    connections: Vec<Connection>,
}

/// The outcome of [`Generator::run`].
pub struct CompletedLoad {
    /// The latency of each request.
    pub latencies_ms: Measurements,
    /// The time from the first request to the last response.
    pub seconds: f64,
}

struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    received_bytes: usize,
    sent_at: Instant,
}

impl Generator {
    /// Opens `count` connections, to each of the addresses in turn.
    pub(super) fn connect(protocol: Protocol, addresses: &[SocketAddr], count: usize) -> Result<Generator> {
        let (poll, mut connections) = (Poll::new()?, Vec::new());
        for (index, address) in addresses.iter().cycle().take(count).enumerate() {
            let stream = std::net::TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;

            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(index), Interest::READABLE)?;
            let buffer = vec![0; BUFFER_BYTES];
            connections.push(Connection { stream, buffer, received_bytes: 0, sent_at: Instant::now() });
        }
        Ok(Generator { protocol, poll, connections })
    }

    /// Gives each connection an equal share of the exchanges, which it repeats until `duration` has passed and all have
    /// been made once. Fails at the first unexpected response.
    pub(super) fn run(&mut self, exchanges: &[Exchange], duration: Duration) -> Result<CompletedLoad> {
        let count = self.connections.len();
        let share = exchanges.len() / count;
        let exchange = |connection: usize, number: usize| &exchanges[connection * share + number % share];

        let start = Instant::now();
        for (index, connection) in self.connections.iter_mut().enumerate() {
            connection.send(exchange(index, 0))?;
        }

        let (mut events, mut latencies_ms) = (Events::with_capacity(count), Measurements::default());
        let (mut completed, mut in_flight, mut in_first_pass) = (vec![0; count], count, count);
        while in_flight > 0 {
            self.poll.poll(&mut events, Some(RESPONSE_TIMEOUT))?;
            ensure!(!events.is_empty(), "no response within {RESPONSE_TIMEOUT:?}");
            let is_over = in_first_pass == 0 && start.elapsed() >= duration;

            for event in &events {
                let Token(index) = event.token();
                let connection = &mut self.connections[index];
                let Some(response) = connection.receive(self.protocol)? else { continue };
                exchange(index, completed[index]).verify(response)?;
                latencies_ms.push(connection.sent_at.elapsed().as_secs_f64() * 1000.0);

                completed[index] += 1;
                if completed[index] == share {
                    in_first_pass -= 1;
                }
                if is_over {
                    in_flight -= 1;
                } else {
                    connection.send(exchange(index, completed[index]))?;
                }
            }
        }
        Ok(CompletedLoad { latencies_ms, seconds: start.elapsed().as_secs_f64() })
    }
}

impl Connection {
    /// Sends a request, which fits into the socket's empty buffer.
    fn send(&mut self, exchange: &Exchange) -> Result<()> {
        (self.received_bytes, self.sent_at) = (0, Instant::now());
        Ok(self.stream.write_all(exchange.request.as_bytes())?)
    }

    /// Reads what has arrived, and returns the response if it is complete.
    fn receive(&mut self, protocol: Protocol) -> Result<Option<&[u8]>> {
        self.received_bytes += match self.stream.read(&mut self.buffer[self.received_bytes..]) {
            Ok(0) => bail!("the server closed the connection"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            read => read?,
        };
        let input = &self.buffer[..self.received_bytes];
        Ok(protocol.is_complete(input)?.then_some(input))
    }
}
