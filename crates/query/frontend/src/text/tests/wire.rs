//! Tests of text protocol connections: pipelining, ordering, hostile and half-open peers, and draining.

use super::pipe::TestPipe;
use super::{TestNode, run};
use crate::listener::{ClientListener, Protocol};
use crate::receive_budget::ReceiveBudget;
use crate::text::TextSession;
use crate::text::connection::TextConnection;
use dunlin_cql::CqlReply;
use dunlin_cql::text::reply::ReplyReader;
use dunlin_query::ClientSettings;
use dunlin_types::{ErrorCode, NotReadyReason};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub struct TextTestClient {
    stream: DuplexStream,
    reader: ReplyReader,
    server: JoinHandle<std::io::Result<()>>,
    acknowledged: Arc<AtomicUsize>,
}

/// Creates the receive budget that the connections of a port share.
fn receive_budget(node: &TestNode) -> Arc<ReceiveBudget> {
    ReceiveBudget::of_port(&node.services)
}

impl TextTestClient {
    pub fn connect(node: &TestNode) -> TextTestClient {
        TextTestClient::draining(node, std::future::pending())
    }

    fn draining(node: &TestNode, drain: impl Future<Output = ()> + Send + 'static) -> TextTestClient {
        TextTestClient::open(node, receive_budget(node), drain)
    }

    fn open(
        node: &TestNode,
        receiving: Arc<ReceiveBudget>,
        drain: impl Future<Output = ()> + Send + 'static,
    ) -> TextTestClient {
        let (stream, theirs) = TestPipe::open();
        let acknowledged = Arc::clone(&theirs.acknowledged);
        let connection = TextConnection::new(theirs, TextSession::new(Arc::clone(&node.services)), receiving);
        let server = tokio::spawn(connection.run(drain));
        TextTestClient { stream, reader: ReplyReader::new(64 << 20), server, acknowledged }
    }

    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    async fn reply(&mut self) -> CqlReply {
        loop {
            if let Some(reply) = self.reader.take_reply().unwrap() {
                return reply;
            }
            let mut bytes = [0; 1000];
            let n = self.stream.read(&mut bytes).await.unwrap();
            assert!(n > 0, "the connection closed before the reply arrived");
            self.reader.push(&bytes[..n]);
        }
    }

    pub async fn text(&mut self) -> String {
        String::from_utf8(self.reply().await.to_bytes()).unwrap()
    }

    /// Returns whether no reply arrives within 30 ms.
    pub async fn is_silent(&mut self) -> bool {
        let pause = tokio::time::sleep(Duration::from_millis(30));
        tokio::select! { biased; _ = self.reply() => false, () = pause => true }
    }

    /// Reads to the end of the stream. Returns the bytes and the server task's result.
    async fn read_to_end(mut self) -> (Vec<u8>, std::io::Result<()>) {
        let mut bytes = Vec::new();
        self.stream.read_to_end(&mut bytes).await.unwrap();
        drop(self.stream);
        (bytes, self.server.await.unwrap())
    }
}

#[test]
fn pipelined_replies_are_in_order() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        let mut text = String::new();
        for i in 0..3000 {
            text.push_str(&format!(
                "INSERT INTO lww (k, v) VALUES ({}, {i});\nSELECT v FROM lww WHERE k = {};\n",
                i % 7,
                i % 7
            ));
        }
        text.push_str("SELEC;CONSISTENCY ALL;CONSISTENCY;");
        let (mut read, mut write) =
            tokio::io::split(std::mem::replace(&mut wire.stream, tokio::io::duplex(1).0));
        let sender = tokio::spawn(async move {
            write.write_all(text.as_bytes()).await.unwrap();
            write
        });
        let mut next = async || loop {
            if let Some(reply) = wire.reader.take_reply().unwrap() {
                return String::from_utf8(reply.to_bytes()).unwrap();
            }
            let mut bytes = [0; 777];
            let n = read.read(&mut bytes).await.unwrap();
            wire.reader.push(&bytes[..n]);
        };
        for i in 0..3000 {
            assert_eq!(next().await, "OK\n");
            assert_eq!(next().await, format!("COLUMNS\tv\nROW\t{i}.0\nEND\trows=1\n"));
        }
        assert!(next().await.starts_with("ERROR\tSYNTAX\t"));
        assert_eq!(next().await, "OK\n");
        assert_eq!(next().await, "OK\tconsistency=ALL\n");
        drop(sender.await.unwrap());
    });
}

