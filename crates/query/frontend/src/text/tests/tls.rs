//! Tests of a TLS port with TLS and plaintext clients.

use super::{TestNode, run};
use crate::listener::{ClientListener, Protocol};
use dunlin_query::ClientSettings;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, crypto::aws_lc_rs};
use tokio_rustls::{TlsAcceptor, TlsConnector};

struct TlsTestPort {
    address: SocketAddr,
    connector: TlsConnector,
    node: TestNode,
    /// Dropping this sender shuts the port down.
    _drain: watch::Sender<bool>,
}

async fn port(settings: ClientSettings) -> TlsTestPort {
    port_of(Protocol::Text, settings).await
}

async fn port_of(protocol: Protocol, settings: ClientSettings) -> TlsTestPort {
    let dir = tempfile::tempdir().unwrap();
    dunlin_transport::certs::init_ca(dir.path()).unwrap();
    let files = dunlin_transport::certs::issue(dir.path(), "n1", &["localhost".to_owned()]).unwrap();
    let provider = Arc::new(aws_lc_rs::default_provider());
    let chain = CertificateDer::pem_file_iter(&files.cert).unwrap().collect::<Result<Vec<_>, _>>().unwrap();
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&files.key).unwrap())
        .unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&files.ca).unwrap()).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let node = TestNode::with(settings).await;
    let acceptor = crate::SharedAcceptor::new(TlsAcceptor::from(Arc::new(server)).into());
    let listener = ClientListener::bind(
        "127.0.0.1:0".parse().unwrap(),
        vec![Arc::clone(&node.services)],
        protocol,
        Some(acceptor),
    )
    .unwrap();
    let address = listener.local_addr();
    let (drain, drained) = watch::channel(false);
    drop(tokio::spawn(listener.serve(drained, Duration::from_secs(5))));
    TlsTestPort { address, connector: TlsConnector::from(Arc::new(client)), node, _drain: drain }
}

impl TlsTestPort {
    async fn plain(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Sends a statement over a new TLS connection and returns the reply.
    async fn query_over_tls(&self) -> std::io::Result<String> {
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream = self.connector.connect(name, self.plain().await).await?;
        stream.write_all(b"CONSISTENCY;\n").await?;
        let mut response = [0; 22];
        stream.read_exact(&mut response).await?;
        Ok(String::from_utf8(response.to_vec()).unwrap())
    }
}

const RESPONSE: &str = "OK\tconsistency=QUORUM\n";

#[test]
fn plaintext_client_gets_an_error_on_a_tls_port() {
    run(async {
        let port = port(ClientSettings::default()).await;
        for (sent, start) in [
            (&b"SELECT * FROM kv;\n"[..], "ERROR\tINVALID\tthis port requires TLS: "),
            (b"\xef\xbb\xbf", "ERROR\tINVALID\tthis port requires TLS: "),
            (b"GET / HTTP/1.1\r\n\r\n", "HTTP/1.1 400 Bad Request\r\n"),
        ] {
            let mut stream = port.plain().await;
            stream.write_all(sent).await.unwrap();
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.unwrap();
            let response = String::from_utf8(response).unwrap();
            assert!(response.starts_with(start) && response.contains("requires TLS"), "{response}");
        }
        let mut stream = port.plain().await;
        stream.write_all(&[4, 0, 0, 1, 1, 0, 0, 0, 22, 0, 1]).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        assert_eq!(response[..5], [0x84, 0, 0, 1, 0]);
        assert_eq!(port.query_over_tls().await.unwrap(), RESPONSE);
    });
}

#[test]
fn stalled_handshakes_do_not_block_other_clients() {
    run(async {
        let port = port(ClientSettings { connections: 200, ..ClientSettings::default() }).await;
        let mut stuck = Vec::new();
        for i in 0..150 {
            let mut stream = port.plain().await;
            if i % 2 == 0 {
                stream.write_all(&[0x16, 3, 1]).await.unwrap();
            }
            stuck.push(stream);
            // If there is no free slot, the oldest stalled handshake is closed to admit the new client.
            assert_eq!(port.query_over_tls().await.unwrap(), RESPONSE, "after {i}");
        }
        let mut byte = [0];
        assert!(
            matches!(stuck[0].read(&mut byte).await, Ok(0) | Err(_)),
            "the oldest stalled handshake is closed"
        );
        let open = *port.node.services.stats.connections.borrow();
        assert!(open <= 65, "{open} connections are open");
    });
}

#[test]
fn native_port_serves_tls() {
    run(async {
        let port = port_of(Protocol::Native(Arc::default()), ClientSettings::default()).await;
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream = port.connector.connect(name, port.plain().await).await.unwrap();
        // Send STARTUP without options and expect READY.
        stream.write_all(&[4, 0, 0, 7, 1, 0, 0, 0, 2, 0, 0]).await.unwrap();
        let mut response = [0; 9];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(response, [0x84, 0, 0, 7, 2, 0, 0, 0, 0]);
    });
}
