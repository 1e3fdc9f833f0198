//! Tests of the TLS versions and client certificates that the client ports accept.
#![allow(clippy::unwrap_used)]

use dunlin_cluster::JoinMode;
use dunlin_node::config::{Config, Size};
use dunlin_server::process::Server;
use dunlin_transport::certs::{self, NodeFiles};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

const SECRET: &str = "the-secret-of-tests";
/// A `STARTUP` frame without options.
const STARTUP: &[u8] = &[4, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0];
/// The opcodes of the responses to `STARTUP`.
const READY: u8 = 2;
const AUTHENTICATE: u8 = 3;
/// HTTP requests for a table that `shop` may read, and for one that it may not.
const GET_GRANTED: &[u8] = b"GET /v1/dunlin/kv HTTP/1.1\r\nHost: n1\r\n\r\n";
const GET_OTHER: &[u8] = b"GET /v1/dunlin/blobs HTTP/1.1\r\nHost: n1\r\n\r\n";

/// Starts a node with TLS and logins, whose client CA is in the directory `clients`. Creates the role `shop`.
async fn start(dir: &Path, change: impl FnOnce(&mut Config)) -> Server {
    certs::init_ca(dir).unwrap();
    certs::init_ca(&dir.join("clients")).unwrap();
    let files = certs::issue(dir, "n1", &[]).unwrap();
    std::fs::write(dir.join("secret"), SECRET).unwrap();
    let mut config = Config::default();
    (config.node.name, config.node.data_dir, config.node.workers) = ("n1".into(), dir.join("data"), 1);
    config.storage.log_segment_size = Size::mib(1);
    config.cluster.default_replication_factor = 1;
    (config.internode.ca, config.internode.certificate, config.internode.key) =
        (files.ca, files.cert, files.key);
    for address in [&mut config.internode.address, &mut config.client.address, &mut config.admin.address] {
        *address = "127.0.0.1:0".into();
    }
    (config.client.tls, config.client.ca) = (true, dir.join("clients/ca.crt"));
    (config.client.superuser_file, config.admin.token_file) = (dir.join("secret"), dir.join("secret"));
    change(&mut config);
    let server = Server::start(config, JoinMode::Bootstrap).unwrap();
    while server.node.readiness.not_ready_reason().is_some() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut admin = server.node.session();
    for statement in [
        &*format!("LOGIN 'admin' '{SECRET}'"),
        "CREATE ROLE shop WITH LOGIN = true",
        "GRANT SELECT ON dunlin.kv TO shop",
    ] {
        assert_eq!(admin.execute(statement).await.code(), None, "{statement}");
    }
    server
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(120), test).await.unwrap() });
}

/// Sends `request` over TLS, and returns the start of the response, or `None` if the connection fails.
async fn exchange<const BYTES: usize>(
    dir: &Path,
    address: SocketAddr,
    version: &'static SupportedProtocolVersion,
    identity: Option<&NodeFiles>,
    request: &[u8],
) -> Option<[u8; BYTES]> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some(files) => {
            let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&files.key).unwrap()).unwrap()
        }
    };
    let (socket, name) = (TcpStream::connect(address).await.unwrap(), ServerName::try_from("n1").unwrap());
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.ok()?;
    stream.write_all(request).await.ok()?;
    let mut response = [0; BYTES];
    stream.read_exact(&mut response).await.ok()?;
    Some(response)
}

#[test]
fn certificate_replaces_the_password_on_every_port_and_its_ca_can_be_reloaded() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let server = start(dir, |_| ()).await;
        let (node, text, native) = (server.node.clone(), server.client_addr, server.cql_addr.unwrap());
        let http = server.http_addr.unwrap();
        let [shop, nobody] =
            ["shop", "nobody"].map(|role| certs::issue_client(&dir.join("clients"), role).unwrap());
        let foreign = certs::issue_client(dir, "shop").unwrap();
        let clients = async {
            for (identity, reply, opcode, status) in [
                (Some(&shop), Some(*b"COLUMNS"), Some(READY), Some(*b"HTTP/1.1 200")),
                (Some(&nobody), Some(*b"ERROR\tU"), Some(AUTHENTICATE), Some(*b"HTTP/1.1 401")),
                (None, Some(*b"ERROR\tU"), Some(AUTHENTICATE), Some(*b"HTTP/1.1 401")),
                (Some(&foreign), None, None, None),
            ] {
                assert_eq!(exchange(dir, text, &TLS13, identity, b"DESCRIBE KEYSPACES;\n").await, reply);
                assert_eq!(
                    exchange::<5>(dir, native, &TLS13, identity, STARTUP).await.map(|frame| frame[4]),
                    opcode
                );
                assert_eq!(exchange(dir, http, &TLS13, identity, GET_GRANTED).await, status);
            }
            assert_eq!(exchange(dir, http, &TLS13, Some(&shop), GET_OTHER).await, Some(*b"HTTP/1.1 403"));
            assert_eq!(exchange::<1>(dir, http, &TLS12, None, GET_GRANTED).await, None);
            assert_eq!(
                exchange::<5>(dir, native, &TLS12, None, STARTUP).await,
                None,
                "TLS 1.2 is off by default"
            );

            std::fs::copy(&foreign.ca, &shop.ca).unwrap();
            node.certificates.reload().unwrap();
            assert_eq!(exchange::<5>(dir, native, &TLS13, Some(&shop), STARTUP).await, None);
            assert_eq!(exchange::<5>(dir, native, &TLS13, Some(&foreign), STARTUP).await.unwrap()[4], READY);
            for (identity, status) in [(&shop, None), (&foreign, Some(*b"HTTP/1.1 200"))] {
                assert_eq!(exchange(dir, http, &TLS13, Some(identity), GET_GRANTED).await, status);
            }
        };
        server.serve_until(clients).await;
    });
}

#[test]
fn tls_1_2_can_be_allowed_and_a_certificate_required() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let server = start(dir, |config| {
            (config.client.allow_tls_1_2, config.client.require_certificate) = (true, true);
        })
        .await;
        let (text, native) = (server.client_addr, server.cql_addr.unwrap());
        let http = server.http_addr.unwrap();
        let shop = certs::issue_client(&dir.join("clients"), "shop").unwrap();
        let clients = async {
            for version in [&TLS12, &TLS13] {
                assert_eq!(
                    exchange::<5>(dir, native, version, Some(&shop), STARTUP).await.unwrap()[4],
                    READY
                );
                assert_eq!(
                    exchange(dir, text, version, Some(&shop), b"DESCRIBE KEYSPACES;\n").await,
                    Some(*b"COLUMNS")
                );
                assert_eq!(exchange::<5>(dir, native, version, None, STARTUP).await, None);
                for (identity, status) in [(None, None), (Some(&shop), Some(*b"HTTP/1.1 200"))] {
                    assert_eq!(exchange(dir, http, version, identity, GET_GRANTED).await, status);
                }
            }
        };
        server.serve_until(clients).await;
    });
}