#[test]
fn slow_statement_delays_replies_but_not_work_on_other_keys() {
    run(async {
        let node = TestNode::start().await;
        let (mut wire, mut other) = (TextTestClient::connect(&node), TextTestClient::connect(&node));
        wire.send(
            "SELECT * FROM kv WHERE key = 'slow'; INSERT INTO kv (key, value) VALUES ('b', '1'); \
             INSERT INTO kv (key, value) VALUES ('slow', '1'); INSERT INTO kv (key, value) VALUES ('c', '1');",
        )
        .await;
        assert!(wire.is_silent().await);
        let mut count = async |key: &str| {
            other.send(format!("SELECT COUNT(*) FROM kv WHERE key = '{key}';")).await;
            other.text().await
        };
        let (none, one) = ("COLUMNS\tcount\nROW\t0\nEND\trows=1\n", "COLUMNS\tcount\nROW\t1\nEND\trows=1\n");
        assert_eq!(count("b").await, one);
        // A statement on the same key waits, and so does every statement after it.
        assert_eq!(count("c").await, none);
        node.store.release();
        assert_eq!(wire.text().await, "COLUMNS\tkey\tvalue\nEND\trows=0\n");
        for _ in 0..3 {
            assert!(wire.text().await.starts_with("OK\tcontext="));
        }
        assert_eq!(count("c").await, one);
        assert_eq!(count("slow").await, one);
    });
}

#[test]
fn statement_may_arrive_byte_by_byte() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        for byte in b"SELECT v -- a comment; with '\n FROM lww WHERE k = 1;".chunks(1) {
            wire.send(byte).await;
            tokio::task::yield_now().await;
        }
        assert_eq!(wire.text().await, "COLUMNS\tv\nEND\trows=0\n");
        assert!(wire.is_silent().await);
    });
}

#[test]
fn framing_errors_do_not_close_connection() {
    run(async {
        let settings = ClientSettings { statement_bytes: 1000, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut wire = TextTestClient::connect(&node);
        wire.send(b"SELECT '\xff\xfe';CONSISTENCY;").await;
        assert_eq!(wire.text().await, "ERROR\tSYNTAX\texpected UTF-8, found other bytes\tline=1\tcolumn=9\n");
        assert_eq!(wire.text().await, "OK\tconsistency=QUORUM\n");
        let long = format!("INSERT INTO kv (key, value) VALUES ('a', '{}');CONSISTENCY;", "x".repeat(2000));
        wire.send(long).await;
        assert_eq!(
            wire.text().await,
            "ERROR\tTOO_LARGE\tstatement too large: the maximum is 1000 bytes\tapplied=no\n"
        );
        assert_eq!(wire.text().await, "OK\tconsistency=QUORUM\n");
        // An oversized statement that never ends closes the connection.
        wire.send(format!("'{}", "x".repeat(4500))).await;
        assert_eq!(wire.reply().await.code(), Some(ErrorCode::TooLarge));
        let (rest, result) = wire.read_to_end().await;
        assert!(rest.is_empty());
        result.unwrap();
    });
}

#[test]
fn peer_may_half_close_connection() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        wire.send("CONSISTENCY;SELECT * FROM kv WHERE key = 'slow'; USE dunlin").await;
        wire.stream.shutdown().await.unwrap();
        assert_eq!(wire.text().await, "OK\tconsistency=QUORUM\n");
        node.store.release();
        let (rest, result) = wire.read_to_end().await;
        let expected = "COLUMNS\tkey\tvalue\nEND\trows=0\n\
                        ERROR\tSYNTAX\texpected ; to end the statement, found the end of the input\tline=1\tcolumn=1\n";
        assert_eq!(String::from_utf8(rest).unwrap(), expected);
        result.unwrap();
    });
}

