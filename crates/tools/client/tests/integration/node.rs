//! A scripted mock node.

// Not every test binary uses every helper.

use dunlin_client::TableName;
use dunlin_cql::Splitter;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A mock node's reply to a statement; `None` closes the connection.
pub type MockReply = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

/// Statements that a mock node received, excluding the client's own metadata queries.
#[derive(Clone, Default)]
pub struct MockStatementLog(Arc<Mutex<Vec<String>>>);

impl MockStatementLog {
    pub fn all(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

/// Starts a mock node without peers that has the tables `dunlin.t` (siblings), `dunlin.lww` and
/// `dunlin.users` (two value columns). `respond` replies to all other statements, one at a time per connection.
pub async fn node(
    respond: impl Fn(String) -> MockReply + Send + Sync + 'static,
) -> (String, MockStatementLog) {
    with_peers("COLUMNS\tclient_address\nEND\trows=0\n".to_owned(), respond).await
}

/// Starts a mock node like [`node`], which replies to the `system.nodes` query with `peers`.
pub async fn with_peers(
    peers: String,
    respond: impl Fn(String) -> MockReply + Send + Sync + 'static,
) -> (String, MockStatementLog) {
    with_changing_peers(Arc::new(Mutex::new(peers)), respond).await
}

/// Starts a mock node that knows of `successor` only from its first statement on, which finds that it has left.
pub async fn leaving_for(successor: &str) -> String {
    let list = |rows: &str, count| format!("COLUMNS\tclient_address\n{rows}END\trows={count}\n");
    let (peers, later) = (Arc::new(Mutex::new(list("", 0))), list(&format!("ROW\t{successor}\n"), 1));
    let respond = {
        let peers = peers.clone();
        move |_| -> MockReply {
            peers.lock().unwrap().clone_from(&later);
            Box::pin(std::future::ready(Some("ERROR\tNOT_READY\tit has left\tapplied=no\n".to_owned())))
        }
    };
    with_changing_peers(peers, respond).await.0
}

async fn with_changing_peers(
    peers: Arc<Mutex<String>>,
    respond: impl Fn(String) -> MockReply + Send + Sync + 'static,
) -> (String, MockStatementLog) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let (seen, respond) = (MockStatementLog::default(), Arc::new(respond));
    let noted = seen.clone();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (noted, respond, peers) = (noted.clone(), respond.clone(), peers.clone());
            tokio::spawn(async move {
                let (mut splitter, mut text, mut bytes) = (Splitter::new(), Vec::new(), vec![0; 64 << 10]);
                while let Ok(length @ 1..) = stream.read(&mut bytes).await {
                    let mut rest = &bytes[..length];
                    while let Some(end) = splitter.feed(rest) {
                        text.extend_from_slice(&rest[..end]);
                        rest = &rest[end..];
                        let statement = String::from_utf8(std::mem::take(&mut text)).unwrap();
                        let statement = statement.trim().to_owned();
                        let reply = match metadata_reply(&statement) {
                            Some(_) if statement.contains("system.nodes") => peers.lock().unwrap().clone(),
                            Some(reply) => reply.to_owned(),
                            None => {
                                noted.0.lock().unwrap().push(statement.clone());
                                let Some(reply) = respond(statement).await else { return };
                                reply
                            }
                        };
                        if stream.write_all(reply.as_bytes()).await.is_err() {
                            return;
                        }
                    }
                    text.extend_from_slice(rest);
                }
            });
        }
    });
    (addr, seen)
}

/// Starts a mock node that always sends `reply`, or closes the connection if that is `None`.
pub async fn always(reply: Option<&'static str>) -> (String, MockStatementLog) {
    node(move |_| Box::pin(std::future::ready(reply.map(str::to_owned)))).await
}

/// Starts a mock node that returns each key as its own value. Statements on the key `slow` wait for a permit
/// of `gate`.
pub async fn echo(gate: Arc<tokio::sync::Semaphore>) -> (String, MockStatementLog) {
    node(move |statement| {
        let gate = gate.clone();
        Box::pin(async move {
            let key = statement.split('\'').nth(1).unwrap_or_default().to_owned();
            if key == "slow" {
                gate.acquire().await.unwrap().forget();
            }
            Some(if statement.contains("SELECT") {
                format!("COLUMNS\tvalue\tcontext\nROW\t{key}\tctx-{key}\nEND\trows=1\n")
            } else {
                format!("OK\tcontext=ctx-{key}\n")
            })
        })
    })
    .await
}

/// Returns the canned reply if the statement is one of the client's metadata queries.
pub fn metadata_reply(statement: &str) -> Option<&'static str> {
    if statement.contains("system.tables") && statement.contains("'chat'") {
        return Some(
            "COLUMNS\tkeyspace_name\ttable_name\tconflicts\tcolumns\nROW\tdunlin\tchat\tlast_write_wins\t\
             room text partition_key, day int partition_key, seq int desc, topic text static, body text regular\n\
             END\trows=1\n",
        );
    }
    if statement.contains("system.tables") && statement.contains("'counts'") {
        return Some(
            "COLUMNS\tkeyspace_name\ttable_name\tconflicts\tcolumns\nROW\tdunlin\tcounts\tlast_write_wins\t\
             k int partition_key, n counter regular\nEND\trows=1\n",
        );
    }
    if statement.contains("system.tables") && statement.contains("'views'") {
        return Some(
            "COLUMNS\tkeyspace_name\ttable_name\tconflicts\tcolumns\nROW\tdunlin\tviews\tsiblings\t\
             k int partition_key, n counter regular\nEND\trows=1\n",
        );
    }
    if statement.contains("system.tables") {
        return Some(
            "COLUMNS\tkeyspace_name\ttable_name\tcolumns\tconflicts\n\
             ROW\tdunlin\tt\tkey text partition_key, value text regular\tsiblings\n\
             ROW\tdunlin\tlww\t\"Id\" bigint partition_key, \"select\" double regular\tlast_write_wins\n\
             ROW\tdunlin\tusers\tid bigint partition_key, \"City\" text regular, age int regular\tsiblings\nEND\trows=3\n",
        );
    }
    if statement == "SHOW SESSION;" {
        return Some("OK\tcluster_id=mock\n");
    }
    if statement.contains("system.nodes") {
        return Some("COLUMNS\tclient_address\nEND\trows=0\n");
    }
    None
}

/// Returns an address on which nothing listens. A port that was merely free could go to another test's mock node.
pub fn closed_address() -> String {
    "127.0.0.1:1".to_owned()
}

pub fn t() -> TableName {
    "t".parse().unwrap()
}
