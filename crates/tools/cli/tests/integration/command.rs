//! End-to-end tests of the `dunlin` binary: help, exit status and messages, using a scripted node where
//! needed.

// These tests use real processes, sockets, threads and files.

use crate::scripted::{check, command, internal_query_response, node, outcome, table};
use std::net::TcpListener;

#[test]
fn every_subcommand_has_help() {
    check(&["--help"], 0, "dunlin local", "");
    for subcommand in [
        "server",
        "local",
        "shell",
        "get",
        "put",
        "delete",
        "scan",
        "watch",
        "load",
        "verify",
        "certs",
        "bench",
        "check-config",
    ] {
        check(&[subcommand, "--help"], 0, "Usage: dunlin", "");
    }
    check(&["--version"], 0, "dunlin ", "");
    check(&["completions", "bash"], 0, "_dunlin", "");
}

#[test]
fn wrong_usage_is_status_2() {
    check(&[], 2, "", "Usage");
    check(&["frobnicate"], 2, "", "frobnicate");
    check(&["get"], 2, "", "<KEY>");
    check(&["local", "--nodes", "0"], 2, "", "--nodes");
    check(&["get", "k", "--consistency", "SOME"], 2, "", "unknown consistency level");
}

#[test]
fn port_option_gets_advice_where_there_is_a_host_option() {
    for line in [
        "get k --port 9051",
        "get --port 9051 k",
        "get --port 9051",
        "put --port 9051",
        "put k v --port=9051",
        "shell --port 9051",
        "backup create monday --to store --port 7199",
    ] {
        check(&line.split(' ').collect::<Vec<_>>(), 2, "", "--host HOST:PORT");
    }
    check(&["local", "--port", "9051"], 2, "", "unexpected argument '--port'");
    check(&["delete", "--", "--port", "9051"], 2, "", "unexpected argument '9051'");
}

#[test]
fn mistyped_option_is_not_taken_for_a_key() {
    for line in [&["put", "--tabel", "t"][..], &["delete", "--all"], &["get", "--verbos"]] {
        check(line, 2, "", "if this is the key, put -- before it");
    }
}

#[test]
fn restore_asks_for_the_keyspace_of_a_table() {
    let restore = ["backup", "restore", "monday", "--from", "/nonexistent"];
    for options in [&["--table", "t"][..], &["--table", "shop.orders", "--as", "t"]] {
        check(&[&restore[..], options].concat(), 2, "", "give KEYSPACE.TABLE, such as dunlin.t");
    }
}

#[test]
fn check_config_names_the_directory_of_relative_paths() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = dir.path().join("n1.toml");
    let errors_of = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let mut run = command(&["check-config", file.to_str().unwrap()]);
        let (status, _, err) = outcome(&run.current_dir(elsewhere.path()).output().unwrap());
        assert_eq!(status, 1, "{err}");
        err
    };
    let ports = "client.address = '127.0.0.1:0'\nclient.cql_port = 0\nadmin.address = '127.0.0.1:0'\n\
                 internode.address = '127.0.0.1:0'\n";
    let err = errors_of(ports);
    let working = elsewhere.path().canonicalize().unwrap();
    assert!(err.contains("relative paths such as certs/ca.crt"), "{err}");
    assert!(err.contains(&format!("the working directory, now {},", working.display())), "{err}");

    let paths = ["node.data_dir", "internode.ca", "internode.certificate", "internode.key"];
    let absolute = paths.map(|key| format!("{key} = '{}'\n", dir.path().join(key).display()));
    let err = errors_of(&format!("{ports}{}", absolute.concat()));
    assert!(err.contains("cannot read") && !err.contains("relative path"), "{err}");
}

#[test]
fn unreachable_node_or_missing_file_is_status_1() {
    let free = format!("127.0.0.1:{}", dunlin_testkit::reserve_ports(1));
    check(&["get", "k", "--host", &free], 2, "", "cannot connect");
    check(&["shell", &free, "-e", "SELECT * FROM kv"], 1, "", "cannot connect");
    check(&["server", "--config", "/nonexistent/dunlin.toml"], 1, "", "/nonexistent/dunlin.toml");
    check(&["check-config", "/nonexistent/dunlin.toml"], 1, "", "/nonexistent/dunlin.toml");
}