#[test]
fn quit_replies_and_closes() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        wire.send("USE dunlin;QUIT;USE dunlin;").await;
        let (rest, result) = wire.read_to_end().await;
        assert_eq!(rest, b"OK\nOK\n");
        result.unwrap();
    });
}

#[test]
fn native_protocol_client_gets_one_error_frame() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        wire.send([4, 0, 0, 1, 1, 0, 0, 0, 22, 0, 1]).await;
        let (rest, result) = wire.read_to_end().await;
        assert_eq!(rest[..5], [0x84, 0, 0, 1, 0]);
        // A driver hides an error about the version, and tries a lower one.
        let message = String::from_utf8_lossy(&rest);
        assert!(message.contains("9042") && !message.contains("unsupported protocol version"), "{message}");
        result.unwrap();
    });
}

#[test]
fn http_request_is_rejected_and_its_body_is_not_executed() {
    run(async {
        let node = TestNode::start().await;
        for request in ["POST / HTTP/1.1\r\n\r\n;DROP TABLE kv;\n", "GET /;DROP TABLE kv; HTTP/1.1\r\n\r\n"] {
            for piece in [1, 5, 1000] {
                let mut wire = TextTestClient::connect(&node);
                for piece in request.as_bytes().chunks(piece) {
                    wire.send(piece).await;
                    tokio::task::yield_now().await;
                }
                let (rest, result) = wire.read_to_end().await;
                assert!(rest.starts_with(b"HTTP/1.1 400 "), "{}", String::from_utf8_lossy(&rest));
                result.unwrap();
            }
        }
        let mut wire = TextTestClient::connect(&node);
        wire.send("SELECT COUNT(*) FROM kv;").await;
        assert_eq!(wire.reply().await.code(), None, "the table is still there");
    });
}

#[test]
fn tls_client_gets_alert() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        wire.send([0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]).await;
        let (rest, result) = wire.read_to_end().await;
        assert_eq!(rest[..2], [0x15, 3]);
        result.unwrap();
    });
}

/// Sends `text`, closes the write side, and returns one string per reply, with multi-line replies joined.
async fn all_replies(node: &TestNode, text: &str) -> Vec<String> {
    let mut wire = TextTestClient::connect(node);
    wire.send(text).await;
    wire.stream.shutdown().await.unwrap();
    let (rest, result) = wire.read_to_end().await;
    result.unwrap();
    let mut responses = vec![String::new()];
    for line in String::from_utf8(rest).unwrap().lines() {
        let line = line.replace('\t', " ");
        let ends = ["OK", "END", "ERROR"].iter().any(|tag| line.starts_with(tag));
        responses.last_mut().unwrap().push_str(&line);
        if ends {
            responses.push(String::new());
        }
    }
    responses.pop();
    responses
}

#[test]
fn every_statement_gets_reply_regardless_of_surrounding_text() {
    run(async {
        let node = TestNode::start().await;
        let check = async |text: &str, expected: &[&str]| {
            let found = all_replies(&node, text).await;
            assert_eq!(found, expected, "{text:?}");
        };
        let (quorum, one) = ("OK consistency=QUORUM", "OK consistency=ONE");
        check("-- a;\nCONSISTENCY; // b;\n/* c; */CONSISTENCY/* d */; -- e", &[quorum, quorum]).await;
        check(
            "\u{feff}CONSISTENCY;\u{feff}\n\u{feff}CONSISTENCY ONE;\u{b}CONSISTENCY;",
            &[quorum, "OK", one],
        )
        .await;
        let not = |what: &str, line: u32, column: u32| {
            format!("ERROR SYNTAX expected a statement, found {what} line={line} column={column}")
        };
        check(";;", &[&not(";", 1, 1), &not(";", 1, 1)]).await;
        check("-- only a comment\n;CONSISTENCY;", &[&not(";", 2, 1), quorum]).await;
        check("-- only a comment\n/* another */", &[]).await;
        check("", &[]).await;
        check("(SELECT * FROM kv);CONSISTENCY;", &[&not("(", 1, 1), quorum]).await;
        check(
            "  1INSERT;?;'x';=;\"x\";",
            &[
                "ERROR SYNTAX expected a number or a duration such as 1h30m, found 1INSERT line=1 column=1",
                &not("?", 1, 1),
                &not("'x'", 1, 1),
                &not("=", 1, 1),
                &not("\"x\"", 1, 1),
            ],
        )
        .await;
        // Positions count from the first token, or from the comment before it.
        check("CONSISTENCY;\n\n  \u{feff} SELEC 1;", &[quorum, &not("SELEC", 1, 1)]).await;
        check("CONSISTENCY; -- x\n  SELEC 1;", &[quorum, &not("SELEC", 2, 3)]).await;
        check("/* é */ SELEC 1;", &[&not("SELEC", 1, 9)]).await;
        check(
            "CONSISTENCY; SELECT 'a",
            &[quorum, "ERROR SYNTAX expected ' to end the string that starts here, found the end of the input line=1 column=8"],
        )
        .await;
        check("/* x", &["ERROR SYNTAX expected */ to end the comment that starts here, found the end of the input line=1 column=1"]).await;
    });
}

