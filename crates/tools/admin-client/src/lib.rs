//! HTTP client for the admin API of one node, over a single connection.
//!
//! Every wait has a timeout, because anything may be listening at an address: a client port or a silent port
//! also accepts the connection. The client therefore first requests the node's version, which a node returns
//! immediately. Only an operation that the node has started is awaited indefinitely, and the node's liveness
//! is probed in the meantime.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: command-line tools run on tokio, never in the simulator"
)]

mod options;

pub use dunlin_client::NodeAddress;
pub use options::{AdminCredentials, admin_address};

use anyhow::{Context, anyhow, bail};
use dunlin_admin::endpoint::{self, Access, Endpoint};
use dunlin_admin::http::{self, HttpConnection};
use dunlin_admin::params::url;
use dunlin_client::{ClientTls, ClusterPin, tls_handshake};
use dunlin_terminal::ProgressReporter;
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode, header};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Timeout for connecting to the node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a request that the node can respond to immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a progress request to a busy node.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a request that uploads a body. A node may have to write a whole batch of records one by one.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between liveness probes during a long operation, and the timeout of each probe.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// Number of consecutive failed probes after which the client stops waiting.
const PROBES_MISSED_MAX: u32 = 2;
/// Interval between progress polls.
pub const POLL_EVERY: Duration = Duration::from_millis(100);

/// The outcome of a request whose response has the type `T`.
pub type AdminResult<T> = anyhow::Result<AdminReply<T>>;

/// Error for a request that the node has rejected as invalid, so that sending it again cannot help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAdminRequest(String);

/// A successful response, which is kept as the node sent it so that it can be printed with any unknown fields.
pub struct AdminReply<T> {
    /// The body of the response.
    pub json: Value,
    expected: PhantomData<T>,
}

impl<T: DeserializeOwned> AdminReply<T> {
    /// Wraps JSON that is expected to be a `T`.
    pub fn new(json: Value) -> AdminReply<T> {
        AdminReply { json, expected: PhantomData }
    }

    /// Deserialises the response.
    ///
    /// # Errors
    ///
    /// Fails if it does not match the type, for example because the node and the tool have different versions.
    pub fn read(&self) -> anyhow::Result<T> {
        T::deserialize(&self.json).context(
            "cannot parse the node's response: nodetool and the node may have different versions; --format json \
             shows the raw response",
        )
    }
}

/// Client for the admin API of one node.
pub struct AdminClient {
    address: NodeAddress,
    tls: Option<ClientTls>,
    connection: HttpConnection,
    /// File with the admin token; not read for public endpoints.
    token_file: Option<PathBuf>,
    /// Deadline for all requests of this client together, if `--timeout` was given.
    deadline: Option<Instant>,
}

impl AdminClient {
    /// Connects and verifies that a Dunlin node responds. `limit` is the total time allowed for this and all
    /// later requests.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails or times out, the peer is not a Dunlin admin port, or `credentials` have been
    /// used with another cluster. The message names the address and what to check.
    pub async fn connect(
        address: &NodeAddress,
        limit: Option<Duration>,
        credentials: &AdminCredentials,
    ) -> anyhow::Result<AdminClient> {
        AdminClient::connect_with(
            address,
            limit,
            credentials.tls()?,
            credentials.token_file.clone(),
            &credentials.cluster,
        )
        .await
    }

    /// Connects like [`AdminClient::connect`], with a TLS configuration that does not depend on the environment.
    ///
    /// # Errors
    ///
    /// As [`AdminClient::connect`].
    pub async fn connect_with(
        address: &NodeAddress,
        limit: Option<Duration>,
        tls: Option<ClientTls>,
        token_file: Option<PathBuf>,
        cluster: &ClusterPin,
    ) -> anyhow::Result<AdminClient> {
        let until = limit.map(|limit| Instant::now() + limit);
        let connection = open(address, tls.as_ref(), soonest(CONNECT_TIMEOUT, until)).await?;
        let mut admin =
            AdminClient { address: address.clone(), tls, connection, token_file, deadline: until };

        // This endpoint is public, so another cluster does not see the token.
        let node = admin.call(endpoint::Version, &()).await?.read().unwrap_or_default();
        if node.version.is_empty() {
            bail!(
                "{} responded, but is not a Dunlin node: check [admin] in the node's configuration",
                admin.address
            );
        }
        cluster.check(&address.to_string(), node.cluster_id.as_deref())?;
        Ok(admin)
    }

