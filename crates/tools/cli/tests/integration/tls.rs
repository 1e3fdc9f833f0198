//! Tests of the `dunlin` binary against a real node with TLS on its client port.

// These tests use real processes, sockets, threads and files.

use crate::scripted::{command, dunlin, failure_status, outcome};
use crate::served::ServerProcess;
use dunlin_client::{ClientTls, tls_handshake};
use std::time::{Duration, Instant};

/// Retries a subcommand until it succeeds, for a node that has just started.
fn retry_until_success(arguments: &[&str]) {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let (status, out, err) = outcome(&dunlin(arguments));
        if status == 0 {
            return;
        }
        assert!(Instant::now() < until, "{arguments:?}: {out}{err}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn every_client_subcommand_supports_tls_or_reports_that_it_is_required() {
    let node = ServerProcess::start("tls = true");
    let (host, ca) = (node.host.as_str(), node.certificate("ca.crt"));
    let rows = node.dir.path().join("rows.csv");
    std::fs::write(&rows, "alice,3 apples\n").unwrap();
    let rows = rows.to_str().unwrap();
    retry_until_success(&["put", "alice", "3 apples", "--host", host, "--tls-ca", &ca]);
    for subcommand in [
        &["put", "bob", "1"][..],
        &["get", "alice"],
        &["scan"],
        &["watch", "kv", "--until-caught-up"],
        &["delete", "bob"],
        &["verify", rows],
        &["shell", "-e", "SELECT * FROM kv"],
        &["shell", "-e", "SHOW VERSION"],
        &["bench", "--seconds", "0.01", "--rate", "100", "--clients", "1", "--keys", "3"],
    ] {
        let to = [subcommand, &["--host", host]].concat();
        for option in ["--tls-ca", "--tls"] {
            let (status, out, err) = outcome(&dunlin(&[&to, &[option, ca.as_str()][..]].concat()));
            assert_eq!(status, 0, "{subcommand:?} {option}: {out}{err}");
        }
        let by_environment = command(&to).env("DUNLIN_TLS_CA", &ca).output().unwrap();
        assert_eq!(outcome(&by_environment).0, 0, "{subcommand:?}: {by_environment:?}");
        let (status, out, err) = outcome(&dunlin(&to));
        assert_eq!(
            (status, out.as_str(), err.lines().count()),
            (failure_status(subcommand[0]), "", 1),
            "{subcommand:?}: {err}"
        );
        assert!(err.contains("TLS") && err.contains("--tls-ca"), "{subcommand:?}: {err}");
    }
}

/// SIGHUP is sent when a terminal closes, logs are rotated, or a service is reloaded.
#[test]
fn sighup_reloads_files_without_stopping_the_node() {
    let node = ServerProcess::start("tls = true");
    let old = node.dir.path().join("old.crt");
    std::fs::copy(node.certificate("ca.crt"), &old).unwrap();
    retry_until_success(&["put", "k", "v", "--host", &node.host, "--tls-ca", old.to_str().unwrap()]);
    let other = tempfile::tempdir().unwrap();
    dunlin_transport::certs::init_ca(other.path()).unwrap();
    dunlin_transport::certs::issue(other.path(), "n1", &["127.0.0.1".to_owned()]).unwrap();
    for name in ["ca.crt", "n1.crt", "n1.key"] {
        std::fs::copy(other.path().join(name), node.certificate(name)).unwrap();
    }
    let file = node.dir.path().join("n1.toml");
    let config = std::fs::read_to_string(&file).unwrap().replace("name = \"served\"", "name = \"other\"");
    let log = node.dir.path().join("log");
    std::fs::write(&file, format!("{config}[log]\nlevel = \"debug\"\nfile = {log:?}\n")).unwrap();
    node.hang_up();
    retry_until_success(&["get", "k", "--host", &node.host, "--tls-ca", &node.certificate("ca.crt")]);
    let (status, _, err) =
        outcome(&dunlin(&["get", "k", "--host", &node.host, "--tls-ca", old.to_str().unwrap()]));
    assert_eq!(status, 2, "{err}");
    let until = Instant::now() + Duration::from_secs(60);
    for part in ["SIGHUP", "log.level has changed", "keys=\"cluster.name\"", " DEBUG "] {
        while !std::fs::read_to_string(&log).unwrap().contains(part) {
            assert!(Instant::now() < until, "{part} is not in {}", std::fs::read_to_string(&log).unwrap());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn tls_errors_are_reported_on_one_line() {
    let node = ServerProcess::start("tls = true");
    let (host, ca) = (node.host.as_str(), node.certificate("ca.crt"));
    retry_until_success(&["put", "k", "v", "--host", host, "--tls-ca", &ca]);
    let foreign = tempfile::tempdir().unwrap();
    dunlin_transport::certs::init_ca(foreign.path()).unwrap();
    let foreign = foreign.path().join("ca.crt").to_str().unwrap().to_owned();
    let (cert, key) = (node.certificate("n1.crt"), node.certificate("n1.key"));
    let port = host.rsplit_once(':').unwrap().1;
    let plain = ServerProcess::plain();
    for (host, options, part) in [
        (host, &["--tls-ca", foreign.as_str()][..], "not issued by the trusted CA (--tls-ca)"),
        (host, &["--tls-ca", "/nonexistent"], "/nonexistent"),
        (host, &["--tls-ca", &key], "contains no certificate"),
        (host, &["--tls-cert", &cert, "--tls-key", &key], "--tls-ca FILE"),
        (host, &["--tls-ca", &ca, "--tls-cert", &cert], "give both --tls-cert and --tls-key"),
        (
            host,
            &["--tls-ca", &ca, "--tls-server-name", "n2"],
            "pass one of those names with --tls-server-name",
        ),
        (&format!("localhost:{port}"), &["--tls-ca", &ca], "pass one of those names with --tls-server-name"),
        (&plain.host, &["--tls-ca", &ca], "does not use TLS on this port"),
    ] {
        let (status, out, err) = outcome(&dunlin(&[&["get", "k", "--host", host], options].concat()));
        assert_eq!((status, out.as_str(), err.lines().count()), (2, "", 1), "{options:?}: {err}");
        assert!(err.contains(part), "{options:?}: {err}");
    }
    // Any name in the certificate is accepted, regardless of the address connected to.
    let named = ["get", "k", "--host", host, "--tls-ca", &ca, "--tls-server-name", "n1"];
    assert_eq!(outcome(&dunlin(&named)), (0, "v\n".to_owned(), String::new()));
    let (status, _, err) = outcome(&dunlin(&["get", "k", "--tls"]));
    assert!(status == 2 && err.contains("--tls-ca <FILE>"), "{err}");
}

#[test]
fn client_config_file_provides_connection_settings() {
    let node = ServerProcess::start("tls = true");
    let (host, ca) = (node.host.as_str(), node.certificate("ca.crt"));
    retry_until_success(&["put", "k", "v", "--host", host, "--tls-ca", &ca]);
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join(".config").join("dunlin");
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::copy(&ca, directory.join("ca.crt")).unwrap();
    let file = directory.join("client.toml");
    let text = |tls: &str| format!("hosts = [\"{host}\"]\ntimeout = 20\n[tls]\n{tls}\n");
    let get = |variables: &[(&str, &str)]| {
        let mut command = command(&["get", "k"]);
        command.env_remove("XDG_CONFIG_HOME").env("HOME", home.path()).envs(variables.iter().copied());
        outcome(&command.output().unwrap())
    };
    // A relative path is resolved against the file's directory.
    std::fs::write(&file, text("ca = \"ca.crt\"")).unwrap();
    assert_eq!(get(&[]), (0, "v\n".to_owned(), String::new()));
    // The environment takes precedence over the file.
    let (status, _, err) = get(&[("DUNLIN_TLS_CA", "/nonexistent")]);
    assert!(status == 2 && err.contains("/nonexistent"), "{err}");
    std::fs::write(&file, text("authority = \"ca.crt\"")).unwrap();
    let (status, _, err) = get(&[]);
    assert!(status == 2 && err.contains("client.toml:4: unknown key \"tls.authority\""), "{err}");
}

#[test]
fn client_certificate_logs_in_as_its_role() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    for arguments in [&["certs", "init"][..], &["certs", "issue", "--client", "shop"]] {
        assert_eq!(outcome(&dunlin(&[arguments, &["--dir", &path("")]].concat())).0, 0);
    }
    let secret = path("secret");
    std::fs::write(&secret, "the-secret-of-the-superuser").unwrap();
    let node =
        ServerProcess::start(&format!("tls = true\nca = {:?}\nsuperuser_file = {secret:?}", path("ca.crt")));
    let ca = node.certificate("ca.crt");
    let to = ["--host", node.host.as_str(), "--tls-ca", ca.as_str()];
    for statement in ["CREATE ROLE IF NOT EXISTS shop WITH LOGIN = true", "GRANT MODIFY ON kv TO shop"] {
        let shell = ["shell", "-e", statement, "--user", "admin", "--password-file", &secret];
        retry_until_success(&[&shell[..], &to].concat());
    }
    let with = |command: &[&str], cert: &str, key: &str| {
        outcome(&dunlin(&[command, &to, &["--tls-cert", cert, "--tls-key", key]].concat()))
    };
    let (cert, key) = (path("shop.client.crt"), path("shop.client.key"));
    let (status, _, err) = with(&["put", "k", "v"], &cert, &key);
    assert_eq!(status, 0, "{err}");
    let (_, _, err) = with(&["shell", "-e", "SELECT * FROM kv"], &cert, &key);
    assert!(err.contains("User shop has no SELECT permission"), "{err}");
    let (status, _, err) = with(&["put", "k", "v"], &node.certificate("n1.crt"), &node.certificate("n1.key"));
    assert_ne!(status, 0, "a certificate from another CA is rejected: {err}");
}

#[tokio::test]
async fn running_client_follows_its_ca_file() {
    let (old, new) = (ServerProcess::start("tls = true"), ServerProcess::start("tls = true"));
    let file = old.certificate("trusted.crt");
    let pem = |node: &ServerProcess| std::fs::read_to_string(node.certificate("ca.crt")).unwrap();
    std::fs::write(&file, pem(&old)).unwrap();
    let tls = ClientTls::from_ca_file(&file).unwrap();
    let trusts = async |node: &ServerProcess| {
        let stream = tokio::net::TcpStream::connect(&node.host).await.unwrap();
        tls_handshake(&tls, &node.host.parse().unwrap(), stream).await.is_ok()
    };
    assert!(trusts(&old).await && !trusts(&new).await);

    std::fs::write(&file, "half written").unwrap();
    assert!(trusts(&old).await);

    std::fs::write(&file, pem(&new)).unwrap();
    assert!(trusts(&new).await && !trusts(&old).await);
}
