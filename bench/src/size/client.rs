//! Clients of the text protocol that check every row that they receive.
//!
//! A request that fails in a way that a fault can explain ends with an [`io::Error`]. Any other error is a wrong result.

use super::rows::{ExpectedRows, WRITTEN_EVERY};
use crate::connection::TextConnection;
use crate::stats::Measurements;
use anyhow::{Context, Result, bail, ensure};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use xtask::process::sleep;

/// Number of clients of the load.
const CLIENTS: usize = 8;
/// Base-2 logarithm of the number of token ranges that are scanned at once.
const SCAN_PARTS_LOG2: u32 = 2;
/// Maximum number of attempts at a request that must succeed.
const ATTEMPTS_MAX: u32 = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to one of several nodes. After a failed request, it connects to the next.
pub(super) struct CheckingClient<'a> {
    rows: &'a ExpectedRows,
    hosts: &'a [String],
    next_host: usize,
    connection: Option<TextConnection>,
}

/// The requests of a load.
#[derive(Default)]
pub(super) struct LoadTotals {
    /// Time of each request, failed or not, from the moment at which it was due.
    pub latencies_ms: Measurements,
    /// The error of each request that failed.
    pub failures: Vec<String>,
}

impl<'a> CheckingClient<'a> {
    pub(super) fn new(rows: &'a ExpectedRows, hosts: &'a [String], first_host: usize) -> CheckingClient<'a> {
        CheckingClient { rows, hosts, next_host: first_host, connection: None }
    }

    fn connect(&mut self) -> Result<TextConnection> {
        let mut hosts = self.hosts.iter().cycle().skip(self.next_host).take(self.hosts.len());
        let connection = hosts.find_map(|host| TextConnection::open(host, RESPONSE_TIMEOUT).ok());
        self.next_host = (self.next_host + 1) % self.hosts.len();
        let mut connection = connection.ok_or_else(|| io::Error::from(ErrorKind::ConnectionRefused))?;
        execute(&mut connection, "PAGING 10000", |_, _| Ok(()))?;
        Ok(connection)
    }

    /// Passes the key and value of each row of a statement to `on_row`, and returns the last line of the reply.
    fn execute(&mut self, statement: &str, on_row: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let last = execute(&mut connection, statement, on_row)?;
        self.connection = Some(connection);
        Ok(last)
    }

    /// Gives a row a new value, at QUORUM.
    pub(super) fn overwrite(&mut self, key: u64) -> Result<()> {
        let rows = self.rows;
        rows.overwrite(key, |timestamp, value| {
            let insert = format!(
                "INSERT INTO {}.t (k, v) VALUES ({key}, '{value}') USING CONSISTENCY QUORUM AND TIMESTAMP {timestamp}",
                rows.keyspace
            );
            self.execute(&insert, |_, _| Ok(())).map(drop)
        })
    }

    /// Reads a row, which must include the writes that were acknowledged before the call.
    pub(super) fn read(&mut self, key: u64, level: &str) -> Result<()> {
        self.read_since(key, level, Instant::now())
    }

    /// Reads a row, which must include the writes that were acknowledged before `since`.
    pub(super) fn read_since(&mut self, key: u64, level: &str, since: Instant) -> Result<()> {
        let (rows, mut found) = (self.rows, Vec::new());
        let select =
            format!("SELECT k, v FROM {}.t WHERE k = {key} USING CONSISTENCY {level}", rows.keyspace);
        self.execute(&select, |key, value| {
            found.push(key);
            rows.check(key, value, since)
        })?;
        ensure!(found == [key], "{select} returned the keys {found:?}");
        Ok(())
    }

    /// Sends a request every `interval` from `due` on, or as soon as the last has ended, until `stop` is set. Half are
    /// writes, a quarter read any row, and a quarter read one that was overwritten.
    fn send_until(&mut self, mut due: Instant, interval: Duration, stop: &AtomicBool) -> Result<LoadTotals> {
        let (random, mut totals) = (RandomState::new(), LoadTotals::default());
        for number in 0_u64.. {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let key = random.hash_one(number) % self.rows.count;
            let result = match number % 4 {
                0 => self.read(key, "QUORUM"),
                2 => self.read(self.rows.next_written(key).unwrap_or(key), "QUORUM"),
                _ => self.overwrite(key - key % WRITTEN_EVERY),
            };
            totals.latencies_ms.push(due.elapsed().as_secs_f64() * 1000.0);
            match result {
                Err(error) if error.is::<io::Error>() => totals.failures.push(error.to_string()),
                other => other?,
            }
            if stop.load(Ordering::Relaxed) {
                break;
            }
            due += interval;
        }
        Ok(totals)
    }
}

