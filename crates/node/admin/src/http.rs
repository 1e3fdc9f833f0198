//! Minimal HTTP/1 client, used for the admin API and for trace export. The caller sets timeouts.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: runs on tokio, never in the simulator")]

use anyhow::anyhow;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Maximum size of a response body.
const BODY_BYTES_MAX: usize = 64 << 20;

/// One connection to an HTTP server. It closes once it and its last response are dropped.
pub struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
    /// IP address and port for the `Host` header: a node accepts any IP address there, but not every name.
    host: HeaderValue,
}

impl HttpConnection {
    /// Connects to `HOST:PORT` without TLS.
    ///
    /// # Errors
    ///
    /// Fails if the name cannot be resolved or the connection cannot be established.
    pub async fn open(address: &str) -> anyhow::Result<HttpConnection> {
        let stream = connect(address).await?;
        HttpConnection::over(stream.peer_addr()?, stream).await
    }

    /// Starts HTTP on a stream to the server at `peer`.
    ///
    /// # Errors
    ///
    /// Fails if the stream breaks.
    pub async fn over(
        peer: SocketAddr,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> anyhow::Result<HttpConnection> {
        let host = HeaderValue::try_from(peer.to_string())?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            // A closed connection surfaces as a failed request.
            let _ = connection.await;
        });
        Ok(HttpConnection { sender, host })
    }

    /// Sends a request and waits for the head of the response. The `Host` header defaults to the server's IP
    /// address and port.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or the response is not HTTP.
    pub async fn send(&mut self, mut request: Request<Bytes>) -> hyper::Result<Response<Incoming>> {
        request.headers_mut().entry(HOST).or_insert_with(|| self.host.clone());
        self.sender.send_request(request.map(Full::new)).await
    }

    /// Sends `GET path` to the server at `address`, and returns the status code and the body.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or the response cannot be read.
    pub async fn get(&mut self, address: &str, path: &str) -> anyhow::Result<(u16, Bytes)> {
        let response = self.send(Request::get(path).body(Bytes::new())?).await?;
        Ok((response.status().as_u16(), read_body(address, response).await?))
    }
}

/// Opens a TCP connection that sends small writes at once.
///
/// # Errors
///
/// Fails if the name cannot be resolved or the connection cannot be established.
pub async fn connect(address: &str) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Reads the body of a response from the server at `address`.
///
/// # Errors
///
/// Fails if the connection breaks or the body exceeds 64 MiB.
pub async fn read_body(address: &str, response: Response<Incoming>) -> anyhow::Result<Bytes> {
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    Ok(body.map_err(|error| anyhow!("failed to read the response from {address}: {error}"))?.to_bytes())
}