    /// Sends a request that the node can respond to immediately.
    ///
    /// # Errors
    ///
    /// Fails if the admin token cannot be read, or on a timeout, a connection error or an error response.
    pub async fn call<E: Endpoint>(&mut self, endpoint: E, request: &E::Request) -> AdminResult<E::Response> {
        self.call_within(endpoint, request, Bytes::new(), RESPONSE_TIMEOUT).await
    }

    /// Asks for the progress of an operation, with a longer timeout because a busy node may be slow.
    ///
    /// # Errors
    ///
    /// As [`AdminClient::call`].
    pub async fn poll<E: Endpoint>(&mut self, endpoint: E, request: &E::Request) -> AdminResult<E::Response> {
        self.call_within(endpoint, request, Bytes::new(), PROGRESS_TIMEOUT).await
    }

    /// Sends a request with a body, and probes the node's liveness while it waits.
    ///
    /// # Errors
    ///
    /// As [`AdminClient::call`], and if the node stops responding to probes.
    pub async fn upload<E: Endpoint>(
        &mut self,
        endpoint: E,
        request: &E::Request,
        body: Bytes,
    ) -> AdminResult<E::Response> {
        let (at, tls) = (self.address.clone(), self.tls.clone());
        tokio::select! {
            biased;
            done = self.call_within(endpoint, request, body, UPLOAD_TIMEOUT) => done,
            error = wait_until_unresponsive(&at, tls.as_ref()) => Err(error),
        }
    }

    /// Sends a POST request for a long operation and waits for it to finish, showing `progress` and probing
    /// the node's liveness.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, the node stops responding to probes, or the command's deadline passes. In
    /// the last two cases the operation may still complete.
    pub async fn call_and_wait<E: Endpoint>(
        &mut self,
        endpoint: E,
        request: &E::Request,
        progress: &mut ProgressReporter,
    ) -> AdminResult<E::Response> {
        let at = self.address.clone();
        let tls = self.tls.clone();
        let until = self.deadline;
        let work = self.exchange(endpoint, request, Bytes::new());
        let gone = wait_until_unresponsive(&at, tls.as_ref());
        tokio::pin!(work, gone);

        let what = endpoint::name(E::PATH);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                error = &mut gone => {
                    return Err(error.context(format!("{what} was started, but it is unknown whether it completed")));
                }
                () = sleep(POLL_EVERY) => progress.show(&format!("{what} on {at}"), None),
            }
            if until.is_some_and(|until| Instant::now() >= until) {
                bail!("{what} did not finish within --timeout; it continues on {at}");
            }
        }
    }

    /// Requests `/health/ready`, and returns the reason if the node is not ready.
    ///
    /// # Errors
    ///
    /// Fails on a timeout or a connection error.
    pub async fn not_ready_reason(&mut self) -> anyhow::Result<Option<String>> {
        let at = self.address.to_string();
        let until = soonest(RESPONSE_TIMEOUT, self.deadline);
        let response = timeout_at(until, self.connection.get(&at, "/health/ready")).await;
        let (status, body) =
            response.with_context(|| format!("{at} did not respond to a health probe"))??;
        Ok((status != 200).then(|| String::from_utf8_lossy(&body).trim().to_owned()))
    }

    /// Returns whether the time limit for all requests of this client (`--timeout`) has passed.
    pub fn is_past_deadline(&self) -> bool {
        self.deadline.is_some_and(|until| Instant::now() >= until)
    }

    async fn call_within<E: Endpoint>(
        &mut self,
        endpoint: E,
        request: &E::Request,
        body: Bytes,
        within: Duration,
    ) -> AdminResult<E::Response> {
        let began = Instant::now();
        // An explicit --timeout replaces the default timeout, so it can also extend the wait.
        let limit = self.deadline.unwrap_or(began + within);
        if let Ok(response) = timeout_at(limit, self.exchange(endpoint, request, body)).await {
            return response;
        }

        let at = &self.address;
        let waited = began.elapsed().as_secs_f64();
        let more = "use --timeout SECONDS to wait longer";
        match endpoint::name(E::PATH) {
            endpoint::Version::PATH => bail!(
                "{at} accepted the connection but has not responded for {waited:.1} s: check that it is a \
                 node's [admin] port (7199, not the client port 9041). If it is, the node is stalled or very \
                 busy; {more}"
            ),
            what if E::IS_POST => {
                bail!("{at} did not respond to {what} within {waited:.1} s, and may still perform it; {more}")
            }
            what => {
                bail!("{at} did not respond to {what} within {waited:.1} s: the node is very busy; {more}")
            }
        }
    }

    async fn exchange<E: Endpoint>(
        &mut self,
        endpoint: E,
        request: &E::Request,
        body: Bytes,
    ) -> AdminResult<E::Response> {
        let at = &self.address.to_string();
        let method = if E::IS_POST { Method::POST } else { Method::GET };
        let mut request = Request::builder().method(method).uri(url(endpoint, request));
        if E::ACCESS != Access::Public
            && let Some(token) = options::find_token(self.token_file.as_deref())?
        {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = self.connection.send(request.body(body)?).await;
        let response = response.map_err(|error| no_response_error(at, &error))?;
        let status = response.status();
        let body = http::read_body(at, response).await?;
        parse_response(at, endpoint::name(E::PATH), status, &body).map(AdminReply::new)
    }
}