/// A batch is parsed as one statement: a syntax error before or inside it prevents all of its writes.
#[test]
fn malformed_batch_applies_none_of_its_writes() {
    run(async {
        let node = TestNode::start().await;
        let insert = |key: &str| format!("INSERT INTO kv (key, value) VALUES ('{key}', 'x;')");
        let mut round = 0;
        for (before, begin, apply, good) in [
            ("", "BEGIN BATCH", "APPLY BATCH", true),
            ("\u{feff}", "BEGIN BATCH", "APPLY BATCH", true),
            ("\u{feff}-- x\n\u{b}", "BEGIN/* ; */BATCH", "APPLY -- ;\n BATCH", true),
            ("", "begin\u{feff}batch;", "apply\u{feff}batch", true),
            ("\u{a0}", "BEGIN BATCH", "APPLY BATCH", false),
            ("(", "BEGIN BATCH", "APPLY BATCH)", false),
            ("x ", "BEGIN BATCH", "APPLY BATCH", false),
            ("", "BEGIN UNLOGGED BATCH", "APPLY BATCH", true),
            ("", "BEGIN LOGGED BATCH", "APPLY BATCH", false),
            ("", "BEGIN COUNTER BATCH", "APPLY BATCH", false),
            ("", "BEGIN BATCH BEGIN BATCH", "APPLY BATCH; APPLY BATCH", false),
            ("", "BEGIN BATCH SELECT * FROM kv;", "APPLY BATCH", false),
            ("", "BEGIN BATCH", "APPLY", false),
            ("", "BEGIN BATCH", "APPLY BACTH", false),
        ] {
            round += 1;
            let (a, b) = (format!("a{round}"), format!("b{round}"));
            let text = format!("{before}{begin} {}; {}; {apply};CONSISTENCY;", insert(&a), insert(&b));
            let found = all_replies(&node, &text).await;
            assert_eq!(found.len(), 2, "{text:?}: {found:?}");
            assert_eq!(found[1], "OK consistency=QUORUM");
            let error = if begin.contains("COUNTER") { "ERROR INVALID" } else { "ERROR SYNTAX" };
            let is_expected = if good { found[0] == "OK applied=2" } else { found[0].starts_with(error) };
            assert!(is_expected, "{text:?}: {found:?}");
            let count = format!("SELECT COUNT(*) FROM kv WHERE key IN ('{a}', '{b}');");
            let warning = "WARNING Aggregation query used on multiple partition keys (IN restriction)";
            let expected = format!("COLUMNS countROW {}{warning}END rows=1", if good { 2 } else { 0 });
            assert_eq!(all_replies(&node, &count).await, [expected], "{text:?}");
        }
        let open = format!("BEGIN BATCH {};", insert("open"));
        let end = "ERROR SYNTAX expected APPLY BATCH; to end the batch that starts here, found the end of the input line=1 column=1";
        assert_eq!(all_replies(&node, &open).await, [end]);
    });
}

