//! The load generator. It shares the cores with the servers, so it has one thread, and sends requests that were
//! encoded beforehand.

mod exchange;
mod grpc;
mod socket;

pub(crate) use exchange::{Exchange, Framing};

use crate::stats::Measurements;
use anyhow::{Result, ensure};
use exchange::Outcome;
use mio::{Events, Poll, Token};
use socket::ClientSocket;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Time after which it is an error that nothing has happened on any connection.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Connections that each have one request in flight.
pub(crate) struct Generator {
    poll: Poll,
    sockets: Vec<ClientSocket>,
}

/// The outcome of [`Generator::run`].
#[derive(Default)]
pub(crate) struct CompletedLoad {
    /// The latency of each request that succeeded.
    pub latencies_ms: Measurements,
    /// The number of requests for which the server reported an error, and the start of the last such response.
    pub failed: u64,
    pub last_failure: String,
    /// Successes per second since the start. It is the highest value at any response after the duration, or at the last
    /// one, so a few late responses do not lower it.
    pub rate: f64,
}

impl CompletedLoad {
    /// Returns the number of requests that succeeded.
    pub(crate) fn succeeded(&self) -> usize {
        self.latencies_ms.0.len()
    }
}

impl Generator {
    /// Opens `count` connections, to each of the addresses in turn.
    pub(crate) fn connect(addresses: &[SocketAddr], count: usize) -> Result<Generator> {
        let poll = Poll::new()?;
        let open = |(index, address): (usize, &_)| ClientSocket::open(*address, &poll, Token(index));
        let sockets = addresses.iter().cycle().take(count).enumerate().map(open).collect::<Result<_>>()?;
        Ok(Generator { poll, sockets })
    }

    /// Gives each connection an equal share of the exchanges, which must be at least one. A connection repeats its
    /// share `passes_max` times, or until `duration` has passed.
    ///
    /// A request that fails is counted, and repeated on a new connection. A wrong response or a broken connection is an
    /// error.
    pub(crate) fn run(
        &mut self,
        exchanges: &[Exchange],
        duration: Duration,
        passes_max: usize,
    ) -> Result<CompletedLoad> {
        let count = self.sockets.len();
        let share = exchanges.len() / count;
        let exchange = |index: usize, number: usize| &exchanges[index * share + number % share];

        let start = Instant::now();
        for (index, socket) in self.sockets.iter_mut().enumerate() {
            socket.send(exchange(index, 0))?;
        }

        let (mut events, mut load) = (Events::with_capacity(count), CompletedLoad::default());
        // The number of each connection's last request.
        let (mut numbers, mut in_flight) = (vec![0; count], count);
        while in_flight > 0 {
            self.poll.poll(&mut events, Some(SILENCE_MAX))?;
            ensure!(!events.is_empty(), "no response within {SILENCE_MAX:?}");

            for event in &events {
                let Token(index) = event.token();
                let (socket, number) = (&mut self.sockets[index], numbers[index]);
                let outcome = socket.advance(exchange(index, number), event.is_readable())?;
                let Some(outcome) = outcome else { continue };
                let now = Instant::now();
                let elapsed = now - start;
                let next = match outcome {
                    Outcome::Succeeded => {
                        load.latencies_ms.push((now - socket.sent_at).as_secs_f64() * 1000.0);
                        number + 1
                    }
                    Outcome::Failed(response) => {
                        (load.failed, load.last_failure) = (load.failed + 1, response);
                        // The server may not have read the whole request.
                        *socket = ClientSocket::open(socket.address, &self.poll, event.token())?;
                        number
                    }
                };

                if next / share < passes_max && elapsed < duration {
                    numbers[index] = next;
                    socket.send(exchange(index, next))?;
                } else {
                    in_flight -= 1;
                }
                if in_flight == 0 || elapsed >= duration {
                    load.rate = load.rate.max(load.succeeded() as f64 / elapsed.as_secs_f64());
                }
            }
        }
        Ok(load)
    }

    /// Makes each exchange once. Their number must be a multiple of that of the connections.
    pub(crate) fn run_once(&mut self, exchanges: &[Exchange]) -> Result<()> {
        let load = self.run(exchanges, SILENCE_MAX, 1)?;
        let (succeeded, all) = (load.succeeded(), exchanges.len());
        ensure!(succeeded == all, "only {succeeded} of {all} requests succeeded: {}", load.last_failure);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Runs two passes over one get of `tea`. The server has a list of responses for each connection.
    fn run_against(connections: &[&[&str]]) -> Result<CompletedLoad> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let exchange = Exchange::http_get("/k", b"tea");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for responses in connections {
                    let (mut stream, _) = listener.accept().unwrap();
                    for response in *responses {
                        stream.read_exact(&mut vec![0; exchange.request.len()]).unwrap();
                        stream.write_all(response.as_bytes()).unwrap();
                    }
                    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
                }
            });
            let mut generator = Generator::connect(&[listener.local_addr()?], 1)?;
            generator.run(std::slice::from_ref(&exchange), Duration::MAX, 2)
        })
    }

    #[test]
    fn failed_request_is_counted_and_repeated() {
        let found = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\ntea";
        let load = run_against(&[&[found, "HTTP/1.1 503 Busy\r\n\r\n"], &[found]]).unwrap();
        assert_eq!((load.succeeded(), load.failed), (2, 1));
        assert_eq!(load.last_failure, r"HTTP/1.1 503 Busy\r\n\r\n");
    }

    #[test]
    fn wrong_value_ends_the_run() {
        let error = run_against(&[&["HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\npea"]]).err().unwrap();
        assert!(error.to_string().starts_with("unexpected response"), "{error}");
    }
}
