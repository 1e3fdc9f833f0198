//! Request tracing through a real cluster: as trace lines for the client, and as spans for a collector.

use dunlin_tests::cluster::{LocalCluster, RawTextConnection, scrape, wait_until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

/// Accepts one export request, if one is pending, and returns its spans, each with its node name.
fn collect(collector: &TcpListener, status: &str) -> Vec<(String, Value)> {
    let Ok((stream, _)) = collector.accept() else { return Vec::new() };
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let body: Value = serde_json::from_reader(reader.take(length.expect("a length"))).expect("JSON");
    let _ = write!(&stream, "HTTP/1.1 {status}\r\ncontent-length: 2\r\n\r\n{{}}");
    assert!(!body.to_string().contains("private"), "traces must not contain keys or values: {body}");
    let mut spans = Vec::new();
    for resource in body["resourceSpans"].as_array().expect("resources") {
        let node = resource["resource"]["attributes"][2]["value"]["stringValue"].as_str().expect("a node");
        let own = resource["scopeSpans"][0]["spans"].as_array().expect("spans");
        spans.extend(own.iter().map(|span| (node.to_owned(), span.clone())));
    }
    spans
}

#[test]
fn a_trace_shows_every_replica() {
    // The nodes still connect to this port after the collector has closed it.
    let port = dunlin_testkit::reserve_port_block(1);
    let collector = TcpListener::bind(("127.0.0.1", port.first)).expect("the port is free");
    collector.set_nonblocking(true).expect("a socket");
    let address = collector.local_addr().expect("an address").to_string();
    let dir = tempfile::tempdir().expect("a directory");
    let settings = [("DUNLIN_TRACING__OTLP_ADDRESS", address.as_str()), ("DUNLIN_TRACING__PROBABILITY", "0")];
    let cluster = LocalCluster::start_with(dir.path(), 4, &settings);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let mut ask = |text: &str| connection.statement(text).expect("a reply");
    let nodes = |reply: &str, text: &str| -> BTreeSet<String> {
        let lines = reply.lines().filter(|line| line.starts_with("TRACE") && line.contains(text));
        lines.filter_map(|line| line.split('\t').nth(2)).map(str::to_owned).collect()
    };
    ask("CONSISTENCY ALL");
    ask("TRACING ON");
    // Find a write that n1 must forward, so that its trace spans two hops.
    let mut writes =
        (0..200).map(|n| ask(&format!("INSERT INTO kv (key, value) VALUES ('private{n}', 'private')")));
    let written =
        writes.find(|reply| reply.contains("forwarded write sent")).expect("a key that n1 does not own");
    assert_eq!(Vec::from_iter(nodes(&written, "commit log write done")), ["n2", "n3", "n4"], "{written}");
    let read = ask("SELECT * FROM kv WHERE key = 'private0'");
    assert!(nodes(&read, "storage read done").len() == 3 && read.contains("ROW\tprivate0"), "{read}");

    let id = &written.split_once("trace id ").expect("an id").1[..32];
    let mut spans = Vec::new();
    for status in ["429 Too Many Requests", "200 OK"] {
        wait_until("the trace is exported, and again after a refusal", || {
            spans = collect(&collector, status);
            spans.retain(|(_, span)| span["traceId"] == id);
            !spans.is_empty()
        });
    }
    let parent = |span: &&Value| {
        spans.iter().map(|(_, other)| other).find(|other| other["spanId"] == span["parentSpanId"])
    };
    let path = |span| {
        std::iter::successors(Some(span), parent).filter_map(|span| span["name"].as_str()).collect::<Vec<_>>()
    };
    let longest = spans.iter().map(|(_, span)| path(span)).max_by_key(Vec::len).expect("spans");
    assert_eq!(longest, ["commit log write", "write", "write", "forwarded write", "forwarded write", "put"]);
    assert_eq!(spans.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len(), 4);

    // Sampled traces are exported without the client seeing them, and a missing collector loses only traces.
    ask("TRACING OFF");
    cluster.nodetool_json(1, &["config", "set", "tracing.probability", "1"]);
    assert!(ask("DELETE FROM kv WHERE key = 'a'").starts_with("OK"));
    wait_until("the sampled trace is exported", || {
        collect(&collector, "200 OK").iter().any(|(_, span)| span["name"] == "delete")
    });
    drop(collector);
    assert!(ask("DELETE FROM kv WHERE key = 'b'").starts_with("OK"));
    wait_until("the dropped trace is counted", || {
        !scrape(&cluster, 1).contains("dunlin_traces_dropped_total 0")
    });
}
