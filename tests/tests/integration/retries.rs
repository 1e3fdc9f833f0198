//! Clients retry writes with their request ids on other nodes, while one node after another is killed or cut off.

use crate::http_carts::control;
use dunlin_tests::cluster::{LocalCluster, wait_until};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

const CLIENTS: usize = 9;
/// Number of counters. Several clients share each.
const COUNTERS: usize = 2;
/// Time after which a client gives up on a node. The node may still be working on the attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

struct Response {
    status: u16,
    context: String,
    body: String,
}

/// Sends a request such as `PUT kv/a` in HTTP/1.0, whose response ends with its connection.
fn send(node: SocketAddr, request: &str, headers: &str, body: &str) -> Option<Response> {
    let (method, path) = request.split_once(' ').unwrap();
    let mut stream = TcpStream::connect(node).ok()?;
    stream.set_read_timeout(Some(ATTEMPT_TIMEOUT)).unwrap();
    let length = body.len();
    let text =
        format!("{method} /v1/dunlin/{path} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(text.as_bytes()).ok()?;

    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let context = head.lines().find_map(|line| line.strip_prefix("Dunlin-Context: ")).unwrap_or_default();
    Some(Response {
        status: head[9..12].parse().unwrap(),
        context: context.to_owned(),
        body: body.to_owned(),
    })
}

#[derive(Default)]
struct Run {
    nodes: Vec<SocketAddr>,
    is_over: AtomicBool,
    /// Number of finished rounds of each client: an increment, a put and a deletion.
    rounds: [AtomicU64; CLIENTS],
    retries: AtomicU64,
    /// Retries that have ended with `applied=maybe`.
    undecided: AtomicU64,
}

impl Run {
    /// Sends a request to one node after another, from `first`, until one succeeds or finds nothing.
    fn insist(&self, first: usize, request: &str, headers: &str, body: &str) -> Response {
        let started = Instant::now();
        for (attempt, node) in self.nodes.iter().cycle().skip(first).enumerate() {
            let is_retry = attempt > 0 && !request.starts_with("GET");
            self.retries.fetch_add(is_retry.into(), Relaxed);
            match send(*node, request, headers, body) {
                Some(response) if response.status < 500 => return response,
                Some(failed) => {
                    let is_undecided = is_retry && failed.body.contains(r#""applied":"maybe""#);
                    self.undecided.fetch_add(is_undecided.into(), Relaxed);
                    assert!(started.elapsed() < Duration::from_secs(120), "{request}: {}", failed.body);
                }
                None => assert!(started.elapsed() < Duration::from_secs(120), "{request}: no response"),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        unreachable!("the nodes are cycled")
    }

    fn client(&self, client: usize) {
        while !self.is_over.load(Relaxed) {
            let round = self.rounds[client].load(Relaxed);
            let write = |request: &str, context: Option<String>, body: &str| {
                let context = context.map(|token| format!("Dunlin-Context: {token}\r\n")).unwrap_or_default();
                let id = format!("Idempotency-Key: {client}-{round}-{}\r\n", request.len());
                let response = self.insist(client, request, &(id + &context), body);
                assert_eq!(response.status, 204, "{request}: {}", response.body);
            };
            let key = format!("kv/{client}-{round}");
            let read = || self.insist(client, &format!("GET {key}"), "", "");

            write(&format!("PATCH counts/{}", client % COUNTERS), None, "1");
            write(&format!("PUT {key}"), round.is_multiple_of(2).then(|| read().context), "value");
            let found = read();
            assert_eq!((found.status, &*found.body), (200, "value"), "{key}");
            write(&format!("DELETE {key}"), Some(found.context), "");
            self.rounds[client].fetch_add(1, Relaxed);
        }
    }

    /// Waits until every client has finished the round that it is in, and `more`.
    fn await_rounds(&self, more: u64) {
        let goals = self.rounds.each_ref().map(|rounds| rounds.load(Relaxed) + 1 + more);
        wait_until("every client has its writes acknowledged", || {
            self.rounds.iter().zip(goals).all(|(rounds, goal)| rounds.load(Relaxed) >= goal)
        });
    }
}

/// Fails each node in both ways, `times` times.
fn assert_exact(times: usize) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = LocalCluster::start(dir.path(), 3);
    let run = &Run { nodes: (1..=3).map(|node| cluster.http(node)).collect(), ..Run::default() };

    std::thread::scope(|scope| {
        let _end = std::mem::DropGuard::new((), |()| run.is_over.store(true, Relaxed));
        for client in 0..CLIENTS {
            std::thread::Builder::new().spawn_scoped(scope, move || run.client(client)).unwrap();
        }
        for node in ["n1", "n2", "n3"].repeat(times) {
            let faults: [[&[&str]; 2]; 2] =
                [[&["stop", node, "--kill"], &["start", node]], [&["isolate", node], &["reconnect"]]];
            for [fault, remedy] in faults {
                run.await_rounds(1);
                control(&cluster, fault);
                run.await_rounds(0);
                control(&cluster, remedy);
            }
        }
    });

    let rounds = run.rounds.each_ref().map(|rounds| rounds.load(Relaxed));
    let read_all = |path: String| run.insist(0, &format!("GET {path}?consistency=ALL"), "", "");
    for counter in 0..COUNTERS {
        let expected: u64 = rounds.iter().skip(counter).step_by(COUNTERS).sum();
        assert_eq!(read_all(format!("counts/{counter}")).body.trim(), expected.to_string());
    }
    for (client, rounds) in rounds.iter().enumerate() {
        for round in 0..*rounds {
            assert_eq!(read_all(format!("kv/{client}-{round}")).status, 404, "key {client}-{round} is back");
        }
    }

    let (retries, undecided) = (run.retries.load(Relaxed), run.undecided.load(Relaxed));
    println!(
        "{} writes, {retries} retries, {undecided} of them with applied=maybe",
        3 * rounds.iter().sum::<u64>()
    );
    assert!(retries > 0 && undecided * 10 < retries, "{undecided} of {retries} retries were undecided");
}

#[test]
fn sums_are_exact_and_deleted_keys_stay_deleted() {
    assert_exact(std::env::var("DUNLIN_RETRY_CYCLES").map_or(1, |times| times.parse().unwrap()));
}
