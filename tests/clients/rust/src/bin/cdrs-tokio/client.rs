//! Thin helpers around the `cdrs-tokio` driver.

use anyhow::Result;
use cdrs_tokio::authenticators::{
    NoneAuthenticatorProvider, SaslAuthenticatorProvider, StaticPasswordAuthenticatorProvider,
};
use cdrs_tokio::cluster::session::{Session as Any, SessionBuilder, TcpSessionBuilder};
use cdrs_tokio::cluster::{ClusterMetadata, NodeTcpConfigBuilder, TcpConnectionManager};
use cdrs_tokio::compression::Compression;
use cdrs_tokio::consistency::Consistency;
use cdrs_tokio::frame::Envelope;
use cdrs_tokio::load_balancing::{LoadBalancingStrategy, QueryPlan, Request};
use cdrs_tokio::query::{PreparedQuery, QueryValues};
use cdrs_tokio::statement::{StatementParams, StatementParamsBuilder};
use cdrs_tokio::transport::TransportTcp;
use cdrs_tokio::types::IntoRustByIndex;
use cdrs_tokio::types::rows::Row;
use dunlin_test_drivers::roles::DriverLogin;
use dunlin_test_drivers::runner::TIMEOUT;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

pub type Session = Any<TransportTcp, TcpConnectionManager, EveryNode>;

/// Round-robin over all nodes. The driver's own strategies exclude every node once the control connection has
/// broken: it concludes that they moved, because their internode and client ports differ
/// (tests/findings/cdrs-tokio-control-connection.sh).
#[derive(Default)]
pub struct EveryNode(AtomicUsize);

impl LoadBalancingStrategy<TransportTcp, TcpConnectionManager> for EveryNode {
    fn query_plan(
        &self,
        _: Option<Request>,
        cluster: &ClusterMetadata<TransportTcp, TcpConnectionManager>,
    ) -> QueryPlan<TransportTcp, TcpConnectionManager> {
        let mut nodes: Vec<_> = cluster.nodes().values().cloned().collect();
        let first = self.0.fetch_add(1, Relaxed) % nodes.len().max(1);
        nodes.rotate_left(first);
        QueryPlan::new(nodes)
    }
}

/// Connects with a timeout, because the driver has none and retries forever.
pub async fn connect(node: &str, login: Option<(&str, &str)>, compression: Compression) -> Result<Session> {
    let provider: Arc<dyn SaslAuthenticatorProvider + Send + Sync> = match login {
        Some((user, password)) => Arc::new(StaticPasswordAuthenticatorProvider::new(user, password)),
        None => Arc::new(NoneAuthenticatorProvider),
    };
    let config = NodeTcpConfigBuilder::new()
        .with_contact_point(format!("{node}:9042").into())
        .with_authenticator_provider(provider)
        .build()
        .await?;
    let builder = TcpSessionBuilder::new(EveryNode::default(), config).with_compression(compression);
    Ok(timeout(TIMEOUT, builder.build()).await??)
}

/// Builds statement parameters with the given values and consistency level.
pub fn with(values: impl Into<QueryValues>, level: Consistency) -> StatementParams {
    StatementParamsBuilder::new().with_values(values.into()).with_consistency(level).build()
}

fn rows_of(response: Envelope) -> Result<Vec<Row>> {
    Ok(response.response_body()?.into_rows().unwrap_or_default())
}

/// Executes an unprepared statement without values at QUORUM.
pub async fn run(session: &Session, text: &str) -> Result<Vec<Row>> {
    let params = StatementParamsBuilder::new().with_consistency(Consistency::Quorum).build();
    rows_of(timeout(TIMEOUT, session.query_with_params(text, params)).await??)
}

/// Executes a prepared statement at QUORUM and returns its rows.
pub async fn rows(
    session: &Session,
    statement: &PreparedQuery,
    values: impl Into<QueryValues>,
) -> Result<Vec<Row>> {
    rows_at(session, statement, with(values, Consistency::Quorum)).await
}

pub async fn rows_at(
    session: &Session,
    statement: &PreparedQuery,
    params: StatementParams,
) -> Result<Vec<Row>> {
    rows_of(timeout(TIMEOUT, session.exec_with_params(statement, &params)).await??)
}

/// Extracts one column, which must contain no nulls.
pub fn column<T>(rows: &[Row], index: usize) -> Result<Vec<T>>
where
    Row: IntoRustByIndex<T>,
{
    let mut column = Vec::with_capacity(rows.len());
    for row in rows {
        column.push(row.get_r_by_index(index)?);
    }
    Ok(column)
}

/// Returns the addresses of the nodes that the driver is connected to.
pub async fn connected(session: &Session) -> BTreeSet<String> {
    let mut connected = BTreeSet::new();
    for node in session.cluster_metadata().nodes().values() {
        if node.is_any_connection_up().await {
            connected.insert(node.broadcast_rpc_address().ip().to_string());
        }
    }
    connected
}

/// Login timeout. A login with wrong credentials always takes this long.
const LOGIN_WITHIN: Duration = Duration::from_secs(10);

pub struct CdrsLogin(Session);

impl DriverLogin for CdrsLogin {
    /// The driver retries forever without reporting the cause, so only the timeout is visible.
    const REJECTED: &str = "deadline has elapsed";

    async fn log_in(node: &str, user: &str, password: &str) -> Result<CdrsLogin> {
        let session = connect(node, Some((user, password)), Compression::None);
        Ok(CdrsLogin(timeout(LOGIN_WITHIN, session).await??))
    }

    async fn run(&self, statement: &str) -> Result<()> {
        run(&self.0, statement).await.map(|_| ())
    }
}
