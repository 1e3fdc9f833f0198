//! A minimal client of the text protocol, and a watcher that uses it.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Longer than any `WAIT`.
const READ_TIMEOUT: Duration = Duration::from_secs(90);

/// A blocking connection to a node's client port.
pub(super) struct BenchConnection(BufReader<TcpStream>);

impl BenchConnection {
    pub(super) fn open(ip: &str) -> Result<BenchConnection> {
        let stream = TcpStream::connect((ip, 9041)).with_context(|| format!("cannot connect to {ip}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(BenchConnection(BufReader::new(stream)))
    }

    /// Executes a statement and returns its reply. An `ERROR` reply is an error.
    pub(super) fn execute(&mut self, statement: &str) -> Result<String> {
        self.send(statement)?;
        self.receive()
    }

    fn send(&mut self, statement: &str) -> Result<()> {
        Ok(self.0.get_mut().write_all(format!("{statement};\n").as_bytes())?)
    }

    fn receive(&mut self) -> Result<String> {
        let mut reply = Vec::new();
        loop {
            let start = reply.len();
            ensure!(self.0.read_until(b'\n', &mut reply)? > 0, "the node closed the connection");
            match &reply[start..] {
                [b'O', b'K', ..] | [b'E', b'N', b'D', ..] => return Ok(String::from_utf8(reply)?),
                line @ [b'E', b'R', b'R', ..] => bail!("{}", String::from_utf8_lossy(line)),
                _ => {}
            }
        }
    }
}

/// Follows a table whose first column is its key. Rows are parsed only on demand, to leave the CPU to the nodes.
pub(super) struct BenchWatcher {
    connection: BenchConnection,
    scope: String,
    since: String,
    pages: Vec<String>,
}

impl BenchWatcher {
    /// Starts to watch from now. `scope` is a table, with an optional `WHERE` clause.
    pub(super) fn start(ip: &str, scope: &str) -> Result<BenchWatcher> {
        let connection = BenchConnection::open(ip)?;
        let mut watcher =
            BenchWatcher { connection, scope: scope.to_owned(), since: "NOW".to_owned(), pages: Vec::new() };
        watcher.catch_up()?;
        Ok(watcher)
    }

    /// Sends a poll without reading its response.
    pub(super) fn send_poll(&mut self, wait: Duration) -> Result<()> {
        let (scope, since, wait) = (&self.scope, &self.since, wait.as_millis());
        self.connection.send(&format!("WATCH * FROM {scope} USING SINCE {since} AND WAIT {wait}ms"))
    }

    /// Reads the response to a poll, and returns whether the watcher has caught up.
    pub(super) fn receive_page(&mut self) -> Result<bool> {
        let page = self.connection.receive()?;
        let last = page.lines().rfind(|line| line.starts_with("ROW\t")).context("a page has no row")?;
        let is_caught_up = last.starts_with("ROW\tcaught_up\t");
        self.since = format!("'{}'", last.rsplit('\t').next().unwrap_or_default());
        self.pages.push(page);
        Ok(is_caught_up)
    }

    /// Polls once, and returns whether the watcher has caught up.
    pub(super) fn poll(&mut self, wait: Duration) -> Result<bool> {
        self.send_poll(wait)?;
        self.receive_page()
    }

    /// Polls until every write that was acknowledged before this call has been delivered.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        while !self.poll(Duration::ZERO)? {}
        Ok(())
    }

    /// Returns the number of rows delivered since the last call, and their distinct keys.
    pub(super) fn take_rows(&mut self) -> (usize, BTreeSet<String>) {
        let pages = std::mem::take(&mut self.pages);
        let lines = pages.iter().flat_map(|page| page.lines());
        let keys: Vec<_> =
            lines.filter_map(|line| line.strip_prefix("ROW\trow\t")?.split('\t').next()).collect();
        (keys.len(), keys.into_iter().map(str::to_owned).collect())
    }
}