/// Returns the earlier of `within` from now and the deadline `until`, if there is one.
fn soonest(within: Duration, until: Option<Instant>) -> Instant {
    let soon = Instant::now() + within;
    until.map_or(soon, |until| until.min(soon))
}

async fn open(at: &NodeAddress, tls: Option<&ClientTls>, until: Instant) -> anyhow::Result<HttpConnection> {
    let hint = || {
        format!(
            "no node responds at {at}: check that it is running and that this is its [admin] address \
             (--host HOST:PORT)"
        )
    };
    let opened = timeout_at(until, http::connect(&at.to_string())).await;
    let stream = opened.map_err(|_| anyhow!("the connection attempt timed out")).with_context(hint)?;
    let stream = stream.with_context(hint)?;
    let peer = stream.peer_addr().with_context(hint)?;
    let Some(tls) = tls else { return HttpConnection::over(peer, stream).await };
    let secured = timeout_at(until, tls_handshake(tls, at, stream)).await;
    let stream = secured.map_err(|_| anyhow!("the TLS handshake with {at} timed out: check admin.tls"))??;
    HttpConnection::over(peer, stream).await
}

/// Probes the node's liveness and returns an error once it has failed several probes in a row.
async fn wait_until_unresponsive(at: &NodeAddress, tls: Option<&ClientTls>) -> anyhow::Error {
    let mut missed = 0;
    loop {
        sleep(PROBE_EVERY).await;
        let until = Instant::now() + PROBE_EVERY;
        let probe = async { open(at, tls, until).await?.get(&at.to_string(), "/health/live").await };
        match timeout_at(until, probe).await {
            Ok(Ok(_)) => missed = 0,
            _ => missed += 1,
        }
        if missed >= PROBES_MISSED_MAX {
            return anyhow!("{at} has not responded for {} s", (PROBE_EVERY * (2 * missed)).as_secs());
        }
    }
}

/// Explains to the operator why an established connection produced no response.
fn no_response_error(at: &str, error: &hyper::Error) -> anyhow::Error {
    if error.is_parse() {
        return anyhow!(
            "{at} does not speak HTTP: pass --tls-ca if the node sets admin.tls. Otherwise it is not an admin port \
             (it may be the client port 9041): check [admin] in the node's configuration"
        );
    }
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        return anyhow!(
            "{at} closed the connection without a response: the node has stopped, or this is not an admin port"
        );
    }
    let cause = std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string);
    anyhow!("request to {at} failed: {cause}")
}

fn parse_response(at: &str, name: &str, status: StatusCode, body: &[u8]) -> anyhow::Result<Value> {
    let value: Option<Value> = serde_json::from_slice(body).ok();
    if status.is_success() {
        return value.with_context(|| {
            format!("the response from {at} is not JSON: check that it is the admin port of a Dunlin node")
        });
    }
    match value.as_ref().and_then(|v| v["error"].as_str()) {
        Some(error) if status == StatusCode::BAD_REQUEST => Err(InvalidAdminRequest(error.to_owned()).into()),
        Some(error) => bail!("{error}"),
        None if status == StatusCode::NOT_FOUND => {
            bail!("{at} has no endpoint {name}: it may be an older node, or not a Dunlin node")
        }
        None => {
            let text = String::from_utf8_lossy(body);
            let first: String = text.trim().chars().take(200).collect();
            bail!("{at} responded with {status}: {first}")
        }
    }
}