#[test]
fn input_without_reply_is_acknowledged_immediately() {
    run(async {
        let node = TestNode::start().await;
        let mut wire = TextTestClient::connect(&node);
        let acknowledged = Arc::clone(&wire.acknowledged);
        let count = || acknowledged.load(Ordering::Relaxed);
        let until = async |expected: usize| {
            while count() < expected {
                tokio::task::yield_now().await;
            }
            assert_eq!(count(), expected);
        };
        wire.send("CONSISTENCY;").await;
        wire.reply().await;
        wire.send("CONSISTENCY;CONSISTENCY;\n").await;
        wire.reply().await;
        wire.reply().await;
        assert_eq!(count(), 0, "replies carry the ACK");
        wire.send("\n").await;
        until(1).await;
        wire.send("CONSIS").await;
        until(2).await;
        wire.send("TENCY;").await;
        wire.reply().await;
        wire.send("SELECT * FROM kv WHERE key = 'slow';").await;
        assert!(wire.is_silent().await);
        assert_eq!(count(), 2, "the pending reply will carry the ACK");
    });
}

#[test]
fn random_bytes_and_abrupt_disconnects_leak_no_permits() {
    run(async {
        let settings = ClientSettings { statement_bytes: 5000, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut random = 12345u64;
        for round in 0..60 {
            let mut wire = TextTestClient::connect(&node);
            let bytes: Vec<u8> = (0..2000)
                .map(|_| {
                    random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                    let byte = (random >> 56) as u8;
                    // Half of the rounds use bytes that resemble statements.
                    if round % 2 == 0 { byte } else { b"SELECT * FROM kv;'$-/\"\n01"[usize::from(byte) % 25] }
                })
                .collect();
            let (mut read, mut write) = tokio::io::split(wire.stream);
            let reader = tokio::spawn(async move {
                let mut all = Vec::new();
                let _ = read.read_to_end(&mut all).await;
                all
            });
            let _ = write.write_all(&bytes).await;
            if round % 3 > 0 {
                let _ = write.shutdown().await;
            }
            if round % 3 == 2 {
                wire.server.abort();
            }
            if round % 3 == 0 {
                // Disconnect without a shutdown.
                reader.abort();
                drop(write);
                let _ = reader.await;
            } else if let Ok(all) = reader.await {
                wire.reader.push(&all);
                while wire.reader.take_reply().is_ok_and(|reply| reply.is_some()) {}
            }
            let _ = wire.server.await;
        }
        assert_eq!(node.services.admission.stats().in_flight, 0);
    });
}

#[test]
fn peer_that_reads_no_replies_times_out() {
    run(async {
        let settings =
            ClientSettings { stall_timeout: Duration::from_millis(50), ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut wire = TextTestClient::connect(&node);
        let help = "HELP;".repeat(200);
        // Neither side can make progress once both buffers are full.
        let _ = tokio::time::timeout(Duration::from_secs(5), wire.stream.write_all(help.as_bytes())).await;
        let error = wire.server.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    });
}

#[test]
fn peer_that_stops_mid_statement_times_out() {
    run(async {
        let settings =
            ClientSettings { receive_timeout: Duration::from_millis(200), ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut wire = TextTestClient::connect(&node);
        wire.send("CONSISTENCY;").await;
        wire.reply().await;
        // The receive timeout does not apply between statements.
        tokio::time::sleep(Duration::from_millis(250)).await;
        // Bytes that trickle in do not extend the timeout.
        for letter in ["C", "O", "N", "S"] {
            wire.send(letter).await;
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
        let (rest, result) = wire.read_to_end().await;
        let rest = String::from_utf8(rest).unwrap();
        assert!(
            rest.starts_with("ERROR\tINVALID\ttimed out: the statement was not fully received within"),
            "{rest}"
        );
        result.unwrap();
    });
}

#[test]
fn idle_connection_is_closed() {
    run(async {
        let settings =
            ClientSettings { idle_timeout: Duration::from_millis(50), ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut wire = TextTestClient::connect(&node);
        wire.send("CONSISTENCY;").await;
        wire.reply().await;
        assert_eq!(wire.read_to_end().await.0, b"");
    });
}

#[test]
fn active_connection_outlives_idle_timeout() {
    run(async {
        let idle_timeout = Duration::from_secs(1);
        let node = TestNode::with(ClientSettings { idle_timeout, ..ClientSettings::default() }).await;
        let mut wire = TextTestClient::connect(&node);
        for _ in 0..15 {
            node.services.runtime().sleep(idle_timeout / 10).await;
            wire.send("CONSISTENCY;").await;
            assert_eq!(wire.reply().await.code(), None);
        }
        assert_eq!(wire.read_to_end().await.0, b"");
    });
}

#[test]
fn stalled_large_statements_do_not_block_other_large_statements() {
    run(async {
        let settings = ClientSettings { input_bytes: 4 << 20, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let receiving = receive_budget(&node);
        let connect = || TextTestClient::open(&node, Arc::clone(&receiving), std::future::pending());
        let part = format!("INSERT INTO kv (key, value) VALUES ('a', '{}", "x".repeat(900 << 10));
        let mut stopped = Vec::new();
        for _ in 0..8 {
            let mut wire = connect();
            wire.send(&part).await;
            stopped.push(wire);
        }
        tokio::time::sleep(Duration::from_millis(1100)).await;
        for _ in 0..3 {
            let mut wire = connect();
            wire.send(&format!("{part}');")).await;
            assert_eq!(wire.text().await.split('\t').next(), Some("OK"));
        }
        // An evicted client gets an error when it finishes its statement.
        let mut first = stopped.remove(0);
        first.send("'); CONSISTENCY;").await;
        assert!(first.text().await.starts_with("ERROR\tOVERLOADED\t"));
        assert_eq!(first.text().await, "OK\tconsistency=QUORUM\n");
    });
}

#[test]
fn draining_replies_to_accepted_statements() {
    run(async {
        let node = TestNode::start().await;
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let mut wire = TextTestClient::draining(&node, async { drop(stopped.await) });
        let (idle_stop, idle_stopped) = tokio::sync::oneshot::channel::<()>();
        let idle = TextTestClient::draining(&node, async { drop(idle_stopped.await) });
        wire.send("CONSISTENCY;SELECT * FROM kv WHERE key = 'slow';SELECT * FROM kv WHERE key = 'a'; SELECT")
            .await;
        wire.reply().await;
        node.readiness().set_not_ready(NotReadyReason::Draining, "ask another");
        stop.send(()).unwrap();
        idle_stop.send(()).unwrap();
        assert_eq!(idle.read_to_end().await.0, b"");
        node.store.release();
        assert_eq!(wire.text().await, "COLUMNS\tkey\tvalue\nEND\trows=0\n");
        assert_eq!(wire.text().await, "COLUMNS\tkey\tvalue\nEND\trows=0\n");
        let (rest, result) = wire.read_to_end().await;
        assert_eq!(String::from_utf8(rest).unwrap(), "");
        result.unwrap();
    });
}

#[test]
fn listener_serves_limits_connections_and_drains() {
    run(async {
        let settings = ClientSettings { connections: 2, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let listener = ClientListener::bind(
            "127.0.0.1:0".parse().unwrap(),
            vec![Arc::clone(&node.services)],
            Protocol::Text,
            None,
        )
        .unwrap();
        let address = listener.local_addr();
        let (drain, drained) = watch::channel(false);
        let server = tokio::spawn(listener.serve(drained, Duration::from_secs(5)));
        let mut first = TcpStream::connect(address).await.unwrap();
        let _second = TcpStream::connect(address).await.unwrap();
        first.write_all(b"CONSISTENCY;").await.unwrap();
        let mut response = [0; 22];
        first.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"OK\tconsistency=QUORUM\n");
        let mut third = TcpStream::connect(address).await.unwrap();
        let mut rejection = String::new();
        third.read_to_string(&mut rejection).await.unwrap();
        assert_eq!(rejection, "ERROR\tOVERLOADED\ttoo many connections\tretry_after_ms=1000\n");
        drain.send(true).unwrap();
        assert_eq!(server.await.unwrap(), 0);
        assert_eq!(first.read(&mut response).await.unwrap(), 0);
        assert!(TcpStream::connect(address).await.is_err());
    });
}