#[test]
fn get_put_delete_and_shell_report_results() {
    let host = node(|statement| {
        Some(match statement {
            s if s.contains("system.tables") => {
                table("dunlin\tkv\tkey text partition_key, value text regular\tsiblings")
            }
            s if s.starts_with("SELECT") && s.contains("'alice'") => {
                "COLUMNS\tvalue\tcontext\nROW\t3 apples\tAQEB\nEND\trows=1\n".to_owned()
            }
            s if s.starts_with("SELECT") => "COLUMNS\tvalue\tcontext\nEND\trows=0\tcontext=AQ\n".to_owned(),
            s if s.contains("'full'") => "ERROR\tDISK_FULL\tno room\tapplied=no\n".to_owned(),
            _ => "OK\tcontext=AQEB\n".to_owned(),
        })
    });
    check(&["get", "alice", "--host", &host], 0, "3 apples\n", "");
    check(&["get", "alice", "--host", &host, "--format", "json"], 0, r#""values":["3 apples"]"#, "");
    check(&["get", "bob", "--host", &host], 1, "", "no such key");
    check(&["put", "it's", "v", "--host", &host], 0, "", "");
    check(&["put", "full", "v", "--host", &host], 1, "", "DISK_FULL");
    check(&["delete", "alice", "--host", &host], 0, "", "");
    check(&["shell", &host, "-e", "SELECT value FROM kv WHERE key = 'alice'"], 0, "3 apples", "");
    check(&["shell", &host, "-e", "INSERT INTO kv (key, value) VALUES ('full', 'x')"], 1, "", "DISK_FULL");
}

#[test]
fn certs_creates_ca_and_issues_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let certs = certs.to_str().unwrap();
    let advice = format!("`dunlin certs init --dir {certs}`");
    check(&["certs", "issue", "n1", "--dir", certs], 1, "", &advice);
    check(&["certs", "issue", "ann", "--client", "--dir", certs], 1, "", &advice);
    check(&["certs", "init", "--dir", certs], 0, "", "");
    check(&["certs", "init", "--dir", certs], 1, "", "already exists");
    check(&["certs", "issue", "n1", "--san", "127.0.0.1", "--dir", certs], 0, "", "");
    check(&["certs", "issue", "../n1", "--dir", certs], 1, "", "invalid node name");
    assert!(dir.path().join("certs/n1.key").exists());
}

#[test]
fn port_in_use_is_reported_before_any_node_starts() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let dir = tempfile::tempdir().unwrap();
    check(
        &["local", "--dir", dir.path().join("d").to_str().unwrap(), "--base-port", &port],
        1,
        "",
        "choose other ports",
    );
}

#[test]
fn unclosed_string_is_reported_and_not_sent() {
    let host = node(internal_query_response);
    check(&["shell", &host, "-e", "SELECT * FROM kv WHERE key = 'oops"], 1, "", "is not closed");
}

#[test]
fn put_uses_the_column_names_and_types_of_the_table() {
    let host = node(|line| {
        Some(if line.contains("system.tables") {
            table("shop\tt\t\"Id\" bigint partition_key, v double regular\tsiblings")
        } else if line.starts_with("INSERT INTO shop.t (\"Id\", v) VALUES (5, 1.5) USING ")
            || line == "CONSISTENCY QUORUM;"
        {
            "OK\tcontext=AQEB\n".to_owned()
        } else {
            "ERROR\tINVALID\ttable t has no such column\n".to_owned()
        })
    });
    check(&["put", "5", "1.5", "--table", "shop.t", "--host", &host], 0, "", "");
    check(&["put", "x", "1.5", "--table", "shop.t", "--host", &host], 1, "", "an integer such as 42");
    check(&["put", "5", "1.5", "--table", "shop.u", "--host", &host], 1, "", "table shop.u does not exist");
    check(&["put", "5", "1.5", "--table", "t; DROP TABLE t", "--host", &host], 2, "", "invalid table name");
}

#[test]
fn invalid_variable_is_named_and_a_flag_overrides_it() {
    let host = node(|statement| {
        internal_query_response(statement).or(Some("COLUMNS\tversion\nROW\t1\nEND\trows=1\n".to_owned()))
    });
    let run = |arguments: &[&str], name: &str, value: &str| {
        outcome(&command(arguments).env(name, value).stdin(std::process::Stdio::null()).output().unwrap())
    };
    let show = ["shell", &host, "-e", "SHOW VERSION"];
    for (name, value, option) in [
        ("DUNLIN_TIMEOUT", "soon", Some(["--timeout", "5"])),
        ("DUNLIN_TIMEOUT", "tcp://10.0.0.1:9041", Some(["--timeout", "5"])),
        ("DUNLIN_TLS_CA", "/nonexistent/ca.pem", None),
        ("DUNLIN_CLIENT_CONFIG", "/nonexistent/client.toml", None),
    ] {
        let (status, out, err) = run(&show, name, value);
        assert_eq!((status, out.as_str()), (1, ""), "{name}={value}: {err}");
        assert!(err.contains(value), "{name}={value}: {err}");
        if let Some(option) = option {
            assert!(err.contains(name), "{err}");
            let (status, _, err) = run(&[&show[..], &option].concat(), name, value);
            assert_eq!((status, err.as_str()), (0, ""), "{name}={value} {option:?}");
        }
    }
    // The host is given as an argument, so DUNLIN_HOST is never parsed; an empty variable counts as unset.
    for (name, value) in [("DUNLIN_HOST", "tcp://10.0.0.1:9041"), ("DUNLIN_HOST", ""), ("DUNLIN_TIMEOUT", "")]
    {
        let (status, _, err) = run(&show, name, value);
        assert_eq!((status, err.as_str()), (0, ""), "{name}={value}");
    }
    let (status, _, err) = run(&["get", "k"], "DUNLIN_HOST", "tcp://10.0.0.1:9041");
    assert_eq!(status, 2);
    assert!(err.contains("DUNLIN_HOST=tcp://10.0.0.1:9041"), "{err}");
}
