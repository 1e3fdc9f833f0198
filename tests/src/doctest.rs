//! Runs the documentation examples of `dunlin-client`, each against a new single-node cluster in the same
//! process. Every function panics if the node does not start or the example fails.

use dunlin_client::{Client, TableName};
use dunlin_cluster::JoinMode;
use dunlin_node::config::{Config, Size};
use dunlin_server::process::Server;
use dunlin_transport::certs;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

/// Result of a documentation example.
pub type DoctestResult = Result<(), Box<dyn Error>>;

/// Timeout for starting the node, running the example and stopping the node.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs an example with a client and the empty table `dunlin.kv`.
pub fn with_client(example: impl AsyncFnOnce(Client, TableName) -> DoctestResult) {
    with_node(async move |address| {
        example(Client::builder().nodes([address]).build()?, "dunlin.kv".parse()?).await
    });
}

/// Runs an example with the address of a node.
pub fn with_node(example: impl AsyncFnOnce(&str) -> DoctestResult) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    run(config(dir.path()), example);
}

/// Runs an example with the address of a node that requires TLS and a login, the path of its CA certificate,
/// and the password of `admin`.
pub fn with_secure_node(example: impl AsyncFnOnce(&str, &Path, &str) -> DoctestResult) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = config(dir.path());
    let (ca_file, password) = (config.internode.ca.clone(), "password-of-the-example");
    config.client.tls = true;
    config.client.superuser_file = dir.path().join("superuser");
    config.admin.token_file = config.client.superuser_file.clone();
    std::fs::write(&config.client.superuser_file, password).expect("the password is written");
    run(config, async move |address| example(address, &ca_file, password).await);
}

/// Issues certificates in `dir`, and returns the configuration of a node that uses them and ephemeral ports.
fn config(dir: &Path) -> Config {
    let certs_dir = dir.join("certs");
    certs::init_ca(&certs_dir).expect("a CA");
    certs::issue(&certs_dir, "n1", &["127.0.0.1".to_owned()]).expect("a certificate");
    let mut config = Config::default();
    config.cluster.default_replication_factor = 1;
    config.node.name = "n1".into();
    config.node.data_dir = dir.join("data");
    // Segments are preallocated.
    config.storage.log_segment_size = Size::mib(1);
    config.internode.address = "127.0.0.1:0".into();
    config.internode.ca = certs_dir.join("ca.crt");
    config.internode.certificate = certs_dir.join("n1.crt");
    config.internode.key = certs_dir.join("n1.key");
    config.client.address = "127.0.0.1:0".into();
    config.admin.address = "127.0.0.1:0".into();
    config
}

fn run(config: Config, example: impl AsyncFnOnce(&str) -> DoctestResult) {
    let serve = async move {
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        while server.node.readiness.not_ready_reason().is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let address = server.client_addr.to_string();
        let example = async move { example(&address).await.expect("the example succeeds") };
        server.serve_until(example).await;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, serve).await.expect("the example finishes") });
}
