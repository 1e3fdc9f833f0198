//! The connection from a command such as `dunlin local stop` to the launcher of the cluster.
//!
//! The launcher listens on a free loopback port. It writes the address and a random token to a file in the cluster's
//! directory that only its user can read. A Unix socket would limit the length of that directory's path, and not all
//! file systems can hold one. Each connection carries one request and one response, in JSON.

use super::args::LocalCommand;
use anyhow::{Context, anyhow, ensure};
use futures::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const FILE: &str = "control.json";
/// Maximum size of a request or response, in bytes.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Timeout for sending or receiving a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of connections whose requests are read at once.
const CONNECTIONS_MAX: usize = 16;

/// A request to the launcher. None waits for the cluster, so a slow command does not delay the others.
#[derive(Serialize, Deserialize)]
pub enum LauncherRequest {
    /// Applies a command. The response has the names of the nodes that it started.
    Apply(LocalCommand),
    /// Checks the convergence of the cluster, and of these started nodes.
    Check(Vec<String>),
    /// Lists the nodes.
    List,
}

/// The contents of the control file.
#[derive(Serialize, Deserialize)]
struct ControlFile {
    /// Directory of the cluster, so that a copy of it does not control the original.
    dir: String,
    address: SocketAddr,
    token: String,
}

/// The launcher's port for commands. Dropping it removes the control file.
pub struct ControlPort {
    listener: TcpListener,
    token: String,
    file: PathBuf,
}

impl ControlPort {
    /// Opens the port, and announces it in the cluster's directory, given by its canonical path.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound or the file cannot be written.
    pub async fn open(dir: &Path) -> anyhow::Result<ControlPort> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let contents = ControlFile {
            dir: dir.to_string_lossy().into_owned(),
            address: listener.local_addr()?,
            token: uuid::Uuid::new_v4().to_string(),
        };

        // A temporary file is private from its creation.
        let draft = tempfile::NamedTempFile::new_in(dir)?;
        serde_json::to_writer(&draft, &contents)?;
        let file = dir.join(FILE);
        draft.persist(&file)?;
        Ok(ControlPort { listener, token: contents.token, file })
    }

    /// Returns the requests that have the token, each with its connection. Other connections are closed.
    pub fn requests(&self) -> impl Stream<Item = (LauncherRequest, TcpStream)> {
        let accept = move |()| async move {
            let (mut connection, _) = self.listener.accept().await.ok()?;
            let (token, request): (String, _) = receive(&mut connection).await.ok()?;
            (token == self.token).then_some((request, connection))
        };
        futures::stream::repeat(())
            .map(accept)
            .buffer_unordered(CONNECTIONS_MAX)
            .filter_map(std::future::ready)
    }
}

impl Drop for ControlPort {
    fn drop(&mut self) {
        // A file that remains only leads to a closed port.
        let _ = std::fs::remove_file(&self.file);
    }
}

/// Sends the result of a request.
pub async fn respond(mut connection: TcpStream, result: anyhow::Result<impl Serialize>) {
    // An error means that the command was interrupted.
    let _ = send(&mut connection, &result.map_err(|error| dunlin_terminal::explain(&error))).await;
}

/// Sends a request to the launcher of the cluster in `dir`, and returns its response.
///
/// # Errors
///
/// Fails if no launcher responds, or with the launcher's error.
pub async fn call<T: DeserializeOwned>(dir: &Path, request: LauncherRequest) -> anyhow::Result<T> {
    let exchange = async {
        let file: ControlFile = serde_json::from_slice(&std::fs::read(dir.join(FILE))?)?;
        ensure!(file.dir == dir.canonicalize()?.to_string_lossy(), "it is a copy of {}", file.dir);

        let mut connection = TcpStream::connect(file.address).await?;
        send(&mut connection, &(file.token, request)).await?;
        receive::<Result<T, String>>(&mut connection).await
    };

    let response = exchange.await.map_err(|cause| {
        anyhow!(
            "no `dunlin local` is ready in {}: start one, or name its directory with --dir ({FILE}: {cause})",
            dir.display()
        )
    });
    response?.map_err(anyhow::Error::msg)
}

async fn send(connection: &mut TcpStream, message: &impl Serialize) -> anyhow::Result<()> {
    timeout(MESSAGE_TIMEOUT, connection.write_all(&serde_json::to_vec(message)?)).await??;
    Ok(connection.shutdown().await?)
}

async fn receive<T: DeserializeOwned>(connection: &mut TcpStream) -> anyhow::Result<T> {
    let mut message = Vec::new();
    timeout(MESSAGE_TIMEOUT, connection.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)).await??;
    serde_json::from_slice(&message).context("no valid response")
}