/// Sends `rate` checked requests per second at QUORUM, until `stop` is set.
pub(super) fn run_load(
    rows: &ExpectedRows,
    hosts: &[String],
    rate: f64,
    stop: &AtomicBool,
) -> Result<LoadTotals> {
    let (start, gap) = (Instant::now(), Duration::from_secs_f64(1.0 / rate));
    let clients = in_parallel(CLIENTS, |number| {
        let (due, interval) = (start + gap.mul_f64(number as f64), gap.mul_f64(CLIENTS as f64));
        CheckingClient::new(rows, hosts, number).send_until(due, interval, stop)
    })?;
    let mut totals = LoadTotals::default();
    for client in clients {
        totals.latencies_ms.0.extend(client.latencies_ms.0);
        totals.failures.extend(client.failures);
    }
    Ok(totals)
}

/// Scans a table. Fails unless it has every key once, and includes the writes that were acknowledged before `since`.
pub(super) fn verify_all(rows: &ExpectedRows, hosts: &[String], level: &str, since: Instant) -> Result<()> {
    let seen: Vec<AtomicU64> = (0..rows.count.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
    let check = |key: u64, value: &[u8]| -> Result<()> {
        rows.check(key, value, since)?;
        let bit = 1_u64 << (key % 64);
        let is_new = seen[(key / 64) as usize].fetch_or(bit, Ordering::Relaxed) & bit == 0;
        ensure!(is_new, "the scan returned the key {key} twice");
        Ok(())
    };
    in_parallel(1 << SCAN_PARTS_LOG2, |part| {
        let first = i64::MIN.wrapping_add_unsigned((part as u64) << (u64::BITS - SCAN_PARTS_LOG2));
        let last = first.wrapping_add_unsigned(u64::MAX >> SCAN_PARTS_LOG2);
        let select = format!(
            "SELECT k, v FROM {}.t WHERE token(k) >= {first} AND token(k) <= {last} USING CONSISTENCY {level}",
            rows.keyspace
        );
        let (mut client, mut statement) = (CheckingClient::new(rows, hosts, part), select.clone());
        loop {
            let end = retry(|| client.execute(&statement, check))?;
            match end.split('\t').find_map(|field| field.strip_prefix("page=")) {
                Some(page) => statement = format!("{select} AND PAGE '{page}'"),
                None => return Ok(()),
            }
        }
    })?;
    let found: u64 = seen.iter().map(|keys| u64::from(keys.load(Ordering::Relaxed).count_ones())).sum();
    ensure!(found == rows.count, "the scan at {level} returned {found} of {} rows", rows.count);
    Ok(())
}

/// Repeats a request that fails, but not one that has a wrong result.
pub(super) fn retry<T>(mut request: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match request() {
            Err(error) if error.is::<io::Error>() => eprintln!("a request failed, and is repeated: {error}"),
            other => return other,
        }
        sleep(1.0);
    }
    request()
}

/// Runs `task` on `count` threads, each with its number.
fn in_parallel<T: Send>(count: usize, task: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let task = &task;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || task(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no client panics")).collect()
    })
}

/// Executes a statement whose rows have a key and a value, and returns the last line of the reply.
fn execute(
    connection: &mut TextConnection,
    statement: &str,
    mut on_row: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<String> {
    connection.send(statement)?;
    let last = connection.receive(|cells| {
        let (key, value) =
            split_row(cells).with_context(|| format!("wrong row: {}", cells.escape_ascii()))?;
        on_row(key, value)
    })?;
    check_success(last)
}

/// Returns the last line of a reply, unless it reports an error.
fn check_success(last: String) -> Result<String> {
    let fields: Vec<&str> = last.split('\t').collect();
    match fields[..] {
        ["ERROR", "SYNTAX" | "INVALID" | "INTERNAL", ..] => bail!("{last}"),
        ["ERROR", ..] => Err(io::Error::other(last).into()),
        _ => Ok(last),
    }
}

/// Splits the cells of a row into its key and value. It runs for every row, and patterns are fast even in an
/// unoptimised build.
fn split_row(mut cells: &[u8]) -> Option<(u64, &[u8])> {
    let mut key = 0;
    while let [digit @ b'0'..=b'9', rest @ ..] = cells {
        (key, cells) = (key * 10 + u64::from(*digit - b'0'), rest);
    }
    match cells {
        [b'\t', value @ ..] => Some((key, value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_a_key_without_a_sign() {
        assert_eq!(split_row(b"907\tb"), Some((907, &b"b"[..])));
        assert_eq!(split_row(b"-1\ta"), None);
    }

    #[test]
    fn only_errors_that_a_fault_explains_are_failed_requests() {
        let is_failed_request = |last: &str| check_success(last.to_owned()).unwrap_err().is::<io::Error>();
        assert!(is_failed_request("ERROR\tUNAVAILABLE\tx"));
        assert!(!is_failed_request("ERROR\tINVALID\tx"));
    }
}
